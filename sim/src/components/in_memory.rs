//! The in-memory driver for all tests of Raft and of the replica.
//!
//! Disks, appliers and messages take no time unless a test holds them back, and each member wakes exactly at its deadline.
//! A step finishes the member's own work, but only queues its messages. [`Cluster::deliver`] and [`Cluster::run`] pass
//! them on.
//!
//! `core/tests/main.rs` compiles this module too, so it may use only `std` and `quorate_core`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Deref, DerefMut, Index, IndexMut};
use std::time::Duration;

use quorate_core::entry::{Record, Recovered};
use quorate_core::raft::{Raft, Role, Status};
use quorate_core::{Instant, NodeId, WriteId};

pub(crate) mod fixtures;
pub(crate) mod raft;
pub(crate) mod replica;

/// After this many steps without a pause, the members count as stuck in a loop.
const STEPS_MAX: u32 = 100_000;

/// A state machine that a [`Cluster`] can run: [`Raft`] alone, or a replica with its store.
pub(crate) trait Machine: Sized {
    type Input;
    type Output: Clone;
    type Message: Clone;

    fn handle(&mut self, now: Instant, input: Self::Input, out: &mut Vec<Self::Output>);
    fn deadline(&self) -> Instant;
    fn raft(&self) -> &Raft;
    /// Returns the input that reports `event`.
    fn input(event: Event<Self::Message>) -> Self::Input;
    /// Does the applier's part of an output, and returns the rest. `log` is the durable log.
    fn execute(&mut self, output: Self::Output, log: &Recovered) -> Effect<Self>;
}

/// An event of the clock, the network or the disk.
pub(crate) enum Event<Message> {
    Wake,
    Receive(NodeId, Message),
    Persisted(WriteId),
}

/// The part of an output that the cluster executes.
pub(crate) enum Effect<M: Machine> {
    Nothing,
    Send(NodeId, M::Message),
    Persist(WriteId, Vec<Record>),
    /// Passes an input to the member itself.
    Report(M::Input),
}

/// A state machine with its disk, and the faults that a test has given it. It dereferences to the state machine.
#[derive(Clone)]
pub(crate) struct Member<M: Machine> {
    machine: M,
    /// The durable part of the log.
    pub(crate) log: Recovered,
    /// The writes that are not durable yet.
    pub(crate) writes: VecDeque<(WriteId, Vec<Record>)>,
    /// Whether writes wait for [`Cluster::sync`].
    pub(crate) slow_disk: bool,
    /// Selects the outputs that wait in `held` for [`Cluster::release`].
    pub(crate) holds: fn(&M::Output) -> bool,
    pub(crate) held: Vec<M::Output>,
    /// Selects the outputs that are never executed.
    pub(crate) loses: fn(&M::Output) -> bool,
    /// All outputs so far, including the held and the lost ones.
    pub(crate) journal: Vec<(Instant, M::Output)>,
}

impl<M: Machine> Member<M> {
    /// Makes the oldest `count` writes durable, and returns the input that reports them.
    fn sync(&mut self, count: usize) -> Option<M::Input> {
        let mut last = None;
        for (write, records) in self.writes.drain(..count.min(self.writes.len())) {
            records.into_iter().for_each(|record| store(&mut self.log, record));
            last = Some(write);
        }
        last.map(|write| M::input(Event::Persisted(write)))
    }

    /// Returns the times of the selected outputs.
    pub(crate) fn times(&self, filter: fn(&M::Output) -> bool) -> Vec<Instant> {
        self.journal.iter().filter(|(_, output)| filter(output)).map(|(at, _)| *at).collect()
    }

    /// Returns the number of the selected outputs.
    pub(crate) fn count(&self, filter: fn(&M::Output) -> bool) -> usize {
        self.times(filter).len()
    }
}

/// Adds a record to the durable log.
pub(crate) fn store(log: &mut Recovered, record: Record) {
    let start = log.start_index.0;
    let entries_up_to = |index: u64| usize::try_from(index - start).expect("the log fits in memory");
    match record {
        Record::Identity(identity) => log.identity = identity,
        Record::HardState(hard_state) => log.hard_state = hard_state,
        Record::Entry(entry) => {
            log.entries.truncate(entries_up_to(entry.index.0 - 1));
            log.entries.push(entry);
        }
        Record::Compact { index, term, config } => {
            log.entries.drain(..entries_up_to(index.0));
            (log.start_index, log.start_term, log.config) = (index, term, config);
        }
        Record::Snapshot { index, term, config, generation } => {
            log.entries.clear();
            (log.start_index, log.start_term, log.config, log.generation) = (index, term, config, generation);
        }
    }
}

/// The running members, with one clock and one network. `cluster[id]` is a member.
#[derive(Clone)]
pub(crate) struct Cluster<M: Machine> {
    pub(crate) now: Instant,
    pub(crate) members: BTreeMap<NodeId, Member<M>>,
    /// The sender, the receiver and the content of each message in flight.
    pub(crate) messages: VecDeque<(NodeId, NodeId, M::Message)>,
    /// The members whose messages are lost, in both directions.
    pub(crate) cut_off: BTreeSet<NodeId>,
}

impl<M: Machine> Cluster<M> {
    /// Adds a member that has started from `log`. It replaces a running member with the same ID.
    fn add(&mut self, machine: M, log: Recovered) {
        let (id, writes, held, journal) = (log.identity.member, VecDeque::new(), Vec::new(), Vec::new());
        let member =
            Member { machine, log, writes, slow_disk: false, holds: |_| false, held, loses: |_| false, journal };
        self.members.insert(id, member);
    }

    /// Passes an input to a member, unless that member is not running.
    pub(crate) fn step(&mut self, at: NodeId, input: M::Input) {
        let now = self.now;
        if self.members.contains_key(&at) {
            self.call(at, |machine, out| machine.handle(now, input, out));
        }
    }

