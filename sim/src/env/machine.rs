//! The machines that members run on.

use quorate_core::entry::Configuration;
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, LogIndex, NodeId};
use quorate_member::peer::place::Marks;

use super::archive::ArchiverThread;
use super::command_line::Unit;
use super::connections::Connections;
use super::damage::StateDamage;
use super::event::Event;
use super::member::sizes::Memory;
use super::member::{Process, following};
use crate::devices::backend::SimBackends;
use crate::devices::clock::{Clock, WallClock};
use crate::devices::disk::SimDisk;
use crate::devices::time::Nanos;
use crate::plan::addresses::initial_member_id;
use crate::plan::swarm::{Setup, Stream};

/// A machine: the disks, clocks and other state that outlive a member's process.
pub(crate) struct Machine {
    /// The member assigned to this machine.
    pub(crate) id: Option<NodeId>,
    /// The member's latest start has joined a running cluster, or has had other voters than the initial members in its flags.
    pub(crate) joins: bool,
    pub(crate) unit: Unit,
    pub(crate) address: Address,
    /// The data directory records that the member was removed.
    pub(crate) removed: bool,
    /// The highest feature level that the installed build supports.
    pub(crate) supported_level: FeatureLevel,
    /// The highest feature level that any build on this machine has supported. Peers may still count on it.
    pub(crate) advertised_level: FeatureLevel,
    /// What is wrong with the member's applied state.
    pub(crate) damage: StateDamage,
    /// When the process was last resumed after a pause.
    pub(crate) resumed_at: Nanos,
    /// The latest configuration in the log, when it was last read.
    pub(crate) config: (LogIndex, Configuration),
    /// Where the log began when it was last read.
    pub(crate) log_start: LogIndex,
    pub(crate) disk: SimDisk,
    pub(crate) backends: SimBackends,
    pub(crate) clock: Clock,
    pub(crate) wall: WallClock,
    pub(crate) process: Option<Process>,
    /// The process's archiver. After a graceful stop, it outlives `process` until its last uploads have ended.
    pub(crate) archiver: Option<Box<ArchiverThread>>,
    /// A *guest* runs in place of `process`. That is a model etcd, or a member that was forced out of a migration.
    pub(crate) has_guest: bool,
    /// The additional start options of a member in a migration.
    pub(crate) following: Option<following::Options>,
    /// The applier begins no turn before this time.
    pub(crate) applier_stalled_until: Nanos,
    /// Increases with every start and every crash. Events that were scheduled in an earlier epoch are ignored.
    pub(crate) epoch: u64,
    /// Frames that were sent before this epoch, and are still in flight, are lost.
    pub(crate) frames_valid_since: u64,
    /// Whether the machine answers packets. It does not from a power cut until its next process starts.
    pub(crate) is_powered: bool,
    /// The process is paused. Its events wait in `deferred`.
    pub(crate) paused: bool,
    pub(crate) deferred: Vec<Event>,
    pub(crate) connections: Connections,
    /// The member's recovery state is `Normal`, as last observed, so its votes and its log count.
    pub(crate) is_normal: bool,
    /// The disk was replaced, and the member has not been `Normal` since.
    pub(crate) has_new_disk: bool,
    /// The log has been damaged since the process last ran.
    pub(crate) is_log_damaged: bool,
    /// The last start failed halfway. The log of a new incarnation may have replaced a damaged one already.
    pub(crate) had_partial_start: bool,
    pub(crate) next_turn: Option<Nanos>,
    pub(crate) next_apply: Option<Nanos>,
    /// When the running sync ends.
    pub(crate) next_sync: Option<Nanos>,
    /// Syncs take this many times as long.
    pub(crate) sync_slowdown: u64,
    /// Each sync takes this much longer.
    pub(crate) sync_delay: Nanos,
    /// Each turn of the applier takes this much longer.
    pub(crate) apply_delay: Nanos,
    /// No sync ends before this time.
    pub(crate) syncs_stalled_until: Nanos,
    /// The disk is full until this time.
    pub(crate) disk_full_until: Nanos,
    /// The applier takes this many times as long.
    pub(crate) apply_slowdown: u64,
    /// How the process dies when its disk reaches the crash point, and how long it stays down.
    pub(crate) planned_crash: Option<(CrashKind, Nanos)>,
    pub(crate) memory: Memory,
    /// The member's `--leader-priority`.
    pub(crate) priority: u64,
    /// Selects other limits for the next starts. See [`Setup::varied_knobs`].
    pub(crate) limits_variant: Option<usize>,
    /// The current process has been leader.
    pub(crate) has_led: bool,
    /// The disks were replaced by an older image, so the member may lack entries that it acknowledged.
    pub(crate) is_rolled_back: bool,
    /// If the member does not sync, the time of the kernel's last write-back, and the disks as they were then.
    pub(super) written_back: Option<(Nanos, Image)>,
    pub(crate) rng: Rng,
}

