//! Operators change users and roles, free space, raise and clear alarms, and compare hashes.

use std::ops::Range;

use quorate_api::etcdserverpb as pb;
use quorate_jepsen::history::{Op, Response};

use super::{Actor, Outgoing};
use crate::devices::name::Name;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::{Answer, CallError};
use crate::plan::script::TokenChoice;
use crate::plan::swarm::Stream;
use crate::plan::wire;

use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::plan::workload::background_task::{BackgroundTask, alarmed};
use crate::plan::workload::client::{ClientRequest, encode_request};
use crate::plan::workload::corrupt_alarm::CorruptAlarms;
use crate::plan::workload::operator::{Operator, Task};

/// The operators of a run. There is at most one.
pub(crate) struct Operators {
    pub(super) links: Range<usize>,
    pub(super) operators: Vec<Operator>,
    corrupt_alarms: CorruptAlarms,
}

impl Actor for Operators {
    fn links(&self) -> Range<usize> {
        self.links.clone()
    }

    fn reseed(&mut self, sample: u64) {
        self.corrupt_alarms.reseed(sample);
        self.operators.iter_mut().for_each(|operator| operator.reseed(sample));
    }

    fn schedule(&mut self, env: &mut Env) {
        for client in self.links.clone() {
            let at = env.setup.clients_from + env.client_links[client].rng.below(SECOND / 4);
            env.events.push(at, queue::client(client, 2), Event::ClientStep { link: client, timer: 0 });
        }
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, _: u64) {
        if env.stage.is_final() {
            return;
        }
        let members = env.machines.len();
        let (newest, number) = (oracles.history.newest_revision, link - self.links.start);
        let operator = &mut self.operators[number];
        if operator.caller.pending.is_some() || env.setup.script.is_some() {
            return;
        }
        if operator.wants_to_switch() {
            operator.switch_member(members);
        }
        let login = operator.credentials.login().filter(|_| env.setup.policies.auth);
        let token = if login.is_some() { None } else { operator.credentials.next_token() };
        let task = login.or_else(|| {
            // This alarm could outlast the faults, and block the restore for which the final phase waits.
            if oracles.awaits_restore() { None } else { self.corrupt_alarms.step(now) }
        });
        let task = task.map_or_else(|| operator.step(newest, members), Task::Background);
        let request = oracles.invoke_task(now, link, task);
        let timeout = self.operators[number].request_timeout();
        self.send_request(env, oracles, now, link, Outgoing { request, token, timeout });
    }

    fn pauses_when_quiet(&self) -> bool {
        true
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let number = call.client - self.links.start;
        let Some(pending) = self.operators[number].caller.finish(call.call) else { return Ok(()) };
        env.recorder.note_end(now, call, answer.as_ref());
        if let ClientRequest::Op(id, op) = &pending.request
            && oracles.history.record_end(env, now, *id, op, answer.clone())?
            && let Some(Ok(bytes)) = &answer
            && let Response::LeaseGrant(lease, _) = wire::decode(op, bytes.clone())
        {
            self.operators[number].granted(lease.id);
            env.recorder.record_granted_lease(call.client, &Op::LeaseGrant { id: Some(lease.id), ttl: lease.ttl });
            oracles.leases.check_ttl_reply(lease.id, lease.ttl, pending.sent)?;
        }
        let members = env.machines.len();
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
        env.events.push(at, queue::client(call.client, 2), Event::ClientStep { link: call.client, timer: 0 });
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.operators.iter().all(|operator| operator.caller.pending.is_none())
    }
}

impl Operators {
    pub(super) fn new(env: &mut Env) -> Self {
        let links = env.add_client_links(usize::from(env.setup.policies.has_operator()));
        let setup = &env.setup;
        let operator = |n| Operator::new(setup.stream(Stream::Operator, n), setup.policies, setup.keys);
        Self { operators: (0..links.len()).map(operator).collect(), links, corrupt_alarms: CorruptAlarms::draw(setup) }
    }

    /// Sends a request of the operator on `link` to its current member.
    pub(crate) fn send_request(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        link: usize,
        Outgoing { request, token, timeout }: Outgoing,
    ) {
        let number = link - self.links.start;
        let member = self.operators[number].caller.member;
        env.workload_requests += 1;
        let text = if env.trace.has_log() {
            format!("asks {member} {request:?}", member = Name(member))
        } else {
            String::new()
        };
        let encoded = encode_request(&request);
        env.trace.event(now, Kind::Client, link, encoded.0 as u64, &encoded.1, || text);
        let operator = &mut self.operators[number];
        let call = CallId { client: link, call: operator.caller.send(request.clone(), now) };
        let token_choice = TokenChoice::of(token.as_ref(), Some(&operator.credentials));
        env.record_request(now, call, member, (encoded.0, &encoded.1), token_choice, timeout);
        oracles.audit.observe_request(now, link, call.call, &request, token.as_ref());
        env.send_call(now, member, call, encoded, token, timeout);
    }
}
