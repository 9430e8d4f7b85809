//! Generates the setup of a run from its seed: the cluster, its settings, the fault classes and the fault schedule.
//!
//! Each seed enables a random subset of the fault classes (swarm testing, Groce et al. 2012). Enabling all classes in
//! every run would hide bugs that appear only when some kinds of fault are absent.

use std::sync::Arc;

use quorate_core::knob::Knob;
use quorate_core::rng::Rng;
use quorate_member::applier::Slices;

use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::schedule::{AimedFault, Fault, ScheduledFault};
use crate::plan::script::ClientAction;
use crate::plan::thresholds;

pub(crate) mod archive;
pub(crate) mod budget;
mod check;
mod choices;
mod describe;
mod draw;
mod failover;
mod faults;
mod histories;
mod membership;
mod migration;
mod no_fsync;
mod pace;
mod parts;
pub(crate) mod policies;
pub(crate) mod proxy;
mod reader;
mod requests;
pub(crate) mod restores;
pub(super) mod settings;
pub(crate) mod small_disks;
mod v2;
mod variant;
pub(crate) mod what_if;
mod whole_run;
mod writer;

use archive::ArchiveSetup;
use budget::BudgetSetup;
pub(crate) use choices::Choices;
pub(crate) use draw::pick;
use draw::ppm;
use faults::draw_schedule;
use policies::Policies;
use proxy::ProxySetup;
use small_disks::SmallDisks;
use what_if::WhatIf;

/// Random streams, one per purpose: additional draws for one purpose do not change the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
#[allow(missing_docs)]
pub(crate) enum Stream {
    Setup = 1,
    Schedule,
    Network,
    Clock,
    Disk,
    Backend,
    Process,
    Member,
    Client,
    Workload,
    Watch,
    Check,
    Churn = 20,
    Policies = 40,
    Operator,
    Contender = 60,
    Controller = 80,
    Upgrade = 100,
    Drill = 110,
    Alarm,
    Extremes,
    IdleRestart = 120,
    LateStart = 140,
    OldImage = 330,
    Proxy = 377,
    Space = 470,
    Address = 520,
    Flags = 530,
}

/// The stream of `seed` for a purpose and the number of a member, link or client.
#[must_use]
pub(crate) fn stream(seed: u64, purpose: Stream, number: usize) -> Rng {
    Rng::new(seed).split(purpose as u64).split(number as u64 + 1)
}

/// Returns the stream of the trial `name`.
pub(crate) fn named_stream(seed: u64, name: &str) -> Rng {
    name.bytes().fold(stream(seed, Stream::Drill, 1_001), |rng, byte| rng.split(byte.into()))
}

/// Returns whether `seed` has a rare `feature` in addition to those that it draws. One seed in eight is *crowded*, and has
/// half of these features, because they would otherwise seldom meet.
fn is_crowded_with(seed: u64, feature: &str) -> bool {
    named_stream(seed, "crowded").chance(1, 8) && named_stream(seed, feature).chance(1, 2)
}

/// Maximum number of machines: links are numbered with three bits for each end.
pub(crate) const MACHINES_MAX: usize = 8;

/// The maximum duration of a run, one day.
const DURATION_MAX: Nanos = 86_400 * SECOND;

/// The classes of faults that a run has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub(crate) struct Classes {
    pub kill: bool,
    pub power: bool,
    pub wipe: bool,
    pub pause: bool,
    pub partition: bool,
    pub lossy_links: bool,
    pub slow_disk: bool,
    pub clock: bool,
    pub transfer: bool,
    pub disrupt_leaders: bool,
    pub isolate_leaders: bool,
    pub disrupt_transitions: bool,
    pub log_bit_rot: bool,
    pub disk_error: bool,
    pub disk_full: bool,
    pub crash_point: bool,
    pub slow_apply: bool,
    pub throttle: bool,
    pub swizzle: bool,
    pub flap: bool,
    pub rolling_restart: bool,
    pub upgrade: bool,
    pub divergence: bool,
    pub state_bit_rot: bool,
    pub lose_state: bool,
    pub straggler: bool,
    pub lossy_requests: bool,
    pub lag_members: bool,
    pub flags: bool,
    pub force: bool,
}

