//! The wait queue of a lock or an election: leased keys under `<name>/`. The owner of the oldest key holds the lock or
//! is the leader.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::reach;

use super::{Event, Request, Step, revision_of};
use crate::status::{Code, Status};

/// The TTL in seconds of the lease that is granted if the client supplies none. (etcd: `concurrency.NewSession`)
const LEASE_TTL: i64 = 60;

/// A client's key `<name>/<lease in hex>`, on its way to the front of the queue.
#[derive(Debug, Default)]
pub(super) struct QueuedKey {
    pub(super) name: Bytes,
    pub(super) lease: i64,
    pub(super) value: Bytes,
    /// The key's create revision, which orders the queue. It is 0 until the key is created or found.
    pub(super) revision: i64,
    /// The header of the reply that created or found the key.
    pub(super) header: Option<pb::ResponseHeader>,
    /// The header of the reply that confirmed the key after a wait.
    pub(super) latest_header: Option<pb::ResponseHeader>,
    /// The key was the oldest in the queue when it was created or found.
    was_first: bool,
    /// The key already existed with another value.
    pub(super) has_old_value: bool,
    /// The client holds the lock or is the leader, so the key outlives the call.
    pub(super) is_kept: bool,
    /// The reason why the key is being read again.
    check: Option<Check>,
}

/// An occasion on which a waiting client makes sure that its key still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// The watcher was canceled. A restore may have removed the key, or brought back an earlier one with the same name.
    Canceled,
    /// No older key is left. The lease may have expired meanwhile.
    First,
}

impl QueuedKey {
    pub(super) fn new(name: Bytes, lease: i64, value: Bytes) -> Self {
        Self { name, lease, value, ..Self::default() }
    }

    pub(super) fn key(&self) -> Bytes {
        [&prefix(&self.name), hex(self.lease).as_bytes()].concat().into()
    }

    /// Returns the next step towards the front of the queue, or `None` once the key is the oldest.
    ///
    /// # Errors
    /// The key no longer exists.
    pub(super) fn advance<R>(&mut self, event: Event) -> Result<Option<Step<R>>, Status> {
        Ok(match event {
            Event::Ready if self.lease == 0 => Some(grant()),
            Event::Ready => Some(self.enqueue()),
            Event::Granted(lease) => {
                self.lease = lease.id;
                Some(self.enqueue())
            }
            Event::Txn(reply) => {
                self.enqueued(reply);
                self.find_predecessor()
            }
            Event::Range(own) if self.check.is_some() => return self.checked(own),
            Event::Range(reply) => Some(match reply.kvs.into_iter().next() {
                Some(predecessor) => Step::Watch(pb::WatchCreateRequest {
                    key: predecessor.key,
                    start_revision: revision_of(reply.header) + 1,
                    filters: vec![pb::watch_create_request::FilterType::Noput.into()],
                    ..Default::default()
                }),
                None => self.read_own(Check::First),
            }),
            Event::Watched(response) if response.canceled => Some(self.read_own(Check::Canceled)),
            Event::Watched(_) => self.find_predecessor(),
            Event::Deleted(_) => unreachable!("a waiting client deletes nothing"),
        })
    }

    fn read_own<R>(&mut self, check: Check) -> Step<R> {
        self.check = Some(check);
        Step::Call(Request::Range(pb::RangeRequest { key: self.key(), ..Default::default() }))
    }

    /// Continues after [`QueuedKey::read_own`]. A key with a later create revision belongs to another call.
    fn checked<R>(&mut self, reply: pb::RangeResponse) -> Result<Option<Step<R>>, Status> {
        let own = reply.kvs.into_iter().find(|kv| kv.create_revision <= self.revision);
        let own = own.ok_or_else(|| Status::new(Code::Unknown, "mutex: session is expired"))?;
        if self.check.take() == Some(Check::First) && own.create_revision == self.revision {
            self.latest_header = reply.header;
            return Ok(None);
        }
        if own.create_revision < self.revision {
            (self.revision, self.has_old_value) = (own.create_revision, own.value != self.value);
        }
        Ok(self.find_predecessor())
    }

    /// Creates the key or finds it, and reads the oldest key.
    fn enqueue<R>(&self) -> Step<R> {
        let put =
            pb::PutRequest { key: self.key(), value: self.value.clone(), lease: self.lease, ..Default::default() };
        let get = pb::RangeRequest { key: self.key(), ..Default::default() };
        let first = || op(pb::request_op::Request::RequestRange(oldest(&self.name)));
        Step::Call(Request::Txn(pb::TxnRequest {
            compare: vec![created_at(self.key(), 0)],
            success: vec![op(pb::request_op::Request::RequestPut(put)), first()],
            failure: vec![op(pb::request_op::Request::RequestRange(get)), first()],
        }))
    }

    fn enqueued(&mut self, reply: pb::TxnResponse) {
        let mut ranges = reply.responses.into_iter().filter_map(|op| match op.response {
            Some(pb::response_op::Response::ResponseRange(range)) => Some(range.kvs.into_iter().next()),
            _ => None,
        });
        let existing = if reply.succeeded { None } else { ranges.next().flatten() };
        self.header = reply.header;
        self.revision = existing.as_ref().map_or(revision_of(reply.header), |kv| kv.create_revision);
        self.has_old_value = existing.is_some_and(|kv| kv.value != self.value);
        self.was_first = ranges.next().flatten().is_none_or(|kv| kv.create_revision == self.revision);
        reach!(LockKeyFound if !reply.succeeded && !self.was_first);
    }

    /// Reads the newest key that is older than this one. Returns `None` if this key was the first from the start.
    pub(super) fn find_predecessor<R>(&self) -> Option<Step<R>> {
        let older = pb::RangeRequest {
            sort_order: pb::range_request::SortOrder::Descend.into(),
            max_create_revision: self.revision - 1,
            ..oldest(&self.name)
        };
        (!self.was_first).then_some(Step::Call(Request::Range(older)))
    }

    /// Returns the transaction that takes the key out of the queue, unless the key must stay.
    ///
    /// If the outcome of creating the key is unknown, the key may have existed before, and its owner may hold the lock.
    /// It then expires with its lease, as in etcd.
    pub(super) fn cleanup(&self) -> Option<pb::TxnRequest> {
        (self.revision != 0 && !self.is_kept).then(|| remove(self.key(), self.revision))
    }
}

/// Formats a lease ID as signed hexadecimal, as Go does.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Builds a request for the oldest key in the queue `name`.
pub(super) fn oldest(name: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix(name).into(),
        range_end: [name, &[b'/' + 1]].concat().into(),
        limit: 1,
        sort_order: pb::range_request::SortOrder::Ascend.into(),
        sort_target: pb::range_request::SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Builds a comparison that succeeds if `key` was created at `revision`. Revision 0 means that the key does not exist.
pub(super) fn created_at(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Create.into(),
        key,
        target_union: Some(pb::compare::TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// Deletes `key` if it still has this create revision.
pub(super) fn remove(key: Bytes, revision: i64) -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    pb::TxnRequest {
        compare: vec![created_at(key, revision)],
        success: vec![op(pb::request_op::Request::RequestDeleteRange(delete))],
        failure: vec![],
    }
}

pub(super) fn op(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Grants a lease for a client that has named none.
pub(super) fn grant<R>() -> Step<R> {
    Step::Call(Request::Grant(pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 }))
}
