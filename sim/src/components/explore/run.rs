//! One small run: its members, the events between them, and the deviations that are possible at each point.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::{Recovered, RecoveryState};
use quorate_core::raft::Role;
use quorate_core::raft::succession::Streams;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::request::{Lease, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::rows::MemRows;
use quorate_core::{BootId, Incarnation, Instant, LeaseId, LogIndex, NodeId, RequestId, Ttl};

use super::clients::{Clients, put};
use super::scenario::{ANY, Fate, Kind, Route, Scenario, Simple, Step, Verb};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND, command, config, record, recovered};
use crate::components::in_memory::replica::Process;
use crate::components::in_memory::{Effect, Machine, store};
use crate::devices::name::names;

/// The faults that are left at the end of a scenario last this much longer, which is enough for an election.
const STRETCH: Duration = Duration::from_millis(2_250);
/// After the faults, each member must serve a write and a read within this many election timeouts of a second.
const RECOVERY_TIMEOUTS: u32 = 6;
/// A run with more steps is a livelock.
const STEPS_MAX: u32 = 1_000_000;
const LEASE: Lease = Lease { id: LeaseId(1), ttl: Ttl(1_000_000) };

#[derive(Clone)]
struct Member {
    process: Process,
    log: Recovered,
    /// The applied state that survives a crash.
    flushed: (LogIndex, MemRows),
    /// The member flushes each batch, so it can compact its log.
    flushes: bool,
    /// How far its clock is ahead.
    skew: Duration,
}

#[derive(Clone, Debug)]
enum Event {
    Message(Input),
    /// Work for the member's disk or applier.
    Work(Output),
}

#[derive(Clone)]
pub(super) struct Run<'a> {
    voters: usize,
    /// The rest of the scenario.
    lines: &'a [Vec<Step>],
    planned: &'a [(u32, Step)],
    /// Members are numbered from 1. A branch shares each one with its origin until that member takes a step.
    members: Vec<Rc<Member>>,
    queue: VecDeque<(Route, Rc<Event>)>,
    held: Vec<(Route, Rc<Event>)>,
    rules: Vec<(Fate, Route)>,
    now: Instant,
    waits_until: Instant,
    /// The members that have lost a disk, and those whose removal was requested.
    wiped: Vec<usize>,
    removed: Vec<usize>,
    clients: Clients,
    ids: Rng,
    steps: u32,
    /// The number of the latest point at which a deviation was possible, and whether the run is still there.
    point: (u32, bool),
    is_exploring: bool,
    forks_reads: bool,
    pub(super) log: Option<Vec<String>>,
}

fn id(member: usize) -> NodeId {
    NodeId(member as u64)
}

impl<'a> Run<'a> {
    pub(super) fn new(scenario: &'a Scenario, has_log: bool) -> Self {
        Self {
            voters: scenario.voters,
            lines: &scenario.lines,
            planned: &scenario.deviations,
            members: Vec::new(),
            queue: VecDeque::new(),
            held: Vec::new(),
            rules: Vec::new(),
            now: Instant(0),
            waits_until: Instant(0),
            wiped: Vec::new(),
            removed: Vec::new(),
            clients: Clients::default(),
            ids: Rng::new(1),
            steps: 0,
            point: (0, false),
            is_exploring: false,
            forks_reads: true,
            log: has_log.then(Vec::new),
        }
    }

    /// Starts a new cluster that has a lease, and makes member 1 its leader.
    pub(super) fn bootstrap(&mut self) -> Outcome {
        (1..=self.voters).for_each(|member| self.start(member, None));
        self.pass(4 * SECOND)?;
        self.act(Verb::Transfer, 1)?;
        self.ask(1, |_| command(Command::LeaseGrant(LEASE)))?;
        self.pass(8 * SECOND)?;
        self.log.iter_mut().for_each(Vec::clear);
        Ok(())
    }

