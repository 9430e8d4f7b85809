//! The call that changes the settings that override flags. etcd does not have it.

use std::num::NonZeroU64;

use quorate_api::quorate::overrides::v1::set_overrides_request::{Quota as WireQuota, Retention as WireRetention};
use quorate_api::quorate::overrides::v1::{Empty, SetOverridesRequest, SetOverridesResponse, TightQuota};
use quorate_core::overrides::{Change, Command, Quota, Retention};
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::Need;

use super::{Access, Method, ServerState};
use crate::status::{Code, Status};

impl Method for SetOverridesRequest {
    type Reply = SetOverridesResponse;
    type Context = Option<TightQuota>;
    const PATH: &'static str = "/quorate.overrides.v1.Overrides/SetOverrides";
    /// A backup may need a higher quota.
    const IS_SERVED_BEFORE_RESTORE: bool = true;

    fn access(unconfirmed: &Self::Context) -> Access<'_> {
        if unconfirmed.is_some() { Access::State(Need::Root) } else { Access::Command }
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        let command = command(self)?;
        Ok(match tight_quota(command, state).filter(|_| !self.is_confirmed) {
            None => (Some(Request::Command(command.into())), None),
            unconfirmed => (None, unconfirmed),
        })
    }

    fn finish(unconfirmed: Self::Context, _: Option<Response>, _: &ServerState<'_>) -> Result<Self::Reply, Status> {
        Ok(SetOverridesResponse { unconfirmed })
    }
}

/// Returns this member's sizes if `command` lowers its quota so far that history would give way, or puts would fail.
fn tight_quota(command: Command, state: &ServerState<'_>) -> Option<TightQuota> {
    let quota_bytes = state.view.overrides().after(command).quota_bytes(state.settings.quota_bytes)?;
    let is_lower = state.quota_bytes().is_none_or(|current| quota_bytes < current);
    let used_bytes = state.db_bytes_in_use();
    (is_lower && used_bytes > quota_bytes / 4 * 3).then_some(TightQuota { used_bytes, quota_bytes })
}

/// Returns the command that `request` asks for.
///
/// # Errors
/// The request changes nothing, or has a number that is 0.
pub fn command(request: SetOverridesRequest) -> Result<Command, Status> {
    let invalid = |text| Status::new(Code::InvalidArgument, text);
    let positive = |number| NonZeroU64::new(number).ok_or_else(|| invalid("a quota or a retention must be above 0"));
    let quota = match request.quota {
        None => Change::Keep,
        Some(WireQuota::QuotaBytes(bytes)) => Change::Set(Quota::Bytes(positive(bytes)?)),
        Some(WireQuota::NoQuota(_)) => Change::Set(Quota::Unlimited),
        Some(WireQuota::UnsetQuota(_)) => Change::Unset,
    };
    let retention = match request.retention {
        None if quota == Change::Keep => return Err(invalid("the request names no setting")),
        None => Change::Keep,
        Some(WireRetention::RetentionMilliseconds(count)) => Change::Set(Retention::Milliseconds(positive(count)?)),
        Some(WireRetention::RetentionRevisions(count)) => Change::Set(Retention::Revisions(positive(count)?)),
        Some(WireRetention::NoRetention(_)) => Change::Set(Retention::WhileRoom),
        Some(WireRetention::UnsetRetention(_)) => Change::Unset,
    };
    Ok(Command { quota, retention })
}

/// Returns the request that asks for `command`.
#[must_use]
pub fn request(command: Command, is_confirmed: bool) -> SetOverridesRequest {
    let quota = match command.quota {
        Change::Keep => None,
        Change::Set(Quota::Bytes(bytes)) => Some(WireQuota::QuotaBytes(bytes.get())),
        Change::Set(Quota::Unlimited) => Some(WireQuota::NoQuota(Empty {})),
        Change::Unset => Some(WireQuota::UnsetQuota(Empty {})),
    };
    let retention = match command.retention {
        Change::Keep => None,
        Change::Set(Retention::Milliseconds(count)) => Some(WireRetention::RetentionMilliseconds(count.get())),
        Change::Set(Retention::Revisions(count)) => Some(WireRetention::RetentionRevisions(count.get())),
        Change::Set(Retention::WhileRoom) => Some(WireRetention::NoRetention(Empty {})),
        Change::Unset => Some(WireRetention::UnsetRetention(Empty {})),
    };
    SetOverridesRequest { quota, retention, is_confirmed }
}
