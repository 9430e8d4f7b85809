//! Changes of membership: one change of the configuration at a time, and of voters by joint consensus. (Raft §6; thesis
//! §4)
//!
//! The replica says who *should* be a member ([`TargetMembership`], from the replicated records). The leader changes
//! the configuration accordingly, step by step. Each step is one entry. It is appended only when the entry of the step
//! before is committed, and so is an entry of the leader's own term:
//!
//! 1. A new member becomes a learner whose incarnation is not known yet ([`UNKNOWN_INCARNATION`]). Nothing it says
//!    counts.
//! 2. Once the learner was heard and has caught up, a readmission names its incarnation ([`super::recovery`]).
//! 3. Once the learner keeps up, a joint configuration gives it its vote. The same configuration takes the votes of
//!    members that are to be removed.
//! 4. When the joint configuration is committed, the leader leaves it, whichever leader that is.
//!
//! A joint configuration is entered only if the leader hears a quorum of its new voters that counts. An incarnation
//! that is about to be excluded ([`TargetMembership::excluded`]) does not count there: if its exclusion were applied
//! first, nothing would be committed any more.
//!
//! So a voter that was added and never started does not weaken a quorum, and one joint change can replace a dead
//! member. A leader that is removed leads until the configuration without it is committed. A removed member is sent
//! entries for a while, so that it learns of its removal, but it counts for nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::progress::{Progress, ProgressState};
use super::quorum::is_quorum;
use super::{Body, Output, Raft, Role};
use crate::entry::{Configuration, Payload, RecoveryState};
use crate::{FeatureLevel, Incarnation, NodeId};

/// The incarnation of a member that was added and has not been heard yet. No disk has it.
pub const UNKNOWN_INCARNATION: Incarnation = Incarnation(0);

/// A removed member is sent entries for this many election timeouts.
const REMOVED_PEER_TIMEOUTS: u32 = 5;

/// Who should be a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetMembership {
    /// Members that should vote. Those that are not members yet become members.
    pub voters: BTreeSet<NodeId>,
    /// Members that should only receive the log. Those that are voters stay voters.
    pub learners: BTreeSet<NodeId>,
    /// Members that should be removed. A member in none of the three sets is left alone.
    pub removed: BTreeSet<NodeId>,
    /// Incarnations that are excluded, or will be once this leader's log is applied. No configuration is entered that
    /// needs one of them.
    pub excluded: BTreeSet<(NodeId, Incarnation)>,
}

impl Raft {
    /// [`super::Input::SetMembership`]
    pub(super) fn set_target_membership(&mut self, target: TargetMembership) {
        if let Some(leader) = self.leader.as_mut() {
            leader.target = Some(target);
        }
    }