    /// Runs to the next point at which the search can deviate, and returns its number.
    pub(super) fn next_point(&mut self) -> Outcome<Option<u32>> {
        loop {
            let next = self.next_event()?;
            if next.is_none() && self.lines.is_empty() {
                return Ok(None);
            }
            if self.is_exploring && !self.point.1 && next.is_none_or(|route| route.2 != Kind::Apply) {
                self.point = (self.point.0 + 1, true);
                match self.planned {
                    [] => return Ok(Some(self.point.0)),
                    [(point, step), rest @ ..] if *point == self.point.0 => {
                        self.planned = rest;
                        self.perform(*step)?;
                    }
                    _ => {}
                }
            } else if next.is_some() {
                self.deliver()?;
            } else if let Some(line) = self.lines.split_off_first() {
                line.iter().try_for_each(|step| self.perform(*step))?;
                if !self.is_exploring && self.point.0 > 0 {
                    return Ok(None);
                }
            }
        }
    }

    /// Returns the deviations at this point. A crash or a wipe is tried only before a step of its own member, because it
    /// commutes with the steps of the others. Requests of an operator are tried between two lines.
    pub(super) fn deviations(&self) -> Vec<Step> {
        use Verb::{Crash, Cut, Remove, Snapshot, Suspect, Timer, Transfer, Wipe};
        let mut steps = Vec::new();
        if let Some(&(route @ Route(from, to, kind), _)) = self.queue.front() {
            steps.extend(
                [Fate::Lose, Fate::Hold, Fate::Repeat].map(Step::Next).into_iter().filter(|_| !kind.is_local()),
            );
            let held = if kind.is_local() { route } else { Route(from, to, Kind::Message) };
            steps.extend([Step::Rule(Fate::Hold, held), Step::At(Crash, to), Step::At(Wipe, to)]);
            steps.extend([Step::At(Timer, to), Step::Plain(Simple::Delay), Step::Plain(Simple::Heal)]);
        } else {
            for at in 1..=self.members.len() {
                steps.extend([Crash, Wipe, Cut, Timer, Suspect, Snapshot, Transfer, Remove].map(|it| Step::At(it, at)));
                steps.push(Step::Rule(Fate::Hold, Route(at, at, Kind::Apply)));
            }
            steps.extend([Simple::Add, Simple::Heal].map(Step::Plain));
        }
        steps.retain(|step| match *step {
            // The cluster must keep a majority of its disks.
            Step::At(Wipe | Remove, at) => {
                let is_gone = |it: &usize| *it == at || self.wiped.contains(it) || self.removed.contains(it);
                2 * (1..=self.members.len()).filter(is_gone).count() < self.voters
            }
            Step::At(Suspect | Transfer, at) => self.leader() != at,
            Step::Plain(Simple::Add) => self.members.len() == self.voters,
            Step::Plain(Simple::Delay) => self.queue.len() > 1,
            Step::Plain(Simple::Heal) => !self.rules.is_empty() || !self.held.is_empty(),
            _ => true,
        });
        steps
    }

    /// Completes the scenario, writes while the remaining faults last, and then requires a recovery.
    pub(super) fn finish(&mut self) -> Outcome {
        while self.next_point()?.is_some() || !self.lines.is_empty() {}
        require!(self.planned.is_empty(), "the run has no point {}", self.planned[0].0);
        require!(self.point.0 > 0, "the scenario has no step after `explore`");
        self.pass(Duration::ZERO)?;
        if !self.rules.is_empty() {
            self.pass(STRETCH)?;
            self.ask(self.leader(), put)?;
            self.pass(Duration::ZERO)?;
        }
        self.perform(Step::Plain(Simple::Heal))?;
        self.pass(Duration::ZERO)?;
        self.forks_reads = false;
        let mut waiting = Vec::from_iter(1..=self.members.len());
        for _ in 0..=RECOVERY_TIMEOUTS {
            let mut requests = Vec::new();
            for &at in &waiting {
                requests.extend([(at, self.ask(at, |_| Request::ReadIndex)?), (at, self.ask(at, put)?)]);
            }
            self.pass(Duration::ZERO)?;
            waiting.retain(|member| requests.iter().any(|(at, id)| at == member && !self.clients.has_succeeded(*id)));
            let view = self.members[self.leader() - 1].process.store.view();
            let is_certain = |it: &usize| *it <= self.voters && !self.removed.contains(it);
            waiting.retain(|it| is_certain(it) || view.members().get(id(*it)).is_some());
            if waiting.is_empty() {
                return Ok(());
            }
            self.pass(SECOND)?;
        }
        Err(format!(
            "{} do not serve {RECOVERY_TIMEOUTS} s after the last fault",
            names(waiting.iter().map(|it| it - 1))
        )
        .into())
    }

