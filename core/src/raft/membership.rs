//! Membership changes. The leader makes one configuration change at a time, and changes voters by joint consensus.
//! (Raft §6; Raft thesis §4)
//!
//! The replica derives the desired membership ([`TargetMembership`]) from the replicated member records, and the leader
//! moves the configuration towards it in steps. Each step is one log entry. The leader appends it only after it has
//! committed both the previous step and an entry of its own term.
//!
//! 1. A new member is added as a learner with [`UNKNOWN_INCARNATION`]. Its replies do not count towards any quorum.
//! 2. Once the learner has replied and caught up, a readmission records its incarnation (see [`super::recovery`]).
//! 3. Once the learner keeps up with the leader, a joint configuration makes it a voter. The same configuration drops
//!    the voters that are being removed.
//! 4. When the joint configuration is committed, the current leader leaves it, even if another leader entered it.
//!
//! The leader enters a joint configuration only if a quorum of the new voters is active and counts towards quorums.
//! This check ignores incarnations that are about to be excluded ([`TargetMembership::excluded`]). Otherwise the
//! cluster could be unable to commit anything once the exclusion is applied.
//!
//! As a result, adding a member that never starts does not reduce fault tolerance, and a single joint change can
//! replace a dead member. A leader that is being removed continues to lead until the configuration without it is
//! committed. A removed member receives entries for a while so that it learns of its removal, but it does not count
//! towards quorums.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::progress::{Progress, ProgressState};
use super::quorum::is_quorum;
use super::{Body, Output, Raft, Role};
use crate::entry::{Configuration, Payload, RecoveryState};
use crate::{FeatureLevel, Incarnation, NodeId};

/// The placeholder incarnation of a member that has been added but not yet admitted with its real incarnation. No disk
/// has this incarnation.
pub const UNKNOWN_INCARNATION: Incarnation = Incarnation(0);

/// The number of election timeouts for which the leader continues to replicate to a removed member.
const REMOVED_PEER_TIMEOUTS: u32 = 5;

/// The desired membership, which the leader reaches through a series of configuration changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetMembership {
    /// The members that should be voters. Any that are not in the configuration are first added as learners.
    pub voters: BTreeSet<NodeId>,
    /// The members that should only receive the log. A member that is already a voter is not demoted.
    pub learners: BTreeSet<NodeId>,
    /// The members that should be removed. A member that is not in `voters`, `learners` or `removed` is left unchanged.
    pub removed: BTreeSet<NodeId>,
    /// The incarnations that are excluded from the cluster, or will be once the leader's log is applied. The leader
    /// does not enter a configuration whose quorum depends on one of them.
    pub excluded: BTreeSet<(NodeId, Incarnation)>,
}

impl Raft {
    /// Handles [`super::Input::SetMembership`].
    pub(super) fn set_target_membership(&mut self, target: TargetMembership) {
        if let Some(leader) = self.leader.as_mut() {
            leader.target = Some(target);
        }
    }

    /// On the leader, appends the next configuration change, if one is needed and the previous one is committed.
    pub(super) fn append_next_config(&mut self) {
        let Some(leader) = &self.leader else { return };
        let config = self.log.config();
        let is_committed = self.log.config_index() <= self.commit;
        if !is_committed || self.commit < leader.term_start || leader.transfer.is_some() {
            return;
        }
        if !config.outgoing.is_empty() {
            reach!(JointLeft);
            let config = Configuration { outgoing: Default::default(), ..config.clone() };
            return self.append_new(Payload::Config(config));
        }
        let Some(target) = &leader.target else { return };
        if let Some(next) = self.next_config(target) {
            return self.append_new(Payload::Config(next));
        }
        // The target may not be reached yet. For example, a removal waits until the remaining voters have an active
        // quorum.
        let is_gone = |id: &NodeId| !config.voters.contains_key(id) && !config.learners.contains_key(id);
        if target.voters.iter().all(|id| config.voters.contains_key(id)) && target.removed.iter().all(is_gone) {
            self.leader.as_mut().expect("checked above").target = None; // The target is reached.
        }
    }