/// Settings of the members that decide how often rare paths are taken. (FoundationDB: knobs)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Knobs {
    /// Heartbeat interval.
    pub heartbeat: Nanos,
    /// Election timeout.
    pub election: Nanos,
    /// Entry bytes of one append message.
    pub append_bytes_max: u64,
    /// Append messages in flight to one follower.
    pub inflight_messages_max: u64,
    /// Entry bytes in flight to one follower.
    pub inflight_bytes_max: u64,
    /// Log entries kept for lagging followers.
    pub catchup_entries: u64,
    /// Bytes of a WAL segment.
    pub segment_bytes: u64,
    /// Interval of lease checkpoints.
    pub lease_checkpoint: Nanos,
    /// A watch stream counts as slow when it has this many bytes of unread responses.
    pub stream_bytes_max: u64,
    /// A watch response of this many bytes is sent in fragments.
    pub fragment_bytes: u64,
    /// Bytes of recent events in memory.
    pub ring_bytes_max: u64,
    /// Bytes of one read of history.
    pub history_bytes_max: u64,
    /// Inputs that one turn of the applier takes.
    pub apply_inputs_max: usize,
    /// Batches between two flushes of the backend, on average.
    pub flush_batches: u64,
    /// An unanswered read index request is retried after this time.
    pub read_retry: Nanos,
    /// Committed entries that may wait to be applied before proposals are refused.
    pub apply_lag_max: u64,
    /// Proposals that may wait for a leader before more are refused.
    pub held_max: usize,
    /// How much the applier does at once.
    pub slices: Slices,
    /// All members start within this time.
    pub start_spread: Nanos,
}

impl Knobs {
    /// Bytes of log entries kept for lagging followers. That is about as much as [`Knobs::catchup_entries`], so logs are
    /// also cut above snapshots that are being sent.
    #[must_use]
    pub(crate) fn catchup_bytes(&self) -> u64 {
        self.catchup_entries << 10
    }

    /// Bytes of committed log entries in memory. As in the server, a member with little memory for events also has little
    /// for entries.
    pub(crate) fn log_memory_bytes(&self) -> u64 {
        1_000 + 4 * self.ring_bytes_max
    }
}

/// How the membership changes in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Churn {
    /// The number of administrators.
    pub admins: usize,
    /// The number of machines for members, including those of the initial ones.
    pub machines: usize,
    /// Mean pause of an administrator between two calls.
    pub pause: Nanos,
    /// Whether members refuse changes that risk the quorum. (etcd: --strict-reconfig-check)
    pub strict: bool,
    /// The maximum number of learners.
    pub learners_max: u32,
}

/// Clients that contend for a lock or for leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contest {
    /// The number of these clients.
    pub contenders: usize,
    /// They elect a leader, and observers follow the election; otherwise they contend for a lock.
    pub is_election: bool,
    /// Mean pause of a contender between two calls.
    pub pause: Nanos,
}

/// Clients that use the store like the control plane of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ControlPlane {
    /// The number of controllers, each with a cache of all objects.
    pub controllers: usize,
    /// The maximum number of objects.
    pub objects: u64,
    /// Objects on one page of a list.
    pub page: u64,
    /// Mean pause of a controller between two calls.
    pub pause: Nanos,
    /// Mean time from one compaction to the next.
    pub compaction: Nanos,
}

/// The mix of operations that clients carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mix {
    /// The weight of puts among operations on keys.
    pub puts: u64,
    /// The weight of ranges.
    pub ranges: u64,
    /// The weight of deletes.
    pub deletes: u64,
    /// The weight of txns.
    pub txns: u64,
    /// The weight of compactions.
    pub compactions: u64,
    /// The percentage of steps that may concern leases. A value of 18 or more includes every kind of lease operation.
    pub leases: u64,
}

/// The latencies of a member's operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Latencies {
    /// From the arrival of an input to the turn of the driver that takes it.
    pub turn: Nanos,
    /// A sync of the log.
    pub sync: Nanos,
    /// A batch of the applier.
    pub apply: Nanos,
    /// Loading the state of a snapshot, in addition to `apply`.
    pub restore: Nanos,
    /// The network delay between a client and a member.
    pub client: Nanos,
}

