//! Operators: their requests, what the audit of all requests sees, and the preparation of the cluster for the last
//! probes.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::AuthCommand;
use quorate_core::entry::Entry;
use quorate_core::error::Error;
use quorate_core::request::DeleteRangeRequest;
use quorate_core::{Instant, Revision};
use quorate_jepsen::history::{Op, OpId, Response};
use quorate_node::status::Status;

use super::World;
use super::event::{Event, queue};
use super::script::describe_answer;
use crate::env::member::{CallId, WatchDecision};
use crate::env::timeline::TimelineEvent;
use crate::oracles::audit::Arrival;
use crate::oracles::{Verdict, memory, reload};
use crate::plan::call::{Answer, CallError};
use crate::plan::script::TokenChoice;
use crate::plan::swarm::policies::Policies;
use crate::plan::swarm::{Setup, Stream};
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::plan::workload::background_task::{BackgroundTask, alarmed, listed};
use crate::plan::workload::client::{ClientRequest, lease_request};
use crate::plan::workload::credentials::{Credentials, ROOT, ROOT_PASSWORD};
use crate::plan::workload::operator::{Operator, Task, everything};
use crate::time::{Nanos, SECOND};
use crate::trace::Kind;

/// How many entries a member applies from one check of all its rows to the next, on average.
const ROWS_CHECKED_EVERY: u64 = 199;

/// The client, in the history, of compactions that members start by themselves.
const MEMBERS: u64 = u64::MAX;

pub(super) fn draw(setup: &Setup) -> Vec<Operator> {
    let operator = |n| Operator::new(setup.stream(Stream::Operator, n), setup.policies, setup.keys);
    (0..usize::from(setup.policies.has_operator())).map(operator).collect()
}

pub(super) fn draw_credentials(setup: &Setup) -> Vec<Credentials> {
    let credentials = |n: usize| Credentials::new(setup.stream(Stream::Operator, 100 + n), n);
    if setup.policies.auth { (0..setup.clients).map(credentials).collect() } else { Vec::new() }
}

/// Tasks of the root user before the last probes: turn authentication off, free space and clear alarms.
#[derive(Debug, Default)]
pub(super) struct ProbePreparation {
    tasks: VecDeque<Task>,
    token: Option<Token>,
    pending: Option<(u64, Option<OpId>)>,
    tries: usize,
}

impl ProbePreparation {
    pub(super) fn new(policies: &Policies, newest: Revision) -> Self {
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

    pub(super) fn is_over(&self) -> bool {
        self.tasks.is_empty()
    }
}

fn login() -> Task {
    Task::Background(BackgroundTask::Login { name: ROOT.into(), password: ROOT_PASSWORD.into() })
}

impl World {
    /// The link of an operator.
    pub(super) fn link_of_operator(&self, number: usize) -> usize {
        self.link_of_probe() + 1 + number
    }

    pub(super) fn schedule_operators(&mut self) {
        for number in 0..self.operators.len() {
            let client = self.link_of_operator(number);
            let at = self.setup.clients_from + self.client_links[client].rng.below(SECOND / 4);
            self.events.push(at, queue::client(client, 2), Event::ClientStep { client });
        }
    }

    /// An operator takes its next step.
    pub(super) fn operator_step(&mut self, now: Nanos, link: usize) {
        if self.final_phase.has_begun() {
            return;
        }
        let members = self.machines.len();
        let (newest, number) = (self.newest_revision, link - self.link_of_operator(0));
        let operator = &mut self.operators[number];
        if operator.caller.pending.is_some() || self.setup.script.is_some() {
            return;
        }
        if operator.wants_to_switch() {
            operator.switch_member(members);
        }
        let login = operator.credentials.login().filter(|_| self.setup.policies.auth);
        let token = if login.is_some() { None } else { operator.credentials.next_token() };
        let task = login.or_else(|| self.corrupt_alarms.step(now));
        let task = task.map_or_else(|| operator.step(newest, members), Task::Background);
        let request = self.invoke_task(now, link, task);
        let timeout = self.operators[number].request_timeout();
        self.operator_sends(now, link, request, token, timeout);
    }

