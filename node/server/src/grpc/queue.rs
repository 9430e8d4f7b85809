//! The wait queue of a lock or an election: leased keys under `<name>/`. The owner of the oldest key holds the lock or
//! is the leader.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::mvccpb::KeyValue;
use quorate_core::error::Error;
use quorate_core::request::KeyRange;
use quorate_core::rows::Rows;
use quorate_core::watch::{Create, Input};
use quorate_core::{Blob, Revision};
use quorate_member::lifecycle::StreamKind;
use quorate_member::status::{Code, Status};

use super::{Caller, Server};
use crate::runtime::WatchStream;
use crate::task;

/// The TTL in seconds of the lease that is granted if the client supplies none. (etcd: `concurrency.NewSession`)
const LEASE_TTL: i64 = 60;

/// A client's key in a queue. Dropping it removes the key, unless it is [kept](QueuedKey::keep).
pub(super) struct QueuedKey<S: Rows + Send + Sync + 'static> {
    server: Arc<Server<S>>,
    caller: Caller,
    prefix: Vec<u8>,
    pub(super) key: Bytes,
    pub(super) lease: i64,
    /// The key's create revision, which orders the queue.
    pub(super) revision: i64,
    /// The previous key-value pair, if the key already existed.
    pub(super) existing: Option<KeyValue>,
    /// The header of the last reply about the key.
    pub(super) header: Option<pb::ResponseHeader>,
    /// Whether the key was the oldest in the queue when it was created or found.
    pub(super) is_first: bool,
    is_kept: bool,
}

impl<S: Rows + Send + Sync + 'static> QueuedKey<S> {
    /// Creates the key `<name>/<lease in hex>`, or finds it. Grants a lease if `lease` is 0.
    ///
    /// A rejected request leaves nothing to remove. If the outcome is unknown, the key is not removed either, because
    /// it may have existed before and its owner may hold the lock. It then expires with its lease, as in etcd.
    pub(super) async fn enqueue(
        server: &Arc<Server<S>>,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        value: Bytes,
    ) -> Result<Self, Status> {
        let lease = match lease {
            0 => server.call(caller, pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 }).await?.id,
            lease => lease,
        };
        let prefix = prefix(name);
        let key = Bytes::from([&prefix[..], hex(lease).as_bytes()].concat());
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let first = || op(pb::request_op::Request::RequestRange(oldest(&prefix)));
        let txn = pb::TxnRequest {
            compare: vec![created_at(key.clone(), 0)],
            success: vec![op(pb::request_op::Request::RequestPut(put)), first()],
            failure: vec![op(pb::request_op::Request::RequestRange(get)), first()],
        };
        let reply = server.call(caller, txn).await?;
        let mut ranges = reply.responses.into_iter().filter_map(|op| match op.response {
            Some(pb::response_op::Response::ResponseRange(range)) => Some(range.kvs.into_iter().next()),
            _ => None,
        });
        let existing = if reply.succeeded { None } else { ranges.next().flatten() };
        let now = reply.header.as_ref().map_or(0, |header| header.revision);
        let revision = existing.as_ref().map_or(now, |kv| kv.create_revision);
        let is_first = ranges.next().flatten().is_none_or(|kv| kv.create_revision == revision);
        let (server, caller, header) = (Arc::clone(server), caller.clone(), reply.header);
        Ok(Self { server, caller, prefix, key, lease, revision, existing, header, is_first, is_kept: false })
    }

    /// Waits until no older key is left in the queue.
    pub(super) async fn wait_turn(&self) -> Result<(), Status> {
        if self.is_first {
            return Ok(());
        }
        loop {
            let mut older = oldest(&self.prefix);
            older.sort_order = pb::range_request::SortOrder::Descend.into();
            older.max_create_revision = self.revision - 1;
            let reply = self.server.call(&self.caller, older).await?;
            let Some(ahead) = reply.kvs.into_iter().next() else { return Ok(()) };
            let range = KeyRange::Key(Blob(ahead.key));
            let now = reply.header.map_or(0, |header| header.revision);
            tokio::select! {
                why = self.server.interrupted(StreamKind::Endless, false) => return Err(why.into()),
                event = next_delete(&self.server, range, now + 1) => event?,
            }
        }
    }

    /// Returns whether the key still exists, and the header of that read.
    pub(super) async fn exists(&self) -> Result<(bool, Option<pb::ResponseHeader>), Status> {
        let get = pb::RangeRequest { key: self.key.clone(), ..Default::default() };
        let reply = self.server.call(&self.caller, get).await?;
        Ok((reply.kvs.iter().any(|kv| kv.create_revision == self.revision), reply.header))
    }

    /// Keeps the key, because the client now holds the lock or is the leader.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl<S: Rows + Send + Sync + 'static> Drop for QueuedKey<S> {
    fn drop(&mut self) {
        // A stopping member keeps the key, because the client retries on another member and may acquire the lock with
        // it.
        if self.is_kept || self.server.catch_up.gate().turns_clients_away() {
            return;
        }
        let (server, caller) = (Arc::clone(&self.server), self.caller.clone());
        let leave = remove(self.key.clone(), self.revision);
        task::spawn(async move {
            // If this fails, the key expires with its lease.
            let _ = server.call(&caller, leave).await;
        });
    }
}