/// The kind of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A run without any of the properties below.
    Ordinary,
    /// The run begins with etcd members.
    Migration,
    /// The members acknowledge writes without syncing them. (`--unsafe-no-fsync`)
    NoFsync,
}

/// All inputs of a run that are chosen before it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    /// The seed of all random streams.
    pub seed: u64,
    /// The kind of the run.
    pub mode: Mode,
    /// Selects other random streams for members, disks and the network. Faults and clients stay the same, but the
    /// timing differs slightly. The default is 0.
    pub variation: u64,
    /// The number of initial members.
    pub members: usize,
    /// How the membership changes; `None`: it does not.
    pub churn: Option<Churn>,
    /// The clients that contend for a lock or for leadership, if any.
    pub contest: Option<Contest>,
    /// The control plane, if there is one.
    pub control_plane: Option<ControlPlane>,
    /// The sizes of the members' disks, if they are small.
    pub small_disks: Option<SmallDisks>,
    /// The settings of the archivers, if the members archive.
    pub archive: Option<ArchiveSetup>,
    /// The gRPC proxy in front of the cluster, if there is one.
    pub proxy: Option<ProxySetup>,
    /// The members' memory budget, if it is tiny.
    pub budget: Option<BudgetSetup>,
    /// The longest pause of a v2 client between two reads or writes, if there are v2 clients.
    pub v2_pause: Option<Nanos>,
    /// Whether the run has failover clients.
    pub has_failover_clients: bool,
    /// Whether the failover clients must keep working during the outage.
    pub requires_failover: bool,
    /// Whether the healed cluster must pass drills (`final_phase/drills.rs`).
    pub has_drills: bool,
    /// The number of clients of keys and leases.
    pub clients: usize,
    /// Mean pause of a client between two operations.
    pub think: Nanos,
    /// The number of clients of watches.
    pub watchers: usize,
    /// Whether one client only holds a lease, and another only watches.
    pub has_quiet_clients: bool,
    /// When clients begin.
    pub clients_from: Nanos,
    /// The number of keys that clients use.
    pub keys: u64,
    /// The mix of operations on those keys.
    pub mix: Mix,
    /// When the nemesis and the clients stop and healing begins.
    pub duration: Nanos,
    /// The classes of faults.
    pub classes: Classes,
    /// The delay before the last initial member starts. The other members bootstrap without it
    /// (`--initial-cluster-majority`).
    pub late_start: Option<Nanos>,
    /// Whether the member that starts late has the data of a former cluster.
    pub has_former_data: bool,
    /// Whether the members start with `--await-restore`, to replace a cluster of which only a backup is left.
    pub awaits_restore: bool,
    /// Settings of the members.
    pub knobs: Knobs,
    /// The thresholds that differ from the server's.
    pub thresholds: Vec<(Knob, u32)>,
    /// Settings of the whole cluster.
    pub policies: Policies,
    /// Speed of the members.
    pub latencies: Latencies,
    /// Quality of links without faults.
    pub network: Quality,
    /// Links that are worse than `network` until healing begins, each with its quality.
    pub degraded_links: Vec<(LinkSelector, Quality)>,
    /// Per machine: the value at which its monotonic clock starts, and its drift in ppm.
    pub clocks: Vec<(u64, i64)>,
    /// Per machine: how many seconds its wall clock is ahead.
    pub wall_clocks: Vec<i64>,
    /// The faults that the nemesis injects, in the order of their times.
    pub schedule: Vec<ScheduledFault>,
    /// The faults of a schedule file that name a role, in the order of their times.
    pub aimed_faults: Vec<AimedFault>,
    /// The time at which all random streams are replaced, and the number that selects the new streams. See
    /// `swarm/variant.rs`.
    pub future: Option<(Nanos, u64)>,
    /// The round trips, the measuring clients and the expectations, if the run is a what-if scenario.
    pub what_if: Option<WhatIf>,
    /// The clients' actions. If `None`, clients choose their actions randomly.
    pub script: Option<Arc<[ClientAction]>>,
}

