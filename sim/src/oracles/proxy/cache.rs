//! Checks the replies from the proxy's cache.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_member::rpc::Rpc;

use super::violation;
use crate::devices::time::{Nanos, SECOND};
use crate::oracles::Verdict;
use crate::plan::wire;
use crate::plan::workload::Token;

/// The manual promises that a cached reply is not older than this.
const AGE_MAX: Nanos = 10 * SECOND;

/// Checks one process of the proxy. A reply from its cache
/// - answers a serializable range, at a revision that is not compacted;
/// - was given by a member, at most 10 s ago, to the same request with the same token;
/// - was not requested before a change of permissions through the proxy;
/// - lacks no write that the proxy has acknowledged;
/// - is not older than a compaction or a restore that has canceled a watcher, whose client lists its keys next.
///
/// With ordering, no read shows an older revision than a reply that the proxy gave before the read began.
#[derive(Debug)]
pub(crate) struct CacheChecker {
    is_ordered: bool,
    /// Recent replies of members, oldest first.
    reads: VecDeque<MemberRead>,
    /// Recently acknowledged writes, each with its time and revision.
    writes: VecDeque<(Nanos, i64, Write)>,
    permissions_changed_at: Nanos,
    /// The highest compacted revision that the proxy has reported to a watcher.
    reported_floor: i64,
    /// Each time at which the highest revision in a reply rose, with that revision.
    revisions: VecDeque<(Nanos, i64)>,
}

#[derive(Debug)]
struct MemberRead {
    asked_at: Nanos,
    token: Option<Token>,
    request: pb::RangeRequest,
    reply: pb::RangeResponse,
}

#[derive(Debug)]
enum Write {
    Put(Bytes),
    Delete(pb::DeleteRangeRequest),
    Revoke(i64),
}

impl Write {
    /// Whether `reply`, which is older than this write, would be different after it.
    fn outdates(&self, request: &pb::RangeRequest, reply: &pb::RangeResponse) -> bool {
        let contains = |key: &Bytes, end: &Bytes, other| wire::keys_of(key.clone(), end.clone()).contains(other);
        match self {
            Self::Put(key) => contains(&request.key, &request.range_end, key),
            Self::Delete(delete) => reply.kvs.iter().any(|kv| contains(&delete.key, &delete.range_end, &kv.key)),
            Self::Revoke(lease) => *lease != 0 && reply.kvs.iter().any(|kv| kv.lease == *lease),
        }
    }
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Collects the writes in the branches that a transaction has taken.
fn executed(txn: pb::TxnRequest, reply: pb::TxnResponse, writes: &mut Vec<Write>) {
    use pb::request_op::Request;
    use pb::response_op::Response;
    for (op, result) in if reply.succeeded { txn.success } else { txn.failure }.into_iter().zip(reply.responses) {
        match (op.request, result.response) {
            (Some(Request::RequestPut(put)), _) => writes.push(Write::Put(put.key)),
            (Some(Request::RequestDeleteRange(delete)), _) => writes.push(Write::Delete(delete)),
            (Some(Request::RequestTxn(txn)), Some(Response::ResponseTxn(reply))) => executed(txn, reply, writes),
            _ => {}
        }
    }
}

impl CacheChecker {
    /// A checker for a proxy that has just started. `is_ordered`: serializable reads must never go back.
    #[must_use]
    pub(crate) fn new(is_ordered: bool) -> Self {
        let (reads, writes, revisions) = Default::default();
        Self { is_ordered, reads, writes, permissions_changed_at: 0, reported_floor: 0, revisions }
    }

    /// Records a successful `reply` to a call other than a range.
    pub(crate) fn observe_reply(&mut self, now: Nanos, rpc: Rpc, request: &Bytes, reply: &Bytes) {
        let (request, reply) = (request.clone(), reply.clone());
        let mut writes = Vec::new();
        let header = match rpc {
            Rpc::Put => {
                writes.push(Write::Put(wire::message::<pb::PutRequest>(request).key));
                wire::message::<pb::PutResponse>(reply).header
            }
            Rpc::DeleteRange => {
                writes.push(Write::Delete(wire::message(request)));
                wire::message::<pb::DeleteRangeResponse>(reply).header
            }
            Rpc::LeaseRevoke => {
                writes.push(Write::Revoke(wire::message::<pb::LeaseRevokeRequest>(request).id));
                wire::message::<pb::LeaseRevokeResponse>(reply).header
            }
            Rpc::Txn => {
                let reply: pb::TxnResponse = wire::message(reply);
                let header = reply.header;
                executed(wire::message(request), reply, &mut writes);
                header
            }
            Rpc::AuthEnable
            | Rpc::UserDelete
            | Rpc::UserChangePassword
            | Rpc::UserRevokeRole
            | Rpc::RoleDelete
            | Rpc::RoleGrantPermission
            | Rpc::RoleRevokePermission => return self.permissions_changed_at = now,
            _ => return,
        };
        self.writes.extend(writes.into_iter().map(|write| (now, revision(header), write)));
        self.observe_revision(now, revision(header));
    }