    /// An operator sends a request to its member.
    pub(super) fn operator_sends(
        &mut self,
        now: Nanos,
        link: usize,
        request: ClientRequest,
        token: Option<Token>,
        timeout: Nanos,
    ) {
        let number = link - self.link_of_operator(0);
        let member = self.operators[number].caller.member;
        self.totals.operations += 1;
        let text = if self.trace.has_log() { format!("asks {member} {request:?}") } else { String::new() };
        let encoded = encode(&request);
        self.trace.event(now, Kind::Client, link, encoded.0 as u64, &encoded.1, || text);
        let operator = &mut self.operators[number];
        let call = CallId { client: link, call: operator.caller.send(request.clone(), now) };
        let token_choice = TokenChoice::of(token.as_ref(), Some(&operator.credentials));
        self.record_request(now, call, member, (encoded.0, &encoded.1), token_choice, timeout);
        self.audit.observe_request(now, link, call.call, &request, token.as_ref());
        self.send_call(now, member, call, encoded, token, timeout);
    }

    pub(super) fn invoke_task(&mut self, now: Nanos, link: usize, task: Task) -> ClientRequest {
        match task {
            Task::Background(task) => ClientRequest::Background(task),
            Task::Op(op) => {
                match &op {
                    Op::Compact(revision) => self.compacted_revision = self.compacted_revision.max(*revision),
                    Op::LeaseRevoke(lease) => self.leases.allow_early_end(*lease),
                    _ => {}
                }
                ClientRequest::Op(self.history.invoke(link as u64, now, op.clone()), op)
            }
        }
    }

    /// An operator was answered, or its request timed out (`None`).
    pub(super) fn operator_answered(&mut self, now: Nanos, call: CallId, answer: Option<Answer>) -> Verdict {
        let number = call.client - self.link_of_operator(0);
        let Some(pending) = self.operators[number].caller.finish(call.call) else { return Ok(()) };
        let text = answer.as_ref().map_or("gives up".into(), describe_answer);
        self.note(now, || TimelineEvent::RequestEnded { client: call.client, call: call.call, text });
        if let ClientRequest::Op(id, op) = &pending.request
            && self.record_end(now, *id, op, answer.clone())?
            && let Some(Ok(bytes)) = &answer
            && let Response::LeaseGrant(lease, _) = wire::decode(op, bytes.clone())
        {
            self.operators[number].granted(lease.id);
            self.record_granted_lease(call.client, &Op::LeaseGrant { id: Some(lease.id), ttl: lease.ttl });
            self.leases.check_ttl_reply(lease.id, lease.ttl, pending.sent)?;
        }
        let members = self.machines.len();
        let operator = &mut self.operators[number];
        match (&pending.request, &answer) {
            (_, None | Some(Err(CallError::Broken | CallError::Refused))) => operator.switch_member(members),
            (ClientRequest::Background(BackgroundTask::Login { .. }), Some(answer)) => {
                operator.credentials.logged_in(answer)
            }
            (_, Some(answer)) => operator.credentials.update(answer),
        }
        match (&pending.request, &answer) {
            (ClientRequest::Background(BackgroundTask::Change(command)), Some(answer)) => {
                operator.changed(command, answer.as_ref().map(|_| ()));
            }
            (ClientRequest::Background(BackgroundTask::Alarms), Some(Ok(bytes))) => {
                operator.alarms = alarmed(bytes, pb::AlarmType::Nospace);
                self.corrupt_alarms.raised = alarmed(bytes, pb::AlarmType::Corrupt);
            }
            (ClientRequest::Background(BackgroundTask::Disarm(member)), Some(Ok(_))) => {
                operator.alarms.retain(|known| known != member)
            }
            _ => {}
        }
        let at = now + operator.think_time();
        self.events.push(at, queue::client(call.client, 2), Event::ClientStep { client: call.client });
        Ok(())
    }

