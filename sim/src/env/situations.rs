//! The table of the situations that default seeds must reach often. It includes an effect of each kind of fault, because a
//! fault that never changes a run tests nothing.
//!
//! `quorate-sim search --require-situations` fails if a situation occurs in fewer than one of 20 seeds. To add a
//! situation, add a line to the table. Either name a counter of [`Totals`] there, or call [`Situations::note`].

mod features;
mod membership;
mod possible;

use std::collections::BTreeMap;

use quorate_core::NodeId;

use super::totals::Totals;
use crate::devices::time::Nanos;

/// Defines [`Situation`] from each variant's name and label, and optionally the counter of [`Totals`] that proves it.
macro_rules! situations {
    ($($name:ident $label:literal $(= $($counter:ident).+)?,)*) => {
        /// Something that at least one of 20 default seeds must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Situation {
            $(#[doc = $label] $name,)*
        }

        impl Situation {
            /// All situations, in the order in which they are printed.
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the description that summaries print.
            #[must_use]
            pub(crate) fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)*
                }
            }

            fn is_counted_in(self, totals: &Totals) -> bool {
                match self {
                    $(Self::$name => [$(totals.$($counter).+)?].iter().any(|count: &u64| *count > 0),)*
                }
            }
        }
    };
}

situations! {
    LeaderChange "the leader changes" = leader_changes,
    UnknownOutcome "an operation has an unknown outcome" = unknown,
    SnapshotInstall "a member installs a snapshot" = snapshot_installs,
    Readmission "a member is readmitted" = readmissions,
    Addition "a member is added" = members_added,
    Promotion "a learner is promoted" = learners_promoted,
    Removal "a member is removed" = members_removed,
    LeaseExpiry "a lease expires" = leases_expired,
    LockHandover "a lock passes to another holder" = locks.handovers,
    RefusedFencedWrite "a fenced write is refused" = locks.fenced_writes_refused,
    CacheHit "the proxy answers from its cache" = proxy.cache_hits,
    DiskRefusal "a write is refused for lack of disk space",
    SteppedAside "a member steps aside for lack of disk space",
    Stall "a stalled member turns its clients away",
    FinishedBackup "a backup finishes on a small disk",
    CanceledBackup "a backup is canceled for lack of disk space",
    ArchiveUpload "an archiver uploads an object",
    ArchiveTakeover "a new leader continues the archive",
    ArchiveRestore "a state is restored from the archive",
    Handover "a slow leader hands over",
    RecoveryAfterHandover "a member leads again after its handover",
    FailoverDuringOutage "failover clients meet an outage",
    AbandonedAttempt "a failover client abandons an attempt",
    Login "a client logs in" = audit.logins,
    QuotaAlarm "the quota raises an alarm",
    AutomaticCompaction "the leader compacts automatically" = auto_compactions,
    ControllerList "a controller lists its objects" = caches.lists,
    ProxiedWatch "a watcher is created through the proxy" = proxy.watchers_created,
    Exclusion "a damaged member is excluded",
    V2Write "a v2 write is applied",
    BudgetWait "a call waits for the memory budget",
    TightMemory "a copy of a member's index would not fit",
    MemoryShortage "a member lacks the memory for its index",
    DiskShortage "a member is short of disk space",
    Volunteering "a member with a priority follows a lower one",
    ThinUplink "a frame waits for a thin uplink",
    UnrepeatedWrite "a failover client's write has an unknown outcome",
    QuietClients "an idle cluster serves quiet clients",
    Restore "a restore replaces the data",
    PrefixRefusal "a prefix quota refuses a write",
    NewAddress "a member gets a new address",
    OutdatedFlags "a member starts with an outdated --initial-cluster",
    CopiedFlags "a process with copied flags is refused",
    RefusedForce "a needless --force-new-cluster is refused",
    LeftoverForce "a leftover --force-new-cluster is refused",
    ForcedStart "a survivor forces a new cluster",
    Regrowth "a member joins a forced cluster",
    RejoinAfterChange "a member loses its disk after a change of membership",
    FrequentRestarts "a member restarts frequently",
    AuthorizedStream "a user asks for a range stream",
    LaggardAnswers "a member that missed a change answers a leader",
    LaggardCampaigns "a member that missed a change campaigns",
    LaggardVotes "a member that missed a change votes",
    LaggardSnapshot "a member that missed a change gets a snapshot",
    LearnerAfterElection "a learner stays one through an election",
    LearnerAfterRestart "a learner stays one through its restart",
    LearnerAfterRaise "a learner stays one through a raise of the level",
    LearnerSnapshot "an admitted learner gets a snapshot",

    // The effects of faults. `nemesis/effects.rs` assigns them to the kinds of fault.
    Kill "kill: a process dies",
    Upgrade "upgrade: a build is replaced" = upgrades,
    Power "power: a running member loses power",
    Blackout "blackout: running members lose power",
    Wipe "wipe: a disk is lost" = wipes,
    LogBitRot "log-bit-rot: a log is damaged" = logs_with_bit_rot,
    Divergence "divergence: a state diverges" = divergences,
    StateBitRot "state-bit-rot: a scrub reports damage" = states_with_bit_rot,
    LoseState "lose-state: a state is lost" = states_lost,
    Pause "pause: an event is delayed",
    Partition "partition: a frame is dropped",
    Cut "cut: a frame is dropped",
    Loss "lossy-links: a frame is lost",
    Duplication "lossy-links: a frame is duplicated",
    Reordering "lossy-links: a frame can be overtaken",
    Throttle "throttle: a frame is delayed or dropped",
    SlowDisk "slow-disk: a sync is delayed",
    DiskStall "disk-stall: a sync is delayed",
    SlowApply "slow-apply: a batch is delayed",
    FailedSync "fail-sync: a sync fails",
    FailedWrite "fail-write: a write fails",
    FailedRead "fail-read: a read fails",
    DiskFull "disk-full: a write fails",
    CrashPoint "crash-point: a process dies in an operation",
    ClockRate "clock-rate: the timers of a process move",
    WallClock "wall-clock: the v2 API reads a changed clock",
    DisruptedLeader "disrupt-leaders: a leader gets a fault",
    IsolatedLeader "isolate-leaders: a leader is isolated",
    DisruptedTransition "disrupt-transitions: a member gets a fault",
    Transfer "transfer: another member leads",
    Straggler "straggler: a majority is healed alone",
    LostRequest "lossy-requests: a member's message is lost",
    RepeatedRequest "lossy-requests: a member's message is repeated",
    LateRequest "lossy-requests: a member's message is late",
    RequestAfterChange "lossy-requests: a message outlasts a change",
    DisturbedTool "lossy-requests: a tool's call fails or is late",
    StalledHandover "stall-handovers: a handover does not finish",

    FollowerFromDisk "a leader reads entries from its disk for a follower",
    ApplierFromDisk "a member reads entries from its disk to apply them",
}

