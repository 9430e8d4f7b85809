//! The members of a storm, whose links, disks and appliers take time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_core::entry::RecoveryState;
use quorate_core::raft::succession::Streams;
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::rng::Rng;
use quorate_core::{BootId, Incarnation, Instant, NodeId};

use super::clients::{Call, Clients};
use super::faults::{Fault, LinkFault};
use super::up_to;
use crate::components::Outcome;
use crate::components::in_memory::Machine;
use crate::components::in_memory::fixtures::{MILLI, SECOND, recovered};
use crate::components::in_memory::replica::{Cluster, TRANSFERS};
use crate::components::replica::steps::{ONE, any_member};
use crate::plan::draw::one_of;

/// A run with more steps is a livelock.
const STEPS_MAX: u32 = 2_000_000;

pub(super) enum Event {
    Call(Call),
    Fault(Fault, NodeId),
    Input(NodeId, Box<Input>),
    /// The streams from the first member to the second one are open again.
    Reconnect(NodeId, NodeId),
    Restart(NodeId),
}

/// The work that a member has left to its disk and its applier.
#[derive(Default)]
pub(super) struct Machinery {
    jobs: VecDeque<Output>,
    /// The earliest times of the next sync, and of the next job.
    pub(super) disk_due: Instant,
    pub(super) applier_due: Instant,
    /// The time of the next sync, job or timer.
    due: Instant,
}

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) clients: Clients,
    pub(super) rng: Rng,
    /// The number of initial members.
    pub(super) voters: u64,
    /// The only member that may lose data, so that a quorum keeps its disks.
    pub(super) victim: NodeId,
    pub(super) machinery: BTreeMap<NodeId, Machinery>,
    pub(super) links: BTreeMap<(NodeId, NodeId), LinkFault>,
    /// The faults that may hit a member in a short-lived state.
    pub(super) aimed_faults: Vec<Fault>,
    calm_from: Instant,
    /// The longest time that a healthy link, disk or applier takes.
    latency: Duration,
    events: BTreeMap<(Instant, u64), Event>,
    planned: u64,
    steps: u32,
}

impl Site {
    /// Returns a healthy cluster that will get faults for `duration`.
    pub(super) fn new(duration: Duration, rng: &mut Rng) -> Self {
        let voters = one_of(rng, &[3, 3, 5]);
        let append_bytes_max = one_of(rng, &[1, 1 << 20]);
        let inflight_messages_max = one_of(rng, &[1, 4, 256]);
        let inflight_bytes_max = one_of(rng, &[2_000, 16 << 20]);
        let catchup_entries = one_of(rng, &[1, 1, 10, 1_000]);
        let favourite = any_member(rng, 3 * voters);
        let cluster = Cluster::elect(voters, SECOND, rng, |member, config| {
            config.lease_checkpoint = SECOND;
            config.leader_priority = u64::from(member == favourite);
            config.raft.append_bytes_max = append_bytes_max;
            config.raft.inflight_messages_max = inflight_messages_max;
            config.raft.inflight_bytes_max = inflight_bytes_max;
            config.raft.catchup_entries = catchup_entries;
            config.raft.catchup_bytes = catchup_entries << 10;
        });
        let mut site = Self {
            clients: Clients::default(),
            rng: Rng::new(rng.next_u64()),
            voters,
            victim: any_member(rng, voters),
            machinery: BTreeMap::new(),
            links: BTreeMap::new(),
            aimed_faults: Vec::new(),
            calm_from: cluster.now + duration,
            latency: one_of(rng, &[1, 5, 20]) * MILLI,
            events: BTreeMap::new(),
            planned: 0,
            steps: 0,
            cluster,
        };
        site.cluster[site.victim].may_differ = true;
        let log_memory_bytes = one_of(rng, &[1_000, u64::MAX]);
        for member in (1..=voters).map(NodeId) {
            site.cluster[member].log_memory_bytes = log_memory_bytes;
            site.plan_input(Duration::ZERO, member, Input::LogMemoryChanged(log_memory_bytes));
            site.take_over(member);
        }
        site
    }

