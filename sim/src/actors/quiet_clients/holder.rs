//! The client that only holds a lease.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::request::{AlarmKind, PutRequest};
use quorate_core::{LeaseId, Ttl};
use quorate_jepsen::history::{Op, Response};

use super::{KEY, draw_member, may_stay};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::member::CallId;
use crate::env::{Env, RunStage};
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::{Answer, CallError};
use crate::plan::wire;
use crate::plan::workload::client::{ClientRequest, Pending, encode_request};

const TTL: Ttl = Ttl(3);
const REQUEST_TIMEOUT: Nanos = 3 * SECOND;
/// The pause between two renewals after the faults. It is below the shortest interval of checkpoints, so the log stays idle.
const RENEWAL_PAUSE: Nanos = 600 * MILLI;

/// The lease that the client renews.
#[derive(Clone, Copy, Debug)]
struct Held {
    id: LeaseId,
    /// Whether the client has put its key, or has found no space for it.
    is_attached: bool,
    /// When the client sent the first successful renewal in the idle cluster.
    kept_since: Option<Nanos>,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Granting,
    Holding(Held),
    /// The client has stopped its renewals.
    Expiring(LeaseId),
    Done,
}

pub(super) struct Holder {
    link: usize,
    stage: Stage,
    /// The client keeps its member until the connection fails.
    member: Option<usize>,
    calls: u64,
    pending: Option<Pending>,
    next_call: Nanos,
}

impl Holder {
    pub(super) fn new(link: usize) -> Self {
        Self { link, stage: Stage::Granting, member: None, calls: 0, pending: None, next_call: 0 }
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Describes what the client still waits for.
    pub(super) fn complaint(&self) -> Option<String> {
        let member = self.member.map_or("any member".into(), |member| Name(member).to_string());
        match self.stage {
            Stage::Granting | Stage::Holding(_) => {
                Some(format!("a client of an idle cluster cannot keep a lease through {member}"))
            }
            Stage::Expiring(id) => Some(format!("lease {id} does not expire in an idle cluster")),
            Stage::Done => None,
        }
    }

    pub(super) fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos) {
        if self.pending.is_some() || now < self.next_call {
            return;
        }
        // This alarm stops grants and expiries, and is cleared only later.
        let is_stopped = |leader: usize| {
            env.machines[leader].process.as_ref().is_some_and(|it| it.published().view.is_alarmed(AlarmKind::Corrupt))
        };
        if env.stage == RunStage::Ending && env.leader().is_some_and(is_stopped) {
            self.stage = Stage::Done;
        }
        let op = match self.stage {
            Stage::Granting => {
                // A script grants the IDs that members chose in the recorded run, and a member could choose one of them again.
                let own_id = LeaseId(((1 << 61) | self.calls).cast_signed());
                Op::LeaseGrant { id: env.setup.script.as_ref().map(|_| own_id), ttl: TTL }
            }
            Stage::Holding(Held { id, is_attached: false, .. }) => Op::Put(PutRequest {
                lease: Some(id),
                ..PutRequest::new(KEY, format!("call {}", self.calls).into_bytes())
            }),
            Stage::Holding(Held { id, .. }) => return self.send(env, oracles, now, |_| ClientRequest::KeepAlive(id)),
            Stage::Expiring(id) if oracles.leases.has_ended_before(id, now) => return self.stage = Stage::Done,
            Stage::Expiring(_) | Stage::Done => return,
        };
        let link = self.link;
        self.send(env, oracles, now, |oracles| oracles.invoke(now, link, op));
    }

    fn send(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        request: impl FnOnce(&mut Oracles) -> ClientRequest,
    ) {
        let kept = self.member.filter(|member| may_stay(env, oracles, *member));
        self.member = kept.or_else(|| draw_member(env, oracles, self.link));
        let Some(member) = self.member else { return };
        self.calls += 1;
        let (call, request) = (CallId { client: self.link, call: self.calls }, request(oracles));
        let token = env.identity(now, self.link);
        oracles.audit.observe_request(now, call.client, call.call, &request, token.as_ref());
        env.send_and_note(now, call, member, encode_request(&request), token, REQUEST_TIMEOUT);
        self.pending = Some(Pending { call: call.call, request, sent: now });
    }

    /// Handles the answer to a call, or its timeout if `answer` is `None`.
    pub(super) fn receive(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        CallId { client, call }: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let Some(Pending { request, sent, .. }) = self.pending.take_if(|it| it.call == call) else { return Ok(()) };
        env.recorder.note_end(now, CallId { client, call }, answer.as_ref());
        if let ClientRequest::Op(id, op) = &request {
            oracles.history.record_end(env, now, *id, op, answer.clone())?;
        }
        let is_idle = env.stage == RunStage::Ending;
        match (answer, &mut self.stage) {
            (Some(Ok(reply)), _) => return self.succeeded(env, oracles, now, (&request, sent), reply),
            (Some(Err(CallError::Status(status))), Stage::Holding(held)) if status == Error::LeaseNotFound.into() => {
                oracles.leases.check_missing(held.id, now)?;
                self.stage = Stage::Granting;
            }
            (Some(Err(CallError::Status(status))), stage) if status == Error::NoSpace.into() => match stage {
                Stage::Holding(held) => held.is_attached = true,
                _ if is_idle => *stage = Stage::Done,
                _ => self.next_call = now + SECOND,
            },
            // Every voter of an idle cluster must serve the client, so it waits for its own.
            (None | Some(Err(CallError::Status(_))), _) if is_idle => {}
            _ => self.member = None,
        }
        Ok(())
    }

    fn succeeded(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        (request, sent): (&ClientRequest, Nanos),
        reply: Bytes,
    ) -> Verdict {
        match (request, &mut self.stage) {
            (ClientRequest::Op(_, op), stage) => match (wire::decode(op, reply), stage) {
                (Response::LeaseGrant(lease, _), stage) => {
                    oracles.leases.check_ttl_reply(lease.id, lease.ttl, sent)?;
                    *stage = Stage::Holding(Held { id: lease.id, is_attached: false, kept_since: None });
                }
                (_, Stage::Holding(held)) => held.is_attached = true,
                _ => {}
            },
            (_, Stage::Holding(held)) => {
                let ttl = Ttl(wire::message::<pb::LeaseKeepAliveResponse>(reply).ttl);
                if ttl.0 <= 0 {
                    oracles.leases.check_missing(held.id, now)?;
                    self.stage = Stage::Granting;
                    return Ok(());
                }
                oracles.leases.check_ttl_reply(held.id, ttl, sent)?;
                env.totals.renewals += 1;
                // During the faults, some pauses are long enough for a checkpoint.
                let extra =
                    if env.stage.is_final() { 0 } else { env.client_links[self.link].rng.below(3 * SECOND / 2) };
                self.next_call = sent + RENEWAL_PAUSE + extra;
                let span = ttl.0.unsigned_abs() * SECOND;
                if env.stage == RunStage::Ending && sent >= *held.kept_since.get_or_insert(sent) + span {
                    self.stage = Stage::Expiring(held.id);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