    /// Returns the next configuration on the way to `target`, or `None` if no change is needed or possible now. The
    /// current configuration must not be joint.
    fn next_config(&self, target: &TargetMembership) -> Option<Configuration> {
        let config = self.log.config();
        let stays = |id: &NodeId| !target.removed.contains(id);
        let is_member = |id: &NodeId| config.voters.contains_key(id) || config.learners.contains_key(id);
        let is_promoted = |id: &NodeId, incarnation: &Incarnation| {
            target.voters.contains(id)
                && !target.excluded.contains(&(*id, *incarnation))
                && self.is_ready_to_vote(*id, *incarnation)
        };
        let is_promotion_due = || config.learners.iter().any(|(id, it)| stays(id) && is_promoted(id, it));
        let wanted = target.voters.iter().chain(&target.learners).filter(|id| stays(id));
        if wanted.clone().all(is_member) && !target.removed.iter().any(is_member) && !is_promotion_due() {
            return None;
        }
        let mut next = config.clone();
        next.learners.retain(|id, _| stays(id));
        let mut voters = config.voters.clone();
        voters.retain(|id, _| stays(id));
        voters.extend(next.learners.iter().filter(|(id, it)| is_promoted(id, it)));
        if voters != config.voters && self.has_active_quorum(&voters, &target.excluded) {
            next.learners.retain(|id, _| !voters.contains_key(id));
            next.outgoing = core::mem::replace(&mut next.voters, voters);
        }
        next.learners.extend(wanted.filter(|id| !is_member(id)).map(|id| (*id, UNKNOWN_INCARNATION)));
        (next != *config).then_some(next)
    }

    /// Returns whether a majority of `voters` can take entries, counts towards quorums and is not in `excluded`.
    fn has_active_quorum(
        &self,
        voters: &BTreeMap<NodeId, Incarnation>,
        excluded: &BTreeSet<(NodeId, Incarnation)>,
    ) -> bool {
        let is_active = |progress: &Progress| progress.can_take_entries(self.now, &self.config);
        let config = Configuration { voters: voters.clone(), ..Configuration::default() };
        is_quorum(&config, |id, incarnation| {
            !excluded.contains(&(id, incarnation))
                && (self.is_self(id, incarnation) || self.counted(id, incarnation).is_some_and(is_active))
        })
    }

    /// Returns whether the learner `id` can become a voter without delaying commits. Its configured incarnation must be
    /// in state Normal, be able to take entries and keep up with the leader.
    fn is_ready_to_vote(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.counted(id, incarnation).is_some_and(|progress| {
            progress.state == ProgressState::Replicate
                && progress.catch_up_index.is_some_and(|index| progress.matched >= index)
                && self.has_nearly_all(progress)
                && progress.can_take_entries(self.now, &self.config)
        })
    }

    /// Returns whether a follower's match index is at least 90% of the commit index. (etcd: readyPercentThreshold,
    /// which compares with the leader's log instead)
    fn has_nearly_all(&self, progress: &Progress) -> bool {
        u128::from(progress.matched.0) * 10 >= u128::from(self.commit.0) * 9
    }

    /// Returns whether the learner `id` is close enough to the leader's log to be promoted. If the configuration does
    /// not list its incarnation yet, the promotion takes effect after its readmission. Returns false unless this member
    /// is the leader. (etcd: MemberPromote)
    #[must_use]
    pub fn is_in_sync(&self, id: NodeId) -> bool {
        let is_learner = self.log.config().learners.contains_key(&id);
        let progress = self.leader.as_ref().and_then(|leader| leader.peers.get(&id)).filter(|_| is_learner);
        progress.is_some_and(|progress| progress.is_heard && self.has_nearly_all(progress))
    }

    /// Returns the leader and the members that it has heard from within the election timeout. The result is empty
    /// unless this member is the leader.
    #[must_use]
    pub fn recently_active_members(&self) -> BTreeSet<NodeId> {
        let Some(leader) = &self.leader else { return BTreeSet::new() };
        let is_active = |progress: &Progress| progress.is_heard && progress.is_recently_active(self.now, &self.config);
        let others = leader.peers.iter().filter(|(_, progress)| is_active(progress)).map(|(id, _)| *id);
        others.chain([self.id()]).collect()
    }

    /// Returns the highest feature level that all members of the latest configuration support, including learners. It
    /// uses the level that each member last reported to this leader.
    ///
    /// Returns `None` if a member has not reported a level in this term or has been silent for an election timeout, or
    /// if this member is not the leader.
    #[must_use]
    pub fn feature_level_supported_by_all(&self) -> Option<FeatureLevel> {
        self.feature_level_supported_since(0)
    }

    /// Returns [`Raft::feature_level_supported_by_all`] for only the members that are
    /// [recently active](Raft::recently_active_members).
    pub(crate) fn feature_level_supported_by_active(&self) -> Option<FeatureLevel> {
        let peers = &self.leader.as_ref()?.peers;
        let mut others = self.recently_active_members().into_iter().filter_map(|id| peers.get(&id));
        others.try_fold(self.config.feature_level_max, |least, peer| Some(least.min(peer.feature_level_max?)))
    }

