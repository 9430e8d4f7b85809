//! `availability`: on a healed cluster every kind of call succeeds and has its effect, and invalid calls are refused.
//!
//! The other oracles accept a timeout or a refusal of most calls, so they would not notice a call that never works.
//! `requests.rs` lists the calls.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::AuthCommand;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_core::rows::Rows as _;
use quorate_core::{NodeId, Revision};
use quorate_jepsen::history::Op;
use quorate_member::rpc::Rpc;
use quorate_member::status::Status;

use super::requests::{self, Required, encoded, op};
use super::{KEY, Next, drill_interval};
use crate::devices::name::{Name, names};
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::member::CallId;
use crate::env::recorder::describe_answer;
use crate::env::timeline::TimelineEvent;
use crate::final_phase::probe::Probe;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::addresses::peer_url;
use crate::plan::call::{Answer, CallError};
use crate::plan::script::RequestKind;
use crate::plan::swarm::{MACHINES_MAX, Stream, stream};
use crate::plan::wire;
use crate::plan::workload::background_task::BackgroundTask;
use crate::plan::workload::caller::pick;
use crate::plan::workload::client::{ClientRequest, encode_request, read_all};
use crate::plan::workload::credentials::ROOT;
use crate::plan::workload::operator::Task;
use crate::plan::workload::{TTL_MAX, Token, members};

/// A call is tried this many times, because even a healed cluster may have an election.
const ATTEMPTS_MAX: u32 = 3;

/// The pause between two attempts, in addition to an election timeout. A member refuses strict membership changes
/// for 5 s after its start, so the last attempt comes later than that.
const RETRY_PAUSE: Nanos = 3 * SECOND;

/// A call in flight.
#[derive(Debug)]
struct Attempt {
    call: u64,
    member: usize,
    /// The request, if other oracles follow it.
    request: Option<ClientRequest>,
    /// The voter that MoveLeader names.
    successor: Option<usize>,
}

/// The calls that have not succeeded yet.
#[derive(Debug)]
pub(crate) struct RequiredCalls {
    rng: Rng,
    todo: VecDeque<Required>,
    attempt: Option<Attempt>,
    /// How often the first of `todo` has failed.
    failures: u32,
    retry_at: Nanos,
    /// The root user's token while authentication is on, and the member that issued it.
    session: Option<(Token, usize)>,
    added: Option<NodeId>,
}

impl RequiredCalls {
    /// Sends the next call, unless one is in flight or a retry is not yet due.
    pub(crate) fn step(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos) -> Next {
        let Some(required) = self.todo.front().cloned() else { return Next::Done };
        if self.attempt.is_none() && now >= self.retry_at {
            self.attempt = Some(self.send(env, oracles, probe, now, required));
        }
        Next::Write(0)
    }

    fn send(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
        required: Required,
    ) -> Attempt {
        let (link, voters) = (env.link_of_probe(), oracles.probe_targets(env));
        let call = CallId { client: link, call: probe.next_call() };
        let (token, issuer) = self.session.clone().unzip();
        let leader = env.leader().filter(|_| required.is_for_leader());
        let member = issuer.or(leader).unwrap_or_else(|| pick(&mut self.rng, &voters));
        let mut attempt = Attempt { call: call.call, member, request: None, successor: None };
        let mut timeout = 8 * SECOND;
        let mut invoke = |oracles: &mut Oracles, request| {
            let request = oracles.invoke_request(now, link, request);
            oracles.audit.observe_request(now, link, call.call, &request, token.as_ref());
            encode_request(attempt.request.insert(request))
        };
        let encoded = match required.clone() {
            Required::Usual(request) => invoke(oracles, request),
            Required::RangeStream => (Rpc::RangeStream, invoke(oracles, op(read_all())).1),
            Required::PhysicalCompaction => {
                let revision = oracles.history.newest_revision;
                invoke(oracles, op(Op::Compact(revision)));
                timeout += 4 * oracles.history.revision_count() * drill_interval(env);
                wire::physical_compaction(revision)
            }
            Required::Status { .. } => encoded(Rpc::Status, &pb::StatusRequest {}),
            Required::Encoded { rpc, request, .. } => (rpc, request),
            Required::MoveLeader => {
                let others: Vec<usize> = voters.into_iter().filter(|voter| *voter != member).collect();
                let successor = if others.is_empty() { member } else { pick(&mut self.rng, &others) };
                attempt.successor = Some(successor);
                let target_id = env.machines[successor].id.expect("a voter runs there").0;
                encoded(Rpc::MoveLeader, &pb::MoveLeaderRequest { target_id })
            }
            Required::Members(task) => members::encode(&task),
            Required::RemoveAdded => members::encode(&members::Task::Remove(self.added.expect("it was added before"))),
        };
        env.recorder.note(now, || TimelineEvent::RequestSent {
            client: link,
            call: call.call,
            member,
            text: format!("{required:?}"),
        });
        env.send_call(now, member, call, encoded, token, timeout);
        attempt
    }

