//! The schedule lists the faults that the nemesis injects, with their times. It is generated before the run, and can be
//! printed, edited and replayed.

use super::words::words;
use crate::devices::disk::DiskOperation;
use crate::devices::network::LinkSelector;
use crate::devices::time::{MICRO, Nanos};

pub(crate) mod aim;
pub(crate) mod distance;
pub(crate) mod expectation;
pub(super) mod fields;
pub(crate) mod file;

pub(crate) use aim::AimedFault;
pub(crate) use file::FILE_BYTES_MAX;
pub use file::ParseError;

words! {
    /// The fate of the users in a [restore](Fault::Restore).
    pub Users:
    /// The cluster keeps its users.
    Keep "keep",
    /// The users of the backup replace those of the cluster.
    Replace "replace"
}

words! {
    /// The part that an [added member](Fault::AddMember) plays.
    pub Standing:
    /// The member gets its vote once it has caught up.
    Voter "voter",
    /// The member has no vote until it is promoted.
    Learner "learner"
}

words! {
    /// What goes wrong with the command of a [restore](Fault::Restore).
    pub Mishap:
    /// Nothing goes wrong.
    None "none",
    /// The command dies, and leaves its calls in flight.
    Crash "crash",
    /// The operator cancels the command.
    Abort "abort",
    /// The command commits without sending the remaining chunks.
    EarlyCommit "early-commit",
    /// The command hangs while it saves the paused state.
    Hang "hang",
    /// The operator only rehearses the command.
    DryRun "dry-run"
}

words! {
    /// The way in which a [straggler](Fault::Straggler) is impaired.
    pub Impairment:
    /// The member's process is down.
    Down "down",
    /// The member neither sends nor receives messages.
    Isolated "isolated",
    /// The member receives no messages.
    Deaf "deaf",
    /// The member sends no messages.
    Mute "mute",
    /// The member's disk syncs take hundreds of times longer than usual.
    Slow "slow"
}

words! {
    /// A condition of the archive's storage.
    pub Storage: Down "down", Hung "hung", Slow "slow", Locked "locked", Flaky "flaky", Inconsistent "inconsistent",
    Full "full", WriteOnce "write-once", Unreadable "unreadable", HeadsOnly "heads-only"
}

words! {
    /// The fault that a member keeps during an outage.
    pub Ailment: Paused "paused", RestartedAlone "restarted-alone", Down "down", Isolated "isolated", Deaf "deaf", Mute "mute",
    OutOfMemory "out-of-memory", SlowSyncs "slow-syncs", SlowApplier "slow-applier", HungSyncs "hung-syncs",
    HungApplier "hung-applier", Hung "hung"
}

words! {
    /// What an operator does with the [flags](Fault::Flags) of a member.
    pub FlagEdit:
    /// The flags are those of the member's first start, however the cluster has changed.
    First "first",
    /// `--initial-cluster` lists the current members, and its state is `existing`.
    Current "current",
    /// `--initial-cluster` lists the current members, and its state is `new`.
    New "new",
    /// `--initial-cluster` lists only one other member, and its state is `existing`.
    OnePeer "one-peer",
    /// `--initial-cluster` and its state are removed.
    Dropped "dropped",
    /// The flags stay. A process with a copy of them, another name and an empty disk starts first.
    Copied "copied",
    /// The flags stay. A start with `--force-new-cluster` comes first.
    Forced "forced"
}

words! {
    /// The kind of the requests and answers that [`Fault::LossyRequests`] hits.
    pub Topic:
    /// All of the kinds below.
    All "all",
    /// A member's name and URLs.
    Publication "publication",
    /// Raising and clearing alarms, and reports of damage.
    Alarms "alarms",
    /// Requests for a feature level.
    Level "level",
    /// State hashes.
    Hashes "hashes",
    /// Chunks of snapshots, and their acknowledgements.
    Snapshots "snapshots",
    /// Reports about disks, memory and history.
    Space "space",
    /// The messages that lead to a handover, or complete one.
    Handovers "handovers",
    /// The archive's replicated settings.
    Archive "archive",
    /// The calls of the restore command, and the members' own steps of a restore.
    Restore "restore",
    /// The calls of administrators, and the messages with which members join and leave.
    Membership "membership",
    /// The calls of the operator, who manages users, quotas and alarms.
    Operator "operator",
    /// Other forwarded proposals, and offers.
    Writes "writes",
    /// Read indexes and polls.
    Reads "reads",
    /// Keep-alives and queries for a TTL.
    Leases "leases",
    /// Votes and pre-votes.
    Votes "votes"
}

