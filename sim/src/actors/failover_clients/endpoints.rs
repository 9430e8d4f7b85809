//! The connections of one failover client. They carry its calls, and perform the actions of its balancer.

use std::collections::BTreeMap;

use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Instant, Ttl};
use quorate_jepsen::history::{Op, Response};
use quorate_member::client::{Action, Balancer, Call, Link, Mode, PROBE_TIMEOUT, Report, probe_request};

use super::statuses::report_of_probe;
use super::{Context, Flaw};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::env::situations::Situation;
use crate::oracles::Violation;
use crate::plan::call::{Answer, CallError};
use crate::plan::script::RequestKind;
use crate::plan::swarm::Stream;
use crate::plan::swarm::what_if::WhatIf;
use crate::plan::wire;
use crate::plan::workload::client::{ClientRequest, encode_request};
use crate::plan::workload::operator::Task;

/// `quoratectl`'s default timeout for a connection.
const DIAL_TIMEOUT: Nanos = 2 * SECOND;
/// The time in which a member accepts or refuses a connection, or refuses a probe.
const ROUND_TRIP: Nanos = MILLI;
/// TCP repeats a packet this often, so a connection breaks this soon after its machine has power again.
const RETRANSMISSION: Nanos = 200 * MILLI;
/// TCP repeats the first packet of a connection after this time, which has the effect of a new attempt.
const SYN_RETRANSMISSION: Nanos = SECOND;
/// The first number of the random streams for statuses. The lower numbers belong to the links.
const STATUS_STREAMS: usize = 1 << 20;

/// An attempt at a call or a watch.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) link: Link,
    pub(super) began: Instant,
}

/// An action of the balancer that is in flight.
#[derive(Clone, Copy)]
enum Check {
    /// The action ends at this time, with this report.
    Ends(Nanos, Report),
    /// A probe waits for the answer to the call with this number.
    Probe(u64),
}

pub(super) struct Endpoints {
    /// The client's number.
    pub(super) number: usize,
    /// The machine behind each endpoint.
    machines: Vec<usize>,
    /// The client's link in the simulation.
    pub(super) client: usize,
    /// Draws the statuses of failed requests.
    pub(super) rng: Rng,
    balancer: Balancer,
    /// The balancer is polled only when it asks for that, so that a missing wake-up shows.
    poll_at: Instant,
    /// When a call that has found no endpoint must try again.
    choose_at: Instant,
    /// The action in flight for each endpoint.
    checks: Vec<Option<(Link, Check)>>,
    calls_sent: u64,
    /// The requests that members may be working on, by call number, each with the time at which it was sent and its member.
    in_flight: BTreeMap<u64, (ClientRequest, Nanos, usize)>,
    /// The latest answer, with its call number.
    answer: Option<(u64, Answer)>,
}

impl Endpoints {
    pub(super) fn new(env: &Env, number: usize, client: usize, mode: Mode) -> Self {
        let machines = env.machines.len();
        Self {
            number,
            // Each client lists the machines in a different order.
            machines: (0..machines).map(|endpoint| (number + endpoint) % machines).collect(),
            client,
            rng: env.setup.stream(Stream::Client, STATUS_STREAMS + number),
            balancer: Balancer::new(mode, machines),
            poll_at: Instant(0),
            choose_at: Instant::FAR,
            checks: vec![None; machines],
            calls_sent: 0,
            in_flight: BTreeMap::new(),
            answer: None,
        }
    }

    /// Returns the endpoints of a client in the place that `what_if` gives it. It prefers the nearest machines.
    pub(super) fn placed(env: &mut Env, what_if: &WhatIf, number: usize, client: usize) -> Self {
        env.client_links[client].is_placed = true;
        let mut endpoints = Self::new(env, number, client, Mode::Sticky);
        endpoints.machines.sort_by_key(|machine| (what_if.client_round_trip(*machine), *machine));
        endpoints
    }

    /// Returns the machine behind `link`.
    pub(super) fn member(&self, link: Link) -> usize {
        self.machines[link.endpoint]
    }