/// Formats a lease ID as signed hexadecimal, as Go does.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

/// Replaces the code of an internal call's error with `Unknown`. etcd makes these calls through its client library,
/// which keeps only the message. Errors caused by a stop keep their code, because clients fail over only after
/// `Unavailable`.
pub(super) fn without_code(status: Status) -> Status {
    let keeps_code =
        [Error::TimeoutWaitApplied, Error::Stopped].iter().any(|error| status.message == error.to_string());
    let known = status.message.starts_with("etcdserver: ") && !keeps_code;
    if known { Status::new(Code::Unknown, status.message) } else { status }
}

pub(super) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// The end of the range of all keys that start with `prefix`, which ends in a slash.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix ends in a slash") += 1;
    end
}

/// Builds a request for the oldest key under `prefix`.
pub(super) fn oldest(prefix: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.to_vec().into(),
        range_end: prefix_end(prefix).into(),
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

/// Opens a watch of `range` from revision `from` on.
pub(super) fn watch_from<S: Rows + Send + Sync + 'static>(
    server: &Server<S>,
    range: KeyRange,
    from: i64,
    only_deletes: bool,
) -> WatchStream<S> {
    let stream = server.member.watch();
    let create = Create {
        range: Some(range),
        start: Some(Revision(from)),
        id: None,
        progress_notify: false,
        no_put: only_deletes,
        no_delete: false,
        prev_kv: false,
        fragment: false,
    };
    stream.send(Input::Create(stream.id, create));
    stream
}

/// Waits for a delete in `range` at revision `from` or later. Also returns if that history is compacted, because the
/// caller reads the keys again anyway.
async fn next_delete<S: Rows + Send + Sync + 'static>(
    server: &Server<S>,
    range: KeyRange,
    from: i64,
) -> Result<(), Status> {
    let mut stream = watch_from(server, range, from, true);
    while let Some(response) = stream.next().await {
        if response.canceled || !response.events.is_empty() {
            return Ok(());
        }
        stream.taken(response.bytes());
    }
    Err(Error::Stopped.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_in_a_key_is_printed_as_go_does() {
        let cases = [(1, "1"), (0x7a_0b, "7a0b"), (-7, "-7"), (-255, "-ff"), (i64::MIN, "-8000000000000000")];
        for (lease, text) in cases {
            assert_eq!(hex(lease), text);
        }
    }

    #[test]
    fn errors_of_locks_and_elections_have_etcds_texts_without_codes() {
        let refused = without_code(Error::LeaseNotFound.into());
        assert_eq!(refused, Status::new(Code::Unknown, "etcdserver: requested lease not found"));
        assert_eq!(without_code(Error::TimeoutWaitApplied.into()).code, Code::Unavailable);
        assert_eq!(without_code(Status::new(Code::Unknown, "election: no leader")).message, "election: no leader");
    }
}
