//! Takes the events of a migration out of the event loop, and carries the packets of etcd's protocol.

use quorate_core::NodeId;

use super::counts::Counts;
use super::faults::Faults;
use super::guest::Input;
use super::machine::Site;
use super::operator::Operator;
use super::oracles::Checks;
use crate::devices::network::Lane;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::migration::{Packet, Timer, Work};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracles, Verdict, Violation};
use crate::plan::addresses::initial_member_id;
use crate::plan::migration::{Plan, place};
use crate::plan::swarm::Stream;

/// The time after which an HTTP request fails if the request or its response is lost.
const QUESTION_TIMEOUT: Nanos = SECOND;
/// The number of the operator's and the faults' random streams.
const STREAM: usize = 7_001;

/// The state of a migration.
pub(crate) struct Migration {
    plan: Plan,
    checks: Checks,
    operator: Operator,
    faults: Faults,
    sites: Vec<Site>,
}

/// A [`Migration`] and the parts of the simulation that it acts on, borrowed for one event.
pub(crate) struct Scene<'a> {
    pub(super) env: &'a mut Env,
    pub(super) oracles: &'a mut Oracles,
    pub(super) plan: &'a mut Plan,
    pub(super) checks: &'a mut Checks,
    pub(super) operator: &'a mut Operator,
    pub(super) faults: &'a mut Faults,
    pub(super) sites: &'a mut [Site],
}

impl Migration {
    /// Schedules the operator's first step, if the run is a migration.
    pub(crate) fn start(env: &mut Env) -> Option<Box<Self>> {
        let plan = env.setup.is_migration().then(|| Plan::draw(env.setup.seed))?;
        env.trace.event(0, Kind::Cluster, 0, 0, &[], || format!("{plan:?}"));
        env.events.push(0, queue::NEMESIS, Event::MigrationTimer(Timer::Operator));
        Some(Box::new(Self {
            checks: Checks::new(&plan),
            operator: Operator::new(
                &plan,
                env.setup.basic_faults().next().is_none(),
                env.setup.stream(Stream::Operator, STREAM),
            ),
            faults: Faults::new(env.setup.stream(Stream::Schedule, STREAM)),
            sites: plan.programs.iter().copied().map(Site::new).collect(),
            plan,
        }))
    }

    pub(crate) fn scene<'a>(&'a mut self, env: &'a mut Env, oracles: &'a mut Oracles) -> Scene<'a> {
        let Self { plan, checks, operator, faults, sites } = self;
        Scene { env, oracles, plan, checks, operator, faults, sites }
    }

    /// Returns the situations that the run has reached.
    pub(crate) fn counts(&self) -> Counts {
        self.checks.counts
    }
}

impl Scene<'_> {
    /// Handles the migration's own events, and those for a guest. Returns any other event.
    pub(crate) fn intercept(&mut self, event: Event) -> Result<Option<Event>, Violation> {
        self.end_killed_guests();
        match event {
            Event::MigrationTimer(Timer::Operator) => self.run_operator()?,
            Event::MigrationTimer(Timer::Fault(target)) => self.aim_fault(target),
            Event::Migration { member, work: Work::Run(task, at) } => self.run_due_task(member, task, at)?,
            Event::Migration { member, work: Work::Deliver(from, packet) } => self.deliver(from, member, *packet)?,
            Event::Start { member, epoch } => return Ok(self.prepare_start(member, epoch)?.then_some(event)),
            Event::ScheduledFault(number) => {
                let fault = self.env.setup.schedule[number].fault;
                return Ok((fault.needs_whole_run() || self.observe_fault(fault)).then_some(event));
            }
            Event::LaterFault(fault) => return Ok(self.observe_fault(fault).then_some(event)),
            Event::Frame { to: member, .. }
            | Event::Request { member, .. }
            | Event::Subscribe { member, .. }
            | Event::WatchRequest { member, .. }
            | Event::WatchBytesRead { member, .. }
            | Event::Unsubscribe { member, .. }
                if self.env.machines[member].has_guest =>
            {
                self.run_guest_with(member, Input::Event(event))?
            }
            event => return Ok(Some(event)),
        }
        Ok(None)
    }

    pub(super) fn now(&self) -> Nanos {
        self.env.events.now()
    }

    pub(super) fn after(&mut self, delay: Nanos, timer: Timer) {
        self.env.events.push(self.now() + delay, queue::NEMESIS, Event::MigrationTimer(timer));
    }

    /// Adds an action of the operator to the trace and the timeline.
    pub(super) fn note(&mut self, text: impl Fn() -> String) {
        let (now, text) = (self.now(), || format!("operator: {}", text()));
        self.env.trace.event(now, Kind::Cluster, 0, 0, &[], text);
        self.env.recorder.note(now, || TimelineEvent::Fault { text: text(), members: 0, until: now });
    }

    fn deliver(&mut self, from: NodeId, member: usize, packet: Packet) -> Verdict {
        let (now, machine) = (self.now(), &self.env.machines[member]);
        match packet {
            Packet::Ask { question, process } if !machine.is_running() => {
                send(self.env, initial_member_id(member), from, Packet::Answer { question, process, answer: None });
            }
            Packet::Answer { process, .. } if process != machine.epoch => {}
            _ if !machine.is_running() => {}
            packet => {
                let text = || format!("<- {from:?} {}", packet.describe());
                self.env.trace.event(now, Kind::Input, member, from.0, packet.bytes(), text);
                match machine.has_guest {
                    true => self.run_guest_with(member, Input::Packet(from, packet))?,
                    false => self.deliver_to_quorate(from, member, packet),
                }
            }
        }
        Ok(())
    }
}

/// Sends a packet through the faulty network. It is dropped if the plan has no machine for its receiver.
pub(super) fn send(env: &mut Env, sender: NodeId, receiver: NodeId, packet: Packet) {
    let (now, from, to) = (env.events.now(), place(sender), place(receiver));
    if to >= env.machines.len() {
        return;
    }
    let lane = if matches!(packet, Packet::Snapshot(..)) { Lane::Snapshot } else { Lane::Frames };
    let sent = env.network.send(now, from, to, lane, packet.bytes().len());
    env.recorder.note_frame(now, || TimelineEvent::Frame { from, to, arrives: sent.first, text: packet.describe() });
    let mut deliver = |at, sender, member, packet| {
        let event = Event::Migration { member, work: Work::Deliver(sender, Box::new(packet)) };
        env.events.push(at, queue::frame(from, to, lane as usize), event);
    };
    if let Some(at) = sent.second.filter(|_| packet.may_be_duplicated()) {
        deliver(at, sender, to, packet.clone());
    }
    let failure = |question, process| Packet::Answer { question, process, answer: None };
    match (sent.first, packet) {
        (Some(at), packet) => deliver(at, sender, to, packet),
        (None, Packet::Ask { question, process }) => {
            deliver(now + QUESTION_TIMEOUT, receiver, from, failure(question, process))
        }
        (None, Packet::Answer { question, process, .. }) => {
            deliver(now + QUESTION_TIMEOUT, sender, to, failure(question, process))
        }
        (None, _) => {}
    }
}