/// The situations that a run has reached so far.
#[derive(Debug)]
pub(crate) struct Situations {
    is_reached: [bool; Situation::ALL.len()],
    /// For each effect, the time until which a fault of its kind is active.
    expected_until: [Nanos; Situation::ALL.len()],
    /// The members that have been admitted as learners.
    learners: BTreeMap<NodeId, membership::Admitted>,
}

impl Situations {
    pub(super) fn new() -> Self {
        Self { is_reached: [false; _], expected_until: [0; _], learners: BTreeMap::new() }
    }

    pub(crate) fn note(&mut self, situation: Situation) {
        self.note_if(true, situation);
    }

    pub(crate) fn note_if(&mut self, condition: bool, situation: Situation) {
        self.is_reached[situation as usize] |= condition;
    }

    /// Records that a fault can have `effect` until the time `until`.
    pub(crate) fn expect(&mut self, effect: Situation, until: Nanos) {
        self.expected_until[effect as usize] = self.expected_until[effect as usize].max(until);
    }

    /// Notes `effect` if `condition` holds while a fault of its kind is active. Otherwise it has another cause.
    pub(crate) fn note_effect(&mut self, now: Nanos, condition: bool, effect: Situation) {
        self.note_if(condition && now < self.expected_until[effect as usize], effect);
    }

    /// Records that all faults have ended.
    pub(crate) fn observe_healing(&mut self) {
        self.expected_until.fill(0);
    }

    /// Returns the situations of a run that has ended with these `totals`.
    pub(crate) fn reached(&self, totals: &Totals) -> Vec<Situation> {
        Situation::ALL.iter().copied().filter(|it| self.is_reached[*it as usize] || it.is_counted_in(totals)).collect()
    }
}
