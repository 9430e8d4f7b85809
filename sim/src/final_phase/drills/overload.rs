//! The overload drill. Huge requests keep every applier busy for up to ten seconds, and in some runs syncs stall for
//! three seconds as well. Load alone must not have these effects:
//! - `load`: a member changes its term or loses its leader.
//! - `lease`: a lease with the shortest TTL expires although it is renewed, or a keep-alive is slow on any voter.

use std::collections::BTreeMap;

use quorate_api::etcdserverpb as pb;
use quorate_core::replica::HandoverReason;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::{Instant, LeaseId, NodeId, Term, Ttl};
use quorate_jepsen::history::{Op, Response};

use super::{Next, WRITER, put};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::member::CallId;
use crate::env::recorder::describe_answer;
use crate::final_phase::probe::Probe;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::swarm::{Stream, stream};
use crate::plan::wire;
use crate::plan::workload::caller::pick;
use crate::plan::workload::client::{ClientRequest, encode_request};

/// The number of keys under the prefix that the huge requests touch. See `env/member/work.rs` for their weight.
const KEYS: usize = 25;

/// The drill's lease IDs are above this one. An ID that a member chose could collide with one that a script has recorded.
const LEASE_BASE: i64 = 1 << 60;

/// The pause between a keep-alive's answer and the next keep-alive. It is shorter than any checkpoint interval, so no
/// keep-alive has to wait for a sync that clears a checkpoint.
const RENEWAL_PAUSE: Nanos = 200 * MILLI;

/// A keep-alive must be answered within this time.
const KEEP_ALIVE_TIME_MAX: Nanos = 100 * MILLI;

/// How long syncs stall.
const STALL: Nanos = 3 * SECOND;

/// The state of the drill.
#[derive(Debug)]
pub(crate) struct OverloadDrill {
    rng: Rng,
    stage: Stage,
    /// When the drill began.
    began: Option<Nanos>,
    /// The term and the leader that all voters have, and since when.
    agreed: Option<((Term, NodeId), Nanos)>,
    /// The lease, and the time of its next keep-alive.
    lease: Option<(LeaseId, Nanos)>,
    /// The calls in flight, each with the time at which it was sent.
    calls: BTreeMap<u64, (ClientRequest, Nanos)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting until elections from before the drill are over.
    Settling,
    /// The keys are being written.
    Filling,
    /// The lease is being granted.
    Granting,
    /// The huge requests are being applied.
    Overloaded,
}

impl OverloadDrill {
    pub(crate) fn new(env: &Env) -> Self {
        let rng = stream(env.setup.seed, Stream::Drill, 10);
        Self { rng, stage: Stage::Settling, began: None, agreed: None, lease: None, calls: BTreeMap::new() }
    }