    pub(super) fn perform(&mut self, step: Step) -> Outcome {
        self.point.1 = false;
        self.log.iter_mut().for_each(|log| log.push(format!("-- {step}")));
        match step {
            Step::At(verb, member) if member <= self.members.len() => self.act(verb, member)?,
            Step::Wait(millis) => self.waits_until = self.now + MILLI * millis.into(),
            Step::Rule(fate @ (Fate::Allow | Fate::Resume), pattern) => {
                self.rules.retain(|(_, rule)| !pattern.matches(*rule));
                self.release(|route| fate == Fate::Resume && pattern.matches(route));
            }
            Step::Rule(fate, pattern) => self.rules.push((fate, pattern)),
            Step::Next(fate) if self.queue.front().is_some_and(|(route, _)| !route.2.is_local()) => self.treat(fate)?,
            Step::Plain(Simple::Add) if self.members.len() == self.voters => {
                self.start(self.voters + 1, None);
                let member = record(self.voters as u64 + 1);
                self.change(MemberChange::Add { member, learners_max: 1, strict: false })?;
            }
            Step::Plain(Simple::Delay) => {
                // Later events of the same route stay behind the first, because a disk syncs in order.
                let first = self.queue.front().map(|it| it.0);
                self.queue.make_contiguous().sort_by_key(|it| Some(it.0) == first);
            }
            Step::Plain(Simple::Heal) => {
                self.rules.clear();
                self.release(|_| true);
            }
            Step::Plain(word @ (Simple::Explore | Simple::End)) => self.is_exploring = word == Simple::Explore,
            Step::At(..) | Step::Next(_) | Step::Plain(Simple::Add) => {
                return Err(format!("`{step}` is impossible here").into());
            }
        }
        Ok(())
    }

    fn act(&mut self, verb: Verb, at: usize) -> Outcome {
        match verb {
            Verb::Put => _ = self.ask(at, put)?,
            Verb::Read => _ = self.ask(at, |_| Request::ReadIndex)?,
            Verb::Renew => _ = self.ask(at, |_| Request::KeepAlive(LEASE.id))?,
            Verb::Revoke => self.clients.revocation = Some(self.ask(at, |_| command(Command::LeaseRevoke(LEASE.id)))?),
            Verb::Transfer => _ = self.ask(self.leader(), |_| Request::Transfer(id(at)))?,
            Verb::Crash => self.start(at, Some(&Rc::clone(&self.members[at - 1]))),
            Verb::Wipe => {
                self.wiped.push(at);
                self.start(at, None);
            }
            Verb::Remove => {
                self.removed.push(at);
                self.change(MemberChange::Remove { id: id(at), strict: false })?;
            }
            Verb::Timer => {
                let member = Rc::make_mut(&mut self.members[at - 1]);
                member.skew += member.process.raft().deadline().since(self.now + member.skew).min(10 * SECOND);
                self.step(at, Input::Wake)?;
            }
            Verb::Suspect => {
                let peer = id(self.leader());
                [Streams::OPEN, Streams::DEAD]
                    .into_iter()
                    .try_for_each(|streams| self.step(at, Input::Streams { peer, streams }))?;
                self.act(Verb::Timer, at)?;
            }
            Verb::Snapshot => Rc::make_mut(&mut self.members[at - 1]).flushes = true,
            Verb::Cut | Verb::Join => {
                let fate = if verb == Verb::Cut { Fate::Lose } else { Fate::Allow };
                self.perform(Step::Rule(fate, Route(at, ANY, Kind::Message)))?;
                self.perform(Step::Rule(fate, Route(ANY, at, Kind::Message)))?;
            }
        }
        Ok(())
    }

