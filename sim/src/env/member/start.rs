//! Builds a member's process from its disks and the settings of the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::Duration;

use quorate_core::replica::{self, Replica};
use quorate_core::request::Member as Published;
use quorate_core::rng::Rng;
use quorate_core::store::LeaseRecord;
use quorate_core::{BootId, FeatureLevel, Generation, Incarnation, Instant, LogIndex, NodeId, raft, watch};
use quorate_member::applier;
use quorate_member::backend::BackendError;
use quorate_member::boot::{self, BootError, BootOptions, StartEvent, StartOptions, Started, Storage};
use quorate_member::driver::{self, Driver};
use quorate_member::lifecycle::admission_timeout;
use quorate_member::log_writer::LogWriter;
use quorate_member::peer::flags::{StartFlags, texts};
use quorate_member::peer::place;
use quorate_member::peer::roster::Roster;
use quorate_member::service::watch::Encoder;
use quorate_member::service::{MemberStatus, Settings, WallClock};
use quorate_member::sizing::Sizes;
use quorate_member::wal;
use quorate_member::wire::{Limits, Responder};

use super::calls::CompactionWaiters;
use super::peers::{Peers, identity};
use super::sizes::{Memory, Sizer};
use super::space::SpaceTasks;
use super::{BrokenRule, Process, following, lifecycle, v2};
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::devices::name::Name;
use crate::env::command_line::CommandLine;
use crate::plan::addresses::{CLUSTER, initial_member_id, peer_url};
use crate::plan::swarm::policies::Policies;
use crate::plan::swarm::{Churn, Knobs};

/// The options with which a member is started.
#[derive(Clone, Debug)]
pub(crate) struct Start<'a> {
    /// The number of its machine.
    pub machine: usize,
    /// The member.
    pub member: NodeId,
    /// The initial voters. A member that has a log needs none.
    pub voters: Vec<NodeId>,
    /// A member without a log joins a running cluster.
    pub joins: bool,
    /// The voters of each active configuration, as reported by another member, if one was asked.
    pub active_configs: Option<Vec<Vec<NodeId>>>,
    /// The number of initial members.
    pub initial_members: usize,
    /// How the membership changes.
    pub churn: Option<Churn>,
    /// The cluster has excluded the incarnation on its disk.
    pub is_excluded: bool,
    /// A majority of the initial members is enough to begin the cluster.
    pub begins_with_majority: bool,
    /// The highest feature level that its build supports.
    pub level: FeatureLevel,
    /// The timeouts and size limits.
    pub knobs: &'a Knobs,
    /// The settings for authentication, quota and compaction.
    pub policies: &'a Policies,
    /// The member's clock.
    pub now: Instant,
}

/// A simulated machine's disks.
pub(crate) struct SimStorage<'a> {
    pub(crate) disk: &'a SimDisk,
    pub(crate) backends: &'a SimBackends,
}

impl Storage for SimStorage<'_> {
    type Disk = SimDisk;
    type Backends = SimBackends;

    fn log(&mut self) -> io::Result<SimDisk> {
        Ok(self.disk.clone())
    }

    fn state(&mut self, _: NodeId, generation: Generation) -> Result<SimBackends, BackendError> {
        let mut inventory = self.backends.inventory();
        inventory.generations.push(generation);
        if inventory.check_generations().is_err() {
            self.backends.put_aside();
        }
        Ok(self.backends.clone())
    }

    fn put_state_aside(&mut self) -> Result<(), BackendError> {
        // The mark is a file of its own.
        let is_force_spent = self.backends.is_force_spent();
        self.backends.wipe();
        self.backends.set_force_spent(is_force_spent);
        Ok(())
    }

    fn inventory(&mut self) -> io::Result<Option<boot::Inventory>> {
        Ok(Some(self.backends.inventory()))
    }

    fn stamp(&mut self, stamp: boot::Stamp) {
        self.backends.set_stamp(stamp);
    }

    fn ages(&mut self) -> Option<replica::RevisionAges> {
        self.backends.ages()
    }

    fn is_force_spent(&mut self) -> io::Result<bool> {
        Ok(self.backends.is_force_spent())
    }

    fn set_force_spent(&mut self, is_spent: bool) -> io::Result<()> {
        self.backends.set_force_spent(is_spent);
        Ok(())
    }
}

