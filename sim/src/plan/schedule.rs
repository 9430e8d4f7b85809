//! Faults as data: what the nemesis does and when. They are drawn before the run, and can be printed, edited and
//! replayed.

use crate::devices::disk::DiskOperation;
use crate::devices::network::LinkSelector;
use crate::time::{MICRO, Nanos};

mod file;

pub use file::{FILE_BYTES_MAX, ParseError, ScheduleFile, parse};

/// What is wrong with a [straggler](Fault::Straggler).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// Its process is down.
    Down,
    /// It neither sends nor receives messages.
    Isolated,
    /// It receives no messages.
    Deaf,
    /// It sends no messages.
    Mute,
    /// Its syncs take hundreds of times as long.
    Slow,
}

/// One fault. Members are numbered from 0. Faults with a `span` or a `down` time end by themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is killed and restarts after `down`. Unsynced writes stay in the page cache.
    Kill {
        /// The member.
        member: usize,
        /// How long it is down.
        down: Nanos,
    },
    /// The process stops gracefully and restarts after `down` with another build, newer or older. Skipped if a member could then
    /// meet a feature level that it does not support: others may still act on what it said before.
    Upgrade {
        /// The member.
        member: usize,
        /// The highest feature level that the new build supports.
        level: u32,
        /// How long it is down.
        down: Nanos,
    },
    /// The machine loses power, and any part of the unsynced writes is lost. It restarts after `down`.
    Power {
        /// The member.
        member: usize,
        /// How long it is down.
        down: Nanos,
    },
    /// The machine loses power and gets an empty disk. Skipped if the cluster could not survive another lost disk.
    Wipe {
        /// The member.
        member: usize,
        /// How long it is down.
        down: Nanos,
    },
    /// The process is killed, and its log is damaged where it must not lose anything. Skipped like [`Fault::Wipe`].
    LogBitRot {
        /// The member.
        member: usize,
        /// How long it is down.
        down: Nanos,
    },
    /// Once, a member applies something else than was committed. It must detect that and be rebuilt.
    Divergence {
        /// The member.
        member: usize,
    },
    /// A scrub finds damage in a member's applied state. The member must be rebuilt, when it is its turn.
    StateBitRot {
        /// The member.
        member: usize,
    },
    /// The process is killed, and its applied state is unusable when it restarts after `down`; its log is intact.
    /// Skipped if no other member could restore that state.
    LoseState {
        /// The member.
        member: usize,
        /// How long it is down.
        down: Nanos,
    },
    /// All members lose power at once.
    Blackout {
        /// How long the first one is down; each other one is down a little longer than the one before.
        down: Nanos,
    },
    /// The process does nothing for a while. Its clock goes on, and messages wait for it.
    Pause {
        /// The member.
        member: usize,
        /// How long.
        span: Nanos,
    },
    /// The members in `side` and the others cannot communicate.
    Partition {
        /// The members on one side, a bit each.
        side: u64,
        /// How long.
        span: Nanos,
    },
    /// No message arrives in one direction.
    Cut {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// How long.
        span: Nanos,
    },
    /// Links lose, duplicate, delay and reorder messages.
    LossyLinks {
        /// The links.
        links: LinkSelector,
        /// Messages lost, per million.
        loss_ppm: u64,
        /// Messages delivered twice, per million.
        duplicate_ppm: u64,
        /// Messages that later ones may overtake, per million.
        reorder_ppm: u64,
        /// Additional delay of such a message, at most.
        reorder_delay_max: Nanos,
        /// How long.
        span: Nanos,
    },
    /// A member's syncs take `factor` times as long.
    SlowDisk {
        /// The member.
        member: usize,
        /// How many times as long.
        factor: u64,
        /// How long.
        span: Nanos,
    },
    /// No sync of a member's log ends for a while.
    DiskStall {
        /// The member.
        member: usize,
        /// How long.
        span: Nanos,
    },
    /// A member's applier takes `factor` times as long, so that committed entries wait to be applied.
    SlowApply {
        /// The member.
        member: usize,
        /// How many times as long.
        factor: u64,
        /// How long.
        span: Nanos,
    },
    /// The next such operation on the disk of a member's log fails.
    DiskError {
        /// The member.
        member: usize,
        /// The operation.
        operation: DiskOperation,
    },
    /// The disk of a member's log is nearly full.
    DiskFull {
        /// The member.
        member: usize,
        /// Free bytes.
        room: u64,
        /// How long.
        span: Nanos,
    },
    /// A member crashes between two changes of the disk of its log, in the middle of an operation.
    CrashPoint {
        /// The member.
        member: usize,
        /// The number of changes before the crash.
        changes: u32,
        /// The machine loses power; otherwise only the process ends.
        power: bool,
        /// How long it is down.
        down: Nanos,
    },
    /// Links have little bandwidth, and drop messages that would wait too long.
    Throttle {
        /// The links.
        links: LinkSelector,
        /// Bytes a second.
        bandwidth: u64,
        /// Messages that would wait longer are dropped.
        queue: Nanos,
        /// How long.
        span: Nanos,
    },
    /// The rate of a member's monotonic clock changes, for good.
    ClockRate {
        /// The member.
        member: usize,
        /// How much too fast it runs, in parts per million.
        ppm: i64,
    },
    /// A machine's wall clock jumps. No promise depends on it; the monotonic clock goes on as before.
    WallClock {
        /// The member.
        member: usize,
        /// Seconds forward, or back if negative.
        by: i64,
    },
    /// Each new leader suffers a fault soon after its election: it is cut off, paused or killed, or others are with it.
    DisruptLeaders {
        /// Maximum time from the election to the fault.
        after: Nanos,
        /// How long new leaders are disrupted.
        span: Nanos,
    },
    /// Each new leader is cut off soon after its election, until the next one is.
    IsolateLeaders {
        /// Maximum time from the election to the cut.
        after: Nanos,
        /// How long new leaders are cut off.
        span: Nanos,
    },
    /// Members are killed or cut off just when they have joined, changed their configuration or stored a part of a snapshot.
    DisruptTransitions {
        /// For how long.
        span: Nanos,
    },
    /// The leader is asked to transfer leadership to `member`. If that is the leader, it chooses a successor itself.
    Transfer {
        /// The transfer target.
        member: usize,
    },
    /// When faults end, the other members are healed first and must make progress without this one.
    Straggler {
        /// The member.
        member: usize,
        /// What is wrong with it until it is healed, too.
        impairment: Impairment,
    },
}

