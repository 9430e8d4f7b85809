//! Mistakes that can be planted on purpose, to show that the simulator and the checkers notice them.
//!
//! Without the cargo feature `mutants` none of this exists: [`is_on`] is a constant `false`. With it, `plant` turns on one
//! mutant for the whole process while the program runs. A server does not compile with it: see `node/src/lib.rs`.
//!
//! Each mutant is a bug that once shipped somewhere, or that is easily made here, planted as the smallest change of our code.
//! Workloads, faults and oracles know nothing of them. The first letter of its ID says where it is: R Raft, P the log on
//! disk, A applying, W watches, H state hashes, K leases, L keys that locks rely on, U users, Q quotas, alarms and automatic
//! compaction, F feature levels. Mutants J (quorate-jepsen) and O (the simulator's oracles) make a checker miss violations;
//! `plant_in_checker` turns one on beside one of the others.
//!
//! A new one is a line in the list below, and a line of its own with `mutant::is_on(Mutant::X)` where it does its harm. The
//! code around it reads as if there were none.

/// Whether mutants can be planted in this build.
pub const PLANTABLE: bool = crate::HAS_MUTANTS;

macro_rules! mutants {
    ($($name:ident $id:literal $text:literal,)*) => {
        /// A mistake that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Mutant {
            $(#[doc = concat!($id, ": ", $text)] $name,)*
        }

        impl Mutant {
            /// Every mutant.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its short name on the command line, in ledgers and in reports.
            #[must_use]
            pub fn id(self) -> &'static str {
                match self { $(Self::$name => $id,)* }
            }

            /// What goes wrong with it.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

impl Mutant {
    /// Whether it makes a checker miss violations; [`Mutant::test_command`] shows that this is noticed.
    #[must_use]
    pub fn is_in_checker(self) -> bool {
        self.id().starts_with(['J', 'O'])
    }

    /// The tests that notice a mistake in a checker.
    #[must_use]
    pub fn test_command(self) -> &'static str {
        match self.id().starts_with('J') {
            true => "cargo test -p quorate-jepsen --features mutants --test mutants",
            false => "cargo test --release -p quorate-sim --features mutants --lib --test blindness",
        }
    }
}

mutants! {
    CommitOlderTermByCount "R01" "a leader commits an entry of an earlier term by counting its copies",
    SendVoteBeforeDurable "R02" "a vote is sent before it is durable",
    ForgetVoteOnRestart "R04" "a restart forgets the vote, and the term if no entry has it",
    TruncateOnStaleAppend "R06" "an append truncates the uncommitted entries it overlaps and all after them, although it may be a stale one",
    TruncateOnCompactedAppend "R07" "an append that begins before the compaction point counts as a conflict: entries not known to be committed are truncated",
    LowerMatchIndex "R08" "a stale acknowledgement lowers the match index",
    LowerNextBelowMatch "R10" "the answer to a heartbeat sets the next index below the match index",
    CountRefusalAsAck "R11" "a refused append counts as acknowledged",
    CountLearners "R12" "the copies of learners count towards a commit",
    IgnoreOutgoingVoters "R14" "in a joint configuration the incoming voters decide alone",
    StayInInheritedJoint "R15" "a joint configuration is left only by the leader that entered it",
    KeepTruncatedConfig "R17" "a configuration stays active although its entry was truncated",
    LetLearnersCampaign "R18" "a learner stands for election",
    VoteOnlyIfPromotable "R19" "a member that does not know yet that it is a voter refuses to vote",
    PromoteLaggingLearner "R20" "a learner gets its vote however far behind it is",
    PromoteOnUrlUpdate "R21" "an update of a learner's peer URLs makes it a voter",
    IgnoreRestoredMembers "R22" "consensus ignores the member records of a restored snapshot and goes on with those it had",
    KeepMatchOfLostDisk "R23" "a follower that lost its disk is still credited with what its former incarnation acknowledged",
    TrustEmptyDisk "R24" "a member with an empty disk assumes that it never had any data",
    CountPreVotes "R25" "pre-votes count as votes in the election that follows",
    SkipCheckQuorum "R26" "a leader that hears no quorum goes on leading",
    CountStaleVotes "R27" "a candidate counts votes of a term that is over",
    ReadBeforeOwnTermCommit "R31" "reads are confirmed before an entry of the leader's own term is committed",
    ReuseReadRequestId "R32" "a read index request that is sent again keeps its ID",
    ConfirmReadsOnStepDown "R33" "reads that wait for a heartbeat round are confirmed when the leader steps down",
    ReadWithoutQuorum "R34" "a leader confirms reads without a heartbeat round",
    ReadBeforeApplied "R35" "a read is answered as soon as it is confirmed, although its index is not applied yet",
    ReadByLeaderLease "R36" "a leader confirms reads without a heartbeat round if it heard a quorum lately",
    AcceptRemovedMember "R37" "a removed member is listened to as before, and is not told that it was removed",
    MatchUnknownEntries "R39" "an entry that the log lacks (compacted, or not received yet) has term 0, and matches another that is unknown",
    LeakInflightBytes "R40" "entries in flight still count against the limit after the window was reset",
    RefusePendingProposals "R41" "a proposal that may still be committed is refused for good when the leader is lost",
    CountOwnUnsyncedEntries "R42" "a leader counts its own copy of an entry before it is durable",
    AckBeforeDurable "R43" "a follower acknowledges entries before they are durable",
    VoteForStaleLog "R44" "a vote is granted although the candidate's log is not up to date",
    ForgetReceivedOnRestart "R45" "a restarted follower forgets that it has the leader's log, and does not believe what is committed",
    FollowOtherCluster "R46" "a member that comes back with the data of a former cluster follows the leader of the present one",
    CountReplacedWrites "R47" "a write under way counts for the entries that have replaced those in it",
    ForgetSnapshotLearners "R48" "a member that installs a snapshot knows no learners",
    LeaveLostAppends "R49" "appends that were lost are sent again only once there is a new entry",
    CommitUnmatchedEntries "R50" "a heartbeat commits entries of a follower that it does not share with the leader",
    VoteForLongerLog "R51" "a longer log counts as up to date, whatever its last term is",
    GiveUpOwnVote "R52" "a candidate that has voted for itself grants its vote to another one",
    ReadOnFollowersWord "R53" "a follower's question confirms its read, although it and the leader are no quorum",
    ReadForFollowerBeforeCommit "R54" "a follower's read is confirmed before an entry of the leader's own term is committed",
    AcceptReadOfFormerBoot "R55" "the answer to a read index request from before a restart confirms a read with the same ID",
    JoinOutstandingRead "R56" "a read joins the read index request that was sent before it came",
    TakeHalfForMajority "R57" "half of an even number of voters are a quorum",
    CommitBeyondAppend "R58" "an append commits entries behind its own, which the leader may not share",
    ReportReceivedAsDurable "R59" "the answer to a heartbeat acknowledges entries that are not durable yet",
    CompactBeyondDurableState "R60" "the log is compacted up to entries whose effects are not durable yet",
    KeepFailedTransfer "R61" "a transfer of the leadership is never given up",
    ConfirmByEarlierRound "R62" "the answers to the heartbeat round before a read confirm it",
    KeepReceivedInNewTerm "R63" "what a follower has received from one leader still counts as shared with the next",
    CountAckOfFormerTerm "R64" "a leader counts an acknowledgement from an earlier term",
    WriteCommitBeforeEntries "R65" "the commit index that is stored covers entries that are not durable yet",
    ForgetBootstrapPeers "R66" "a restart forgets with whom the member has bootstrapped",
    RetireBeforeRemovalCommits "R67" "a member stops standing for election once its removal is in its log, committed or not",
    WaitForLostProbe "R68" "the answer to a heartbeat does not end the wait for a probe that may be lost",
    KeepSendingFailedSnapshot "R69" "a snapshot that has failed still counts as being sent, so no other one is started",
    ReplaceLogThatHasSnapshot "R70" "a snapshot replaces a log that has its last entry, and acknowledged entries after it",
    RestoreBeforeDurable "R71" "the applied state is switched to a snapshot before the log durably says so",
    CountBeforeReadmissionCommits "R72" "a recovering member counts once its readmission is in its log, committed or not",
    AnswerWithResultOfFormerBoot "R73" "the result of a proposal from before a restart answers the proposal with the same number",
    KeepTimedOutReads "R74" "reads that have timed out stay in memory for as long as there is no leader",
    StrandForwardedRequests "R75" "a member that becomes the leader does not answer the requests that it had passed on to the one before",
    KeepDiscardedSnapshot "R76" "a snapshot that consensus did not need still counts as being installed, so no other one is received",
    IgnoreTermOfPreVoteReply "R77" "a member does not learn a later term from the refusal of its pre-vote",
    IgnoreStaleLeader "R78" "a member in a later term drops the messages of the leader without telling it of that term",
    CompactWithLatestConfig "R79" "a compaction of the log stores the latest configuration, committed or not, as the one at its start",
    AckSnapshotBeforeDurable "R80" "a log that a snapshot has replaced counts as durable before the record that says so is",
    ReadmitLearnerOnce "R81" "a learner that loses its disk after its incarnation was named is never readmitted",
    AskIncomingVotersOnly "R82" "in a joint configuration a candidate does not ask the outgoing voters for the votes that it needs",
    AckWholeLog "R83" "a follower acknowledges its whole log, also entries of a former leader behind those of the append",
    RetryTimedOutProposals "R84" "a proposal whose client was told that it timed out is still offered to the next leader",
    StrandReadsOnRestore "R85" "confirmed reads are not served when a snapshot brings the state up to their index",
    DropDeclinedRequest "R86" "a request that a former leader has declined is not sent to the next one",
    IgnoreSnapshotStartOver "R87" "the sender of a snapshot goes on repeating a chunk although the receiver has lost the earlier ones",
    RefuseStartOnUncommittedRemoval "R88" "a member does not start once its log has a configuration without it, committed or not",
    SingleVoterSkipsSync "P01" "the only voter commits entries before they are durable",
    SkipMostSyncs "P02" "most syncs of the log are skipped",
    EndLogAtDamage "P03" "a damaged record in the middle of the log counts as the end of the log",
    RetryFailedSync "P04" "a failed sync of the log is tried again, and the second result is believed",
    ReportTornTailAsDamage "P05" "a torn record at the end of the log is reported as damage",
    SkipPayloadChecksum "P06" "the checksums of the log's records are not checked",
    SkipDirSync "P07" "the log's directory is not synced after a segment was renamed into place",
    IgnoreOversizedSegmentEnd "P09" "a segment that grew beyond its nominal size is read only up to that size",
    UnderstatePreviousEnd "P10" "a new segment says that the one before it ended earlier than it did",
    DropVoteOnRotate "P11" "a new segment begins without the vote",
    SkipSnapshotByLength "P12" "a snapshot is ignored if the log reaches as far, whatever its entries are",
    OverlapSnapshots "P15" "a second snapshot is received while the first is about to be installed",
    LeavePositionOutOfChecksum "P19" "the checksums of the log's records do not cover the record's position",
    ReportWaitingWrites "P22" "a sync also counts for the writes that were queued while it went on",
    TrustCachedLogTail "P23" "the end of the log that is not proven to be durable is synced at the start, but not written again",
    RotateWithoutSync "P24" "the next segment is begun before the one before it is synced",
    ReleaseSegmentOfFirstEntry "P25" "a segment is removed although its last entry is the first one that the log keeps",
    SkipIdleMark "P26" "an idle log gets no mark, so after a crash damage to its last records looks like a torn tail",
    ForgetSegmentEntriesOnOpen "P27" "a restart forgets which entries the segments hold, so the next compaction removes all of them",
    CommitAppliedIndexFirst "A01" "the applied index is stored before the changes it stands for",
    CommitAppliedIndexLast "A02" "the applied index is stored after the changes it stands for",
    SkipRangeCheckInTxn "A05" "a txn is applied without checking whether the past revisions that it reads exist",
    SkipAppliedIndexForAuth "A08" "a batch that changes only users and roles does not store the applied index",
    LoadWithoutAuth "A09" "users and roles are not loaded with the state",
    EnforceAlarmOnOneMember "A10" "a NOSPACE alarm stops puts only on the member that it names",
    SkipTombstonesOnLoad "A12" "tombstones are left out when the index is rebuilt",
    HashCompactedRevisions "A14" "the hash of the keys covers revisions that are compacted but not removed yet",
    ApplyDuplicates "A15" "a proposal that was committed twice is applied twice",
    WatchFromBeginning "A17" "a watch without a start revision begins at revision 1",
    KeepCompactedValues "A18" "compaction leaves the values of the revisions that it removes",
    KeepEndedLeases "A19" "the row of a lease stays when the lease ends",
    KeepSessionsOnRestore "A20" "sessions survive that a snapshot replaces users and roles",
    LoadWithoutWindows "A21" "which proposals were applied is not loaded with the state",
    LoadWithoutRemoved "A22" "the IDs of removed members are not loaded with the state",
    CountPresentKeys "A23" "a range at a past revision counts the keys of the present",
    DropIgnoredLease "A24" "a put that is to keep its key's lease detaches the key",
    CompareFirstKeyOnly "A25" "a compare of a range looks at its first key only",
    ForgetFormerLease "A26" "a past revision of a key is said to have had no lease",
    SkipRowBetweenChunks "A27" "the row after each chunk of a snapshot is left out",
    RefuseReadAtFloor "A28" "a range at exactly the compacted revision is refused",
    KeepGenerationOnRestore "A29" "after a snapshot the applier still takes the former folder for that of its state",
    DeriveCountersAcrossDelete "A30" "the counters of a past revision are derived from the newest one, although the key was deleted in between",
    LeaveTombstonesOfFormerFloor "A31" "tombstones at the compacted revision stay for ever if the next compaction comes while they are visited",
    SkipChecksOfNestedTxns "A32" "the operations of nested txns are executed without checking that their leases, keys and revisions exist",
    SkipWindowOfLateProposal "A33" "that a proposal was applied is not stored if one with a higher number came first",
    StreamRangeAcrossRevisions "A34" "each chunk of a streamed range is read at the newest revision",
    JudgeSerializableBySuccess "A35" "a read-only txn needs no quorum if the ranges of its success branch need none",
    AcceptPutInDeletedRange "A36" "a txn may delete a range in which it has put a key",
    RefusePutAtRangeEnd "A37" "a txn is refused if it puts the key before which a range ends that it has deleted",
    OmitTermInHeader "A38" "the header of an answer has no term",
    KeepDroppedSnapshotReader "A39" "the rows of a snapshot whose transfer was given up are never released",
    DropCarryInWindow "A40" "the window of applied proposals loses the bits that move from one word to the next",
    SkipRestOfSplitKey "A41" "a slice of compaction that ends in the middle of a key does not come back to it",
    ReadOwnWritesAtPastRevision "A42" "a range in a txn at the revision before that txn sees the txn's own writes",
    ListMembersWithoutReadIndex "A43" "a linearizable list of the members is answered without a read index",
    RewindWatchersOnRestore "W01" "a restored snapshot sends watchers back to their start revision",
    IgnoreWatchStartOnRestore "W02" "after a restored snapshot, watchers get events from before their start revision",
    DropDeletesAtCompaction "W04" "deletes at the compacted revision are missing from history",
    SkipWatchProgress "W07" "idle watchers get no progress notifications",
    RepeatWatchEvents "W08" "an event is delivered to a slow watcher, and again when it catches up",
    SkipFutureWatchersOnRestore "W09" "a watcher of a future revision misses the events that a restored snapshot jumps over",
    AcceptNegativeWatchStart "W10" "a watch from a negative revision is accepted",
    SplitRevisionEvents "W11" "the events of one revision are sent in two responses",
    NameWatcherInRefusal "W12" "the refusal of a watch carries the ID of the stream's first watcher",
    SkipRevisionInCatchUp "W13" "a watcher that catches up skips the revision after each read of history",
    KeepCanceledWatchers "W14" "a canceled watcher goes on receiving events",
    KeepFirstHeader "W15" "responses that are joined keep the header of the first",
    LeaveFragmentsOpen "W16" "the last part of a response that was split says that more follows",
    PassBeforeStart "W17" "a watcher of a future revision gets progress notifications of earlier ones",
    NotifyLaggingWatcher "W18" "a watcher that is behind gets progress notifications",
    UnblockFirstWatcherOnly "W19" "when a full stream has room again, only one of its watchers goes on",
    SkipCurrentRevision "W20" "a watcher that begins at the store's revision misses its events",
    IgnoreDeleteFilter "W21" "a watcher that wants no deletes gets them",
    CancelWatchAtFloor "W22" "a watcher that begins at exactly the compacted revision is canceled",
    FallBehindAtLastEvent "W23" "a watcher without room for several revisions goes on with the last of them",
    SplitUnasked "W24" "a large response is split although its watcher did not ask for fragments",
    KeepRingOnRestore "W25" "the recent events in memory still count as complete after a snapshot has jumped ahead",
    ServeReusedWatchId "W26" "a read of history for a canceled watcher is given to a new one with the same ID",
    ClaimDroppedRevision "W27" "the recent events in memory are said to begin with the revision that was just dropped",
    KeepSubtreeEndOnMerge "W28" "a node of the tree of watched ranges does not learn where the ranges end that are joined to its left",
    ShareEventAcrossPrevKv "W29" "watchers share the bytes of an event, whether they want the previous value or not",
    ReadPreviousAtFloor "W30" "the previous value of an event at exactly the compacted revision is read, although it may be gone",
    ClaimWholeRingInPass "W31" "a pass over the recent events that stops at its limit of bytes counts as having reached the newest",
    SleepBetweenPasses "W32" "the hub does not ask to be woken for the next pass, so a watcher catches up only when something else happens",
    DisarmSkippedProgress "W33" "the progress timer is not set again if it fires while its watcher is behind or its stream is full",
    SkipHashComparison "H01" "members do not compare their state hashes",
    KeepExclusionAlarm "H02" "the alarm that excluded a member stays on after the member is back",
    HashCompactionProgress "H03" "the state hash depends on how far a member has removed compacted rows",
    PromoteExcluded "H04" "a configuration may need an incarnation that is about to be excluded",
    ExcludeWithoutQuorum "H05" "a member is excluded although the others are no quorum",
    DiscardLogOnStateLoss "H06" "a member that lost its applied state discards its log at once",
    ServeWithoutState "H07" "a member that lost its applied state answers requests",
    LeadWithoutState "H08" "a leader that lost its applied state goes on leading",
    ReportFalseExclusion "H09" "a member that asks is told that it is excluded, although no alarm says so",
    ExcludeOnStaleContact "H10" "a member heard before an exclusion was due counts as reachable when the exclusion is decided",
    StayDivergedAfterRestore "H11" "a member whose wrong or lost state a snapshot has replaced goes on refusing clients",
    RenewMissingLease "K02" "keep-alives of a lease that does not exist succeed",
    IgnoreLeaseCheckpoints "K03" "a new leader gives every lease its full TTL, and ignores checkpoints",
    ExpireAsNobody "K08" "the revocation of expired leases is proposed without the member's authority",
    RenewWithoutQuorum "K11" "a leader answers keep-alives without confirming that it still leads",
    KeepOldLeaseExpiry "K12" "a member that leads again keeps the lease expiry times of its earlier leadership",
    FreezeRemainingTtl "K13" "the remaining TTL of a lease does not go down",
    TellLeaseBeforeApplied "K14" "a member answers TimeToLive before it has applied what the leader had",
    GrantCheckpointedTtl "K15" "the granted TTL of a lease that has a checkpoint is said to be its remaining one",
    OmitLastLeaseKey "K16" "the list of a lease's keys lacks the last one",
    StopClockOnRenewal "K17" "a renewal that clears a checkpoint does not start the lease's clock again",
    DenyUnfinishedRenewals "K18" "a leader that steps down says that leases are gone whose renewal it has not finished",
    KeepCheckpointOnRenewal "K19" "a renewal leaves the checkpoint of the lease as it is",
    LoadWithoutCheckpoints "K20" "the checkpoints of leases are not loaded with the state",
    KeepFormerAttachment "K21" "a key that moves to another lease stays attached to the one before",
    GrantExistingLease "K22" "a grant with the ID of a lease that exists replaces it",
    ExpireRevokedLease "K23" "the timers of a lease that is being revoked end the next lease with its ID",
    StartLeaseTimersEarly "K24" "a new leader starts the lease timers before it has applied an entry of its own term",
    KeepLeaseTimersOnRestore "K25" "the table of lease timers stays as it was when a snapshot replaces the state",
    DropRefusedExpiry "K26" "an expiry that consensus has refused is not proposed again",
    KeepClearedCheckpointRow "K27" "the row of a lease keeps a checkpoint that a renewal has cleared",
    RenewBeforeCheckpointClears "K28" "a keep-alive is answered once the clearing of its checkpoint is proposed, before that is applied",
    KeepCreateRevisionOfDeleted "L01" "a deleted key still has a create revision when it is compared",
    FilterCreateByModRevision "L02" "the bounds on create revisions are applied to mod revisions",
    ExpireWithoutDelete "L03" "an expired lease leaves its keys behind",
    AllowNestedTxns "U02" "the operations of nested txns need no permission",
    ReturnUnreadablePrevKv "U03" "a put returns the previous value of a key that the user may not read",
    LetAnyoneCompact "U04" "every user may compact",
    TellUnreadableLeaseKeys "U05" "TimeToLive lists keys that the user may not read",
    KeepRevokedPermission "U06" "a permission still applies after it was revoked",
    WidenKeyPermission "U07" "a permission on one key covers all keys from there on",
    SkipAuthRetry "U08" "a request that fails since users or roles changed meanwhile is not tried again",
    IgnoreNestedTxnSize "U09" "the quota check ignores the puts of nested txns",
    AttachToAnyLease "U10" "a put may attach its key to a lease with keys that the user may not write",
    SkipAuthOnApply "U11" "permissions are checked when a command is proposed, and not when it is applied",
    KeepSessionsOnPasswordChange "U12" "a user's sessions survive a change of the password",
    AuthorizeFirstKeyOnly "U13" "a range is allowed if its first key is",
    KeepIdleSessions "U14" "idle sessions never expire",
    AuthorizeFirstWatchedKeyOnly "U15" "a range may be watched if its first key may be read",
    GrantFirstKeyOnly "U16" "a permission on a range is granted for its first key only",
    ReadWhatIsWritable "U17" "a permission to write also allows to read",
    OpenSessionWithOldPassword "U18" "a session is opened although users have changed since the password was compared",
    ExpireSessionsInUse "U19" "using a session does not extend it",
    FailOvertakenLogin "U20" "a login during a change of users or roles fails as if its password were wrong",
    KeepSessionsOfDeletedUser "U21" "the sessions of a deleted user stay, and count for the next user of that name",
    ShortenSpanByNestedPermission "U22" "a permission within a wider one of the same role cuts off the rest of the wider one",
    LoginWithoutReadIndex "U23" "a login compares the password with what its member has applied, however far behind that is",
    AcceptStaleAnswers "J01" "an answer may be older than what was known before",
    IgnoreRangeAnswers "J02" "the answers of ranges are not compared",
    AcceptAnyRefusal "J03" "every refusal counts as justified",
    AcceptCompactedReads "J04" "compacted history may be read",
    AcceptDeadLeaseAttachment "J05" "keys may be attached to leases that no longer exist",
    AcceptMissingLiveLease "J06" "a lease that is alive may be reported as missing",
    AcceptMissingWatchEvents "J07" "a watcher may get a part of a revision's events",
    AcceptExtraWatchEvents "J08" "a watcher may get events that never happened",
    IgnoreWatchPrevKv "J09" "the previous values in watch events are not compared",
    MonitorFirstKeyOnly "J10" "the monitor allows a range if its first key is allowed",
    MonitorAllowsNestedTxns "J11" "the monitor does not check nested txns",
    MonitorKeepsDeletedRole "J12" "in the monitor, users keep a role that was deleted",
    ModelKeepsDeletedKeysLeased "J13" "in the model, deleted keys stay attached to their lease",
    TakeWrongForUnchanged "J14" "an answer that fits no state counts as one that changes nothing",
    MergeStatesOfDifferentCalls "J15" "a state that was reached before is not explored again, although other calls led to it",
    ModelAttachesToMissingLease "J16" "in the model, a put in a txn may attach its key to a lease that does not exist",
    AcceptTwoLeaders "O01" "a term may have two leaders",
    AcceptChangedEntries "O02" "a committed index may be committed again with a different entry",
    AcceptIncompleteLeaderLog "O03" "a leader's log may lack entries that were committed before",
    AcceptWrongMatchIndex "O04" "a leader may credit a follower with entries that are not durable there",
    AcceptDivergedStates "O05" "members may differ in the state after an entry",
    AcceptSkippedEntries "O06" "a member may skip entries",
    AcceptMinorityCommit "O07" "a leader may commit entries without a quorum of copies",
    AcceptWrongMembers "O08" "a member's records of the membership may differ from the log",
    AcceptLearnerCampaign "O09" "a learner may stand for election",
    AcceptDirectVoterChange "O10" "the voters may change without a joint configuration",
    AcceptLeaderWithoutQuorum "O11" "a leader that hears no quorum may go on leading",
    AcceptUnsupportedLevel "O12" "the feature level may be raised above what members support",
    AcceptEarlyExpiry "O13" "a lease may end early",
    AcceptAnyRemainingTtl "O14" "any remaining TTL of a lease is accepted",
    AcceptAnyLeaseKeys "O15" "any list of a lease's keys is accepted",
    AcceptEndlessLease "O16" "a lease may never expire",
    AcceptUnfencedWrites "O17" "a write with a stale fencing token may succeed",
    AcceptLockOutOfOrder "O18" "the lock may go to someone who was not first in the queue",
    IgnoreWatchEvents "O19" "the events of watchers are not compared",
    AcceptUnfinishedWatch "O20" "a watcher need not get the last events",
    AcceptMissedCacheUpdates "O21" "a cache may miss the changes of a revision",
    IgnoreListedObjects "O22" "the contents of lists and caches are not compared",
    AcceptAnyNoSpaceAlarm "O23" "a member may raise a NOSPACE alarm at any time",
    AcceptAnyAnswer "O24" "every answered request counts as permitted and right",
    AcceptAnyDenial "O25" "every refused request counts as rightly refused",
    AcceptHashMismatch "O26" "members may give different hashes of the same history",
    AcceptAnyResult "O27" "a command's result may differ from what the log implies",
    AcceptAnyAutoCompaction "O28" "automatic compaction may remove as much as it likes",
    AcceptAnyPublishedState "O29" "members may publish alarms, users and revisions that differ from the log",
    FindOldestForNewest "O30" "a search for the newest value finds the oldest",
    AcceptMalformedFrames "O31" "a frame that cannot be decoded is ignored",
    IgnoreNestedPutsInAlarm "Q01" "a NOSPACE alarm does not stop puts in nested txns",
    WriteBeyondQuota "Q02" "a put beyond the quota is refused, and done all the same",
    DropAlarmsOnRestart "Q03" "a restart forgets the alarms",
    AutoCompactEverything "Q04" "automatic compaction keeps no history",
    LowerCompactedRevision "Q05" "a compaction below the compacted revision lowers it",
    RaiseNoSpaceWhileBehind "Q06" "a member raises the NOSPACE alarm from its own state, however far behind that is",
    KeepDeletedBytes "Q07" "compaction does not give back what deletes count against the quota",
    KeepClearedAlarm "Q08" "the row of an alarm stays when it is cleared",
    CompactBeforeFirstPeriod "Q09" "the first periodic compaction after a start does not wait for a whole period",
    FreeQuotaOfWholeBatch "Q10" "a compaction at a revision of its own batch gives back the quota of the later revisions, too",
    SampleRevisionsAsLeaderOnly "Q11" "only the leader records revisions for periodic compaction, so a new one keeps too little history",
    RaiseUnsupportedLevel "F01" "the feature level is raised to what the leader alone supports",
}

#[cfg(feature = "mutants")]
static PLANTED: core::sync::atomic::AtomicU16 = core::sync::atomic::AtomicU16::new(u16::MAX);

#[cfg(feature = "mutants")]
static PLANTED_IN_CHECKER: core::sync::atomic::AtomicU16 = core::sync::atomic::AtomicU16::new(u16::MAX);

/// Turns on `mutant` in this whole process, and the one before off.
#[cfg(feature = "mutants")]
pub fn plant(mutant: Option<Mutant>) {
    PLANTED.store(mutant.map_or(u16::MAX, |mutant| mutant as u16), core::sync::atomic::Ordering::SeqCst);
}

/// Like [`plant`], for a mutant in a checker; what [`plant`] turned on stays on.
#[cfg(feature = "mutants")]
pub fn plant_in_checker(mutant: Option<Mutant>) {
    PLANTED_IN_CHECKER.store(mutant.map_or(u16::MAX, |mutant| mutant as u16), core::sync::atomic::Ordering::SeqCst);
}

/// Whether `mutant` is planted.
#[cfg(feature = "mutants")]
#[must_use]
pub fn is_on(mutant: Mutant) -> bool {
    [&PLANTED, &PLANTED_IN_CHECKER].iter().any(|it| it.load(core::sync::atomic::Ordering::Relaxed) == mutant as u16)
}

/// Whether `mutant` is planted: never in this build.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
#[must_use]
pub const fn is_on(_mutant: Mutant) -> bool {
    false
}