    /// Appends the next configuration, if one is due.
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
        // A member that is to be removed stays as long as the remaining voters have no active quorum.
        let is_gone = |id: &NodeId| !config.voters.contains_key(id) && !config.learners.contains_key(id);
        if target.voters.iter().all(|id| config.voters.contains_key(id)) && target.removed.iter().all(is_gone) {
            self.leader.as_mut().expect("just seen").target = None; // Reached.
        }
    }

    /// The configuration that follows the current one, which is not joint, on the way to `target`.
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

    /// Whether this leader hears a quorum of `voters` that counts, without `excluded`.
    fn has_active_quorum(
        &self,
        voters: &BTreeMap<NodeId, Incarnation>,
        excluded: &BTreeSet<(NodeId, Incarnation)>,
    ) -> bool {
        let is_active = |progress: &Progress| progress.is_recently_active(self.now, &self.config);
        let config = Configuration { voters: voters.clone(), ..Configuration::default() };
        is_quorum(&config, |id, incarnation| {
            !excluded.contains(&(id, incarnation))
                && (self.is_self(id, incarnation) || self.counted(id, incarnation).is_some_and(is_active))
        })
    }

    /// Whether the learner `id` can vote without delaying commits: its incarnation is the configured one and in state
    /// Normal, it was heard lately, and it keeps up.
    fn is_ready_to_vote(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.counted(id, incarnation).is_some_and(|progress| {
            progress.state == ProgressState::Replicate
                && progress.catch_up_index.is_some_and(|index| progress.matched >= index)
                && self.has_nearly_all(progress)
                && progress.is_recently_active(self.now, &self.config)
        })
    }

    /// Whether a follower has at least nine tenths of what is committed. (etcd: readyPercentThreshold, of the leader's
    /// log)
    fn has_nearly_all(&self, progress: &Progress) -> bool {
        u128::from(progress.matched.0) * 10 >= u128::from(self.commit.0) * 9
    }

    /// Whether the learner `id` is in sync with this leader, so that its promotion may begin. (etcd: MemberPromote) It gets
    /// its vote a little later if no configuration names its incarnation yet.
    #[must_use]
    pub fn is_in_sync(&self, id: NodeId) -> bool {
        let is_learner = self.log.config().learners.contains_key(&id);
        let progress = self.leader.as_ref().and_then(|leader| leader.peers.get(&id)).filter(|_| is_learner);
        progress.is_some_and(|progress| progress.is_heard && self.has_nearly_all(progress))
    }

    /// The members that this leader has heard within an election timeout, and itself. Empty unless this member leads.
    #[must_use]
    pub fn recently_active_members(&self) -> BTreeSet<NodeId> {
        let Some(leader) = &self.leader else { return BTreeSet::new() };
        let is_active = |progress: &Progress| progress.is_heard && progress.is_recently_active(self.now, &self.config);
        let others = leader.peers.iter().filter(|(_, progress)| is_active(progress)).map(|(id, _)| *id);
        others.chain([self.id()]).collect()
    }

    /// The highest feature level that every member of the latest configuration supports, learners included, according
    /// to what each of them said last in this leadership and within an election timeout. `None` if that is not known of
    /// all of them, or if this member does not lead.
    #[must_use]
    pub fn feature_level_supported_by_all(&self) -> Option<FeatureLevel> {
        let config = self.log.config();
        let leader = self.leader.as_ref()?;
        let level_max = |id: NodeId| {
            if id == self.id() {
                return Some(self.config.feature_level_max);
            }
            let is_recent = |progress: &&Progress| progress.is_recently_active(self.now, &self.config);
            leader.peers.get(&id).filter(is_recent)?.feature_level_max
        };
        let mut least = self.config.feature_level_max;
        for (id, _) in config.members() {
            least = least.min(level_max(id)?);
        }
        Some(least)
    }

    /// Whether the latest configuration is committed and not joint.
    #[must_use]
    pub fn is_config_settled(&self) -> bool {
        self.log.config_index() <= self.commit && self.log.config().outgoing.is_empty()
    }

    /// Whether this member's vote counts in every quorum of the committed configuration. It does not while the member is
    /// recovering, or while the joint configuration that promotes it is in effect.
    #[must_use]
    pub fn is_settled_voter(&self) -> bool {
        let identity = self.identity();
        let is_among = |voters: &BTreeMap<NodeId, Incarnation>| voters.get(&self.id()) == Some(&identity.incarnation);
        let counts = |config: Configuration| {
            is_among(&config.voters) && (config.outgoing.is_empty() || is_among(&config.outgoing))
        };
        identity.recovery_state == RecoveryState::Normal && self.config_at(self.commit).is_some_and(counts)
    }

    /// Keeps one [`Progress`] for every other member of the latest configuration, and for those that were removed
    /// lately.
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

    /// Stops sending to members that were removed long enough ago.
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

    /// Steps down once a configuration without this leader is committed. The most up-to-date voter campaigns at once.
    /// (Raft §6; thesis §4.2.2)
    pub(super) fn step_down_if_removed(&mut self, out: &mut Vec<Output>) {
        let config = self.log.config();
        if self.role != Role::Leader || !self.is_config_settled() || config.voters.contains_key(&self.id()) {
            return;
        }
        reach!(LeaderRemoved);
        let known = config.voters.iter().filter_map(|(id, it)| Some((self.counted(*id, *it)?.matched, *id)));
        if let Some((_, next)) = known.max() {
            self.send(next, Body::TimeoutNow, out);
        }
        self.become_follower(self.term, None, out);
    }
}

fn saturating_mul(span: Duration, times: u32) -> Duration {
    span.checked_mul(times).unwrap_or(Duration::MAX)
}
