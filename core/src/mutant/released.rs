//! The released enum of mutants. It is exhaustive, so this list never changes.

use super::AnyMutant;

macro_rules! released {
    ($($name:ident)*) => {
        /// A deliberate bug that can be switched on in a build with the `mutants` feature. Mutants that were added after
        /// release 0.1.1 are available only through `quorate-sim`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Mutant {
            $(#[doc = "[`Mutant::text`] describes this bug."] $name,)*
        }

        impl Mutant {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }

        impl From<Mutant> for AnyMutant {
            fn from(mutant: Mutant) -> Self {
                match mutant { $(Mutant::$name => Self::$name,)* }
            }
        }
    };
}

impl Mutant {
    /// Returns the ID, such as `R41`, that identifies this mutant on the command line, in ledgers and in reports.
    #[must_use]
    pub fn id(self) -> &'static str {
        AnyMutant::from(self).id()
    }

    /// Returns a one-line description of the bug.
    #[must_use]
    pub fn text(self) -> &'static str {
        AnyMutant::from(self).text()
    }

    /// Returns whether this mutant is in a checker or an oracle rather than in the product.
    #[must_use]
    pub fn is_in_checker(self) -> bool {
        AnyMutant::from(self).is_in_checker()
    }

    /// Returns the command that runs the tests that detect this mutant, provided that it [is in a checker](Self::is_in_checker).
    #[must_use]
    pub fn test_command(self) -> &'static str {
        AnyMutant::from(self).test_command()
    }
}