    /// Starts the member that administrators add, unless it is running.
    pub(super) fn start_newcomer(&mut self) -> NodeId {
        let member = NodeId(self.voters + 1);
        if !self.machinery.contains_key(&member) {
            let config = Config { boot_id: BootId(member.0), leader_priority: 0, ..self.cluster[ONE].config.clone() };
            let voters = (1..=self.voters).map(|id| (NodeId(id), Incarnation(0))).collect();
            let log = recovered(member, Incarnation(member.0), voters, RecoveryState::Recovering);
            self.cluster.start_replica(config, log);
            self.take_over(member);
        }
        member
    }

    /// Makes all work of a process that has just started wait for this site, and connects it.
    fn take_over(&mut self, at: NodeId) {
        let member = &mut self.cluster[at];
        member.slow_disk = true;
        member.holds = |output| !matches!(output, Output::Persist { .. } | Output::Respond { .. });
        member.journal.clear();
        self.machinery.insert(at, Machinery { due: self.cluster.now, ..Machinery::default() });
        self.clients.forget(at);
        for peer in Vec::from_iter(self.machinery.keys().copied().filter(|peer| *peer != at)) {
            self.plan(self.latency, Event::Reconnect(at, peer));
            self.plan(self.latency, Event::Reconnect(peer, at));
        }
    }

    pub(super) fn plan(&mut self, delay: Duration, event: Event) {
        self.planned += 1;
        self.events.insert((self.cluster.now + delay, self.planned), event);
    }

    pub(super) fn plan_input(&mut self, delay: Duration, at: NodeId, input: Input) {
        self.plan(delay, Event::Input(at, Box::new(input)));
    }

    pub(super) fn run(&mut self, span: Duration) -> Outcome {
        let end = self.cluster.now + span;
        loop {
            self.steps += 1;
            require!(self.steps < STEPS_MAX, "the members take steps without end");
            let (due, member) = self.machinery.iter().map(|(id, it)| (it.due, *id)).min().expect("there are members");
            let planned = self.events.first_key_value().map_or(Instant::FAR, |((at, _), _)| *at);
            self.cluster.now = self.cluster.now.max(due.min(planned).min(end));
            if due.min(planned) > end {
                return Ok(());
            }
            match self.events.first_entry().filter(|_| planned <= due).map(|first| first.remove()) {
                Some(event) => self.handle(event)?,
                None => self.work(member)?,
            }
        }
    }

    fn handle(&mut self, event: Event) -> Outcome {
        match event {
            Event::Call(call) => self.call(call),
            Event::Fault(fault, member) => self.inject(fault, member),
            Event::Input(member, input) => self.step(member, *input),
            Event::Reconnect(member, peer) => {
                self.step(member, Input::Streams { peer, streams: Streams::OPEN })?;
                self.cluster[member].replica.stream_opened(peer);
                self.step(member, Input::PeerConnected { from: peer })
            }
            Event::Restart(member) if self.cluster[member].replica.is_state_lost() => {
                self.restart(member, Cluster::lose_state)
            }
            Event::Restart(member) => self.restart(member, Cluster::restart),
        }
    }

    pub(super) fn step(&mut self, at: NodeId, input: Input) -> Outcome {
        self.cluster.step(at, input);
        self.collect(at)
    }

    /// Ends a member's process, which loses its unsynced writes, and lets `start` start the next one.
    pub(super) fn restart(&mut self, at: NodeId, start: impl FnOnce(&mut Cluster, NodeId)) -> Outcome {
        // A real start would load the snapshot to which the log has switched.
        while self.machinery[&at].jobs.iter().any(|job| matches!(job, Output::Restore { .. })) {
            self.run_job(at)?;
        }
        start(&mut self.cluster, at);
        self.take_over(at);
        Ok(())
    }

    /// Restarts the victim on an empty disk.
    pub(super) fn rebuild(&mut self) {
        self.cluster.rebuild(self.victim, Incarnation(self.rng.next_u64() >> 1));
        self.take_over(self.victim);
    }