words! {
    /// What [`Fault::LossyRequests`] does to a request or an answer.
    pub Fate:
    /// The message is lost.
    Drop "drop",
    /// The message is lost, and its connection breaks.
    Refuse "refuse",
    /// The message arrives again later. A tool loses the answer instead, and may repeat its call.
    Duplicate "duplicate",
    /// The message arrives late.
    Delay "delay"
}

/// A fault to inject. Members are numbered from 0, so member 0 is printed as `m1`. Durations are in nanoseconds. A fault with a `span` or `down`
/// field ends automatically after that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
    /// The archive's storage is in a bad condition.
    Bucket {
        /// The condition.
        condition: Storage,
        /// The duration of the fault.
        span: Nanos,
    },
    /// The archive's storage loses an object.
    LoseObject {
        /// Selects the object.
        position: usize,
    },
    /// The proxy stops, and restarts after `down`.
    RestartProxy {
        /// The time until the proxy restarts.
        down: Nanos,
    },
    /// The proxy's connection to a member breaks.
    BreakProxy {
        /// The member at the other end.
        member: usize,
    },
    /// Some entries take seconds to apply.
    HugeEntries {
        /// The duration of the fault.
        span: Nanos,
    },
    /// The links from a member drop large packets.
    BlackHole {
        /// The affected member.
        member: usize,
        /// The duration of the fault.
        span: Nanos,
    },
    /// Compactions delete no rows.
    SlowCompaction {
        /// The duration of the fault.
        span: Nanos,
    },
    /// A member's own tables take nearly all of its small disk, so it has no room for a second copy.
    Bloat {
        /// The affected member.
        member: usize,
        /// The bytes that stay free.
        room: u64,
    },
    /// A member restarts with other limits.
    Reconfigure {
        /// The affected member.
        member: usize,
        /// Selects the limits.
        variant: usize,
    },
    /// A member has little memory.
    Memory {
        /// The affected member.
        member: usize,
        /// The amount of memory.
        mebibytes: u64,
        /// The duration of the fault.
        span: Nanos,
    },
    /// All links from a member share a limited bandwidth.
    Uplink {
        /// The affected member.
        member: usize,
        /// The bandwidth in bytes per second.
        bandwidth: u64,
        /// The duration of the fault.
        span: Nanos,
    },
    /// A member gets another leader priority.
    Prioritize {
        /// The affected member.
        member: usize,
        /// The new priority.
        priority: u64,
    },
    /// A member gets a lasting fault after the cluster has been healed.
    Outage {
        /// Counts the members from the one that leads when the outage begins.
        place: usize,
        /// The lasting fault.
        ailment: Ailment,
    },
    /// An operator stops a member gracefully, edits its flags, and restarts it after `down`. Skipped until the cluster has
    /// recorded its members.
    Flags {
        /// The affected member.
        member: usize,
        /// The change of its flags.
        edit: FlagEdit,
        /// The time until the member restarts.
        down: Nanos,
    },
    /// All machines but one are lost, and its member restarts with `--force-new-cluster`. Skipped unless the run has administrators,
    /// and a sound member has every committed entry.
    Force {
        /// The time until the member restarts.
        down: Nanos,
    },
    /// An operator adds a member, and starts it.
    AddMember {
        /// The machine of the new member.
        member: usize,
        /// Whether the member is a voter or a learner.
        standing: Standing,
    },
    /// An operator promotes a learner.
    PromoteMember {
        /// The learner.
        member: usize,
    },
    /// An operator removes a member, and switches it off.
    RemoveMember {
        /// The affected member.
        member: usize,
    },
    /// An operator saves a backup.
    Backup {
        /// The member that sends the backup.
        member: usize,
    },
    /// An operator restores a backup into the running cluster.
    Restore {
        /// The number of backups that were saved after this one.
        age: usize,
        /// How far above the backup's revision the cluster must continue.
        jump: u64,
        /// The fate of the users, if authentication is enabled.
        users: Users,
        /// The pause outlasts the leases whose TTL is at most this long.
        pause: Nanos,
        /// What goes wrong with the command.
        mishap: Mishap,
        /// The mishap follows this many calls, or the first call that commits.
        calls: u64,
    },
    /// Requests of members and tools, or the answers to them, fail, repeat or arrive late.
    LossyRequests {
        /// The kind of the affected messages.
        topic: Topic,
        /// What happens to them.
        fate: Fate,
        /// The share of those messages that is hit.
        percent: u64,
        /// The maximum delay. A third of the late messages wait for the next change of leader or membership instead.
        delay_max: Nanos,
        /// The duration of the fault.
        span: Nanos,
    },
    /// The leader, and each new one, begins a handover that never finishes. It refuses its own proposals meanwhile.
    StallHandovers {
        /// The duration of the fault.
        span: Nanos,
    },
    /// Members miss changes of the membership, and often return just as the leader fails.
    LagMembers {
        /// The duration of the fault.
        span: Nanos,
    },
    /// The administrators add a learner, and neither promote nor remove it.
    KeepLearner {
        /// The duration of the fault.
        span: Nanos,
    },
}