    /// Takes the next step.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
    ) -> Result<Next, Violation> {
        if now > oracles.deadline(env, *self.began.get_or_insert(now)) + env.stall_timeout {
            return Err(Oracle::Load.suspicion(format!("the overload drill does not get past {:?}", self.stage)));
        }
        let voters = oracles.probe_targets(env);
        let agreed = agreed_leader(env, &voters);
        if agreed != self.agreed.map(|(agreed, _)| agreed) {
            if let (Stage::Overloaded, Some(((term, leader), _))) = (self.stage, self.agreed) {
                if !has_just_yielded(env, now, leader) {
                    let text = format!("huge requests alone have cost {leader:?} the leadership of term {term}");
                    return Err(Oracle::Load.suspicion(text));
                }
                // The load was not alone, so the drill begins again under the successor.
                self.calls.retain(|_, (request, _)| !matches!(request, ClientRequest::KeepAlive(_)));
                (self.began, env.is_overloaded) = (None, false);
            }
            (self.agreed, self.stage, self.lease) = (agreed.map(|agreed| (agreed, now)), Stage::Settling, None);
        }
        let (Some((_, since)), Some(leader)) = (self.agreed, env.leader()) else { return Ok(Next::Wait) };
        let committed = oracles.consensus.last_committed();
        let has_applied = |member: &usize| {
            env.machines[*member].process.as_ref().is_some_and(|process| process.published().applied >= committed)
        };
        let is_idle = self.calls.is_empty() && voters.iter().all(has_applied);
        match self.stage {
            Stage::Settling if is_idle && now >= since + 2 * env.setup.knobs.election => {
                let puts = (0..KEYS).map(|number| RequestOp::Put(put_under_prefix(number, 1))).collect();
                let fill = Op::Txn(TxnRequest { success: puts, ..TxnRequest::default() });
                self.send_op(env, oracles, probe, now, leader, fill);
                self.stage = Stage::Filling;
            }
            Stage::Granting if self.lease.is_some() => {
                self.overload(env, oracles, probe, now, &voters);
                self.stage = Stage::Overloaded;
            }
            Stage::Filling | Stage::Granting if is_idle => {
                let id = Some(LeaseId(LEASE_BASE + now.cast_signed()));
                self.send_op(env, oracles, probe, now, leader, Op::LeaseGrant { id, ttl: Ttl(1) });
                self.stage = Stage::Granting;
            }
            // Learners apply the huge requests too, and the next drill may call them.
            Stage::Overloaded if is_idle && oracles.members_to_ask(env).iter().all(has_applied) => {
                env.is_overloaded = false;
                return Ok(Next::Done);
            }
            _ => {}
        }
        if let Some((id, due)) = self.lease
            && now >= due
        {
            let member = pick(&mut self.rng, &voters);
            self.send(env, oracles, probe, now, member, ClientRequest::KeepAlive(id));
            self.lease = Some((id, Nanos::MAX));
        }
        Ok(Next::Wait)
    }

    /// Sends the huge requests, and may stall the syncs of some voters.
    fn overload(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos, voters: &[usize]) {
        env.trace.event(now, Kind::Cluster, 0, 0, &[], || "huge requests".into());
        env.is_overloaded = true;
        let range = KeyRange::Bounded { start: "huge/".into(), end: "huge0".into() };
        let ops = match self.rng.below(3) {
            0 => vec![Op::DeleteRange(DeleteRangeRequest { range, prev_kv: false })],
            1 => {
                let compare = Compare { range, result: CompareResult::Greater, target: CompareTarget::Version(0) };
                let success = vec![RequestOp::Put(put_under_prefix(0, 2))];
                vec![Op::Txn(TxnRequest { compare: vec![compare; 20], success, failure: Vec::new() })]
            }
            _ => (0..5).map(|number| Op::Put(put_under_prefix(number, 4_000))).collect(),
        };
        for op in ops {
            let member = pick(&mut self.rng, voters);
            self.send_op(env, oracles, probe, now, member, op);
        }
        let stalled_thirds = self.rng.below(4);
        for voter in voters {
            if self.rng.chance(stalled_thirds, 3) {
                env.machines[*voter].syncs_stalled_until = now + STALL;
                env.disturbances.prolong(*voter, now + STALL);
            }
        }
    }

    fn send_op(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos, member: usize, op: Op) {
        // Each call in flight needs its own client ID in the history.
        let id = oracles.history.recorded.invoke(WRITER - 1 - self.calls.len() as u64, now, op.clone());
        self.send(env, oracles, probe, now, member, ClientRequest::Op(id, op));
    }

    fn send(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
        member: usize,
        request: ClientRequest,
    ) {
        let call = CallId { client: env.link_of_probe(), call: probe.next_call() };
        oracles.audit.observe_request(now, call.client, call.call, &request, None);
        let timeout = if let ClientRequest::KeepAlive(_) = request { KEEP_ALIVE_TIME_MAX } else { 20 * SECOND };
        env.send_call(now, member, call, encode_request(&request), None, timeout);
        self.calls.insert(call.call, (request, now));
    }

    /// Handles the answer to a call, or its timeout if `answer` is `None`.
    pub(crate) fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: u64,
        answer: Option<Answer>,
    ) -> Verdict {
        match self.calls.remove(&call) {
            Some((ClientRequest::Op(id, op), _)) => {
                if let (Stage::Granting, Some(Ok(bytes))) = (self.stage, &answer)
                    && let Response::LeaseGrant(lease, _) = wire::decode(&op, bytes.clone())
                {
                    self.lease = Some((lease.id, now));
                }
                oracles.history.record_end(env, now, id, &op, answer).map(drop)
            }
            Some((ClientRequest::KeepAlive(id), sent)) => {
                let problem = match answer {
                    Some(Ok(bytes)) => match wire::message::<pb::LeaseKeepAliveResponse>(bytes).ttl {
                        0 => "finds the lease expired".into(),
                        ttl => {
                            env.totals.renewals += 1;
                            self.lease = Some((id, now + RENEWAL_PAUSE));
                            return oracles.leases.check_ttl_reply(id, Ttl(ttl), sent);
                        }
                    },
                    Some(failure) => format!("fails: {}", describe_answer(&failure)),
                    None => format!("is not answered within {} ms", KEEP_ALIVE_TIME_MAX / MILLI),
                };
                let text = format!("under load alone, the keep-alive for lease {id} that was sent at {sent} {problem}");
                Err(Oracle::Lease.suspicion(text))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the term and the leader, if all `voters` have the same.
fn agreed_leader(env: &Env, voters: &[usize]) -> Option<(Term, NodeId)> {
    let of = |voter: &usize| env.raft_of(*voter).and_then(|raft| Some((raft.status().term, raft.status().leader?)));
    let first = of(voters.first()?)?;
    voters.iter().all(|voter| of(voter) == Some(first)).then_some(first)
}

/// Returns whether `leader` has just handed over to a higher priority, whose probation can end at any time.
fn has_just_yielded(env: &Env, now: Nanos, leader: NodeId) -> bool {
    let Some(machine) = env.machine_of(leader).map(|member| &env.machines[member]) else { return false };
    let Some(replica) = machine.process.as_ref().map(|process| process.replica()) else { return false };
    let is_recent = |at: Instant| machine.clock.read(now) < at + 2 * replica.config().raft.election_timeout;
    replica.last_handover().is_some_and(|it| it.reason == HandoverReason::Priority && is_recent(it.at))
}

fn put_under_prefix(number: usize, value_bytes: usize) -> PutRequest {
    PutRequest { key: format!("huge/{number:02}").into_bytes().into(), ..put("h".repeat(value_bytes)) }
}