    /// Handles the answer to the current call, or its timeout if `answer` is `None`.
    pub(crate) fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: u64,
        answer: Option<Answer>,
    ) -> Verdict {
        let Some(attempt) = self.attempt.take_if(|attempt| attempt.call == call) else { return Ok(()) };
        let (client, text) = (env.link_of_probe(), answer.as_ref().map_or("times out".into(), describe_answer));
        env.recorder.note(now, || TimelineEvent::RequestEnded { client, call, text: text.clone() });
        if let Some(ClientRequest::Op(id, op)) = &attempt.request {
            oracles.history.record_end(env, now, *id, op, answer.clone())?;
        }
        let required = self.todo.front().expect("it has an attempt").clone();
        // An election can make the reply to these two calls outdated while it is in transit, so they are retried. Any
        // other wrong reply is a violation.
        let may_retry =
            !matches!(answer, Some(Ok(_))) || matches!(required, Required::MoveLeader | Required::Status { .. });
        let outcome = match answer {
            Some(Ok(reply)) => self.check_effect(env, &required, &attempt, reply),
            Some(Err(CallError::Status(status))) if accepted_refusal(env, &required).as_ref() == Some(&status) => {
                Ok(())
            }
            _ => Err(text),
        };
        let Err(what) = outcome else {
            self.todo.pop_front();
            self.failures = 0;
            env.totals.required_calls += 1;
            return Ok(());
        };
        self.failures += 1;
        self.retry_at = now + RETRY_PAUSE + env.setup.knobs.election;
        if may_retry && self.failures < ATTEMPTS_MAX {
            return Ok(());
        }
        let (member, failures) = (attempt.member, self.failures);
        let text = format!(
            "attempt {failures} of {required:?} fails on {member} of a healed cluster: {what}",
            member = Name(member)
        );
        // The run cannot continue, because the remaining calls would have undone the earlier ones, such as AuthEnable.
        Err(if may_retry { Oracle::Availability.suspicion(text) } else { Oracle::Availability.violation(text) })
    }

    /// Checks the effects of a successful call that no other oracle checks, and keeps the parts of its reply that later
    /// calls need.
    fn check_effect(&mut self, env: &Env, required: &Required, attempt: &Attempt, reply: Bytes) -> Result<(), String> {
        let expect = |is_right: bool, what: String| if is_right { Ok(()) } else { Err(what) };
        match (required, &attempt.request) {
            (Required::Encoded { refusal: Some(_), .. }, _) => Err("it succeeds".into()),
            (Required::Status { is_downgrading }, _) => {
                check_status(env, attempt.member, *is_downgrading, &wire::message(reply))
            }
            (Required::MoveLeader, _) => {
                let (leader, successor) = (env.leader(), attempt.successor);
                expect(
                    leader == successor,
                    format!("it succeeds, but {} leads instead of {}", names(leader), names(successor)),
                )
            }
            (Required::PhysicalCompaction, Some(ClientRequest::Op(_, Op::Compact(revision)))) => {
                let left = values_before(env, attempt.member, *revision);
                expect(
                    left <= 1,
                    format!("it succeeds, but {left} values of {KEY} before revision {revision} are stored"),
                )
            }
            (Required::Members(members::Task::Add { .. }), _) => {
                self.added = wire::message::<pb::MemberAddResponse>(reply).member.map(|member| NodeId(member.id));
                expect(self.added.is_some(), "the reply names no member".into())
            }
            (Required::Members(members::Task::Promote(id)), _) => {
                let leader = env.leader().and_then(|leader| env.machines[leader].process.as_ref());
                let votes =
                    leader.is_some_and(|leader| leader.replica().raft().status().config.voters.contains_key(id));
                expect(votes, "it succeeds, but the member is not a voter".into())
            }
            (_, Some(ClientRequest::KeepAlive(_))) => {
                let reply: pb::LeaseKeepAliveResponse = wire::message(reply);
                expect(reply.ttl == TTL_MAX.0, format!("{reply:?}"))
            }
            (_, Some(ClientRequest::TimeToLive(_))) => {
                let reply: pb::LeaseTimeToLiveResponse = wire::message(reply);
                expect(reply.granted_ttl == TTL_MAX.0 && reply.ttl > 0, format!("{reply:?}"))
            }
            (_, Some(ClientRequest::Background(BackgroundTask::Login { .. }))) => {
                let reply: pb::AuthenticateResponse = wire::message(reply);
                self.session = Some((reply.token.into(), attempt.member));
                Ok(())
            }
            (_, Some(ClientRequest::Background(BackgroundTask::Change(AuthCommand::Disable)))) => {
                self.session = None;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn plan_required_calls(env: &Env, oracles: &Oracles) -> RequiredCalls {
    let mut todo: VecDeque<Required> = requests::all(env.setup.policies.auth).into();
    todo.extend(membership_calls(env, oracles));
    todo.extend([Required::MoveLeader, Required::MoveLeader]);
    let rng = stream(env.setup.seed, Stream::Drill, 2);
    RequiredCalls { rng, todo, attempt: None, failures: 0, retry_at: 0, session: None, added: None }
}

/// Returns calls that promote every learner, update a member, and add and remove a learner. Returns none unless the
/// membership changes in this run and every member has a machine.
fn membership_calls(env: &Env, oracles: &Oracles) -> Vec<Required> {
    let records = oracles.membership.latest();
    let all_run = env.setup.churn.is_some() && records.keys().all(|id| env.machine_of(*id).is_some());
    let first = records.keys().find_map(|id| Some((*id, env.machine_of(*id)?)));
    let Some((id, machine)) = first.filter(|_| all_run) else { return Vec::new() };
    let learners = records.values().filter(|member| member.is_learner);
    let promotions = learners.map(|learner| members::Task::Promote(learner.id));
    // Administrators use neither this port nor this machine.
    let update = members::Task::Update { id, url: peer_url(machine, 2390) };
    let add = members::Task::Add { machine: MACHINES_MAX.max(env.machines.len()), learner: true };
    promotions.chain([update, add]).map(Required::Members).chain([Required::RemoveAdded]).collect()
}

/// Returns the refusal that the call must get, or the refusal that shows that another client has done the call's
/// work.
fn accepted_refusal(env: &Env, required: &Required) -> Option<Status> {
    match required {
        Required::Encoded { refusal, .. } => refusal.clone(),
        Required::PhysicalCompaction => {
            let policies = env.setup.policies;
            let may_compact =
                policies.auto_compaction.is_some() || policies.quota_bytes.is_some() || env.measures_indexes;
            may_compact.then(|| Error::Compacted { oldest: Revision(0) }.into())
        }
        Required::Usual(RequestKind::Task(Task::Background(BackgroundTask::Change(AuthCommand::UserAdd {
            name,
            ..
        }))))
            if name == ROOT =>
        {
            Some(Error::UserExists.into())
        }
        _ => None,
    }
}

/// Compares the leader's reply to Status with what the simulator knows of that member.
fn check_status(env: &Env, member: usize, is_downgrading: bool, reply: &pb::StatusResponse) -> Result<(), String> {
    let process = env.machines[member].process.as_ref().ok_or("the member is down")?;
    let raft = process.replica().raft();
    let is_right = (reply.leader, reply.raft_term) == (raft.identity().member.0, raft.status().term.0)
        && (1..=reply.raft_index).contains(&reply.raft_applied_index)
        && reply.raft_index <= raft.status().commit.0
        && (1..=reply.db_size).contains(&reply.db_size_in_use)
        && !reply.is_learner
        && reply.errors.is_empty()
        && reply.downgrade_info.as_ref().is_some_and(|info| info.enabled == is_downgrading);
    if is_right { Ok(()) } else { Err(format!("{reply:?}, although it has {:?}", raft.status())) }
}

/// Counts the stored values of [`KEY`] from before `revision`. `core/src/store/rows.rs` defines the row format.
fn values_before(env: &Env, member: usize, revision: Revision) -> usize {
    let first = [&[0x20], KEY.as_bytes(), &[0, 0]].concat();
    let end = [&first[..], &revision.0.to_be_bytes()].concat();
    let mut values = 0;
    if let Some(process) = &env.machines[member].process {
        process.published().rows.scan(&first, &end, &mut |_, _| {
            values += 1;
            ControlFlow::Continue(())
        });
    }
    values
}