released! {
    CommitOlderTermByCount SendVoteBeforeDurable ForgetVoteOnRestart TruncateOnStaleAppend TruncateOnCompactedAppend
    LowerMatchIndex LowerNextBelowMatch CountRefusalAsAck CountLearners IgnoreOutgoingVoters StayInInheritedJoint
    KeepTruncatedConfig LetLearnersCampaign VoteOnlyIfPromotable PromoteLaggingLearner PromoteOnUrlUpdate
    IgnoreRestoredMembers KeepMatchOfLostDisk TrustEmptyDisk CountPreVotes SkipCheckQuorum CountStaleVotes
    ReadBeforeOwnTermCommit ReuseReadRequestId ConfirmReadsOnStepDown ReadWithoutQuorum ReadBeforeApplied
    ReadByLeaderLease AcceptRemovedMember MatchUnknownEntries LeakInflightBytes RefusePendingProposals
    CountOwnUnsyncedEntries AckBeforeDurable VoteForStaleLog ForgetReceivedOnRestart FollowOtherCluster
    CountReplacedWrites ForgetSnapshotLearners LeaveLostAppends CommitUnmatchedEntries VoteForLongerLog GiveUpOwnVote
    ReadOnFollowersWord ReadForFollowerBeforeCommit AcceptReadOfFormerBoot JoinOutstandingRead TakeHalfForMajority
    CommitBeyondAppend ReportReceivedAsDurable CompactBeyondDurableState KeepFailedTransfer ConfirmByEarlierRound
    KeepReceivedInNewTerm CountAckOfFormerTerm WriteCommitBeforeEntries ForgetBootstrapPeers RetireBeforeRemovalCommits
    WaitForLostProbe KeepSendingFailedSnapshot ReplaceLogThatHasSnapshot RestoreBeforeDurable
    CountBeforeReadmissionCommits AnswerWithResultOfFormerBoot KeepTimedOutReads StrandForwardedRequests
    KeepDiscardedSnapshot IgnoreTermOfPreVoteReply IgnoreStaleLeader CompactWithLatestConfig AckSnapshotBeforeDurable
    ReadmitLearnerOnce AskIncomingVotersOnly AckWholeLog RetryTimedOutProposals StrandReadsOnRestore DropDeclinedRequest
    IgnoreSnapshotStartOver RefuseStartOnUncommittedRemoval SingleVoterSkipsSync SkipMostSyncs EndLogAtDamage
    RetryFailedSync ReportTornTailAsDamage SkipPayloadChecksum SkipDirSync IgnoreOversizedSegmentEnd
    UnderstatePreviousEnd DropVoteOnRotate SkipSnapshotByLength OverlapSnapshots LeavePositionOutOfChecksum
    ReportWaitingWrites TrustCachedLogTail RotateWithoutSync ReleaseSegmentOfFirstEntry SkipIdleMark
    ForgetSegmentEntriesOnOpen CommitAppliedIndexFirst CommitAppliedIndexLast SkipRangeCheckInTxn
    SkipAppliedIndexForAuth LoadWithoutAuth EnforceAlarmOnOneMember SkipTombstonesOnLoad HashCompactedRevisions
    ApplyDuplicates WatchFromBeginning KeepCompactedValues KeepEndedLeases KeepSessionsOnRestore LoadWithoutWindows
    LoadWithoutRemoved CountPresentKeys DropIgnoredLease CompareFirstKeyOnly ForgetFormerLease SkipRowBetweenChunks
    RefuseReadAtFloor KeepGenerationOnRestore DeriveCountersAcrossDelete LeaveTombstonesOfFormerFloor
    SkipChecksOfNestedTxns SkipWindowOfLateProposal StreamRangeAcrossRevisions JudgeSerializableBySuccess
    AcceptPutInDeletedRange RefusePutAtRangeEnd OmitTermInHeader KeepDroppedSnapshotReader DropCarryInWindow
    SkipRestOfSplitKey ReadOwnWritesAtPastRevision ListMembersWithoutReadIndex RewindWatchersOnRestore
    IgnoreWatchStartOnRestore DropDeletesAtCompaction SkipWatchProgress RepeatWatchEvents SkipFutureWatchersOnRestore
    AcceptNegativeWatchStart SplitRevisionEvents NameWatcherInRefusal SkipRevisionInCatchUp KeepCanceledWatchers
    KeepFirstHeader LeaveFragmentsOpen PassBeforeStart NotifyLaggingWatcher UnblockFirstWatcherOnly SkipCurrentRevision
    IgnoreDeleteFilter CancelWatchAtFloor FallBehindAtLastEvent SplitUnasked KeepRingOnRestore ServeReusedWatchId
    ClaimDroppedRevision KeepSubtreeEndOnMerge ShareEventAcrossPrevKv ReadPreviousAtFloor ClaimWholeRingInPass
    SleepBetweenPasses DisarmSkippedProgress SkipHashComparison KeepExclusionAlarm HashCompactionProgress
    PromoteExcluded ExcludeWithoutQuorum DiscardLogOnStateLoss ServeWithoutState LeadWithoutState ReportFalseExclusion
    ExcludeOnStaleContact StayDivergedAfterRestore RenewMissingLease IgnoreLeaseCheckpoints ExpireAsNobody
    RenewWithoutQuorum KeepOldLeaseExpiry FreezeRemainingTtl TellLeaseBeforeApplied GrantCheckpointedTtl
    OmitLastLeaseKey StopClockOnRenewal DenyUnfinishedRenewals KeepCheckpointOnRenewal LoadWithoutCheckpoints
    KeepFormerAttachment GrantExistingLease ExpireRevokedLease StartLeaseTimersEarly KeepLeaseTimersOnRestore
    DropRefusedExpiry KeepClearedCheckpointRow RenewBeforeCheckpointClears KeepCreateRevisionOfDeleted
    FilterCreateByModRevision ExpireWithoutDelete AllowNestedTxns ReturnUnreadablePrevKv LetAnyoneCompact
    TellUnreadableLeaseKeys KeepRevokedPermission WidenKeyPermission SkipAuthRetry IgnoreNestedTxnSize AttachToAnyLease
    SkipAuthOnApply KeepSessionsOnPasswordChange AuthorizeFirstKeyOnly KeepIdleSessions AuthorizeFirstWatchedKeyOnly
    GrantFirstKeyOnly ReadWhatIsWritable OpenSessionWithOldPassword ExpireSessionsInUse FailOvertakenLogin
    KeepSessionsOfDeletedUser ShortenSpanByNestedPermission LoginWithoutReadIndex AcceptStaleAnswers IgnoreRangeAnswers
    AcceptAnyRefusal AcceptCompactedReads AcceptDeadLeaseAttachment AcceptMissingLiveLease AcceptMissingWatchEvents
    AcceptExtraWatchEvents IgnoreWatchPrevKv MonitorFirstKeyOnly MonitorAllowsNestedTxns MonitorKeepsDeletedRole
    ModelKeepsDeletedKeysLeased TakeWrongForUnchanged MergeStatesOfDifferentCalls ModelAttachesToMissingLease
    AcceptTwoLeaders AcceptChangedEntries AcceptIncompleteLeaderLog AcceptWrongMatchIndex AcceptDivergedStates
    AcceptSkippedEntries AcceptMinorityCommit AcceptWrongMembers AcceptLearnerCampaign AcceptDirectVoterChange
    AcceptLeaderWithoutQuorum AcceptUnsupportedLevel AcceptEarlyExpiry AcceptAnyRemainingTtl AcceptAnyLeaseKeys
    AcceptEndlessLease AcceptUnfencedWrites AcceptLockOutOfOrder IgnoreWatchEvents AcceptUnfinishedWatch
    AcceptMissedCacheUpdates IgnoreListedObjects AcceptAnyNoSpaceAlarm AcceptAnyAnswer AcceptAnyDenial
    AcceptHashMismatch AcceptAnyResult AcceptAnyAutoCompaction AcceptAnyPublishedState FindOldestForNewest
    AcceptMalformedFrames IgnoreNestedPutsInAlarm WriteBeyondQuota DropAlarmsOnRestart AutoCompactEverything
    LowerCompactedRevision RaiseNoSpaceWhileBehind KeepDeletedBytes KeepClearedAlarm CompactBeforeFirstPeriod
    FreeQuotaOfWholeBatch SampleRevisionsAsLeaderOnly RaiseUnsupportedLevel RefusedVoteGranted UntranslatableSkipped
    ForbiddenSwitch CampaignWithOldConfig NothingPassedOn GoneBeforeSwitch ForwardedToEtcdAgain OwnAlarmProposed
    PassedOnInCurrentTerm NotOfferedAtSwitch ApplyStaleTick StartTimerOfUnseenWrite ReadQuorumLocally
    WaitAfterMissedEvent KeepRowOfRemovedNode CountTicksOfOthersAgain TickWithoutTimers CountTooLittleTime
}
