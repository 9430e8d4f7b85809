//! The clients. They send calls to any running member at random times, and do not wait for earlier answers.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::auth::{Allows, AuthCommand, Permission, ROOT};
use quorate_core::error::Error;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::{Blob, LeaseId, NodeId, Revision, Ttl};
use quorate_jepsen::history::{Op, OpId, Response};

use super::call::{Call, Reply, Request};
use super::counts::Count;
use super::plan::{USER, pick};
use super::process::Input;
use super::world::{Event, World};
use crate::oracles::Verdict;
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// The key whose value is wrong on a member whose state is made to differ. No client reads it.
pub(crate) const MARKER: &str = "marker";
const KEYS: [&str; 6] = ["k0", "k1", "k2", "k3", "k4", "k5"];

/// Returns the range of the keys that clients use.
pub(crate) fn all_keys() -> KeyRange {
    KeyRange::Bounded { start: Blob::from("k"), end: Blob::from("l") }
}

pub(crate) struct Clients {
    rng: Rng,
    last_call: u64,
    /// The calls without an answer.
    pending: BTreeMap<u64, Pending>,
    /// The calls that were answered with an error, except for an outdated login.
    failed: BTreeSet<u64>,
    /// The leases that are in use, each with the time until which it is renewed.
    leases: Vec<(LeaseId, Nanos)>,
    /// For each member, the time at which the last linearizable read that it has answered was sent.
    pub(crate) last_reads: BTreeMap<NodeId, Nanos>,
    /// For each member, the time at which the last put that it has acknowledged was sent.
    pub(crate) last_puts: BTreeMap<NodeId, Nanos>,
    pub(crate) is_stopped: bool,
}

struct Pending {
    sent: Nanos,
    op: Option<OpId>,
    /// The lease that a keep-alive renews.
    lease: Option<LeaseId>,
    /// Whether the called member had seen the switch when the call was sent.
    is_switched: bool,
}

impl Clients {
    pub(crate) fn new(rng: Rng) -> Self {
        let (pending, failed, last_reads, last_puts) = Default::default();
        Self { rng, last_call: 0, pending, failed, leases: Vec::new(), last_reads, last_puts, is_stopped: false }
    }

    pub(crate) fn has_succeeded(&self, call: u64) -> bool {
        !self.pending.contains_key(&call) && !self.failed.contains(&call)
    }

    /// Returns a put whose value is the number of the next call.
    pub(crate) fn put(&self, key: &'static str) -> PutRequest {
        let (key, value) = (Blob::from(key), Blob::from(format!("v{}", self.last_call + 1).into_bytes()));
        PutRequest { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false }
    }

    /// Draws the next request. `revision` is the latest one of the cluster.
    fn draw(&mut self, now: Nanos, revision: Revision) -> Request {
        self.leases.retain(|(_, until)| now < *until);
        let lease = (!self.leases.is_empty()).then(|| pick(&mut self.rng, &self.leases).0);
        let first = self.rng.below(KEYS.len() as u64) as usize;
        let (key, other) = (KEYS[first], KeyRange::Key(Blob::from(KEYS[(first + 1) % KEYS.len()])));
        let recent = Revision((revision.0 - self.rng.below(12) as i64).max(1));
        Request::Op(match (self.rng.below(100), lease) {
            (0..20, _) => Op::Range(RangeRequest::new(all_keys())),
            (20..35, _) => {
                // The txn reads only the compared key. Before 3.7, etcd's members disagree about a txn whose range alone
                // is not permitted.
                let (put, read) = (RequestOp::Put(self.put(key)), RequestOp::Range(RangeRequest::new(other.clone())));
                let compare =
                    Compare { range: other.clone(), result: CompareResult::Less, target: CompareTarget::Mod(recent) };
                let delete = RequestOp::DeleteRange(DeleteRangeRequest { range: other, prev_kv: true });
                Op::Txn(TxnRequest {
                    compare: vec![compare],
                    success: vec![put.clone(), delete],
                    failure: vec![read, put],
                })
            }
            (35..37, _) => Op::DeleteRange(DeleteRangeRequest { range: other, prev_kv: false }),
            (37..39, _) => Op::Compact(recent),
            (39..42, _) => {
                Op::LeaseGrant { id: Some(LeaseId(self.last_call as i64 + 1)), ttl: Ttl(2 + self.rng.below(4) as i64) }
            }
            (42, Some(lease)) => Op::LeaseRevoke(lease),
            (43..48, lease) => Op::Put(PutRequest { lease, ..self.put(key) }),
            (48..68, Some(lease)) => return Request::KeepAlive(lease),
            (68, _) => return Request::OwnAlarm,
            (69..71, _) => {
                let permission =
                    Permission { allows: Allows::ReadWrite, key: Blob::from(key), range_end: Blob::from("l") };
                return Request::Auth(AuthCommand::RoleGrantPermission {
                    role: USER.into(),
                    permission: Some(permission),
                });
            }
            _ => Op::Put(PutRequest { prev_kv: self.rng.chance(1, 2), ..self.put(key) }),
        })
    }
}

