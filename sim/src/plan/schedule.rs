//! The schedule lists the faults that the nemesis injects, with their times. It is generated before the run, and can be
//! printed, edited and replayed.

use crate::devices::disk::DiskOperation;
use crate::devices::network::LinkSelector;
use crate::devices::time::{MICRO, Nanos};

mod explain;
pub(crate) mod file;

pub(crate) use file::normalize;
pub use file::{FILE_BYTES_MAX, ParseError, ScheduleFile, parse};

/// The way in which a [straggler](Fault::Straggler) is impaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// The member's process is down.
    Down,
    /// The member neither sends nor receives messages.
    Isolated,
    /// The member receives no messages.
    Deaf,
    /// The member sends no messages.
    Mute,
    /// The member's disk syncs take hundreds of times longer than usual.
    Slow,
}

/// A fault to inject. Members are numbered from 0, and durations are in nanoseconds. A fault with a `span` or `down`
/// field ends automatically after that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is killed and restarts after `down`. Unsynced writes stay in the page cache.
    Kill {
        /// The affected member.
        member: usize,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// The process stops gracefully and restarts after `down` with a newer or older build. The fault is skipped if the
    /// cluster could then reach a feature level that the member does not support, because other members may still act
    /// on the level that it advertised earlier.
    Upgrade {
        /// The affected member.
        member: usize,
        /// The highest feature level that the new build supports.
        level: u32,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// The machine loses power and restarts after `down`. Any subset of its unsynced writes may be lost.
    Power {
        /// The affected member.
        member: usize,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// The machine loses power and gets an empty disk. Skipped if the cluster could not survive another lost disk.
    Wipe {
        /// The affected member.
        member: usize,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// The process is killed, and a synced part of its log is corrupted. Skipped under the same condition as
    /// [`Fault::Wipe`].
    LogBitRot {
        /// The affected member.
        member: usize,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// A member applies one entry that differs from the committed entry. The member must detect the divergence and be
    /// rebuilt.
    Divergence {
        /// The affected member.
        member: usize,
    },
    /// A member is notified of corruption in its applied state, as if by a scrub. The member must be rebuilt. Damaged
    /// members are rebuilt one at a time.
    StateBitRot {
        /// The affected member.
        member: usize,
    },
    /// The process is killed, and its applied state is unusable when it restarts after `down`; its log is intact.
    /// Skipped if no other member could restore that state.
    LoseState {
        /// The affected member.
        member: usize,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// All members lose power at once.
    Blackout {
        /// The downtime of the first member. Each further member stays down slightly longer than the previous one.
        down: Nanos,
    },
    /// The process is paused for `span`. Its clock keeps running, and incoming messages are queued.
    Pause {
        /// The affected member.
        member: usize,
        /// The duration of the fault.
        span: Nanos,
    },
    /// The members in `side` and the others cannot communicate.
    Partition {
        /// The members on one side, as a bit mask. Bit `n` stands for member `n`.
        side: u64,
        /// The duration of the fault.
        span: Nanos,
    },
    /// All messages from one member to another are dropped. The opposite direction is unaffected.
    Cut {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The duration of the fault.
        span: Nanos,
    },
    /// Links lose, duplicate, delay and reorder messages.
    LossyLinks {
        /// The affected links.
        links: LinkSelector,
        /// Messages lost, per million.
        loss_ppm: u64,
        /// Messages delivered twice, per million.
        duplicate_ppm: u64,
        /// Messages that later ones may overtake, per million.
        reorder_ppm: u64,
        /// The maximum additional delay of a reordered message.
        reorder_delay_max: Nanos,
        /// The duration of the fault.
        span: Nanos,
    },
    /// A member's syncs take `factor` times as long.
    SlowDisk {
        /// The affected member.
        member: usize,
        /// The slowdown factor.
        factor: u64,
        /// The duration of the fault.
        span: Nanos,
    },
    /// Syncs of a member's log block until `span` has passed.
    DiskStall {
        /// The affected member.
        member: usize,
        /// The duration of the fault.
        span: Nanos,
    },
    /// A member's applier takes `factor` times as long, so that committed entries wait to be applied.
    SlowApply {
        /// The affected member.
        member: usize,
        /// The slowdown factor.
        factor: u64,
        /// The duration of the fault.
        span: Nanos,
    },
    /// The next disk operation of the given kind on a member's log fails. So may the next one on the log's directory, or in
    /// the storage engine.
    DiskError {
        /// The affected member.
        member: usize,
        /// The kind of operation that fails.
        operation: DiskOperation,
    },
    /// The disk of a member's log is nearly full. In a run with small disks, the applied state is on the same disk.
    DiskFull {
        /// The affected member.
        member: usize,
        /// Free bytes. With 0, overwriting fails too, as on a copy-on-write file system.
        room: u64,
        /// The duration of the fault.
        span: Nanos,
    },
    /// A member crashes in the middle of an operation, between two changes to the disk that holds its log.
    CrashPoint {
        /// The affected member.
        member: usize,
        /// The number of changes before the crash.
        changes: u32,
        /// If true, the machine loses power. Otherwise only the process is killed.
        power: bool,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// Links have limited bandwidth, and drop messages that would be queued for too long.
    Throttle {
        /// The affected links.
        links: LinkSelector,
        /// The bandwidth in bytes per second.
        bandwidth: u64,
        /// The maximum queueing time. Messages that would wait longer are dropped.
        queue: Nanos,
        /// The duration of the fault.
        span: Nanos,
    },
    /// The rate of a member's monotonic clock changes permanently.
    ClockRate {
        /// The affected member.
        member: usize,
        /// The drift in parts per million. A positive value makes the clock run fast.
        ppm: i64,
    },
    /// A machine's wall clock jumps. The monotonic clock is unaffected, and no guarantee depends on the wall clock.
    WallClock {
        /// The affected member.
        member: usize,
        /// The jump in seconds. A negative value sets the clock back.
        by: i64,
    },
    /// Each new leader is partitioned, paused or killed soon after its election. The fault may also affect other
    /// members.
    DisruptLeaders {
        /// Maximum time from the election to the fault.
        after: Nanos,
        /// How long new leaders are disrupted.
        span: Nanos,
    },
    /// Each new leader is isolated soon after its election, and stays isolated until the next leader is isolated.
    IsolateLeaders {
        /// Maximum time from the election to the cut.
        after: Nanos,
        /// How long new leaders are cut off.
        span: Nanos,
    },
    /// Members are killed or isolated just after they join, change their configuration or store a snapshot chunk.
    DisruptTransitions {
        /// The duration of the fault.
        span: Nanos,
    },
    /// The leader is asked to transfer leadership to `member`. If `member` already leads, it chooses a successor.
    Transfer {
        /// The transfer target.
        member: usize,
    },
    /// A member stays impaired when the other faults end. The other members must make progress without it.
    Straggler {
        /// The affected member.
        member: usize,
        /// The way in which the member is impaired until it is healed.
        impairment: Impairment,
    },
}

impl Fault {
    /// Returns this fault with all times rounded down to microseconds, the resolution of schedule files.
    #[must_use]
    pub fn in_micros(self) -> Self {
        self.map_spans(|span| span / MICRO * MICRO)
    }

    /// Returns this fault with `change` applied to its durations and delays.
    pub(crate) fn map_spans(mut self, change: impl Fn(Nanos) -> Nanos) -> Self {
        let map = |span: &mut Nanos| *span = change(*span);
        match &mut self {
            Self::Kill { down, .. }
            | Self::Upgrade { down, .. }
            | Self::Power { down, .. }
            | Self::Wipe { down, .. }
            | Self::LogBitRot { down, .. }
            | Self::LoseState { down, .. }
            | Self::CrashPoint { down, .. }
            | Self::Blackout { down } => map(down),
            Self::Pause { span, .. }
            | Self::Partition { span, .. }
            | Self::Cut { span, .. }
            | Self::DiskStall { span, .. }
            | Self::SlowApply { span, .. }
            | Self::DiskFull { span, .. }
            | Self::Throttle { span, .. }
            | Self::DisruptTransitions { span }
            | Self::SlowDisk { span, .. } => map(span),
            Self::DisruptLeaders { after, span } | Self::IsolateLeaders { after, span } => {
                map(after);
                map(span);
            }
            Self::LossyLinks { reorder_delay_max, span, .. } => {
                map(reorder_delay_max);
                map(span);
            }
            Self::ClockRate { .. }
            | Self::WallClock { .. }
            | Self::Divergence { .. }
            | Self::StateBitRot { .. }
            | Self::Transfer { .. }
            | Self::Straggler { .. }
            | Self::DiskError { .. } => {}
        }
        self
    }

    /// Returns the fault's duration, or 0 if the fault is instantaneous or permanent.
    #[must_use]
    pub fn span(&self) -> Nanos {
        match *self {
            Self::Kill { down, .. }
            | Self::Upgrade { down, .. }
            | Self::Power { down, .. }
            | Self::Wipe { down, .. }
            | Self::LogBitRot { down, .. }
            | Self::LoseState { down, .. }
            | Self::Blackout { down } => down,
            Self::Pause { span, .. }
            | Self::Partition { span, .. }
            | Self::Cut { span, .. }
            | Self::LossyLinks { span, .. }
            | Self::SlowDisk { span, .. }
            | Self::DiskStall { span, .. }
            | Self::SlowApply { span, .. }
            | Self::DiskFull { span, .. }
            | Self::Throttle { span, .. }
            | Self::DisruptLeaders { span, .. }
            | Self::DisruptTransitions { span }
            | Self::IsolateLeaders { span, .. } => span,
            Self::DiskError { .. }
            | Self::CrashPoint { .. }
            | Self::Divergence { .. }
            | Self::StateBitRot { .. }
            | Self::ClockRate { .. }
            | Self::WallClock { .. }
            | Self::Transfer { .. }
            | Self::Straggler { .. } => 0,
        }
    }

    /// Returns the affected members as a bit mask, or 0 if the fault affects all members or whichever member leads.
    #[must_use]
    pub fn members(&self) -> u64 {
        match *self {
            Self::Kill { member, .. }
            | Self::Upgrade { member, .. }
            | Self::Power { member, .. }
            | Self::Wipe { member, .. }
            | Self::LogBitRot { member, .. }
            | Self::LoseState { member, .. }
            | Self::Pause { member, .. }
            | Self::SlowDisk { member, .. }
            | Self::DiskStall { member, .. }
            | Self::SlowApply { member, .. }
            | Self::DiskError { member, .. }
            | Self::DiskFull { member, .. }
            | Self::CrashPoint { member, .. }
            | Self::Divergence { member }
            | Self::StateBitRot { member }
            | Self::ClockRate { member, .. }
            | Self::WallClock { member, .. }
            | Self::Straggler { member, .. }
            | Self::Transfer { member } => 1 << member,
            Self::Partition { side, .. } => side,
            Self::Cut { from, to, .. } => 1 << from | 1 << to,
            Self::LossyLinks { links, .. } | Self::Throttle { links, .. } => {
                links.from.map_or(0, |from| 1 << from) | links.to.map_or(0, |to| 1 << to)
            }
            Self::Blackout { .. }
            | Self::DisruptLeaders { .. }
            | Self::IsolateLeaders { .. }
            | Self::DisruptTransitions { .. } => 0,
        }
    }
}

/// A fault and the time at which it is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// The injection time, in nanoseconds since the start of the run.
    pub at: Nanos,
    /// The fault.
    pub fault: Fault,
}

/// A line of a schedule file that overrides one of the seed's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The time at which faults and clients stop.
    Duration(Nanos),
    /// The time at which clients start.
    ClientsFrom(Nanos),
    /// The number of clients of keys and leases.
    Clients(usize),
    /// The number of clients of watches.
    Watchers(usize),
    /// The number of administrators that change the membership.
    Admins(usize),
    /// The number of clients that contend for a lock or for leadership.
    Contenders(usize),
    /// The number of controllers of a control plane.
    Controllers(usize),
    /// See [`crate::plan::swarm::Setup::variation`].
    Variation(u64),
    /// Clients replay the file's script instead of choosing random actions.
    Script,
    /// Log entries kept for lagging followers.
    CatchupEntries(u64),
    /// Batches between two flushes of the backend, on average.
    FlushBatches(u64),
}