    fn change(&mut self, change: MemberChange) -> Outcome {
        self.ask(self.leader(), |_| command(Command::Members(change))).map(drop)
    }

    /// Returns the latest leader, or any member if there is none.
    fn leader(&self) -> usize {
        let statuses = (1..).zip(self.members.iter().map(|member| member.process.raft().status()));
        statuses.max_by_key(|(_, it)| (it.role == Role::Leader, it.term)).map_or(1, |(member, _)| member)
    }

    fn ask(&mut self, at: usize, request: impl FnOnce(RequestId) -> Request) -> Outcome<RequestId> {
        let id = self.clients.begin();
        self.step(at, Input::Requests(vec![(id, request(id))])).map(|()| id)
    }

    /// Starts a process on the disk of `earlier`, or on an empty disk. The messages in flight still arrive.
    fn start(&mut self, at: usize, earlier: Option<&Member>) {
        let (mut config, random) = (config(at as u64), Incarnation(self.ids.next_u64() >> 1));
        (config.boot_id, config.initial_members) = (BootId(random.0), (1..=self.voters as u64).map(record).collect());
        (config.raft.heartbeat, config.raft.append_bytes_max, config.raft.catchup_entries) = (SECOND / 4, 1, 1);
        if earlier.is_some() {
            config.raft.inflight_bytes_max = 1; // A few unapplied entries are then a backlog.
        }
        let (log, flushed) = match earlier {
            // The log has switched to a snapshot that the applier has not loaded.
            Some(it) if it.log.start_index > it.flushed.0 => {
                (it.log.clone(), (it.log.start_index, it.process.incoming.clone()))
            }
            Some(it) => (it.log.clone(), it.flushed.clone()),
            None => {
                let voters = (1..=self.voters).map(|it| (id(it), if it == at { random } else { Incarnation(0) }));
                let state = if at > self.voters { RecoveryState::Recovering } else { RecoveryState::Bootstrapping };
                (recovered(id(at), random, voters.collect(), state), Default::default())
            }
        };
        let (process, flushes) =
            (Process::start(config, &log, flushed.1.clone(), self.now), earlier.is_some_and(|it| it.flushes));
        let member = Rc::new(Member { process, log, flushed, flushes, skew: Duration::ZERO });
        if at > self.members.len() {
            self.members.push(member)
        } else {
            self.members[at - 1] = member
        }
        self.queue.retain(|(route, _)| route.0 != at || !route.2.is_local());
        self.held.retain(|(route, _)| route.0 != at || !route.2.is_local());
    }

    /// Returns the selected events that are held to the front of the queue.
    fn release(&mut self, selects: impl Fn(Route) -> bool) {
        self.queue = self.held.extract_if(.., |(route, _)| selects(*route)).chain(self.queue.drain(..)).collect();
    }

    /// Holds, loses or repeats the first event.
    fn treat(&mut self, fate: Fate) -> Outcome {
        self.held.extend(self.queue.front().filter(|_| fate != Fate::Lose).cloned());
        if fate == Fate::Repeat {
            self.deliver()?
        } else {
            drop(self.queue.pop_front())
        }
        Ok(())
    }

    /// Lets `span` pass without deviations.
    fn pass(&mut self, span: Duration) -> Outcome {
        self.waits_until = self.waits_until.max(self.now + span);
        while self.next_event()?.is_some() {
            self.deliver()?;
        }
        Ok(())
    }

    /// Applies the rules and fires timers until the first event can be delivered, or the wait is over.
    fn next_event(&mut self) -> Outcome<Option<Route>> {
        loop {
            if let Some(&(route, _)) = self.queue.front() {
                let Some(&(fate, _)) = self.rules.iter().find(|(_, rule)| rule.matches(route)) else {
                    return Ok(Some(route));
                };
                self.treat(fate)?;
                continue;
            }
            let pauses = self.members.iter().map(|it| it.process.deadline().since(self.now + it.skew));
            let Some((pause, at)) = pauses.zip(1..).min().filter(|it| it.0 <= self.waits_until.since(self.now)) else {
                self.now = self.waits_until;
                return Ok(None);
            };
            self.now = self.now + pause;
            self.step(at, Input::Wake)?;
        }
    }