impl Fault {
    /// Whether only the runs of `quorate-sim` can have this fault. A `Cluster` refuses it. These are the variants from
    /// [`Fault::Bucket`] on, and they never outlast the run's duration.
    #[must_use]
    pub fn needs_whole_run(&self) -> bool {
        matches!(
            self,
            Self::Bucket { .. }
                | Self::LoseObject { .. }
                | Self::RestartProxy { .. }
                | Self::BreakProxy { .. }
                | Self::HugeEntries { .. }
                | Self::BlackHole { .. }
                | Self::SlowCompaction { .. }
                | Self::Bloat { .. }
                | Self::Reconfigure { .. }
                | Self::Memory { .. }
                | Self::Uplink { .. }
                | Self::Prioritize { .. }
                | Self::Outage { .. }
                | Self::Flags { .. }
                | Self::Force { .. }
                | Self::AddMember { .. }
                | Self::PromoteMember { .. }
                | Self::RemoveMember { .. }
                | Self::Backup { .. }
                | Self::Restore { .. }
                | Self::LossyRequests { .. }
                | Self::StallHandovers { .. }
                | Self::LagMembers { .. }
                | Self::KeepLearner { .. }
        )
    }

    /// Whether an operator adds, promotes or removes a member. Only a scenario has these faults.
    pub(crate) fn changes_membership(&self) -> bool {
        matches!(self, Self::AddMember { .. } | Self::PromoteMember { .. } | Self::RemoveMember { .. })
    }

    /// Returns this fault with all times rounded down to microseconds, the resolution of schedule files.
    #[must_use]
    pub fn in_micros(self) -> Self {
        self.map_spans(|span| span / MICRO * MICRO)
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
            | Self::RestartProxy { down }
            | Self::Flags { down, .. }
            | Self::Force { down }
            | Self::Blackout { down } => down,
            Self::Pause { span, .. }
            | Self::Bucket { span, .. }
            | Self::BlackHole { span, .. }
            | Self::Memory { span, .. }
            | Self::Uplink { span, .. }
            | Self::HugeEntries { span }
            | Self::SlowCompaction { span }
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
            | Self::LossyRequests { span, .. }
            | Self::StallHandovers { span }
            | Self::LagMembers { span }
            | Self::KeepLearner { span }
            | Self::IsolateLeaders { span, .. } => span,
            Self::DiskError { .. }
            | Self::CrashPoint { .. }
            | Self::Divergence { .. }
            | Self::StateBitRot { .. }
            | Self::ClockRate { .. }
            | Self::WallClock { .. }
            | Self::Transfer { .. }
            | Self::Straggler { .. }
            | Self::LoseObject { .. }
            | Self::BreakProxy { .. }
            | Self::Bloat { .. }
            | Self::Reconfigure { .. }
            | Self::Prioritize { .. }
            | Self::Outage { .. }
            | Self::AddMember { .. }
            | Self::PromoteMember { .. }
            | Self::RemoveMember { .. }
            | Self::Backup { .. }
            | Self::Restore { .. } => 0,
        }
    }

    /// Returns the affected members as a bit mask, or 0 if the fault affects all members or whichever member leads.
    #[must_use]
    pub fn members(&self) -> u64 {
        self.named_members().into_iter().fold(0, |mask, member| mask | 1 << member)
    }

    /// Returns the members that the fault names.
    pub(crate) fn named_members(self) -> Vec<usize> {
        let mut members = Vec::new();
        self.map_members(|member| {
            members.push(member);
            member
        });
        members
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