impl Fault {
    /// The same fault with all times rounded down to microseconds, the resolution of schedule files.
    #[must_use]
    pub fn in_micros(mut self) -> Self {
        let round = |span: &mut Nanos| *span = *span / MICRO * MICRO;
        match &mut self {
            Self::Kill { down, .. }
            | Self::Upgrade { down, .. }
            | Self::Power { down, .. }
            | Self::Wipe { down, .. }
            | Self::LogBitRot { down, .. }
            | Self::LoseState { down, .. }
            | Self::CrashPoint { down, .. }
            | Self::Blackout { down } => round(down),
            Self::Pause { span, .. }
            | Self::Partition { span, .. }
            | Self::Cut { span, .. }
            | Self::DiskStall { span, .. }
            | Self::SlowApply { span, .. }
            | Self::DiskFull { span, .. }
            | Self::Throttle { span, .. }
            | Self::DisruptTransitions { span }
            | Self::SlowDisk { span, .. } => round(span),
            Self::DisruptLeaders { after, span } | Self::IsolateLeaders { after, span } => {
                round(after);
                round(span);
            }
            Self::LossyLinks { reorder_delay_max, span, .. } => {
                round(reorder_delay_max);
                round(span);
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

    /// How long it lasts; 0 if it ends at once or never.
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

    /// The members that it affects, a bit each; 0 if it affects all or the leader.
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

/// A fault and when it is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// When.
    pub at: Nanos,
    /// The fault.
    pub fault: Fault,
}

/// A line of a schedule file that changes a setting of its seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// When faults and clients end.
    Duration(Nanos),
    /// When clients begin.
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
    /// Clients do what the script in the file says, and nothing else.
    Script,
    /// Log entries kept for lagging followers.
    CatchupEntries(u64),
    /// Batches between two flushes of the backend, on average.
    FlushBatches(u64),
}