    fn deliver(&mut self) -> Outcome {
        let Some((Route(from, at, _), event)) = self.queue.pop_front() else { return Ok(()) };
        self.point.1 = false;
        self.log.iter_mut().for_each(|log| {
            let (from, at) = (id(from), id(at));
            log.push(match &*event {
                Event::Message(Input::Receive { message: PeerMessage::Raft(it), .. }) => {
                    format!("{from:?}>{at:?} {it}")
                }
                other => format!("{from:?}>{at:?} {:.160}", format!("{other:?}")),
            })
        });
        let (member, newest) = (Rc::make_mut(&mut self.members[at - 1]), self.clients.news());
        let mut input = match Rc::unwrap_or_clone(event) {
            Event::Message(input) => input,
            Event::Work(output) => match member.process.execute(output, &member.log) {
                Effect::Persist(write, records) => {
                    records.into_iter().for_each(|record| store(&mut member.log, record));
                    Input::Persisted { write }
                }
                Effect::Report(input) => input,
                _ => return Ok(()),
            },
        };
        let is_snapshot = matches!(input, Input::Restored { .. });
        if let Input::Applied { durable: index, .. } | Input::Restored { index, .. } = &mut input {
            if member.flushes || is_snapshot {
                member.flushed = (*index, member.process.rows.clone());
            }
            *index = member.flushed.0;
            self.clients.check_keys(id(at), &member.process)?;
        }
        self.step(at, input)?;
        if self.forks_reads && self.clients.news() != newest { self.fork_reads(at) } else { Ok(()) }
    }

    /// Reads on all members as soon as `first` shows a new revision or leader. This happens in a copy of the run, in which the
    /// reads overtake all messages and syncs, and so it costs no deviation. If `first` is a follower, it is cut off too.
    fn fork_reads(&self, first: usize) -> Outcome {
        let mut fork = Self { forks_reads: false, waits_until: self.now, log: None, ..self.clone() };
        fork.queue.retain(|(route, _)| route.2 == Kind::Apply);
        fork.rules.push((Fate::Hold, Route(ANY, ANY, Kind::Sync)));
        if first != self.leader() {
            fork.act(Verb::Cut, first)?;
        }
        (1..=self.members.len()).try_for_each(|at| fork.act(Verb::Read, at))?;
        fork.pass(Duration::ZERO).map_err(|error| format!("if clients read now, {error}").into())
    }

    fn step(&mut self, at: usize, input: Input) -> Outcome {
        self.steps += 1;
        require!(self.steps < STEPS_MAX, "the members take steps without end");
        let (count, from, mut outputs) = (self.members.len(), id(at), Vec::new());
        let Member { process, skew, .. } = Rc::make_mut(&mut self.members[at - 1]);
        process.replica.handle(self.now + *skew, input, &mut outputs);
        let send = |to: NodeId, input| (Route(at, to.0 as usize, Kind::of_message(&input)), Event::Message(input));
        for output in outputs {
            match &output {
                Output::Changed(status) => self.clients.check_status(status)?,
                Output::Respond { id, result: Ok(reply) } => {
                    self.clients.check_reply(from, process.store.view().revision(), *id, reply)?
                }
                _ => {}
            }
            let (route, event) = match output {
                Output::Changed(_) | Output::Respond { .. } => continue,
                Output::Send { to, message } => send(to, Input::Receive { from, message }),
                Output::Persist { .. } => (Route(at, at, Kind::Sync), Event::Work(output)),
                _ => (Route(at, at, Kind::Apply), Event::Work(output)),
            };
            self.queue.extend((route.1 <= count).then(|| (route, Rc::new(event))));
        }
        Ok(())
    }
}
