//! `--if-absent` and `--if-revision`, which make the write of one key a transaction.

use bytes::Bytes;
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeResponse, RequestOp, ResponseHeader,
    TxnRequest,
};
use quorate_api::mvccpb::KeyValue;
use tonic::{Code, Status};

use crate::client::{Client, is_not_executed, is_response_oversized, may_pass};
use crate::failure::{Failure, Kind, Result, status_text};
use crate::flags::{Args, Flag};
use crate::guarded::has_revision;
use crate::line::Context;
use crate::print::Format;
use crate::terminal::{is_read_on, may_show_values};
use crate::{go, session};

pub(crate) const IF_ABSENT: Flag = Flag::bool("if-absent", "write only if the key does not exist");
pub(crate) const IF_REVISION: Flag =
    Flag::uint("if-revision", "0", "change the key only if it was last modified at this revision (0 if it is absent)");

/// A message shows this many bytes of a value.
const SHOWN_BYTES_MAX: usize = 200;

/// Requires that a key was last modified at this revision. The revision of a missing key is 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Condition(pub(crate) i64);

/// Why a conditional write has not succeeded.
#[derive(Debug)]
pub(crate) enum Unwritten {
    /// The condition did not hold. The response has the key as the transaction found it.
    Conflict { key: Bytes, found: RangeResponse },
    /// The call has failed.
    Failed(Status),
}

impl Condition {
    /// Returns the condition in `args`, if they have one.
    pub(crate) fn of(args: &Args) -> Result<Option<Self>> {
        let if_absent = args.is_given(IF_ABSENT.name) && args.bool(IF_ABSENT.name);
        match (if_absent, args.is_given(IF_REVISION.name)) {
            (true, true) => Err(Failure::bad_args("--if-absent and --if-revision exclude each other")),
            (true, false) => Ok(Some(Self(0))),
            (false, true) => match args.string(IF_REVISION.name).parse() {
                Ok(revision) => Ok(Some(Self(revision))),
                Err(why) => Err(Failure::bad_args(format!("--if-revision needs a revision in decimal: {why}"))),
            },
            (false, false) => Ok(None),
        }
    }

    /// Writes a key if the condition holds for it.
    pub(crate) async fn put(self, client: &Client, put: PutRequest) -> std::result::Result<PutResponse, Unwritten> {
        match self.write(client, put.key.clone(), Request::RequestPut(put)).await? {
            (header, Response::ResponsePut(response)) => Ok(PutResponse { header, ..response }),
            _ => Err(malformed()),
        }
    }

    /// Deletes a key if the condition holds for it.
    pub(crate) async fn delete(
        self,
        client: &Client,
        delete: DeleteRangeRequest,
    ) -> std::result::Result<DeleteRangeResponse, Unwritten> {
        match self.write(client, delete.key.clone(), Request::RequestDeleteRange(delete)).await? {
            (header, Response::ResponseDeleteRange(response)) => Ok(DeleteRangeResponse { header, ..response }),
            _ => Err(malformed()),
        }
    }

    /// Also returns the transaction's header, because the header of an inner response has only the revision.
    async fn write(
        self,
        client: &Client,
        key: Bytes,
        write: Request,
    ) -> std::result::Result<(Option<ResponseHeader>, Response), Unwritten> {
        let only = |request| vec![RequestOp { request: Some(request) }];
        let txn = TxnRequest {
            compare: vec![has_revision(&key, self.0)],
            success: only(write),
            failure: only(Request::RequestRange(session::read(&key))),
        };
        let reply = client.txn(txn).await.map_err(Unwritten::Failed)?;
        match (reply.succeeded, reply.responses.into_iter().find_map(|op| op.response)) {
            (true, Some(response)) => Ok((reply.header, response)),
            (false, Some(Response::ResponseRange(found))) => {
                Err(Unwritten::Conflict { key, found: RangeResponse { header: reply.header, ..found } })
            }
            _ => Err(malformed()),
        }
    }
}

impl Unwritten {
    /// Whether the write may have been applied, or may still be.
    pub(crate) fn is_unknown(&self) -> bool {
        match self {
            Self::Conflict { .. } => false,
            Self::Failed(status) if status.code() == Code::Internal || is_response_oversized(status) => true,
            Self::Failed(status) => may_pass(status) && !is_not_executed(status),
        }
    }

    /// Returns the failure to exit with. After a conflict, the formats for programs also print the key as `get` does.
    /// The value appears only on a terminal, or with `--prev-kv`.
    pub(crate) fn report(self, context: &Context) -> Failure {
        let is_unknown = self.is_unknown();
        match self {
            Self::Conflict { key, mut found } => {
                let is_asked = context.args.is_given("prev-kv") && context.args.bool("prev-kv");
                let state = describe(found.kvs.first(), is_asked || may_show_values());
                if !is_asked && !is_read_on(&std::io::stdout()) {
                    found.kvs.iter_mut().for_each(|kv| kv.value.clear());
                }
                if context.printer.format != Format::Simple
                    && let Err(failure) = context.printer.show(&found)
                {
                    return failure;
                }
                Failure::new(
                    Kind::Unmet,
                    format!("the condition has failed, so nothing was changed: {} {state}", go::quote(&key)),
                )
            }
            Self::Failed(status) if is_unknown => Failure::new(
                Kind::UnknownOutcome,
                format!(
                    "the change may or may not be applied, so read the key before you repeat it: {}",
                    status_text(&status)
                ),
            )
            .because(status),
            Self::Failed(status) => status.into(),
        }
    }
}

fn malformed() -> Unwritten {
    Unwritten::Failed(Status::internal("the reply to the transaction lacks its result"))
}

fn describe(kv: Option<&KeyValue>, shows_value: bool) -> String {
    let Some(kv) = kv else { return "does not exist".to_owned() };
    let value = if shows_value { format!(", and holds {}", quote_start(&kv.value)) } else { String::new() };
    format!("was last modified at revision {}{value}", kv.mod_revision)
}

/// Quotes `value` for a message, and shortens it if it is long.
pub(crate) fn quote_start(value: &[u8]) -> String {
    match value.len() {
        length if length > SHOWN_BYTES_MAX => format!("{}... ({length} bytes)", go::quote(&value[..SHOWN_BYTES_MAX])),
        _ => go::quote(value),
    }
}
