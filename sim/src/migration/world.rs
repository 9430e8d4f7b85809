//! The event loop of a migration. It runs the threads of the members, and carries their packets.

use quorate_core::NodeId;
use quorate_core::rng::Rng;

use super::clients::Clients;
use super::faults::Faults;
use super::machine::{Machine, Software};
use super::operator::Operator;
use super::oracles::Oracles;
use super::plan::Plan;
use super::process::{Action, Context, Input, Packet};
use crate::devices::network::{Lane, Network, Quality};
use crate::oracles::{Oracle, Verdict};
use crate::time::{EventQueue, MICRO, MILLI, Nanos, SECOND, long_tail};
use crate::trace::{Kind, Trace};

/// The time after which an HTTP request fails if the request or its response is lost.
const QUESTION_TIMEOUT: Nanos = SECOND;

/// The work of one of a member's threads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Turn,
    Sync,
    Apply,
}

pub(crate) enum Event {
    Run(NodeId, Task),
    Deliver {
        from: NodeId,
        to: NodeId,
        packet: Packet,
    },
    /// Starts a process, unless the machine has left `epoch`.
    Start {
        id: NodeId,
        epoch: u64,
    },
    Clients,
    Operator,
    /// Injects a random fault, at this member if one is named.
    Fault(Option<NodeId>),
    /// Ends the cuts of these directed links.
    Heal(Vec<(NodeId, NodeId)>),
}

pub(crate) struct World {
    pub(super) plan: Plan,
    pub(super) network: Network,
    pub(super) oracles: Oracles,
    pub(super) clients: Clients,
    pub(super) operator: Operator,
    pub(super) faults: Faults,
    pub(super) trace: Trace,
    events: EventQueue<Event>,
    pub(super) machines: Vec<Machine>,
}

/// Returns the number of a member's machine in the network.
pub(super) fn place(id: NodeId) -> usize {
    id.0 as usize - 1
}

impl World {
    pub(super) fn new(seed: u64, has_log: bool) -> Self {
        let rng = Rng::new(seed);
        let plan = Plan::draw(rng.split(1));
        let machine = |(program, number)| Machine::new(program, rng.split(2).split(number));
        Self {
            machines: plan.programs.iter().copied().zip(0..).map(machine).collect(),
            network: Network::new(plan.programs.len(), Quality::HEALTHY, &rng.split(3)),
            oracles: Oracles::new(&plan),
            clients: Clients::new(rng.split(4)),
            operator: Operator::new(&plan, rng.split(5)),
            faults: Faults::new(rng.split(6)),
            trace: Trace::new(has_log),
            events: EventQueue::new(seed),
            plan,
        }
    }

    /// Runs until the operator has finished, or an oracle fails.
    pub(super) fn run(&mut self) -> Verdict {
        self.trace.event(0, Kind::Check, 0, 0, &[], || format!("{:?}", self.plan));
        (1..=self.plan.founders).try_for_each(|id| self.start(NodeId(id)))?;
        self.after(0, Event::Clients);
        self.after(0, Event::Operator);
        self.begin_faults();
        while !self.operator.is_done {
            match self.events.pop().expect("the operator always has an event").1 {
                Event::Run(id, task) => self.run_task(id, task)?,
                Event::Deliver { from, to, packet } => self.deliver(from, to, packet),
                Event::Start { id, epoch } if self.machine(id).epoch == epoch => self.start(id)?,
                Event::Start { .. } => {}
                Event::Clients => self.run_clients(),
                Event::Operator => self.run_operator()?,
                Event::Fault(target) => self.inject_fault(target),
                Event::Heal(links) => {
                    links.into_iter().for_each(|(from, to)| self.network.heal(place(from), place(to)))
                }
            }
        }
        Ok(())
    }

    pub(super) fn now(&self) -> Nanos {
        self.events.now()
    }

    pub(super) fn after(&mut self, delay: Nanos, event: Event) {
        self.events.push(self.now() + delay, 0, event);
    }

    /// Adds an event at member `id` to the trace.
    pub(super) fn note(&mut self, kind: Kind, id: NodeId, number: u64, text: impl FnOnce() -> String) {
        self.trace.event(self.events.now(), kind, id.0 as usize, number, &[], text);
    }

    pub(super) fn machine(&self, id: NodeId) -> &Machine {
        &self.machines[place(id)]
    }

    pub(super) fn machine_mut(&mut self, id: NodeId) -> &mut Machine {
        &mut self.machines[place(id)]
    }