    /// Returns the number of the next heartbeat round, or `None` if this member is not the leader.
    pub(crate) fn next_round(&self) -> Option<u64> {
        self.leader.as_ref().map(|leader| leader.round + 1)
    }

    /// Returns [`Raft::feature_level_supported_by_all`] if every follower has answered heartbeat `round` or a later one.
    pub(crate) fn feature_level_supported_since(&self, round: u64) -> Option<FeatureLevel> {
        let config = self.log.config();
        let leader = self.leader.as_ref()?;
        let level_max = |id: NodeId| {
            if id == self.id() {
                return Some(self.config.feature_level_max);
            }
            let is_recent = |it: &&Progress| it.round >= round && it.is_recently_active(self.now, &self.config);
            leader.peers.get(&id).filter(is_recent)?.feature_level_max
        };
        let mut least = self.config.feature_level_max;
        for (id, _) in config.members() {
            least = least.min(level_max(id)?);
        }
        Some(least)
    }

    /// Returns whether the latest configuration is committed and is not joint.
    #[must_use]
    pub fn is_config_settled(&self) -> bool {
        self.log.config_index() <= self.commit && self.log.config().outgoing.is_empty()
    }

    /// Returns whether this member counts as a voter in the committed configuration, and in both halves of it if it is
    /// joint. This is false while the member is recovering, and while the joint configuration that promotes it is the
    /// committed one.
    #[must_use]
    pub fn is_settled_voter(&self) -> bool {
        let identity = self.identity();
        let is_among = |voters: &BTreeMap<NodeId, Incarnation>| voters.get(&self.id()) == Some(&identity.incarnation);
        let counts = |config: Configuration| {
            is_among(&config.voters) && (config.outgoing.is_empty() || is_among(&config.outgoing))
        };
        identity.recovery_state == RecoveryState::Normal && self.config_at(self.commit).is_some_and(counts)
    }

    /// Creates a [`Progress`] for each new member of the latest configuration, and schedules the progress of removed
    /// members to be dropped.
    pub(super) fn sync_peers(&mut self) {
        let own = self.id();
        let until = self.now + saturating_mul(self.config.election_timeout, REMOVED_PEER_TIMEOUTS);
        let leader = self.leader.as_mut().expect("only leaders have peers");
        let config = self.log.config();
        let members = || config.voters.iter().chain(&config.outgoing).chain(&config.learners);
        let is_member = |id: &NodeId| members().any(|(member, _)| member == id);
        for id in leader.peers.keys().filter(|id| !is_member(id)) {
            leader.removed.entry(*id).or_insert(until);
        }
        leader.removed.retain(|id, _| !is_member(id));
        for (id, incarnation) in members().filter(|(id, _)| **id != own) {
            let next = self.log.last().next();
            leader.peers.entry(*id).or_insert_with(|| Progress::new(*incarnation, next, self.now));
        }
    }

    /// Stops replicating to members that were removed at least [`REMOVED_PEER_TIMEOUTS`] election timeouts ago.
    pub(super) fn drop_removed_peers(&mut self) {
        let now = self.now;
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.removed.is_empty()) else { return };
        let peers = &mut leader.peers;
        leader.removed.retain(|id, until| {
            let stays = *until > now;
            if !stays {
                peers.remove(id);
            }
            stays
        });
    }

    /// Steps down once a configuration without this leader is committed, and tells the most up-to-date voter to
    /// campaign immediately. (Raft §6; Raft thesis §4.2.2)
    ///
    /// This must precede any message with the new commit index, because members ignore a sender whose removal they know to
    /// be committed.
    pub(super) fn step_down_if_removed(&mut self, out: &mut Vec<Output>) {
        let config = self.log.config();
        if self.role != Role::Leader || !self.is_config_settled() || config.voters.contains_key(&self.id()) {
            return;
        }
        reach!(LeaderRemoved);
        let known = config.voters.iter().filter_map(|(id, it)| Some((self.counted(*id, *it)?.matched, *id)));
        if let Some((_, next)) = known.max_by_key(|&(matched, id)| (matched, self.priority(id), id)) {
            self.send(next, Body::TimeoutNow, out);
        }
        self.become_follower(self.term, None, out);
    }
}

fn saturating_mul(span: Duration, times: u32) -> Duration {
    span.checked_mul(times).unwrap_or(Duration::MAX)
}