impl Setup {
    /// Draws the steady run of `seed`, which has the full load for `duration`, or else for a minute. See also
    /// [`Setup::generate`].
    #[must_use]
    pub(crate) fn draw(seed: u64, duration: Option<Nanos>) -> Self {
        Self::draw_steady(seed, Choices { duration, ..Choices::default() }).completed()
    }

    /// Adds the services, the thresholds, and the faults that need a whole run. They are drawn last, because they depend on
    /// the rest.
    fn completed(mut self) -> Self {
        self.draw_additions();
        self.draw_services();
        self.thresholds = thresholds::draw(&self);
        self.add_faults(whole_run::draw(&self));
        self
    }

    /// Adds faults to the schedule, each before the others of its time.
    fn add_faults(&mut self, faults: Vec<(Nanos, Fault)>) {
        self.schedule.splice(..0, faults.into_iter().map(|(at, fault)| ScheduledFault { at, fault }));
        self.schedule.sort_by_key(|fault| fault.at);
    }

    /// Returns the faults of the schedule that do not [need a whole run](Fault::needs_whole_run).
    pub(crate) fn basic_faults(&self) -> impl Iterator<Item = &ScheduledFault> {
        self.schedule.iter().filter(|it| !it.fault.needs_whole_run())
    }

    /// Whether the run compares its members with the reference store.
    pub(crate) fn uses_reference(&self) -> bool {
        self.policies.uses_reference || self.has_restores()
    }

