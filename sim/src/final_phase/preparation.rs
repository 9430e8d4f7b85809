//! Prepares the cluster for the probes: the root user turns authentication off, frees space and clears alarms.
//!
//! Before it compacts, a cluster without a retention must have made room by itself.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::auth::AuthCommand;
use quorate_core::error::Error;
use quorate_core::request::DeleteRangeRequest;
use quorate_jepsen::history::{Op, OpId};

use super::probe::Probe;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::member::CallId;
use crate::oracles::reference::settings::recent_period;
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::{Answer, CallError};
use crate::plan::swarm::policies::Policies;
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::plan::workload::background_task::{BackgroundTask, alarmed, listed};
use crate::plan::workload::client::{ClientRequest, encode_request};
use crate::plan::workload::credentials::{ROOT, ROOT_PASSWORD};
use crate::plan::workload::operator::{Task, everything};

/// A new leader discards history, and then clears its alarm, within this many election timeouts.
const ALARM_TIMEOUTS: u64 = 6;
/// The preparation does not wait for history that takes longer than this to give way.
const RECENT_PERIOD_MAX: Duration = Duration::from_secs(10);

/// The root user's remaining tasks.
#[derive(Debug, Default)]
pub(crate) struct ProbePreparation {
    tasks: VecDeque<Task>,
    token: Option<Token>,
    pending: Option<(u64, Option<OpId>)>,
    tries: usize,
    /// Whether a probe's put has had no answer since the preparation, so that the probe has repeated it.
    has_repeated_puts: bool,
    /// Whether the preparation has had to wait for the history to give way.
    awaits_room: bool,
}

impl ProbePreparation {
    pub(crate) fn new(policies: &Policies, newest: Revision) -> Self {
        let mut preparation = Self::default();
        if policies.auth {
            preparation.tasks.push_back(login());
            preparation.tasks.push_back(Task::Background(BackgroundTask::Change(AuthCommand::Disable)));
        }
        if policies.restricts_clients() {
            // The CORRUPT alarm would stop the tasks that follow.
            preparation.tasks.push_back(Task::Background(BackgroundTask::Alarms));
        }
        if policies.quota_bytes.is_some() {
            let range = everything();
            preparation.tasks.push_back(Task::Op(Op::DeleteRange(DeleteRangeRequest { range, prev_kv: false })));
            preparation.tasks.push_back(Task::Background(BackgroundTask::Leases));
            preparation.tasks.push_back(Task::Op(Op::Compact(newest)));
            preparation.tasks.push_back(Task::Background(BackgroundTask::Alarms));
        }
        preparation
    }

