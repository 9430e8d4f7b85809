//! Runs a *guest*: a process that is no Quorate member of the cluster, so that the host's oracles do not apply to it.
//!
//! A guest has its machine's clock, and is killed, paused and slowed by the same faults as a member.

use prost::Message as _;
use quorate_core::auth::{Author, ROOT};
use quorate_core::command::Command;
use quorate_core::store::View;
use quorate_core::{Instant, NodeId};
use quorate_etcd::peer::{Message, Question};

use super::oracles::Checks;
use super::scene::{Scene, send};
use crate::devices::time::{MILLI, Nanos, SECOND, long_tail};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::migration::{Packet, Task, Work};
use crate::oracles::{Oracles, Verdict};
use crate::plan::addresses::initial_member_id;
use crate::plan::call::CallError;
use crate::plan::migration::{Plan, place};

/// The longest duration of a sync or a turn of the applier on a slow machine.
const WORK_MAX: Nanos = 3 * SECOND;

/// A running guest. The simulation decides when each of its three threads runs.
pub(super) trait Guest {
    /// Handles `inputs`, and runs the timers that are due.
    fn turn(&mut self, inputs: &mut Vec<Input>, cx: &mut Context<'_>) -> Verdict;
    /// Returns the time on the machine's clock at which the next turn is due.
    fn deadline(&self) -> Instant;
    /// Writes the pending records to the log. Returns false if there are none.
    fn begin_sync(&mut self) -> bool;
    /// Makes the records of [`Guest::begin_sync`] durable.
    fn finish_sync(&mut self, cx: &mut Context<'_>) -> Verdict;
    /// Returns whether [`Guest::apply`] has work.
    fn can_apply(&self) -> bool;
    /// Applies the committed entries.
    fn apply(&mut self, cx: &mut Context<'_>) -> Verdict;
}

pub(super) enum Input {
    Packet(NodeId, Packet),
    /// A frame of a Quorate member, or a message of a client.
    Event(Event),
    /// A write of the operator, who does not wait for the answer.
    Write(Author, Command),
    /// A put of API version 2.
    V2Put,
    /// SIGTERM.
    Stop,
    /// An administrator asks an etcd to make this member the leader.
    MoveLeader(NodeId),
}

/// The surroundings of a guest while one of its threads runs.
pub(super) struct Context<'a> {
    /// The true time.
    pub(super) now: Nanos,
    /// The time on the machine's clock.
    pub(super) local: Instant,
    pub(super) id: NodeId,
    pub(super) plan: &'a Plan,
    pub(super) env: &'a mut Env,
    pub(super) oracles: &'a mut Oracles,
    pub(super) checks: &'a mut Checks,
    /// Whether the guest exits after this task.
    pub(super) exits: bool,
}

impl Context<'_> {
    pub(super) fn send(&mut self, to: NodeId, packet: Packet) {
        send(self.env, self.id, to, packet);
    }

    /// Checks and sends a message of etcd's protocol.
    pub(super) fn send_message(&mut self, message: &Message) -> Verdict {
        self.checks.check_message(self.id, message)?;
        self.send(NodeId(message.to), Packet::Etcd(message.encode_to_vec().into()));
        Ok(())
    }

    pub(super) fn ask(&mut self, to: NodeId, question: Question) {
        self.send(to, Packet::Ask { question, process: self.env.machines[place(self.id)].epoch });
    }

    /// Refuses `event` if it begins a call or a stream.
    pub(super) fn refuse(&mut self, event: &Event) {
        match *event {
            Event::Request { call, .. } => self.env.send_answer(self.now, call, Err(CallError::Refused)),
            Event::Subscribe { subscription, .. } => self.env.break_stream(self.now, subscription),
            _ => {}
        }
    }
}

impl Scene<'_> {
    /// Queues an input for member `id`, if it is a guest.
    pub(super) fn input(&mut self, id: NodeId, input: Input) {
        if self.env.machines[place(id)].has_guest {
            self.sites[place(id)].inbox.push(input);
            self.schedule_guest(place(id));
        }
    }

    /// Lets the guest on this machine handle `input` now. The guest must not be paused.
    pub(super) fn run_guest_with(&mut self, member: usize, input: Input) -> Verdict {
        self.sites[member].inbox.push(input);
        self.run_task(member, Task::Turn)
    }

    /// Runs the task that was scheduled for `at`, unless it was rescheduled.
    pub(super) fn run_due_task(&mut self, member: usize, task: Task, at: Nanos) -> Verdict {
        let due = self.sites[member].due[task as usize].take_if(|due| *due == at);
        due.map_or(Ok(()), |_| self.run_task(member, task))
    }

    fn run_task(&mut self, member: usize, task: Task) -> Verdict {
        let (now, id, site) = (self.now(), initial_member_id(member), &mut self.sites[member]);
        let local = self.env.machines[member].clock.read(now);
        let cx = &mut Context {
            now,
            local,
            id,
            plan: self.plan,
            env: self.env,
            oracles: self.oracles,
            checks: self.checks,
            exits: false,
        };
        let guest = site.software.guest().expect("the end of a guest cancels its tasks");
        match task {
            Task::Turn => guest.turn(&mut site.inbox, cx)?,
            Task::Sync => guest.finish_sync(cx)?,
            Task::Apply => guest.apply(cx)?,
        }
        if cx.exits {
            let down = 50 * MILLI + self.env.machines[member].rng.below(2 * SECOND);
            self.kill(id, false, down);
        }
        self.schedule_guest(member);
        Ok(())
    }

    /// Schedules the tasks for which the guest on this machine has work.
    pub(super) fn schedule_guest(&mut self, member: usize) {
        let (now, latencies) = (self.now(), self.env.setup.latencies);
        let (site, machine) = (&mut self.sites[member], &mut self.env.machines[member]);
        let Some(guest) = site.software.guest() else { return };
        let turn = if site.inbox.is_empty() { machine.clock.when(guest.deadline()) } else { Some(now) };
        let mut end = |slowdown: u64, scale| now + (slowdown * long_tail(&mut machine.rng, scale)).min(WORK_MAX);
        let sync = (site.due[Task::Sync as usize].is_none() && guest.begin_sync())
            .then(|| end(machine.sync_slowdown, latencies.sync).max(machine.syncs_stalled_until));
        let apply = (site.due[Task::Apply as usize].is_none() && guest.can_apply())
            .then(|| end(machine.apply_slowdown, latencies.apply).max(machine.applier_stalled_until));
        for (task, at) in [(Task::Turn, turn), (Task::Sync, sync), (Task::Apply, apply)] {
            let due = &mut site.due[task as usize];
            if let Some(at) = at.map(|at| at.max(now + 1)).filter(|at| due.is_none_or(|due| *at < due)) {
                *due = Some(at);
                self.env.events.push(
                    at,
                    queue::member(member, task as usize),
                    Event::Migration { member, work: Work::Run(task, at) },
                );
            }
        }
    }
}

/// Returns the author of a call by root to a member with the state `view`.
pub(super) fn root(view: &View) -> Author {
    match view.auth() {
        auth if auth.is_enabled() => Author::User { name: ROOT.into(), revision: auth.revision() },
        _ => Author::Nobody,
    }
}