    /// Returns a copy that `change` has edited, with services that suit its new load and duration.
    pub(crate) fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut copy = self.clone();
        change(&mut copy);
        copy.fit_services();
        copy
    }

    /// Draws a run under full load.
    fn draw_steady(seed: u64, choices: Choices) -> Self {
        let rng = &mut stream(seed, Stream::Setup, 0);
        let members = pick(rng, &[(10, 1), (5, 2), (54, 3), (5, 4), (18, 5), (4, 6), (4, 7)]);
        let members = choices.members.unwrap_or(members);
        let mut policies = Policies::draw(seed);
        let (churn, more_clocks) = draw::churn(seed, members);
        policies.leave_room_for_records(churn.is_some());
        if choices.has_small_disks {
            policies.quota_bytes = Some(small_disks::QUOTA_BYTES);
            policies.uses_reference = true;
        }
        let supported = draw::supported_classes(members, churn.as_ref(), &policies);
        let classes = choices.faults.unwrap_or(draw::classes(rng, seed, churn.as_ref())).intersection(supported);
        let election = pick(rng, &[(1, 100), (2, 300), (2, 1_000), (1, 2_000)]) * MILLI;
        let clients = pick(rng, &[(1, 4), (4, 10), (1, 16)]);
        let clock_rate = |rng: &mut Rng| if classes.clock { ppm(rng) } else { 0 };
        let mut clocks: Vec<_> = (0..members).map(|_| (rng.below(1_000 * SECOND), clock_rate(rng))).collect();
        clocks.extend(more_clocks);
        let late_start = draw::late_start(seed, members, churn.as_ref(), &classes);
        let mut setup = Self {
            seed,
            mode: Mode::Ordinary,
            variation: 0,
            members,
            churn,
            contest: draw::contest(seed, &policies),
            control_plane: draw::control_plane(seed, &policies),
            small_disks: None,
            archive: None,
            proxy: None,
            budget: None,
            v2_pause: None,
            has_failover_clients: false,
            requires_failover: false,
            has_drills: stream(seed, Stream::Drill, 0).chance(1, 6),
            clients,
            think: SECOND / 200 * clients as u64,
            watchers: pick(&mut stream(seed, Stream::Watch, 1_000), &[(1, 1), (3, 3), (1, 8)]),
            has_quiet_clients: false,
            clients_from: 100 * MILLI,
            keys: pick(rng, &[(1, 3), (3, 20), (1, 200)]),
            mix: draw::mix(seed),
            duration: choices.duration.unwrap_or(60 * SECOND),
            classes,
            late_start,
            has_former_data: late_start.is_some() && stream(seed, Stream::LateStart, 2).chance(1, 2),
            awaits_restore: false,
            knobs: draw::knobs(rng, seed, election),
            thresholds: Vec::new(),
            policies,
            latencies: Latencies {
                turn: pick(rng, &[(3, 10), (1, 100)]) * MICRO,
                // A vote is sent only after a sync, so slower disks would prevent any election.
                sync: (pick(rng, &[(1, 100), (2, 1_000), (1, 10_000)]) * MICRO).min(election / 30),
                apply: pick(rng, &[(3, 100), (1, 2_000), (1, 20_000)]) * MICRO,
                restore: pick(&mut stream(seed, Stream::Backend, 1_000), &[(3, 0), (1, 300), (1, 3_000)]) * MILLI,
                client: pick(rng, &[(2, 100), (1, 2_000)]) * MICRO,
            },
            network: draw::network(rng, election),
            degraded_links: Vec::new(),
            clocks,
            wall_clocks: Vec::new(),
            schedule: Vec::new(),
            aimed_faults: Vec::new(),
            future: None,
            what_if: None,
            script: None,
        };
        setup.small_disks = choices.has_small_disks.then(|| setup.draw_small_disks());
        if choices.skips_fsync {
            setup.skip_fsync(choices.faults.is_some());
        }
        setup.fit_limits_to_applier();
        if choices.faults.is_none() || classes.lossy_links {
            setup.degraded_links = draw::degraded_links(&setup);
        }
        let far = if v2::is_drawn(seed) { v2::WALL_CLOCK_ERROR_MAX } else { 3_600 };
        let wall_clock = |n| stream(seed, Stream::Clock, 1_000 + n).below(2 * far).cast_signed() - far.cast_signed();
        setup.wall_clocks = (0..setup.machines()).map(wall_clock).collect();
        setup.schedule = draw_schedule(&setup);
        setup
    }

    /// Raises the limits that would keep a slow applier from ever catching up.
    fn fit_limits_to_applier(&mut self) {
        if self.latencies.apply >= MILLI {
            // Each read of history takes a turn of the applier. With one revision per read, watchers would never catch
            // up.
            self.knobs.history_bytes_max = self.knobs.history_bytes_max.max(2_000);
        }
        if self.latencies.apply >= 10 * MILLI {
            // Each watcher message also takes a turn. Handled one at a time, these messages would saturate the applier.
            self.knobs.apply_inputs_max = self.knobs.apply_inputs_max.max(20);
        }
    }

    /// The number of machines for members: those of the initial members, and others for members that join.
    #[must_use]
    pub(crate) fn machines(&self) -> usize {
        self.churn.map_or(self.members, |churn| churn.machines)
    }

    /// The number of administrators.
    #[must_use]
    pub(crate) fn admins(&self) -> usize {
        self.churn.map_or(0, |churn| churn.admins)
    }

    /// The number of contenders.
    #[must_use]
    pub(crate) fn contenders(&self) -> usize {
        self.contest.map_or(0, |contest| contest.contenders)
    }

    /// The number of controllers.
    #[must_use]
    pub(crate) fn controllers(&self) -> usize {
        self.control_plane.map_or(0, |plane| plane.controllers)
    }

    /// The stream for a purpose and the number of a member, link or client.
    #[must_use]
    pub(crate) fn stream(&self, purpose: Stream, number: usize) -> Rng {
        let rng = stream(self.seed, purpose, number);
        match purpose {
            Stream::Network | Stream::Disk | Stream::Backend | Stream::Process | Stream::Member
                if self.variation > 0 =>
            {
                rng.split(self.variation)
            }
            _ => rng,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_and_a_run_without_faults_are_drawn() {
        let setups: Vec<_> = (0..2_000).map(|seed| Setup::draw(seed, None)).collect();
        for size in 1..=7 {
            assert!(setups.iter().any(|setup| setup.members == size), "size {size}");
        }
        assert!(setups.iter().any(|setup| setup.basic_faults().count() == 0 || setup.classes == Classes::default()));
        assert!(setups.iter().all(|setup| setup.schedule.is_sorted_by_key(|fault| fault.at)));
    }

    #[test]
    fn a_seed_always_draws_the_same_setup() {
        assert_eq!(Setup::draw(42, None), Setup::draw(42, None));
        assert_ne!(Setup::draw(42, None).schedule, Setup::draw(43, None).schedule);
    }
}