impl World {
    /// Sends a random call, and schedules the next one.
    pub(super) fn run_clients(&mut self) {
        if self.clients.is_stopped {
            return;
        }
        let running = self.running(|_, _| true);
        if !running.is_empty() {
            let request = self.clients.draw(self.now(), self.oracles.state.revision());
            let rng = &mut self.clients.rng;
            let (to, user) = (pick(rng, &running), pick(rng, &[ROOT, ROOT, USER]));
            self.call(to, user, request);
        }
        // Calls come in bursts, so that several are often in flight.
        let limit = pick(&mut self.clients.rng, &[MILLI, 250 * MILLI]);
        let delay = self.clients.rng.below(limit);
        self.after(delay, Event::Clients);
    }

    /// Sends a put to member `to` as root, and returns the number of the call.
    pub(super) fn call_put(&mut self, to: NodeId, key: &'static str) -> u64 {
        self.call(to, ROOT, Request::Op(Op::Put(self.clients.put(key))))
    }

    /// Sends a call to a running member, and returns its number.
    pub(super) fn call(&mut self, to: NodeId, user: &'static str, request: Request) -> u64 {
        self.clients.last_call += 1;
        let (id, now) = (self.clients.last_call, self.now());
        self.note(Kind::Client, to, id, || format!("call {id} by {user}: {request:?}"));
        let is_switched = self.machine(to).quorate().is_some_and(|quorate| quorate.following().is_none());
        let mut pending = Pending { sent: now, op: None, lease: None, is_switched };
        match &request {
            Request::Op(op) => pending.op = Some(self.oracles.state.history.invoke(id, now, op.clone())),
            Request::KeepAlive(lease) => pending.lease = Some(*lease),
            _ => {}
        }
        if let Request::Op(Op::LeaseRevoke(lease)) = request {
            self.oracles.leases.given_up(lease);
        }
        self.clients.pending.insert(id, pending);
        self.input(to, Input::Call(Call { id, user, request }));
        id
    }

    /// Records the answer of member `from` to a call.
    pub(super) fn answered(&mut self, from: NodeId, call: u64, result: Result<Reply, Error>) -> Verdict {
        let now = self.now();
        self.note(Kind::Client, from, call, || format!("answers call {call}: {result:?}"));
        let Pending { sent, op, lease, is_switched } =
            self.clients.pending.remove(&call).expect("a call is answered once");
        self.oracles.counts.add(Count::Operations, u64::from(result.is_ok()));
        match (&result, lease) {
            (Ok(Reply::KeptAlive(Some(ttl))), Some(lease)) => self.oracles.leases.acknowledged(lease, sent, *ttl)?,
            // Until the member has switched, a deposed etcd may have given this answer.
            (Ok(Reply::KeptAlive(None)), Some(lease)) if is_switched => {
                self.oracles.leases.check_end(lease, now)?;
            }
            (Ok(Reply::Op(Response::LeaseGrant(lease, _))), _) => {
                self.clients.leases.push((lease.id, now + self.clients.rng.below(15 * SECOND)));
                self.oracles.leases.acknowledged(lease.id, sent, lease.ttl)?;
            }
            (Ok(Reply::Op(Response::Range(_))), _) => _ = self.clients.last_reads.insert(from, sent),
            (Ok(Reply::Op(Response::Put(_))), _) => _ = self.clients.last_puts.insert(from, sent),
            (Err(Error::AuthOldRevision), _) => {} // The entry was committed, after another client had changed a role.
            (Err(_), _) => _ = self.clients.failed.insert(call),
            _ => {}
        }
        if let Some(op) = op {
            let response = result.map(|reply| match reply {
                Reply::Op(response) => response,
                other => panic!("member {from} answers operation {op:?} with {other:?}"),
            });
            self.oracles.state.history.answer(op, now, response);
        }
        Ok(())
    }
}