    pub(crate) fn is_over(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Observes the end of a probe. Returns whether repeated puts have used up the quota, so that space must be freed again.
    /// For example, the first put can reveal a divergence, and the simulator then drops that member's replies.
    pub(crate) fn is_undone_by(&mut self, probe: &Op, answer: Option<&Answer>) -> bool {
        self.has_repeated_puts |= matches!((probe, answer), (Op::Put(_), None | Some(Err(CallError::Broken))));
        self.has_repeated_puts && matches!(answer, Some(Err(CallError::Status(it))) if *it == Error::NoSpace.into())
    }

    /// Sends the next task, unless a request is in flight.
    pub(crate) fn step(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos) {
        if self.pending.is_some() {
            return;
        }
        let Some(mut task) = self.tasks.front().cloned() else { return };
        if matches!(task, Task::Op(Op::Compact(_))) && owes_room(env, oracles) {
            if !std::mem::replace(&mut self.awaits_room, true) {
                let time = recent_period().as_nanos() as Nanos + ALARM_TIMEOUTS * env.setup.knobs.election;
                probe.extend_deadline(oracles.deadline(env, now + time));
            }
            return;
        }
        let (token, member) = (self.token.clone(), self.tries % env.machines.len());
        self.tries += 1;
        if matches!(task, Task::Background(BackgroundTask::Leases)) && !has_applied_everything(env, oracles, member) {
            return; // This member would miss some leases, and their space would not be freed.
        }
        if let Task::Op(Op::Compact(revision)) = &mut task {
            *revision = oracles.history.newest_revision; // The delete has created a newer revision.
        }
        let link = env.link_of_probe();
        let request = oracles.invoke_task(now, link, task);
        let call = CallId { client: link, call: probe.next_call() };
        let id = if let ClientRequest::Op(id, _) = &request { Some(*id) } else { None };
        self.pending = Some((call.call, id));
        oracles.audit.observe_request(now, link, call.call, &request, token.as_ref());
        env.send_call(now, member, call, encode_request(&request), token, 3 * SECOND);
    }

    /// Handles the answer to the current task. A failed task is retried on the next member.
    pub(crate) fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
        call: u64,
        answer: Option<Answer>,
    ) -> Verdict {
        let Some((_, id)) = self.pending.take_if(|(pending, _)| *pending == call) else { return Ok(()) };
        let Some(task) = self.tasks.pop_front() else { return Ok(()) };
        if let (Some(id), Task::Op(op)) = (id, &task)
            && oracles.history.record_end(env, now, id, op, answer.clone())?
            && let Op::LeaseRevoke(lease) = op
        {
            oracles.leases.observe_revocation(*lease, now);
        }

        let says = |error: Error| matches!(&answer, Some(Err(CallError::Status(status))) if *status == error.into());
        // Stay on a member that has answered a login. Otherwise the logins could take up the turns of all members that serve.
        let is_login = matches!(task, Task::Background(BackgroundTask::Login { .. }));
        self.tries -= usize::from(is_login && (matches!(answer, Some(Ok(_))) || says(Error::AuthNotEnabled)));
        match (&task, &answer) {
            (Task::Background(BackgroundTask::Login { .. }), Some(Ok(bytes))) => {
                let reply: pb::AuthenticateResponse = wire::message(bytes.clone());
                self.token = Some(reply.token.into());
            }
            (Task::Background(BackgroundTask::Alarms), Some(Ok(bytes))) => {
                let no_space = alarmed(bytes, pb::AlarmType::Nospace).into_iter().map(BackgroundTask::Disarm);
                let corrupt = alarmed(bytes, pb::AlarmType::Corrupt).into_iter().map(BackgroundTask::ClearCorrupt);
                no_space.chain(corrupt).for_each(|task| self.tasks.push_front(Task::Background(task)));
            }
            (Task::Background(BackgroundTask::Leases), Some(Ok(bytes))) => {
                listed(bytes).into_iter().for_each(|lease| self.tasks.push_front(Task::Op(Op::LeaseRevoke(lease))));
            }
            (Task::Op(Op::LeaseRevoke(_)), Some(answer)) if answer.is_ok() || says(Error::LeaseNotFound) => {
                let until = oracles.deadline(env, now);
                probe.set_deadline(until); // There may be hundreds of leases.
            }
            (_, Some(Ok(_))) => {}
            (Task::Background(BackgroundTask::Login { .. }), _) if says(Error::AuthNotEnabled) => self.token = None,
            (Task::Op(Op::Compact(_)), Some(Err(CallError::Status(_))))
                if says(Error::Compacted { oldest: Revision(0) }) => {}
            (Task::Background(BackgroundTask::Change(_)), Some(Err(CallError::Status(_)))) => {
                self.tasks.push_front(task);
                self.tasks.push_front(login());
            }
            _ => self.tasks.push_front(task),
        }
        Ok(())
    }
}

/// Whether the leader has yet to discard history, or to clear its own alarm, although half of its quota is not live data.
fn owes_room(env: &Env, oracles: &Oracles) -> bool {
    let leader = env.leader().and_then(|leader| env.machines[leader].process.as_ref());
    let Some((leader, reference)) = leader.zip(oracles.reference.as_ref()) else { return false };
    let (view, at) = (&leader.published().view, leader.published().applied);
    let quota_bytes = reference.quota_bytes(at);
    if reference.has_retention(at)
        || recent_period() > RECENT_PERIOD_MAX
        || view.footprint().live_bytes > quota_bytes / 2
    {
        return false;
    }
    let is_alarmed = view.alarmed_bytes(leader.replica().raft().identity().member).is_some();
    is_alarmed || view.v3_quota_bytes() > quota_bytes / 8 * 7
}

fn has_applied_everything(env: &Env, oracles: &Oracles, member: usize) -> bool {
    let applied = env.machines[member].process.as_ref().map(|process| process.published().applied);
    applied.is_some_and(|applied| applied >= oracles.consensus.last_committed())
}

fn login() -> Task {
    Task::Background(BackgroundTask::Login { name: ROOT.into(), password: ROOT_PASSWORD.into() })
}