    /// Calls a method of a member's state machine, and executes its outputs.
    pub(crate) fn call<T>(&mut self, mut at: NodeId, method: impl FnOnce(&mut M, &mut Vec<M::Output>) -> T) -> T {
        let (now, mut inputs, mut outputs) = (self.now, VecDeque::new(), Vec::new());
        let result = method(&mut self[at].machine, &mut outputs);
        for _ in 0..STEPS_MAX {
            for output in outputs.drain(..) {
                let member = &mut self[at];
                member.journal.push((now, output.clone()));
                if (member.holds)(&output) {
                    member.held.push(output);
                } else if !(member.loses)(&output) {
                    inputs.extend(self.execute(at, output));
                }
            }
            let Some((next, input)) = inputs.pop_front() else { return result };
            at = next;
            self[at].machine.handle(now, input, &mut outputs);
        }
        panic!("{at:?} takes steps without end at {now:?}");
    }

    /// Executes an output, and returns the resulting input with its receiver.
    fn execute(&mut self, at: NodeId, output: M::Output) -> Option<(NodeId, M::Input)> {
        let member = &mut self[at];
        match member.machine.execute(output, &member.log) {
            Effect::Nothing => None,
            Effect::Send(to, message) => {
                self.messages.push_back((at, to, message));
                None
            }
            Effect::Persist(write, records) => {
                member.writes.push_back((write, records));
                if member.slow_disk { None } else { Some((at, member.sync(usize::MAX)?)) }
            }
            Effect::Report(input) => Some((at, input)),
        }
    }

    fn is_linked(&self, from: NodeId, to: NodeId) -> bool {
        self.members.contains_key(&to) && !self.cut_off.contains(&from) && !self.cut_off.contains(&to)
    }

    /// Finishes the oldest `count` writes of a slow disk.
    pub(crate) fn sync(&mut self, at: NodeId, count: usize) {
        if let Some(input) = self[at].sync(count) {
            self.step(at, input);
        }
    }

    /// Lets a slow disk recover and finish its writes, and delivers all messages.
    pub(crate) fn resume_disk(&mut self, at: NodeId) {
        self[at].slow_disk = false;
        self.sync(at, usize::MAX);
        self.deliver();
    }

    /// Executes the outputs that a member has held so far, and delivers all messages after each one.
    pub(crate) fn release(&mut self, at: NodeId) {
        for output in std::mem::take(&mut self[at].held) {
            if let Some((to, input)) = self.execute(at, output) {
                self.step(to, input);
            }
            self.deliver();
        }
    }

    /// Releases a member's held outputs, and holds no further ones.
    pub(crate) fn resume(&mut self, at: NodeId) {
        while !self[at].held.is_empty() {
            self.release(at);
        }
        self[at].holds = |_| false;
    }

    /// Delivers messages until none is in flight.
    pub(crate) fn deliver(&mut self) {
        self.deliver_unless(|_, _| false);
    }

    /// Delivers messages until none is in flight, but drops those that `is_lost` selects by their link and content.
    pub(crate) fn deliver_unless(&mut self, mut is_lost: impl FnMut((NodeId, NodeId), &M::Message) -> bool) {
        for _ in 0..STEPS_MAX {
            let Some((from, to, message)) = self.messages.pop_front() else { return };
            if !is_lost((from, to), &message) && self.is_linked(from, to) {
                self.step(to, M::input(Event::Receive(from, message)));
            }
        }
        panic!("the members exchange messages without end at {:?}", self.now);
    }

    /// Lets time pass, including the deadlines at the end of `span`.
    pub(crate) fn run(&mut self, span: Duration) {
        let (end, mut wakes) = (self.now + span, 0);
        loop {
            self.deliver();
            let next = self.members.iter().map(|(id, member)| (member.machine.deadline(), *id)).min();
            let Some((deadline, at)) = next.filter(|(deadline, _)| *deadline <= end) else { break };
            wakes = if deadline > self.now { 0 } else { wakes + 1 };
            assert!(wakes < STEPS_MAX, "{at:?} asks to be woken without end at {:?}", self.now);
            self.now = self.now.max(deadline);
            self.step(at, M::input(Event::Wake));
        }
        self.now = end;
    }

    pub(crate) fn status(&self, at: NodeId) -> &Status {
        self[at].machine.raft().status()
    }

    /// Returns the leader with the highest term among the members that are not cut off.
    pub(crate) fn find_leader(&self) -> Option<NodeId> {
        let leads = |id: &NodeId| self.status(*id).role == Role::Leader && !self.cut_off.contains(id);
        self.members.keys().copied().filter(leads).max_by_key(|id| self.status(*id).term)
    }

    #[track_caller]
    pub(crate) fn leader(&self) -> NodeId {
        self.find_leader().expect("no member leads")
    }
}

impl<M: Machine> Default for Cluster<M> {
    fn default() -> Self {
        Self { now: Instant(0), members: BTreeMap::new(), messages: VecDeque::new(), cut_off: BTreeSet::new() }
    }
}

impl<M: Machine> Index<NodeId> for Cluster<M> {
    type Output = Member<M>;

    fn index(&self, id: NodeId) -> &Member<M> {
        self.members.get(&id).expect("the member is running")
    }
}

impl<M: Machine> IndexMut<NodeId> for Cluster<M> {
    fn index_mut(&mut self, id: NodeId) -> &mut Member<M> {
        self.members.get_mut(&id).expect("the member is running")
    }
}

impl<M: Machine> Deref for Member<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}

impl<M: Machine> DerefMut for Member<M> {
    fn deref_mut(&mut self) -> &mut M {
        &mut self.machine
    }
}