    /// Returns the IDs of all machines, including those of members that are not added yet or were removed.
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.machines.len() as u64).map(NodeId)
    }

    /// Returns the members that have a process and meet `condition`.
    pub(super) fn running(&self, condition: impl Fn(NodeId, &Machine) -> bool) -> Vec<NodeId> {
        self.ids().filter(|id| self.machine(*id).process().is_some() && condition(*id, self.machine(*id))).collect()
    }

    /// Queues an input for the process of member `id`, if one runs.
    pub(super) fn input(&mut self, id: NodeId, input: Input) {
        if self.machine(id).process().is_some() {
            self.machine_mut(id).inbox.push(input);
            self.schedule(id);
        }
    }

    /// Schedules the tasks for which the process of member `id` has work.
    pub(super) fn schedule(&mut self, id: NodeId) {
        let (now, machine) = (self.events.now(), &mut self.machines[place(id)]);
        let Some(process) = machine.software.process() else { return };
        let soon = now + 1 + machine.rng.below(100 * MICRO);
        let turn = if machine.inbox.is_empty() { machine.clock.when(process.deadline()) } else { Some(soon) };
        let sync = (machine.due[Task::Sync as usize].is_none() && process.begin_sync()).then(|| {
            let scale = if now < machine.slow_disk_until { 300 * MILLI } else { 500 * MICRO };
            soon + long_tail(&mut machine.rng, scale)
        });
        let apply =
            process.can_apply().then(|| machine.stalled_applier_until.max(soon + machine.rng.below(300 * MICRO)));
        for (task, at) in [(Task::Turn, turn), (Task::Sync, sync), (Task::Apply, apply)] {
            let (due, at) = (&mut machine.due[task as usize], at.map(|at| at.max(now + 1).max(machine.paused_until)));
            if let Some(at) = at.filter(|at| due.is_none_or(|due| *at < due)) {
                *due = Some(at);
                self.events.push(at, 0, Event::Run(id, task));
            }
        }
    }

    fn run_task(&mut self, id: NodeId, task: Task) -> Verdict {
        let (now, machine) = (self.events.now(), &mut self.machines[place(id)]);
        let due = &mut machine.due[task as usize];
        if due.take_if(|due| *due == now).is_none() {
            return Ok(());
        }
        if now < machine.paused_until {
            *due = Some(machine.paused_until);
            self.events.push(machine.paused_until, 0, Event::Run(id, task));
            return Ok(());
        }
        let (mut out, local, process) = (Vec::new(), machine.clock.read(now), machine.epoch);
        let cx = &mut Context { now, local, id, process, plan: &self.plan, oracles: &mut self.oracles, out: &mut out };
        let process = machine.software.process().expect("the end of a process cancels its tasks");
        match task {
            Task::Turn => process.turn(&mut machine.inbox, cx)?,
            Task::Sync => process.finish_sync(cx)?,
            Task::Apply => process.apply(cx)?,
        }
        out.into_iter().try_for_each(|action| self.perform(id, action))?;
        self.schedule(id);
        Ok(())
    }

    fn perform(&mut self, id: NodeId, action: Action) -> Verdict {
        match action {
            Action::Send(to, packet) => self.send(id, to, packet),
            Action::Reply(call, result) => self.answered(id, call, result)?,
            Action::Note(text) => self.note(Kind::Member, id, 0, || text),
            Action::NearSwitch => self.aim_fault(id),
            Action::Exit => {
                let down = 50 * MILLI + self.machine_mut(id).rng.below(2 * SECOND);
                self.kill(id, false, down);
            }
            Action::Excluded => {
                if self.oracles.state.differing.take() != Some(id) {
                    return Err(
                        Oracle::Exclusion.violation(format!("member {id} was excluded, although its state is correct"))
                    );
                }
                self.kill(id, false, MILLI);
                if let Software::StoppedQuorate(disk) = &mut self.machine_mut(id).software {
                    disk.is_excluded = true;
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, from: NodeId, to: NodeId, packet: Packet) {
        if place(to) >= self.machines.len() {
            return;
        }
        let lane = if matches!(packet, Packet::Snapshot(..)) { Lane::Snapshot } else { Lane::Frames };
        let deliveries = self.network.send(self.now(), place(from), place(to), lane, 0);
        if let Some(at) = deliveries.second.filter(|_| packet.may_be_duplicated()) {
            self.events.push(at, 0, Event::Deliver { from, to, packet: packet.clone() });
        }
        match (deliveries.first, packet) {
            (Some(at), packet) => self.events.push(at, 0, Event::Deliver { from, to, packet }),
            (None, Packet::Ask { question, process }) => {
                let packet = Packet::Answer { question, process, answer: None };
                self.after(QUESTION_TIMEOUT, Event::Deliver { from: to, to: from, packet });
            }
            (None, Packet::Answer { question, process, .. }) => {
                let packet = Packet::Answer { question, process, answer: None };
                self.after(QUESTION_TIMEOUT, Event::Deliver { from, to, packet });
            }
            (None, _) => {}
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, packet: Packet) {
        let machine = self.machine(to);
        match packet {
            Packet::Ask { question, process } if machine.process().is_none() => {
                self.send(to, from, Packet::Answer { question, process, answer: None });
            }
            Packet::Answer { process, .. } if process != machine.epoch => {}
            _ if machine.process().is_none() => {}
            packet => {
                let text = || format!("<- {from} {}", packet.describe());
                self.trace.event(self.events.now(), Kind::Input, to.0 as usize, from.0, packet.bytes(), text);
                self.input(to, Input::Packet(from, packet));
            }
        }
    }
}
