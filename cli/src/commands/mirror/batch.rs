//! The transactions of `make-mirror`. A mirror must continue after a transaction with an unknown outcome, but the destination
//! may still apply that transaction later. Each transaction therefore requires that its keys are unchanged since a known
//! revision, so that it overwrites neither its own repetition nor a newer value. A deleted key has no revision, so a delayed
//! transaction still passes if all of its keys have been deleted since.

use bytes::Bytes;
use quorate_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse};

use crate::session::read;

/// A change of one key at the destination.
pub(super) struct Change {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
}

impl Change {
    /// The bytes that the change adds to a transaction. The key appears in the comparison and in both branches.
    pub(super) fn size(&self) -> usize {
        3 * self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    fn write(&self) -> RequestOp {
        let key = self.key.clone();
        let request = match self.value.clone() {
            Some(value) => Request::RequestPut(PutRequest { key, value, ..Default::default() }),
            None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        };
        RequestOp { request: Some(request) }
    }
}

/// A transaction that makes `changes` unconditionally.
pub(super) fn unguarded(changes: &[Change]) -> TxnRequest {
    TxnRequest { success: changes.iter().map(Change::write).collect(), ..Default::default() }
}

/// A transaction that makes `changes` if none of their keys was written after `revision`, and otherwise reads the keys.
pub(super) fn guarded(changes: &[Change], revision: i64) -> TxnRequest {
    let unchanged = |change: &Change| Compare {
        result: CompareResult::Less.into(),
        target: CompareTarget::Mod.into(),
        key: change.key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(revision + 1)),
    };
    let reads = changes.iter().map(|change| RequestOp { request: Some(Request::RequestRange(read(&change.key))) });
    TxnRequest { compare: changes.iter().map(unchanged).collect(), failure: reads.collect(), ..unguarded(changes) }
}

/// Whether the response to a [`guarded`] transaction shows that the destination has all `changes`.
pub(super) fn is_applied(changes: &[Change], response: &TxnResponse) -> bool {
    response.succeeded
        || changes.iter().zip(&response.responses).all(|(change, read)| match &read.response {
            Some(Response::ResponseRange(found)) => {
                found.kvs.first().map(|kv| (&kv.value, kv.lease)) == change.value.as_ref().map(|value| (value, 0))
            }
            _ => false,
        })
}
