//! The calls that set, remove and list the rules of the prefix quotas. etcd does not have them.

use bytes::Bytes;
use quorate_api::quorate::quota::v1::{
    ListQuotasRequest, ListQuotasResponse, Quota, RemoveQuotaRequest, RemoveQuotaResponse, SetQuotaRequest,
    SetQuotaResponse,
};
use quorate_core::operation::OperationResult;
use quorate_core::quota::{Command, PREFIX_BYTES_MAX, RULES_MAX, Rejection, Rule, Scope};
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::{Need, View};

use super::usage::NAME_BYTES_MAX;
use super::{Access, Method, ServerState, mismatch};
use crate::status::{Code, Status};

/// The text that takes the place of a prefix in the metrics, if their readers may not know it.
pub const HIDDEN_PREFIX: &str = "<hidden>";

impl Method for SetQuotaRequest {
    type Reply = SetQuotaResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.quota.v1.Quotas/SetQuota";

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        if self.limit_bytes == 0 {
            return Err(Status::new(Code::InvalidArgument, "a quota's limit must be above 0"));
        }
        let rule = Rule { scope: scope(&self.prefix, self.each)?, limit_bytes: self.limit_bytes };
        Ok((Some(Request::Command(Command::Set(rule).into())), ()))
    }

    fn finish((): (), answer: Option<Response>, _: &ServerState<'_>) -> Result<SetQuotaResponse, Status> {
        check_applied(answer.as_ref()).map(|()| SetQuotaResponse {})
    }
}

impl Method for RemoveQuotaRequest {
    type Reply = RemoveQuotaResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.quota.v1.Quotas/RemoveQuota";

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::Command(Command::Remove(scope(&self.prefix, self.each)?).into())), ()))
    }

    fn finish((): (), answer: Option<Response>, _: &ServerState<'_>) -> Result<RemoveQuotaResponse, Status> {
        check_applied(answer.as_ref()).map(|()| RemoveQuotaResponse {})
    }
}

impl Method for ListQuotasRequest {
    type Reply = ListQuotasResponse;
    type Context = ();
    const PATH: &'static str = "/quorate.quota.v1.Quotas/ListQuotas";

    fn is_long((): &()) -> bool {
        true
    }

    fn access((): &()) -> Access<'_> {
        Access::State(Need::Root)
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        Ok((Some(Request::ReadIndex), ()))
    }

    fn finish((): (), _: Option<Response>, state: &ServerState<'_>) -> Result<ListQuotasResponse, Status> {
        Ok(ListQuotasResponse { quotas: list(state.view) })
    }
}

/// Returns each rule with the usage that is closest to its limit. This takes long if a rule has very many children.
#[must_use]
pub fn list(view: &View) -> Vec<Quota> {
    let describe = |Rule { scope, limit_bytes }: &Rule| {
        let (mut largest, used_bytes) = view.largest_group(scope);
        largest.truncate(NAME_BYTES_MAX);
        let (prefix, largest) = (Bytes::copy_from_slice(&scope.prefix), Bytes::copy_from_slice(&largest));
        Quota { prefix, each: scope.each, limit_bytes: *limit_bytes, largest, used_bytes }
    };
    view.quotas().all().iter().map(describe).collect()
}

fn scope(prefix: &[u8], each: bool) -> Result<Scope, Status> {
    if prefix.len() > PREFIX_BYTES_MAX {
        let text = format!("a quota's prefix can have at most {PREFIX_BYTES_MAX} bytes, but it has {}", prefix.len());
        return Err(Status::new(Code::InvalidArgument, text));
    }
    Ok(Scope { prefix: prefix.to_vec(), each })
}

fn check_applied(answer: Option<&Response>) -> Result<(), Status> {
    let Some(Response::Outcome(OperationResult::Quota(result))) = answer else { mismatch(answer) };
    result.map_err(|rejection| match rejection {
        Rejection::TooManyRules => Status::new(
            Code::FailedPrecondition,
            format!(
                "a cluster can have at most {RULES_MAX} quotas: remove one, or limit each child of a common prefix"
            ),
        ),
        Rejection::NoSuchRule => Status::new(Code::NotFound, "there is no such quota"),
    })
}
