//! The environment that all parts of a simulation share: the event queue with its clock, the network, the machines, the
//! clients' links and the trace.
//!
//! [`Env`] knows nothing about actors, faults or oracles. Its methods change the simulated world, and never check it.

use std::ops::Range;
use std::sync::Arc;

use quorate_core::entry::RecoveryState;
use quorate_core::raft::{Raft, Role};
use quorate_core::{LogIndex, NodeId};

use self::disturbances::Disturbances;
use self::event::{Event, FrameInFlight};
use self::links::ClientLink;
use self::machine::Machine;
use self::member::Process;
use self::recorder::{Recorder, Recording};
use self::situations::Situations;
use self::totals::Totals;
use self::transport::Transports;
use crate::devices::name::Roster;
use crate::devices::network::Network;
use crate::devices::reseed::reseeded;
use crate::devices::time::{EventQueue, Nanos, SECOND};
use crate::devices::trace::Trace;
use crate::plan::swarm::{Setup, Stream};
use crate::plan::workload::credentials::Credentials;

pub(crate) mod archive;
mod call_notes;
pub(crate) mod command_line;
mod conditions;
pub(crate) mod connections;
pub(crate) mod damage;
pub(crate) mod disturbances;
pub(crate) mod event;
pub(crate) mod frames;
pub(crate) mod links;
pub(crate) mod machine;
pub(crate) mod member;
pub(crate) mod migration;
mod page_cache;
mod processes;
pub(crate) mod recorder;
pub(crate) mod situations;
pub(crate) mod states;
pub(crate) mod timeline;
pub(crate) mod totals;
mod transport;

/// The part of [`Env::stall_timeout`] for retries and back-offs.
const RETRY_TIME: Nanos = 30 * SECOND;
/// The part of [`Env::stall_timeout`] for elections, in election timeouts.
const ELECTION_TIMEOUTS: u64 = 20;

/// How far a run has come, as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunStage {
    /// Faults are injected, and all clients are active.
    Faults,
    /// The faults are ending or have ended. Clients of keys and leases continue.
    Healing,
    /// Most clients pause for a while after the faults. Failover clients, watch clients and administrators continue.
    Quiet,
    /// A healed majority is still catching up. Clients pause as in [`Self::Quiet`], and the failover clients rarely write.
    Relief,
    /// Clients of keys and leases have stopped.
    Ending,
}

impl RunStage {
    /// Whether the final phase of the run has begun.
    pub(crate) fn is_final(self) -> bool {
        self != Self::Faults
    }

    /// Whether most clients pause.
    pub(crate) fn is_quiet(self) -> bool {
        matches!(self, Self::Quiet | Self::Relief)
    }

    /// Whether clients of keys and leases may still send new requests.
    pub(crate) fn clients_are_active(self) -> bool {
        self != Self::Ending
    }
}

/// The shared state of a simulation.
pub(crate) struct Env {
    pub(crate) setup: Arc<Setup>,
    pub(crate) events: EventQueue<Event>,
    pub(crate) trace: Trace,
    pub(crate) totals: Totals,
    pub(crate) situations: Situations,
    pub(crate) recorder: Recorder,
    pub(crate) network: Network,
    pub(crate) transports: Transports,
    /// The frames of the current event, if madsim's network carries them.
    pub(crate) outbox: Vec<FrameInFlight>,
    pub(crate) machines: Vec<Machine>,
    /// The bucket of the continuous backup, if the members archive.
    pub(crate) archive: Option<Box<archive::Archive>>,
    /// Schedule files and random streams identify a client by its index in this list.
    pub(crate) client_links: Vec<ClientLink>,
    /// The links of the administrators, who change the membership.
    pub(crate) admin_links: Range<usize>,
    /// The member that each administrator is trying to remove. Faults must leave a quorum without these members.
    pub(crate) requested_removals: Vec<Option<NodeId>>,
    /// The login of each client of keys, if the run has authentication. Watch clients borrow their tokens.
    pub(crate) credentials: Vec<Credentials>,
    pub(crate) stage: RunStage,
    /// Another program sends requests to this simulation, through [`crate::Cluster`].
    pub(crate) is_embedded: bool,
    /// The run has v2 clients, so members run the tasks of the v2 API.
    pub(crate) serves_v2: bool,
    /// All faults have ended, and new ones are ignored.
    pub(crate) is_healed: bool,
    /// The overload drill is running, so every entry that touches several keys is huge.
    pub(crate) is_overloaded: bool,
    /// Until this time, some entries take seconds to apply (`env/member/work.rs`).
    pub(crate) huge_entries_until: Nanos,
    /// Until this time, compactions delete no rows.
    pub(crate) compactions_wait_until: Nanos,
    /// Until this time, the administrators keep one learner.
    pub(crate) learner_stays_until: Nanos,
    /// Whether the members measure their indexes. It stays false until some memory is limited, which saves time.
    pub(crate) measures_indexes: bool,
    /// The number of requests that the workloads have sent.
    pub(crate) workload_requests: u64,
    pub(crate) disturbances: Disturbances,
    /// How long a healed cluster may fail to finish a task, while no member catches up.
    pub(crate) stall_timeout: Nanos,
    /// The random streams have been replaced. See [`crate::devices::reseed`].
    pub(crate) is_reseeded: bool,
    pub(crate) roster: Roster,
}