    /// Performs the sync, the job or the timer that is due.
    fn work(&mut self, at: NodeId) -> Outcome {
        let (now, machinery) = (self.cluster.now, self.machinery.get_mut(&at).expect("the member runs"));
        if machinery.disk_due <= now && !self.cluster[at].writes.is_empty() {
            machinery.disk_due = now + up_to(&mut self.rng, self.latency);
            self.cluster.sync(at, one_of(&mut self.rng, &[1, usize::MAX]));
            self.collect(at)
        } else if machinery.applier_due <= now && !machinery.jobs.is_empty() {
            machinery.applier_due = now + up_to(&mut self.rng, self.latency);
            self.run_job(at)
        } else {
            self.step(at, Input::Wake)?;
            self.rebuild_if_excluded();
            Ok(())
        }
    }

    fn run_job(&mut self, at: NodeId) -> Outcome {
        self.cluster[at].held.extend(self.machinery.get_mut(&at).and_then(|it| it.jobs.pop_front()));
        self.cluster.release(at);
        self.clients.check_state(at, &self.cluster[at])?;
        self.collect(at)
    }

    /// A victim that applies no entries does not see its exclusion, so its driver asks the other members.
    fn rebuild_if_excluded(&mut self) {
        let replica = &self.cluster[self.victim].replica;
        let named = (self.victim, replica.raft().identity().incarnation);
        let asks = replica.is_state_lost() || replica.wants_rebuild();
        if asks && self.cluster.members.values().any(|member| member.store.view().excludes(named)) {
            self.rebuild();
        }
    }

    /// Checks and distributes the outputs of a member's latest step.
    pub(super) fn collect(&mut self, at: NodeId) -> Outcome {
        let now = self.cluster.now;
        let mut is_excluded = false;
        for (_, output) in std::mem::take(&mut self.cluster[at].journal) {
            self.clients.check_output(now, &self.cluster[at], &output)?;
            self.aim(at, &output);
            is_excluded |= matches!(output, Output::Excluded);
        }
        if is_excluded {
            require!(at == self.victim, "the intact member {at:?} is excluded");
            self.rebuild();
            return Ok(());
        }

        let mut jobs = Vec::new();
        for output in std::mem::take(&mut self.cluster[at].held) {
            match output {
                Output::Send { to, message } => self.send(at, to, message),
                Output::Changed(_) | Output::Members(_) | Output::Transfer(_) => {}
                job => jobs.push(job),
            }
        }
        let (member, machinery) = (&self.cluster[at], self.machinery.get_mut(&at).expect("the member runs"));
        machinery.jobs.extend(jobs);
        machinery.due = member.deadline();
        let parts = [
            (member.writes.is_empty(), &mut machinery.disk_due),
            (machinery.jobs.is_empty(), &mut machinery.applier_due),
        ];
        for (is_idle, due) in parts {
            if is_idle {
                *due = (*due).max(now + self.latency / 2);
            } else {
                machinery.due = machinery.due.min(*due);
            }
        }
        Ok(())
    }

    /// May hit a member that `output` shows to be in a short-lived state, or any other one.
    fn aim(&mut self, at: NodeId, output: &Output) {
        let one_in = match output {
            Output::WriteSnapshot { last: true, .. } | Output::Restore { .. } | Output::ReadSnapshot { .. } => 4,
            Output::WriteSnapshot { .. } | Output::Changed(_) => 16,
            _ if TRANSFERS(output) => 3,
            _ => return,
        };
        if self.cluster.now < self.calm_from && self.rng.chance(1, one_in) {
            let member = if self.rng.chance(2, 3) { at } else { any_member(&mut self.rng, self.voters) };
            let fault = one_of(&mut self.rng, &self.aimed_faults);
            self.plan(Duration::ZERO, Event::Fault(fault, member));
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: PeerMessage) {
        let extra = match self.links.get(&(from, to)) {
            _ if !self.machinery.contains_key(&to) => return,
            Some(fault) => fault.delays(self.cluster.now, &message, &mut self.rng),
            None => vec![Duration::ZERO],
        };
        for delay in extra {
            self.plan_input(self.latency / 2 + delay, to, Input::Receive { from, message: message.clone() });
        }
    }
}
