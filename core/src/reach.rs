//! Coverage marks for rare branches that the simulator must reach. Each such branch contains a `reach!(Mark)`.
//!
//! With the cargo feature `marks`, the process counts how often each mark is hit. `quorate-sim --require-marks` fails
//! if a mark other than the [`RARE`] ones was never hit, because a branch that no run takes is untested. Without the
//! feature, marks compile to nothing. The server refuses to compile with the feature.
//!
//! To add a mark, add a line to the list in this file, and put `reach!(Name)` or `reach!(Name if condition)` in the
//! branch.

/// Whether this build counts marks.
pub const COUNTED: bool = cfg!(feature = "marks");

/// Defines [`Mark`] from a list of names and descriptions.
macro_rules! marks {
    ($($name:ident $text:literal,)*) => {
        /// A rare branch that the simulator must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Mark {
            $(#[doc = $text] $name,)*
        }

        impl Mark {
            /// All marks.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the mark's name, as shown in reports.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// Returns a description of the situation in which the branch is taken.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

marks! {
    AppendRefused "a follower rejects an append because its log lacks the preceding entry",
    EntriesTruncated "a follower truncates entries that its leader does not have",
    AppendRepeated "an append contains only entries that the follower already has",
    WindowFull "a follower has the maximum number of entries in flight",
    SnapshotNeeded "a follower needs compacted entries, so the leader sends it a snapshot",
    RecoveringUncounted "a recovering member replies but does not count towards the quorum",
    EarlierTermWaits "a quorum has an entry of an earlier term, which is not enough to commit it",
    OldIncarnationHeard "a delayed message arrives from a follower's previous incarnation",
    NewIncarnationHeard "a follower replies with a new incarnation",
    SnapshotToOldIncarnation "a new incarnation replies while a snapshot is being sent to the previous one",
    PipelineRefused "a follower rejects a pipelined append",
    ProbeGoesBack "a probe is rejected, so the next probe starts earlier in the log",
    StaleRefusal "a rejection arrives after later messages have superseded it",
    AppendsLost "a heartbeat reply shows that appends were lost",
    SnapshotFailed "sending a snapshot fails",
    TransferTimesOut "a leadership transfer times out",
    CheckQuorum "a leader steps down because it has not heard from a quorum",
    NotPromotable "the election timeout expires on a member that is not eligible to lead",
    PreVoteRefused "a pre-vote is rejected",
    VoteRefusedForLog "a vote is rejected because the candidate's log is not up to date",
    VoteRefusedForOther "a vote is rejected because the voter has voted for another candidate or knows a leader",
    VoteRepeated "a vote is granted to the same candidate again",
    TransferCampaign "the target of a leadership transfer starts an election immediately",
    LeaderSteppedDown "a leader steps down",
    ReadsLost "a leader steps down while reads wait for a heartbeat round",
    BootstrapConfig "the first entry of a log names the incarnations of all members",
    ReadConfirmedByFollower "the leader and the follower that requests a read index form a quorum",
    ReadWaitsForTerm "a read waits until an entry of the leader's term is committed",
    ElectionRefused "a vote request is ignored because there is a leader",
    StaleLeader "a former leader learns of a newer term",
    CandidacyEndedEarly "a candidacy ends before the candidate's own vote is durable",
    AckMerged "acknowledgements that wait for the same write are merged",
    OtherIncarnationAsks "during bootstrap, a member asks with a different incarnation than it replied with",
    LostDiskRecognized "a member with an empty disk learns that it was previously part of the cluster",
    RecoveringSkipped "during bootstrap, a recovering member is skipped",
    BootstrapWithoutAll "a cluster finishes bootstrapping although a member lost its disk in the meantime",
    BootstrapWithMajority "a majority bootstraps a new cluster without an unresponsive member",
    LeaderOfOwnCluster "a member confirms that a leader that is missing from its log belongs to the same cluster",
    FollowerRolledBack "a leader detects that a follower has lost acknowledged entries",
    OtherClusterFound "a member restarts with a former cluster's data and detects that its peers form another cluster",
    VoteWithheld "a readmitted member does not vote in the term of its readmission",
    ReadmissionWaits "the readmission of a new incarnation is delayed because it has not caught up",
    Readmitted "a new incarnation is readmitted",
    SnapshotAfterLog "a snapshot completes after the log has already reached its index",
    SnapshotReplacesLog "a snapshot replaces a non-empty log",
    LogKeptForSnapshot "log compaction is held back because a snapshot is being sent to a follower",
    JointLeft "the cluster leaves a joint configuration",
    LeaderRemoved "a leader that is no longer a voter hands over leadership",
    SnapshotTooOld "the log is compacted past a snapshot's index before the snapshot is sent",
    ChunkResent "a snapshot chunk is resent",
    SnapshotAbandoned "the sender abandons a snapshot after many lost chunks",
    ChunkRepeated "a duplicate snapshot chunk arrives",
    SnapshotOvertaken "a snapshot chunk arrives after the log has reached the snapshot's index",
    SnapshotReceiveTimesOut "the receiver abandons a snapshot because no more chunks arrive",
    SnapshotOvertakenWhileWritten "the log reaches a snapshot's index while the last chunk is being written",
    SnapshotReplaced "a new snapshot starts to arrive before the previous one is complete",
    ReadIndexResent "a read index request times out and is resent",
    ReadIndexReplyStale "a read index reply arrives after the request was resent",
    ReadIndexOfFormerBoot "a read index reply arrives for a request from before a restart",
    ReadWaitsForApply "a read is confirmed before its index is applied",
    ReadIndexAskedOfFollower "a member that is not the leader receives a read index request",
    BatchTimeOver "a leader stops waiting for an earlier batch to commit and proposes the next batch",
    ProposalRefused "a leader temporarily rejects a proposal",
    ProposalRetried "pending proposals are resubmitted to a new leader",
    ForwardDropped "a forwarded proposal is dropped",
    ForwardedAgain "a forwarded proposal is forwarded again",
    LeaseResumed "a new leader resumes a lease from its checkpointed TTL",
    LeaseCheckpoint "the remaining TTL of a lease is checkpointed",
    LeaseExpiryRefused "an expired lease cannot be revoked yet",
    ExpiryBehindRevocation "a lease expires while its revocation is waiting to be applied",
    RenewalTooLate "a keep-alive arrives after its lease has expired",
    CheckpointCleared "a keep-alive clears a checkpoint",
    HashWanted "a state hash is requested before its entry is applied",
    ProposalRepeated "a proposal is committed twice",
    BootRetired "the deduplication window of an old boot is dropped",
    CompactionSplitsKey "compaction removes the revisions of one key in more than one slice",
    WatcherFallsBehind "a watcher falls behind because its stream is full",
    WatcherFallsBehindAgain "a watcher falls behind again while it is catching up",
    HistoryRead "a watcher needs events that are no longer in memory",
    WatcherCompacted "a watcher needs events that have been compacted",
    RestoreAheadOfWatchers "a snapshot contains revisions that watchers have not seen",
    WatcherGoneWhileReading "a watcher is canceled while its history is being read",
    StreamHasRoomAgain "a full stream has room again",
    TornTail "the log ends in bytes that were never synced",
    LogDamaged "a synced part of the log is damaged",
    EntriesReplacedInLog "a recovered log contains entries that were later replaced",
    LevelRaised "a leader raises the feature level",
    LeaderWithoutState "a leader that lost its applied state gives up leadership",
    TransferTargetNamed "a diverged or damaged leader picks its successor because another member is damaged too",
    StateRebuilt "a snapshot replaces a lost applied state",
    OfferDoubted "a leader withholds an offer because its holder may have lost entries",
    OfferLapsed "an unused offer lapses",
    OfferAnswersRead "an offer answers a read",
    EvictedForFollower "a follower needs evicted entries",
    LogReadCompacted "entries are compacted while they are read from the log",
    FollowerPaused "a leader stops sending entries to a follower without room",
    HeartbeatOvertakes "a heartbeat overtakes the entries on a congested link",
    LateMemberFound "a candidate finds a restored member that has started late",
    SpaceReportExpired "the report of a follower without room expires",
    AsideMemberLeads "a member that has stepped aside is elected",
    SnapshotUnfit "a snapshot does not fit on the disk",
    SmallWriteAdmitted "a small write is admitted while no quorum has room",
    HandoverRepeated "a slow leader tries to hand over again",
    ProposalDeferred "a leader defers the proposal of a member that needs a snapshot",
    PublicationRepeated "a member proposes its name and URLs again",
    RequestParked "a request waits for a higher feature level",
    WindowRewound "several snapshot chunks in flight are lost",
    ReadBehindLargeDelete "a transaction reads a put that follows its large delete",
    SeveralLargeDeletes "a batch has several large deletes",
    WatchHubLent "watchers need the disk, so another thread serves them",
    WatchQueueOverflows "watchers wait for the disk until their queue is full",
    WatcherPostponed "a watcher gets a large revision in a later pass",
    DiskFull "a member uses up its reserve of disk space",
    ReclaimPaused "a defragmentation frees too little",
    ForcedWithUnappliedMember "a forced start finds an added member only in the log",
    LockKeyFound "a repeated call for a lock finds its own key behind another",
    ObserverRestarts "an observer of an election falls behind a compaction",
    WriteRepeated "a client repeats a write that was not executed",
    LastResortEndpoint "a client finds no current endpoint",
    CacheFull "the proxy's cache is full",
    StalledLeaderLost "a member gives up a leader whose link is stalled",
    SegmentNotStored "the upload of an archive segment fails",
    ObjectExpired "an object of the archive expires",
    TimelineContinued "a leader continues an existing timeline of the archive",
    SegmentsMerged "small segments of the archive are merged",
}

/// The marks that only long campaigns reach. They are reported, but `--require-marks` does not require them.
pub const RARE: &[Mark] = &[Mark::SnapshotReceiveTimesOut, Mark::ObserverRestarts];

#[cfg(feature = "marks")]
static COUNTS: [core::sync::atomic::AtomicU64; Mark::ALL.len()] =
    [const { core::sync::atomic::AtomicU64::new(0) }; Mark::ALL.len()];

#[cfg(feature = "marks")]
extern crate std;

#[cfg(feature = "marks")]
std::thread_local! {
    static REACHED: core::cell::Cell<u128> = const { core::cell::Cell::new(0) };
}

const _: () = assert!(Mark::ALL.len() <= u128::BITS as usize, "each mark needs a bit");

/// Returns the marks that this thread has hit, as bits in the order of [`Mark::ALL`]. Always 0 without the feature `marks`.
#[inline]
#[must_use]
pub fn reached_by_thread() -> u128 {
    #[cfg(feature = "marks")]
    return REACHED.get();
    #[cfg(not(feature = "marks"))]
    0
}

impl Mark {
    /// Counts one hit. Does nothing without the feature `marks`.
    #[inline(always)]
    pub fn hit(self) {
        #[cfg(feature = "marks")]
        {
            COUNTS[self as usize].fetch_add(1, core::sync::atomic::Ordering::Relaxed);
            REACHED.set(REACHED.get() | 1 << self as u16);
        }
    }

    /// Returns how often this process has hit the mark. Always 0 without the feature `marks`.
    #[must_use]
    pub fn count(self) -> u64 {
        #[cfg(feature = "marks")]
        return COUNTS[self as usize].load(core::sync::atomic::Ordering::Relaxed);
        #[cfg(not(feature = "marks"))]
        0
    }
}