    /// Sends the next task of the preparation.
    pub(super) fn prepare_for_probes(&mut self, now: Nanos) {
        let preparation = self.final_phase.preparation();
        if preparation.pending.is_some() {
            return;
        }
        let Some(mut task) = preparation.tasks.front().cloned() else { return };
        let (token, member) = (preparation.token.clone(), preparation.tries % self.machines.len());
        preparation.tries += 1;
        if matches!(task, Task::Background(BackgroundTask::Leases)) && !self.has_applied_everything(member) {
            return; // It would not list all leases, and the others would keep their space.
        }
        if let Task::Op(Op::Compact(revision)) = &mut task {
            *revision = self.newest_revision; // The delete has created a newer one.
        }
        let link = self.link_of_probe();
        let request = self.invoke_task(now, link, task);
        let call = CallId { client: link, call: self.final_phase.next_call() };
        let id = if let ClientRequest::Op(id, _) = &request { Some(*id) } else { None };
        self.final_phase.preparation().pending = Some((call.call, id));
        self.audit.observe_request(now, link, call.call, &request, token.as_ref());
        self.send_call(now, member, call, encode(&request), token, 3 * SECOND);
    }

    fn has_applied_everything(&self, member: usize) -> bool {
        let applied = self.machines[member].process.as_ref().map(|process| process.published().applied);
        applied.is_some_and(|applied| applied >= self.consensus.last_committed())
    }

    pub(super) fn preparation_answered(&mut self, now: Nanos, call: u64, answer: Option<Answer>) -> Verdict {
        let preparation = self.final_phase.preparation();
        let Some((_, id)) = preparation.pending.take_if(|(pending, _)| *pending == call) else { return Ok(()) };
        let Some(task) = preparation.tasks.pop_front() else { return Ok(()) };
        if let (Some(id), Task::Op(op)) = (id, &task)
            && self.record_end(now, id, op, answer.clone())?
            && let Op::LeaseRevoke(lease) = op
        {
            self.leases.observe_revocation(*lease, now);
        }
        let preparation = self.final_phase.preparation();
        let says = |error: Error| matches!(&answer, Some(Err(CallError::Status(status))) if *status == error.into());
        match (&task, &answer) {
            (Task::Background(BackgroundTask::Login { .. }), Some(Ok(bytes))) => {
                let reply: pb::AuthenticateResponse = wire::message(bytes.clone());
                preparation.token = Some(reply.token.into());
            }
            (Task::Background(BackgroundTask::Alarms), Some(Ok(bytes))) => {
                let no_space = alarmed(bytes, pb::AlarmType::Nospace).into_iter().map(BackgroundTask::Disarm);
                let corrupt = alarmed(bytes, pb::AlarmType::Corrupt).into_iter().map(BackgroundTask::ClearCorrupt);
                no_space.chain(corrupt).for_each(|task| preparation.tasks.push_front(Task::Background(task)));
            }
            (Task::Background(BackgroundTask::Leases), Some(Ok(bytes))) => {
                listed(bytes)
                    .into_iter()
                    .for_each(|lease| preparation.tasks.push_front(Task::Op(Op::LeaseRevoke(lease))));
            }
            (Task::Op(Op::LeaseRevoke(_)), Some(answer)) if answer.is_ok() || says(Error::LeaseNotFound) => {
                let until = now + self.recovery_time_max();
                self.final_phase.set_deadline(until); // There may be hundreds of leases.
            }
            (_, Some(Ok(_))) => {}
            (Task::Background(BackgroundTask::Login { .. }), _) if says(Error::AuthNotEnabled) => {
                preparation.token = None
            }
            (Task::Op(Op::Compact(_)), Some(Err(CallError::Status(_))))
                if says(Error::Compacted { oldest: Revision(0) }) => {}
            (Task::Background(BackgroundTask::Change(_)), Some(Err(CallError::Status(_)))) => {
                preparation.tasks.push_front(task);
                preparation.tasks.push_front(login());
            }
            _ => preparation.tasks.push_front(task),
        }
        Ok(())
    }