    /// Records the compacted revision in a reply to a watcher, which is 0 unless a compaction has canceled it.
    pub(crate) fn observe_canceled_watcher(&mut self, floor: i64) {
        self.reported_floor = self.reported_floor.max(floor);
    }

    fn observe_revision(&mut self, now: Nanos, revision: i64) {
        if self.revisions.back().is_none_or(|(_, newest)| *newest < revision) {
            self.revisions.push_back((now, revision));
        }
        let is_old = |at: Nanos| at + 2 * AGE_MAX < now;
        self.revisions.drain(..self.revisions.partition_point(|(at, _)| is_old(*at)).saturating_sub(1));
        self.writes.drain(..self.writes.partition_point(|(at, ..)| is_old(*at)));
        self.reads.drain(..self.reads.iter().take_while(|read| is_old(read.asked_at)).count());
    }

    /// Checks and records a member's `reply` to a range, which arrived at `asked_at` and is answered at `now`.
    ///
    /// # Errors
    /// The reply breaks the ordering.
    pub(crate) fn check_read(
        &mut self,
        (asked_at, now): (Nanos, Nanos),
        token: Option<Token>,
        request: pb::RangeRequest,
        reply: pb::RangeResponse,
    ) -> Verdict {
        self.check_order(asked_at, &reply)?;
        self.observe_revision(now, revision(reply.header));
        let request = pb::RangeRequest { serializable: true, ..request };
        self.reads.push_back(MemberRead { asked_at, token, request, reply });
        Ok(())
    }

    /// The token and serializable request of the read that is `back` places before the latest, counting cyclically.
    #[must_use]
    pub(crate) fn recent_read(&self, back: usize) -> Option<(Option<Token>, pb::RangeRequest)> {
        let read = self.reads.iter().nth_back(back.checked_rem(self.reads.len())?)?;
        Some((read.token.clone(), read.request.clone()))
    }

    fn check_order(&self, asked_at: Nanos, reply: &pb::RangeResponse) -> Verdict {
        match self.revisions.iter().rfind(|(at, _)| *at < asked_at) {
            Some((_, seen)) if self.is_ordered && revision(reply.header) < *seen => {
                violation(format!("a read goes back from revision {seen} to {}", revision(reply.header)))
            }
            _ => Ok(()),
        }
    }

    /// Checks a `reply` from the cache. All members have compacted the revisions below `compacted`.
    ///
    /// # Errors
    /// The cache must not serve that reply.
    pub(crate) fn check_hit(
        &self,
        now: Nanos,
        token: Option<&Token>,
        request: &pb::RangeRequest,
        reply: &pb::RangeResponse,
        compacted: i64,
    ) -> Verdict {
        let fail = |why: &str| violation(format!("the cache answers {request:?} of {token:?} with {reply:?}: {why}"));
        let is_source =
            |read: &&MemberRead| read.token.as_ref() == token && read.request == *request && read.reply == *reply;
        let Some(asked_at) = self.reads.iter().filter(is_source).map(|read| read.asked_at).max() else {
            return fail("no member has given this reply to this serializable request and token");
        };
        if asked_at + AGE_MAX < now {
            return fail("the reply is too old");
        } else if asked_at < self.permissions_changed_at {
            return fail("permissions have changed since");
        } else if revision(reply.header) < self.reported_floor {
            return fail("a watcher has been canceled since");
        } else if (1..compacted).contains(&request.revision) {
            return fail("that revision is compacted");
        }
        let mut later = self.writes.iter().filter(|(_, at, _)| request.revision <= 0 && *at > revision(reply.header));
        match later.find(|(.., write)| write.outdates(request, reply)) {
            Some((_, at, write)) => fail(&format!("the proxy has acknowledged {write:?} at revision {at}")),
            None => self.check_order(now, reply),
        }
    }
}