impl Env {
    /// Creates the machines and the network at time 0. No process runs yet, and no client has a link.
    pub(crate) fn new(setup: Arc<Setup>, recording: Recording) -> Self {
        let mut network = Network::new(setup.machines(), setup.network, &setup.stream(Stream::Network, 0));
        for (links, quality) in setup.degraded_links.iter().chain(&setup.distant_links()) {
            network.degrade(*links, *quality);
        }
        Self {
            events: EventQueue::new(setup.seed),
            trace: Trace::new(recording.log),
            totals: Totals::default(),
            situations: Situations::new(),
            recorder: Recorder::new(recording),
            network,
            transports: Transports::default(),
            outbox: Vec::new(),
            machines: (0..setup.machines()).map(|number| Machine::new(&setup, number)).collect(),
            archive: None,
            client_links: Vec::new(),
            admin_links: 0..0,
            requested_removals: Vec::new(),
            credentials: Vec::new(),
            stage: RunStage::Faults,
            is_embedded: false,
            serves_v2: false,
            is_healed: false,
            is_overloaded: false,
            huge_entries_until: 0,
            compactions_wait_until: 0,
            learner_stays_until: 0,
            measures_indexes: false,
            workload_requests: 0,
            disturbances: Disturbances::new(setup.machines()),
            stall_timeout: RETRY_TIME + ELECTION_TIMEOUTS * setup.knobs.election,
            is_reseeded: false,
            roster: Roster::default(),
            setup,
        }
    }

    /// Replaces the random streams of the machines, the links and the logins with those of future number `sample`.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.is_reseeded = true;
        for machine in &mut self.machines {
            machine.rng = reseeded(&machine.rng, sample);
            machine.backends.reseed(sample);
            machine.process.iter_mut().for_each(|process| process.reseed(sample));
        }
        for link in &mut self.client_links {
            link.rng = reseeded(&link.rng, sample);
        }
        self.network.reseed(sample);
        self.archive.iter_mut().for_each(|archive| archive.reseed(sample));
        self.credentials.iter_mut().for_each(|credentials| credentials.reseed(sample));
    }

    /// Returns the machines that have a member assigned, whether or not its process is running.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|machine| self.machines[*machine].id.is_some()).collect()
    }

    /// Returns the machine that member `id` is assigned to.
    pub(crate) fn machine_of(&self, id: NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == Some(id))
    }

    /// Returns the member that would receive `event`, if its process is paused.
    pub(crate) fn paused_receiver(&self, event: &Event) -> Option<usize> {
        let member = event.receiver()?;
        let machine = &self.machines[member];
        (machine.paused && machine.is_running()).then_some(member)
    }

    /// Returns the process on machine `member`, unless it has restarted since `epoch`.
    pub(crate) fn process_if(&mut self, member: usize, epoch: u64) -> Option<&mut Process> {
        let machine = &mut self.machines[member];
        if machine.epoch == epoch { machine.process.as_mut() } else { None }
    }

    /// Returns the machine of the leader with the highest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |machine: &&Machine| machine.process.as_ref().is_some_and(|p| p.status().role == Role::Leader);
        let newest = self
            .machines
            .iter()
            .filter(leads)
            .max_by_key(|machine| machine.process.as_ref().map(|process| process.status().term))?;
        self.machines.iter().position(|machine| std::ptr::eq(machine, newest))
    }

    /// Returns the last index in the leader's log.
    pub(crate) fn leaders_last(&self) -> Option<LogIndex> {
        Some(self.raft_of(self.leader()?)?.status().last)
    }

    /// Whether the process that ran in `epoch` still leads, and faults are still allowed.
    pub(crate) fn still_leads(&self, leader: usize, epoch: u64) -> bool {
        let machine = &self.machines[leader];
        let is_leading = |process: &Process| process.status().role == Role::Leader;
        !self.is_healed && machine.epoch == epoch && machine.process.as_ref().is_some_and(is_leading)
    }

    pub(crate) fn raft_of(&self, member: usize) -> Option<&Raft> {
        self.machines[member].process.as_ref().map(|process| process.replica().raft())
    }

    /// Whether the member follows the current leader and has applied every entry that it knows to be committed.
    pub(crate) fn is_in_touch(&self, member: usize) -> bool {
        let leader: Option<NodeId> = self.leader().and_then(|leader| self.machines[leader].id);
        self.machines[member].process.as_ref().is_some_and(|process| {
            let status = process.replica().raft().status();
            let is_following = status.leader.is_some() && status.leader == leader;
            is_following
                && !process.replica().is_aside()
                && status.recovery_state == RecoveryState::Normal
                && process.published().applied >= status.commit
        })
    }

    /// Returns the running, unpaused processes that `machine` can exchange messages with.
    pub(crate) fn reached(&self, machine: usize) -> impl Iterator<Item = &Process> {
        let others = (0..self.machines.len()).map(move |n| (machine + n) % self.machines.len()).skip(1);
        let reached =
            others.filter(move |other| self.network.is_open(machine, *other) && self.network.is_open(*other, machine));
        let awake = reached.map(|other| &self.machines[other]).filter(|other| !other.paused);
        awake.filter_map(|other| other.process.as_ref())
    }

    /// Returns how many members other than `gone` the administrators are trying to remove.
    pub(crate) fn pending_removals(&self, gone: Option<NodeId>) -> usize {
        self.requested_removals.iter().filter(|removing| removing.is_some() && **removing != gone).count()
    }

    /// Calls `act` for each directed link between the machines in the bit mask `side` and the other machines.
    pub(crate) fn for_each_crossing_link(&mut self, side: u64, act: impl Fn(&mut Network, usize, usize)) {
        let members = self.machines.len();
        for from in 0..members {
            for to in 0..members {
                if (side >> from) & 1 != (side >> to) & 1 {
                    act(&mut self.network, from, to);
                }
            }
        }
    }
}
