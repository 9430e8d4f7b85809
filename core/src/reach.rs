//! Coverage marks: rare branches that the simulator has to reach. Each contains a `reach!(Mark)`.
//!
//! With the cargo feature `marks` the process counts them, and `quorate-sim --require-marks` fails if one was never
//! reached, except [`RARE`] ones: a branch that no run takes is not tested. Without the feature a mark compiles to
//! nothing. A server does not compile with it: see `node/src/lib.rs`.
//!
//! A new one is a line in the list below, and `reach!(Name)` or `reach!(Name if condition)` where it belongs.

/// Whether this build counts marks.
pub const COUNTED: bool = cfg!(feature = "marks");

macro_rules! marks {
    ($($name:ident $text:literal,)*) => {
        /// A rare branch.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Mark {
            $(#[doc = $text] $name,)*
        }

        impl Mark {
            /// Every mark.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its name in reports.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// What happens in the branch.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

marks! {
    AppendRefused "a follower refuses an append, since its log lacks the entry before it",
    EntriesTruncated "a follower truncates entries that its leader does not have",
    AppendRepeated "an append brings only entries that the follower has",
    WindowFull "a follower has as many entries in flight as it may",
    SnapshotNeeded "a follower needs entries that were compacted, so it gets a snapshot",
    RecoveringUncounted "a recovering member answers, and does not count",
    EarlierTermWaits "a quorum has an entry of an earlier term, which commits nothing",
    OldIncarnationHeard "a late message of a former incarnation of a follower arrives",
    NewIncarnationHeard "a follower answers with a new incarnation",
    SnapshotToOldIncarnation "a new incarnation answers while its former one is being sent a snapshot",
    PipelineRefused "a follower refuses an append that was sent without waiting for the ones before",
    ProbeGoesBack "a probe is refused, so the next one begins earlier in the log",
    StaleRefusal "a refusal arrives that later messages have superseded",
    AppendsLost "the answer to a heartbeat shows that appends were lost",
    SnapshotFailed "sending a snapshot fails",
    TransferTimesOut "a leadership transfer times out",
    CheckQuorum "a leader that hears no quorum steps down",
    NotPromotable "an election timeout passes on a member that may not lead",
    PreVoteRefused "a pre-vote is refused",
    VoteRefusedForLog "a vote is refused since the candidate's log is not up to date",
    VoteRefusedForOther "a vote is refused since another candidate has it, or leads",
    VoteRepeated "a vote is granted to the same candidate again",
    TransferCampaign "a transfer target campaigns at once",
    LeaderSteppedDown "a leader steps down",
    ReadsLost "a leader steps down while reads wait for a heartbeat round",
    BootstrapConfig "the first entry of a log names the incarnations of all members",
    ReadConfirmedByFollower "a leader and the follower that asks for a read index are a quorum",
    ReadWaitsForTerm "a read waits until an entry of the leader's term is committed",
    ElectionRefused "a request for a vote is ignored since there is a leader",
    StaleLeader "a former leader is told that its term is over",
    CandidacyEndedEarly "a candidacy ends before the candidate's own vote is durable",
    AckMerged "acknowledgements that wait for the same write are merged into one",
    OtherIncarnationAsks "during bootstrap a member asks with another incarnation than it had answered with",
    LostDiskRecognized "a member with an empty disk learns that it took part in the cluster before",
    RecoveringSkipped "during bootstrap a recovering member is skipped",
    BootstrapWithoutAll "a cluster is bootstrapped although a member lost its disk meanwhile",
    BootstrapWithMajority "a majority begins a new cluster without a member that is silent",
    LeaderOfOwnCluster "a leader that a member's log does not name turns out to be of its cluster",
    FollowerRolledBack "a leader finds that a follower has lost entries that it had acknowledged",
    OtherClusterFound "a member comes back with the data of a former cluster, and learns that there is another one",
    VoteWithheld "a readmitted member votes for nobody in the term of its readmission",
    ReadmissionWaits "a new incarnation is not readmitted yet since it has not caught up",
    Readmitted "a new incarnation is readmitted",
    SnapshotAfterLog "a snapshot is complete only after the log has reached its index",
    SnapshotReplacesLog "a snapshot replaces a log that has entries",
    LogKeptForSnapshot "the log is not compacted further since a follower is being sent a snapshot",
    JointLeft "a joint configuration is left",
    LeaderRemoved "a leader that is no longer a voter hands over",
    SnapshotTooOld "the log was compacted beyond a snapshot before that was sent",
    ChunkResent "a chunk of a snapshot is sent again",
    SnapshotAbandoned "sending a snapshot is given up after many lost chunks",
    ChunkRepeated "a chunk of a snapshot arrives again",
    SnapshotOvertaken "a chunk of a snapshot arrives after the log has reached its index",
    SnapshotReceiveTimesOut "a snapshot is given up by its receiver, since no more chunks arrive",
    SnapshotOvertakenWhileWritten "the log reaches the index of a snapshot while its last chunk is written",
    SnapshotReplaced "a snapshot begins to arrive before the one under way is complete",
    ReadIndexResent "a read index request times out and is sent again",
    ReadIndexReplyStale "the answer to a read index request arrives after that was sent again",
    ReadIndexOfFormerBoot "the answer to a read index request of a former boot arrives",
    ReadWaitsForApply "a read is confirmed before its index is applied",
    ReadIndexAskedOfFollower "a member that does not lead is asked for a read index",
    BatchTimeOver "a leader proposes commands that have waited long enough for an earlier batch to be committed",
    ProposalRefused "a leader refuses a proposal for now",
    ProposalRetried "pending proposals are offered to a new leader",
    ForwardDropped "a forwarded proposal is dropped",
    ForwardedAgain "a forwarded proposal is forwarded once more",
    LeaseResumed "a new leader goes on with the checkpointed TTL of a lease",
    LeaseCheckpoint "the remaining TTL of a lease is checkpointed",
    LeaseExpiryRefused "an expired lease cannot be revoked yet",
    ExpiryBehindRevocation "a lease expires while its revocation is not applied yet",
    RenewalTooLate "a keep-alive arrives after its lease has expired",
    CheckpointCleared "a keep-alive clears a checkpoint",
    HashWanted "a state hash is requested before its entry is applied",
    ProposalRepeated "a proposal was committed twice",
    BootRetired "the deduplication window of an old boot is dropped",
    CompactionSplitsKey "compaction removes the revisions of one key in more than one slice",
    WatcherFallsBehind "a watcher falls behind since its stream is full",
    WatcherFallsBehindAgain "a watcher that catches up falls behind again",
    HistoryRead "a watcher needs events that are no longer in memory",
    WatcherCompacted "a watcher needs events that are compacted",
    RestoreAheadOfWatchers "a snapshot brings revisions that watchers have not seen",
    WatcherGoneWhileReading "a watcher is cancelled while its history is read",
    StreamHasRoomAgain "a full stream has room again",
    TornTail "the log ends in bytes that were never synced",
    LogDamaged "the log is damaged where it had been synced",
    EntriesReplacedInLog "a recovered log has entries that were replaced",
    LevelRaised "a leader raises the feature level",
    LeaderWithoutState "a leader that lost its applied state gives up leadership",
    TransferTargetNamed "a leader with a wrong or damaged state names its successor, since another member's state is damaged",
    StateRebuilt "a snapshot replaces an applied state that was lost",
}

/// Marks that only long campaigns reach. They are reported, but `--require-marks` does not demand them.
pub const RARE: &[Mark] =
    &[Mark::BootstrapWithoutAll, Mark::SnapshotReceiveTimesOut, Mark::SnapshotOvertakenWhileWritten];

#[cfg(feature = "marks")]
static COUNTS: [core::sync::atomic::AtomicU64; Mark::ALL.len()] =
    [const { core::sync::atomic::AtomicU64::new(0) }; Mark::ALL.len()];

/// Counts `mark`, in a build that counts marks.
#[inline(always)]
pub fn hit(mark: Mark) {
    #[cfg(feature = "marks")]
    COUNTS[mark as usize].fetch_add(1, core::sync::atomic::Ordering::Relaxed);
    let _ = mark;
}

/// How often this process has reached `mark`; 0 in a build that does not count marks.
#[must_use]
pub fn count(mark: Mark) -> u64 {
    #[cfg(feature = "marks")]
    return COUNTS[mark as usize].load(core::sync::atomic::Ordering::Relaxed);
    #[cfg(not(feature = "marks"))]
    {
        let _ = mark;
        0
    }
}