    /// A request has reached its member.
    pub(super) fn record_arrival(&mut self, now: Nanos, member: usize, call: CallId, time: Instant) {
        let (Some(reference), Some(process)) = (&self.reference, &self.machines[member].process) else { return };
        let cost = self.audit.quota_cost(call.client, call.call);
        self.space.observe_arrival(now, (call.client, call.call), member, cost, reference.last_committed());
        let published = process.published();
        let (applied, bytes) = (published.applied, published.view.logical_bytes());
        self.audit.observe_arrival(
            call.client,
            call.call,
            member,
            Arrival { committed: reference.last_committed(), applied, bytes, time },
        );
    }

    /// Checks the answer of a member.
    pub(super) fn check_answer(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        answer: &Result<Bytes, Status>,
    ) -> Verdict {
        let (Some(reference), Some(process)) = (&self.reference, &self.machines[member].process) else { return Ok(()) };
        let applied = process.published().applied;
        self.space.observe_answer(now, (call.client, call.call), applied, answer);
        let time = self.machines[member].clock.read(now);
        self.audit.check_answer(reference, (call.client, call.call), (member, applied, time), answer)
    }

    /// Checks whether a member was right to allow or refuse a watch.
    pub(super) fn check_watch_decision(&mut self, member: usize, decision: &WatchDecision) -> Verdict {
        let Some(reference) = &self.reference else { return Ok(()) };
        self.audit.check_watch(reference, member, decision)
    }

    /// A member passes committed entries to its applier.
    pub(super) fn check_committed_entries(&mut self, now: Nanos, entries: &[Entry]) -> Verdict {
        let Some(reference) = &mut self.reference else { return Ok(()) };
        for compaction in reference.check_commit(now, entries)? {
            self.compacted_revision = self.compacted_revision.max(compaction.at);
            self.totals.auto_compactions += 1;
            let id = self.history.invoke(MEMBERS, now, Op::Compact(compaction.at));
            self.history.complete(id, now, Response::Compact(compaction.revision));
        }
        for (at, id) in self.reference.as_mut().expect("just seen").take_no_space_alarms() {
            let machine = self.machine_of(id);
            let reference = self.reference.as_ref().expect("just seen");
            // A member that has been removed since may have raised the alarm before.
            machine.map_or(Ok(()), |machine| self.space.check_alarm(reference, machine, id, at))?;
        }
        Ok(())
    }

    /// Checks the state that a member has published.
    pub(super) fn check_published_state(&mut self, now: Nanos, member: usize) -> Verdict {
        if self.is_diverged(member) || self.is_state_lost(member) {
            return Ok(());
        }
        let Some(process) = &self.machines[member].process else { return Ok(()) };
        let published = process.published();
        if let Some(reference) = &mut self.reference {
            let time = self.machines[member].clock.read(now);
            self.audit.observe_published(reference, member, published.applied, time);
            reference.check_published(member, published.applied, &published.view)?;
        }
        // It costs as much as there are rows. An applier has many turns without an entry.
        let is_due = published.applied.0.is_multiple_of(ROWS_CHECKED_EVERY)
            && published.applied != self.machines[member].rows_checked;
        if !is_due || process.can_apply() {
            return Ok(());
        }
        self.machines[member].rows_checked = published.applied;
        self.check_rows(member)
    }

    /// Checks which rows a member stores, if it has nothing left to remove.
    pub(super) fn check_rows(&self, member: usize) -> Verdict {
        let Some(process) = &self.machines[member].process else { return Ok(()) };
        if process.can_apply() || self.is_diverged(member) || self.is_state_lost(member) {
            return Ok(());
        }
        let published = process.published();
        memory::check_versions(member, process, self.machines[member].backends.versions_read(), self.machines.len())?;
        process.store().check_deep(&published.rows);
        reload::check(member, process.store(), &published.rows)?;
        let Some(reference) = &self.reference else { return Ok(()) };
        reference.check_rows(member, published.applied, published.view.logical_bytes(), &published.rows)
    }
}

pub(super) fn encode(request: &ClientRequest) -> (crate::plan::call::Rpc, Bytes) {
    match request {
        ClientRequest::Op(_, op) => wire::encode(op),
        other => lease_request(other).expect("not an operation"),
    }
}
