//! Ranges, puts, deletes, txns and compaction. (etcd: service KV)

use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::command::{Command, Outcome};
use quorate_core::operation::OperationResult::{self, V3};
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{KeyRange, RangeRequest, RequestOp, SortOrder, TxnRequest};
use quorate_core::store::{Allowance, Need, View};

use super::io::Step;
use super::overrun::{self, Overrun};
pub use super::range_stream::RangeStream;
use super::subject::Subject;
use super::{Access, Method, ServerState, mismatch, write_reply_too_large};
use crate::status::Status;
use crate::wire::{request, response};

impl Method for pb::RangeRequest {
    type Reply = pb::RangeResponse;
    type Context = RangeRequest;
    const PATH: &'static str = "/etcdserverpb.KV/Range";

    fn subject(&self) -> Subject {
        Subject { key: self.key.clone(), range_end: self.range_end.clone(), ..Subject::default() }
    }

    fn is_for_learners(&self) -> bool {
        self.serializable
    }

    fn is_long(range: &RangeRequest) -> bool {
        is_long(range)
    }

    fn tries_read_index(range: &RangeRequest, view: &View) -> bool {
        range.revision > Some(view.revision())
    }

    fn access(range: &RangeRequest) -> Access<'_> {
        Access::State(Need::Read(&range.range))
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, RangeRequest), Status> {
        let range = request::range(self)?;
        Ok(((!range.serializable).then_some(Request::ReadIndex), range))
    }

    fn reply_within(
        range: &RangeRequest,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        let result = state.view.range_within(state.rows, range, allowance)?.ok();
        Ok(result.map(|result| response::range(state.header(result.revision), result)))
    }

    fn finish(range: RangeRequest, _: Option<Response>, state: &ServerState<'_>) -> Result<pb::RangeResponse, Status> {
        let result = state.view.range(state.rows, &range)?;
        Ok(response::range(state.header(result.revision), result))
    }
}

impl Method for pb::PutRequest {
    type Reply = pb::PutResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.KV/Put";

    fn subject(&self) -> Subject {
        Subject { key: self.key.clone(), value_bytes: Some(self.value.len()), ..Subject::default() }
    }

    fn cost(&self) -> u64 {
        put_cost(self)
    }

    fn overrun(&self, view: &View) -> Option<Overrun> {
        overrun::of_put(self, view)
    }

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        let put = request::put(self, state.settings.limits)?;
        Ok((Some(Request::Command(Command::Put(put).into())), ()))
    }

    fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::PutResponse, Status> {
        match answer {
            Some(Response::Outcome(V3(Outcome::Put(result)))) => {
                Ok(response::put(state.header(result.revision), result))
            }
            Some(Response::Outcome(OperationResult::TooLarge)) => Err(write_reply_too_large()),
            other => mismatch(other.as_ref()),
        }
    }
}

impl Method for pb::DeleteRangeRequest {
    type Reply = pb::DeleteRangeResponse;
    type Context = ();
    const PATH: &'static str = "/etcdserverpb.KV/DeleteRange";

    fn subject(&self) -> Subject {
        Subject { key: self.key.clone(), range_end: self.range_end.clone(), ..Subject::default() }
    }

    fn access((): &()) -> Access<'_> {
        Access::Command
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, ()), Status> {
        let delete = request::delete_range(self, state.settings.limits)?;
        Ok((Some(Request::Command(Command::DeleteRange(delete).into())), ()))
    }

    fn finish((): (), answer: Option<Response>, state: &ServerState<'_>) -> Result<pb::DeleteRangeResponse, Status> {
        match answer {
            Some(Response::Outcome(V3(Outcome::DeleteRange(result)))) => {
                Ok(response::delete_range(state.header(result.revision), result))
            }
            Some(Response::Outcome(OperationResult::TooLarge)) => Err(write_reply_too_large()),
            other => mismatch(other.as_ref()),
        }
    }
}

impl Method for pb::TxnRequest {
    type Reply = pb::TxnResponse;
    /// The txn, if it is read-only.
    type Context = Option<TxnRequest>;
    const PATH: &'static str = "/etcdserverpb.KV/Txn";

    fn subject(&self) -> Subject {
        Subject::of_txn(self)
    }

    fn cost(&self) -> u64 {
        txn_cost(self)
    }

    fn overrun(&self, view: &View) -> Option<Overrun> {
        overrun::of_txn(self, view)
    }

    fn is_long(txn: &Self::Context) -> bool {
        txn.as_ref().is_some_and(|txn| {
            txn.compare.iter().any(|compare| !matches!(compare.range, KeyRange::Key(_)))
                || [&txn.success, &txn.failure]
                    .into_iter()
                    .flatten()
                    .any(|op| matches!(op, RequestOp::Range(range) if is_long(range)))
        })
    }

    fn tries_read_index(txn: &Self::Context, view: &View) -> bool {
        let mut ops = txn.iter().flat_map(|txn| txn.success.iter().chain(&txn.failure));
        ops.any(|op| matches!(op, RequestOp::Range(range) if pb::RangeRequest::tries_read_index(range, view)))
    }