/// Whether a member starts with `--force-new-cluster`, `--archive` and `--await-restore`, the memory that it finds, its
/// priority, and the facts for a bump.
#[derive(Clone, Default)]
pub(crate) struct Flags {
    pub(crate) forces_new_cluster: bool,
    pub(crate) is_archived: bool,
    pub(crate) awaits_restore: bool,
    pub(crate) memory: Memory,
    pub(crate) leader_priority: u64,
    pub(crate) bump: boot::BumpOptions,
    /// Only a process with a transport has these.
    pub(crate) launched: Option<Launched>,
}

/// The flags of a process, the peers that they or the running cluster have named, and the marks on its disk.
#[derive(Clone)]
pub(crate) struct Launched {
    pub(crate) line: CommandLine,
    pub(crate) others: Vec<NodeId>,
    pub(crate) marks: place::Marks,
}

impl Process {
    /// Starts a member from the contents of its disks.
    ///
    /// # Errors
    /// The disks cannot be used.
    pub(crate) fn start(
        start: &Start<'_>,
        disk: &SimDisk,
        backends: &SimBackends,
        rng: &mut Rng,
    ) -> Result<Self, BootError> {
        Self::start_with(start, Flags::default(), (disk, backends), rng, None, |_, _| BrokenRule::default())
    }

    /// Does the work of [`Process::start`], with `--force-new-cluster` or the options of a migration if they are given.
    /// `observe` receives the replica and its leases before the first step.
    pub(crate) fn start_with(
        start: &Start<'_>,
        Flags { forces_new_cluster, is_archived, awaits_restore, memory, leader_priority, mut bump, launched }: Flags,
        (disk, backends): (&SimDisk, &SimBackends),
        rng: &mut Rng,
        following: Option<&following::Options>,
        observe: fn(&mut Replica, &[LeaseRecord]) -> BrokenRule,
    ) -> Result<Self, BootError> {
        let Start { member, joins, knobs, policies, now, .. } = *start;
        let voters = start.voters.clone();
        let active_configs = start.active_configs.clone();
        let incarnation = Incarnation(rng.next_u64());
        let sizer = Sizer::new(knobs, memory, &mut rng.split(0x1A26E));
        let sizes = sizer.sizes();
        let watch = watch::Config {
            progress_interval: Duration::from_secs(5),
            stream_bytes_max: knobs.stream_bytes_max,
            ring_bytes_max: sizes.ring_bytes,
            history_bytes_max: knobs.history_bytes_max,
            seed: rng.next_u64(),
        };
        if start.level < quorate_core::bump::LEVEL {
            bump = boot::BumpOptions { forced_amount: Some(0), ..Default::default() };
        }
        let flags = launched.as_ref().map(|it| it.line.flags());
        let options = StartOptions {
            boot: BootOptions { cluster: CLUSTER, member, voters, incarnation, joins, active_configs },
            is_excluded: start.is_excluded,
            begins_with_majority: start.begins_with_majority,
            forces_new_cluster,
            leaves_timeline: is_archived,
            bump,
            log_memory_bytes: sizes.log_memory_bytes,
            wal: wal::Options { segment_bytes: u32::try_from(knobs.segment_bytes).expect("small segments") },
            applier: applier::Config {
                member,
                watch,
                flush_entries: knobs.flush_batches,
                slices: knobs.slices,
                feature_level_max: start.level,
                session_ttl: policies.session_ttl,
                sessions_since: LogIndex(0),
            },
            replica: replica_config(start, flags, &sizes, leader_priority, awaits_restore, rng),
            now,
        };
        let boot_id = options.replica.boot_id;
        let mut storage = SimStorage { disk, backends };
        let mut load_error = None;
        let observe_start = &mut |event| {
            if let StartEvent::StatePutAside(reason) = event {
                load_error = Some(reason);
            }
        };
        let Started { wal, mut applier, mut replica, result, removed_peers, logged_members } =
            boot::start(&mut storage, options, observe_start)?;
        let following = following.map(|it| it.start(&mut replica, &applier.published().view, now));
        let responder = Responder { cluster: CLUSTER, member };
        let settings = Settings {
            responder,
            limits: Limits::default(),
            quota_bytes: policies.quota_bytes,
            initial_cluster: replica.config().initial_members.clone(),
            strict_reconfig_check: start.churn.is_none_or(|churn| churn.strict),
            learners_max: start.churn.map_or(1, |churn| churn.learners_max),
            election_timeout: Duration::from_nanos(knobs.election),
            wall_clock: WallClock::default(),
        };
        applier.resize(&sizes);
        let roster = match launched.as_ref().filter(|_| following.is_none()) {
            Some(Launched { line, marks, .. }) => {
                let place = line.flags().place(member, &logged_members);
                Roster::placed(identity(replica.raft()), boot_id.0, place, marks.clone(), &logged_members)
            }
            None => Roster::new(identity(replica.raft()), vec![peer_url(start.machine, 2380)]),
        };
        let mut configured = launched.as_ref().map_or(&start.voters, |it| &it.others).clone();
        configured.retain(|id| flags.is_none_or(|flags| flags.dials(*id, &result, replica.raft())));
        let peers = Peers::new(replica.raft(), roster, &applier.members(), configured, &removed_peers);
        let status = MemberStatus {
            raft: replica.status().clone(),
            applied: applier.applied(),
            disk_bytes: applier.database_bytes(),
            is_diverged: replica.is_diverged(),
        };
        Ok(Self {
            broken_rule: observe(&mut replica, &applier.leases()),
            driver: Driver::new(replica).with_quota(&applier.published().view),
            boot_id,
            sizer,
            following,
            events: Vec::new(),
            effects: driver::io::Effects::default(),
            log: LogWriter::new(wal),
            failed_read: None,
            backends: backends.clone(),
            published: applier.published(),
            applier,
            applier_inputs: VecDeque::new(),
            long_turn: None,
            defers_compaction: false,
            applier_effects: applier::io::Effects::collecting_changes(),
            status,
            settings,
            encoder: Encoder::new(responder, knobs.fragment_bytes),
            calls: BTreeMap::new(),
            commands: BTreeSet::new(),
            compaction_waiters: CompactionWaiters::default(),
            transfers: BTreeMap::new(),
            requests: 0,
            responses: 0,
            streams: BTreeMap::new(),
            stream_ids: BTreeMap::new(),
            outboxes: BTreeMap::new(),
            checked_auth: None,
            watch_requests: BTreeMap::new(),
            opened: 0,
            budget: None,
            v2: v2::V2::default(),
            secrets: rng.split(0x5EC2),
            tampers: false,
            peers,
            space: SpaceTasks::default(),
            scrub: None,
            boot_result: result,
            load_error,
        })
    }
}