    pub(super) fn calls_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Begins an attempt at `call`, if the balancer has an endpoint for it.
    pub(super) fn begin_attempt(&mut self, now: Instant, call: &Call) -> Option<Attempt> {
        self.poll_at = now;
        let link = self.balancer.choose(now, call, None).map_err(|at| self.choose_at = self.choose_at.min(at)).ok()?;
        Some(Attempt { link, began: now })
    }

    /// Ends an attempt. The connection of a failed attempt is not used again.
    pub(super) fn end_attempt(&mut self, now: Instant, attempt: Attempt, has_failed: bool) {
        self.balancer.release(attempt.link);
        if has_failed {
            self.report(now, attempt.link, Report::Broken);
        }
    }

    pub(super) fn abandon_at(&self, call: &Call, attempt: Attempt) -> Instant {
        call.abandon_at(attempt.began, self.balancer.behind_since(attempt.link.endpoint))
    }

    /// Returns whether the policy abandons `attempt` now, and counts it if so.
    pub(super) fn abandons(&self, context: &mut Context<'_>, call: &Call, attempt: Attempt) -> bool {
        let is_abandoned = Instant(context.now) >= self.abandon_at(call, attempt);
        context.counts.abandoned += u64::from(is_abandoned);
        context.env.situations.note_if(is_abandoned, Situation::AbandonedAttempt);
        is_abandoned
    }

    fn report(&mut self, now: Instant, link: Link, report: Report) {
        self.poll_at = now;
        self.balancer.report(now, link, report);
    }

    /// Sends a request, and returns the number of the call. The call breaks after [`PROBE_TIMEOUT`].
    pub(super) fn send(&mut self, context: &mut Context<'_>, link: Link, request: RequestKind) -> u64 {
        let (now, client, call) = (context.now, self.client, self.calls_sent + 1);
        let request = context.oracles.invoke_request(now, client, request);
        let token = context.env.identity(now, client);
        context.oracles.audit.observe_request(now, client, call, &request, token.as_ref());
        let (member, timeout) = (self.member(link), PROBE_TIMEOUT.as_secs() * SECOND);
        context.env.send_and_note(now, CallId { client, call }, member, encode_request(&request), token, timeout);
        self.in_flight.insert(call, (request, now, member));
        self.calls_sent = call;
        call
    }

    /// Passes the end of a call to the oracles, and keeps it for [`Self::take_answer`]. `answer` is `None` after a
    /// timeout. Returns whether the call was still in flight.
    pub(super) fn receive(
        &mut self,
        Context { env, oracles, now, .. }: &mut Context<'_>,
        call: u64,
        answer: Option<Answer>,
    ) -> Result<bool, Violation> {
        if let Some(Err(error @ (CallError::Broken | CallError::Refused))) = &answer
            && self.in_flight.get(&call).is_some_and(|(.., member)| self.is_silent(env, *member))
        {
            let event = Event::Answer { call: CallId { client: self.client, call }, answer: Err(error.clone()) };
            env.events.push(*now + RETRANSMISSION, queue::client(self.client, 1), event);
            return Ok(false);
        }
        let Some((request, sent, _)) = self.in_flight.remove(&call) else { return Ok(false) };
        for (_, check) in self.checks.iter_mut().flatten() {
            // The client's own timer ends a probe without an answer, so there is no status.
            if answer.is_none() && matches!(check, Check::Probe(probe) if *probe == call) {
                *check = Check::Ends(*now, Report::Broken);
            }
        }
        let (client, answer) = (self.client, answer.unwrap_or(Err(CallError::Broken)));
        env.recorder.note_end(*now, CallId { client, call }, Some(&answer));
        if let ClientRequest::Op(id, op) = &request {
            oracles.history.record_end(env, *now, *id, op, Some(answer.clone()))?;
        }
        match (request, answer.clone()) {
            (ClientRequest::Op(_, op @ Op::LeaseGrant { .. }), Ok(reply)) => {
                if let Response::LeaseGrant(lease, _) = wire::decode(&op, reply) {
                    oracles.leases.check_ttl_reply(lease.id, lease.ttl, sent)?;
                }
            }
            (ClientRequest::KeepAlive(id), Ok(reply)) => match wire::message::<pb::LeaseKeepAliveResponse>(reply).ttl {
                ..=0 => oracles.leases.check_missing(id, *now)?,
                ttl => oracles.leases.check_ttl_reply(id, Ttl(ttl), sent)?,
            },
            _ => {}
        }
        self.answer = Some((call, answer));
        Ok(true)
    }