    fn access(txn: &Self::Context) -> Access<'_> {
        txn.as_ref().map_or(Access::Command, |txn| Access::State(Need::Txn(txn)))
    }

    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        let txn = request::txn(self, state.settings.limits)?;
        if !request::is_read_only(&txn) {
            return Ok((Some(Request::Command(Command::Txn(txn).into())), None));
        }
        let read_index = (!request::is_serializable(&txn)).then_some(Request::ReadIndex);
        Ok((read_index, Some(txn)))
    }

    fn reply_within(
        read: &Self::Context,
        state: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        let Some(txn) = read else { return Ok(None) };
        let result = state.view.txn_within(state.rows, txn, allowance)?.ok();
        Ok(result.map(|result| response::txn(state.header(result.revision), result)))
    }

    fn finish(
        read: Self::Context,
        answer: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::TxnResponse, Status> {
        let result = match (read, answer) {
            (Some(txn), None | Some(Response::Readable)) => state.view.txn(state.rows, &txn)?,
            (None, Some(Response::Outcome(V3(Outcome::Txn(result))))) => result,
            (None, Some(Response::Outcome(OperationResult::TooLarge))) => return Err(write_reply_too_large()),
            (_, other) => mismatch(other.as_ref()),
        };
        Ok(response::txn(state.header(result.revision), result))
    }
}

impl Method for pb::CompactionRequest {
    type Reply = pb::CompactionResponse;
    /// The compacted revision, if the reply waits until the rows below it are physically gone. (etcd: physical)
    type Context = Option<Revision>;
    const PATH: &'static str = "/etcdserverpb.KV/Compact";

    fn before_reply(compacted: &Option<Revision>) -> Step {
        compacted.map_or(Step::Reply, Step::AwaitCompaction)
    }

    fn access(_: &Self::Context) -> Access<'_> {
        Access::Command
    }

    fn begin(self, _: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status> {
        let revision = Revision(self.revision);
        Ok((Some(Request::Command(Command::Compact { revision }.into())), self.physical.then_some(revision)))
    }

    fn finish(
        _: Self::Context,
        answer: Option<Response>,
        state: &ServerState<'_>,
    ) -> Result<pb::CompactionResponse, Status> {
        match answer {
            Some(Response::Outcome(V3(Outcome::Compact(revision)))) => {
                Ok(pb::CompactionResponse { header: Some(state.header(revision)) })
            }
            other => mismatch(other.as_ref()),
        }
    }
}

/// The bytes that the quota counts for a put in addition to its key and value. (etcd: kvOverhead)
const PUT_OVERHEAD_BYTES: u64 = 256;

fn put_cost(put: &pb::PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + put.key.len() as u64 + put.value.len() as u64
}

/// The cost of the puts in the more expensive branch, including nested txns.
fn txn_cost(txn: &pb::TxnRequest) -> u64 {
    use pb::request_op::Request;
    let branch = |ops: &[pb::RequestOp]| -> u64 {
        let cost = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestPut(put)) => put_cost(put),
            Some(Request::RequestTxn(txn)) => txn_cost(txn),
            _ => 0,
        };
        ops.iter().map(cost).sum()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// Reads that look at more keys than this run where they do not hold up other requests.
const LONG_READ_KEYS: u64 = 100;

/// Whether the read may visit more than [`LONG_READ_KEYS`] keys. A small limit bounds the work only for the first keys
/// at the current revision. Sorting and filtering need all keys, and a read at a past revision must count them.
fn is_long(range: &RangeRequest) -> bool {
    if matches!(range.range, KeyRange::Key(_)) {
        return false;
    }
    let is_bounded = range.limit != 0 && range.limit <= LONG_READ_KEYS;
    let reads_all = range.sort_order != SortOrder::None || range.is_filtered() || range.revision.is_some();
    !is_bounded || reads_all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_long_of(request: pb::RangeRequest) -> bool {
        is_long(&request::range(request).unwrap())
    }

    #[test]
    fn a_read_is_long_if_it_may_look_at_many_keys() {
        let first = pb::RangeRequest { key: "a".into(), range_end: "z".into(), limit: 10, ..Default::default() };
        assert!(!is_long_of(first.clone()));
        assert!(is_long_of(pb::RangeRequest { limit: 0, ..first.clone() }));
        assert!(is_long_of(pb::RangeRequest { limit: 101, ..first.clone() }));
        let descend = pb::range_request::SortOrder::Descend.into();
        let despite_their_limit = [
            pb::RangeRequest { sort_order: descend, ..first.clone() },
            pb::RangeRequest { min_mod_revision: 5, ..first.clone() },
            pb::RangeRequest { max_mod_revision: 5, ..first.clone() },
            pb::RangeRequest { min_create_revision: 5, ..first.clone() },
            pb::RangeRequest { max_create_revision: 5, ..first.clone() },
            pb::RangeRequest { revision: 5, ..first.clone() },
        ];
        for request in despite_their_limit {
            assert!(is_long_of(request.clone()), "{request:?}");
            assert!(!is_long_of(pb::RangeRequest { range_end: "".into(), ..request.clone() }), "one key: {request:?}");
            let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(request)) };
            let txn = pb::TxnRequest { failure: vec![op], ..Default::default() };
            let txn = request::txn(txn, crate::wire::Limits::default()).unwrap();
            assert!(<pb::TxnRequest as Method>::is_long(&Some(txn)), "in a txn");
        }
    }
}