fn replica_config(
    start: &Start<'_>,
    flags: Option<StartFlags<'_>>,
    sizes: &Sizes,
    leader_priority: u64,
    awaits_restore: bool,
    rng: &mut Rng,
) -> replica::Config {
    let Start { machine, member, knobs, policies, .. } = *start;
    let mut published = lifecycle::draw_own_record(machine, record(machine, member), rng);
    let mut initial_members = Vec::from_iter((0..start.initial_members).filter(|_| !start.joins).map(initial_member));
    if let Some(flags) = flags {
        (published.name, published.peer_urls) = (flags.name.to_owned(), texts(flags.advertise_peer_urls));
        initial_members = flags.founders();
    }
    replica::Config {
        raft: raft::Config {
            heartbeat: Duration::from_nanos(knobs.heartbeat),
            election_timeout: Duration::from_nanos(knobs.election),
            seed: rng.next_u64(),
            append_bytes_max: knobs.append_bytes_max,
            inflight_messages_max: knobs.inflight_messages_max,
            inflight_bytes_max: knobs.inflight_bytes_max,
            catchup_entries: knobs.catchup_entries,
            catchup_bytes: sizes.catchup_bytes,
            feature_level_max: start.level,
        },
        boot_id: BootId(rng.next_u64()),
        request_timeout: admission_timeout(Duration::from_nanos(knobs.election)),
        read_retry: Duration::from_nanos(knobs.read_retry),
        apply_lag_max: knobs.apply_lag_max,
        held_max: knobs.held_max,
        lease_checkpoint: Duration::from_nanos(knobs.lease_checkpoint),
        auto_compaction: policies.auto_compaction,
        quota_bytes: policies.quota_bytes,
        publish: Some(published),
        initial_members,
        leader_priority,
        snapshot_window_bytes: sizes.snapshot_window_bytes,
        elects_early: true,
        awaits_restore,
    }
}

/// Returns the record of the member on `machine` in `--initial-cluster`.
pub(crate) fn initial_member(machine: usize) -> Published {
    record(machine, initial_member_id(machine))
}

fn record(machine: usize, id: NodeId) -> Published {
    let peer_urls = vec![peer_url(machine, 2380)];
    Published { id, name: Name(machine).to_string(), peer_urls, client_urls: vec![], is_learner: false }
}