    /// Whether the client hears nothing from a machine, because that has no power. This prolongs a failover, so it matters to
    /// the clients that measure one. The others learn at once that their connection is broken.
    fn is_silent(&self, env: &Env, member: usize) -> bool {
        env.client_links[self.client].is_placed && !env.machines[member].is_powered && !env.is_healed
    }

    pub(super) fn take_answer(&mut self, call: u64) -> Option<Answer> {
        self.answer.take_if(|(answered, _)| *answered == call).map(|(_, answer)| answer)
    }

    /// Reports the actions that have ended to the balancer, and starts those that it asks for.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        let (now, mut actions) = (Instant(context.now), Vec::new());
        for endpoint in 0..self.checks.len() {
            let Some((link, check)) = self.checks[endpoint] else { continue };
            let report = match check {
                Check::Ends(at, _) if now.0 < at => continue,
                Check::Ends(_, report) => report,
                Check::Probe(call) => match self.take_answer(call) {
                    None => continue,
                    Some(answer) => report_of_probe(&answer, &mut self.rng),
                },
            };
            self.checks[endpoint] = None;
            self.report(now, link, report);
        }
        if now >= self.poll_at {
            self.poll_at = self.balancer.poll(now, &mut actions);
        }
        for action in actions {
            let (Action::Connect(link) | Action::Probe(link)) = action;
            self.checks[link.endpoint] = Some((link, self.start_check(context, action, link)));
        }
    }

    fn start_check(&mut self, context: &mut Context<'_>, action: Action, link: Link) -> Check {
        let member = self.member(link);
        let machine = &context.env.machines[member];
        let soon = context.now + ROUND_TRIP + context.env.client_round_trip(self.client, member);
        let is_leaderless = machine.process.as_ref().is_some_and(|process| process.status().leader.is_none());
        let serializable = context.flaw == Some(Flaw::TrustsConnections);
        match action {
            // A paused member neither accepts nor refuses a connection.
            Action::Connect(_) if machine.paused => Check::Ends(context.now + DIAL_TIMEOUT, Report::Broken),
            Action::Connect(_) if self.is_silent(context.env, member) => {
                Check::Ends(context.now + SYN_RETRANSMISSION, Report::Broken)
            }
            Action::Connect(_) if machine.process.is_none() => Check::Ends(soon, Report::Broken),
            Action::Connect(_) => Check::Ends(soon, Report::Connected),
            // A probe requires a leader.
            Action::Probe(_) if is_leaderless && !machine.paused && !serializable => {
                Check::Ends(soon, report_of_probe(&Err(CallError::Status(Error::NoLeader.into())), &mut self.rng))
            }
            Action::Probe(_) => {
                let read = RangeRequest { serializable, ..RangeRequest::new(KeyRange::Key(Blob(probe_request().key))) };
                Check::Probe(self.send(context, link, RequestKind::Task(Task::Op(Op::Range(read)))))
            }
        }
    }

    /// Returns when the client must take its next step for the balancer's sake.
    pub(super) fn take_deadline(&mut self) -> Instant {
        let ends = self.checks.iter().flatten().map(|(_, check)| match check {
            Check::Ends(at, _) => Instant(*at),
            Check::Probe(_) => Instant::FAR,
        });
        ends.fold(self.poll_at.min(std::mem::replace(&mut self.choose_at, Instant::FAR)), Instant::min)
    }
}