/// Where a member's peers reach it, and what the member knows about that.
#[derive(Default)]
pub(crate) struct Address {
    /// The only URL that leads to the member. Until it moves, any URL in its record does.
    pub(crate) url: Option<String>,
    /// The marks in its data directory.
    pub(crate) marks: Marks,
}

/// A copy of a machine's disks.
pub(crate) struct Image {
    pub(crate) log: SimDisk,
    pub(crate) state: SimBackends,
}

impl Machine {
    /// Creates machine `number` with empty disks. The first machines get the initial members.
    pub(super) fn new(setup: &Setup, number: usize) -> Self {
        let (offset, ppm) = setup.clocks[number];
        let backends = SimBackends::new(setup.stream(Stream::Backend, number), setup.knobs.flush_batches);
        if let Some((capacity, disks)) = setup.disk_bytes(number).zip(setup.small_disks) {
            backends.limit(capacity, disks.row_bytes);
        }
        Self {
            id: (number < setup.members).then(|| initial_member_id(number)),
            joins: false,
            unit: Unit::default(),
            address: Address::default(),
            removed: false,
            supported_level: setup.first_level(),
            advertised_level: setup.first_level(),
            damage: StateDamage::default(),
            resumed_at: 0,
            config: (LogIndex(0), Configuration::default()),
            log_start: LogIndex(0),
            disk: SimDisk::new(),
            backends,
            clock: Clock::new(0, offset, ppm),
            wall: WallClock::new(setup.wall_clocks[number]),
            process: None,
            archiver: None,
            has_guest: false,
            following: None,
            applier_stalled_until: 0,
            epoch: 0,
            frames_valid_since: 0,
            is_powered: true,
            paused: false,
            deferred: Vec::new(),
            connections: Connections::default(),
            is_normal: false,
            has_new_disk: false,
            is_log_damaged: false,
            had_partial_start: false,
            next_turn: None,
            next_apply: None,
            next_sync: None,
            sync_slowdown: 1,
            sync_delay: 0,
            apply_delay: 0,
            syncs_stalled_until: 0,
            disk_full_until: 0,
            apply_slowdown: 1,
            planned_crash: None,
            memory: Memory::default(),
            priority: 0,
            limits_variant: None,
            has_led: false,
            is_rolled_back: false,
            written_back: None,
            rng: setup.stream(Stream::Member, number),
        }
    }

    /// Whether a member's process or a guest runs, even if it is paused.
    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some() || self.has_guest
    }

    /// Whether the member's votes count, its log is complete, and its state is undamaged, as last observed.
    pub(crate) fn is_sound(&self) -> bool {
        self.is_normal && !self.is_log_damaged && !self.had_partial_start && !self.damage.is_unreliable()
    }

    pub(crate) fn image(&self) -> Image {
        Image { log: self.disk.copy(), state: self.backends.copy() }
    }

    /// Replaces the disks with an older copy of them.
    pub(crate) fn put_back(&mut self, image: Image) {
        (self.disk, self.backends, self.is_rolled_back) = (image.log, image.state, true);
    }

    /// Replaces the disks with empty ones.
    pub(crate) fn replace_disk(&mut self) {
        self.disk.wipe();
        self.backends.wipe();
        self.address.marks = Marks::default();
        (self.is_normal, self.is_log_damaged, self.had_partial_start) = (false, false, false);
        (self.has_new_disk, self.removed) = (true, false);
        self.config = (LogIndex(0), Configuration::default());
        self.log_start = LogIndex(u64::MAX);
        self.damage = StateDamage::default();
    }
}

/// How a process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process dies. The operating system keeps everything that was written.
    Process,
    /// The machine loses power, and with it a part of what was not synced.
    Power,
    /// The disk is lost.
    DiskLost,
    /// The process dies, and a bit of its log flips before the next start.
    LogBitRot,
}

impl CrashKind {
    /// Returns what happens to the member, for the timeline.
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Process => "exits",
            Self::Power => "loses power",
            Self::DiskLost => "loses its disk",
            Self::LogBitRot => "exits, and its log may be damaged",
        }
    }
}
