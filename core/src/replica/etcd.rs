//! The changes to the replica of a member whose cluster is migrating from etcd. `docs/internals/migration.md` has the design
//! and its safety argument, and `quorate_etcd::adapter` speaks etcd's protocol.
//!
//! The *switch* is the first entry that a Quorate leader commits. A member *follows etcd* until it has applied that
//! entry. etcd's entries do not change the state hash, so a state is from before the switch until its hash starts.
//!
//! Until the switch, a proposal goes only to an etcd leader, and only once, because etcd would apply a duplicate. A
//! member that applies the switch knows that none of its unanswered proposals can still commit in etcd's log, so it
//! submits them to the Quorate leader.

use alloc::vec::Vec;

use super::Replica;
use super::io::Output;
use crate::command::Command;
use crate::entry::{Configuration, Entry, Payload, RecoveryState};
use crate::format::codec;
use crate::operation::{Operation, Proposal};
use crate::raft::DeriveIncarnation;
use crate::request::MemberChange;
use crate::store::{Members, StateHash};
use crate::{Blob, ClusterId, Instant, LogIndex, NodeId, v2};

/// The state of a member that has not applied the switch yet.
#[derive(Clone, Debug)]
pub(super) struct Following {
    derive: DeriveIncarnation,
    /// The highest sequence number that was handed out for an etcd leader.
    forwarded: u64,
}

impl Members {
    /// Returns the Raft configuration that these records describe in a cluster that etcd founded.
    #[must_use]
    pub fn configuration_in_etcd(&self, cluster: ClusterId, derive: DeriveIncarnation) -> Configuration {
        let mut config = Configuration::default();
        for member in self.iter() {
            let set = if member.is_learner { &mut config.learners } else { &mut config.voters };
            set.insert(member.id, derive(cluster, member.id));
        }
        config
    }
}

impl Replica {
    /// Makes a member that has not taken a step yet follow etcd, if its log comes from etcd and it has not seen the
    /// switch. `state_hash` is the hash of its applied state.
    ///
    /// A member with v2 data never follows etcd, because it could not translate the entries that change this data.
    pub fn start_following(&mut self, state_hash: StateHash, derive: DeriveIncarnation) {
        let identity = self.raft.identity();
        let is_from_etcd = identity.incarnation == derive(identity.cluster, identity.member)
            && identity.recovery_state == RecoveryState::Normal;
        if !is_from_etcd || state_hash.has_started() || self.is_switch_in_log() || self.has_v2_data() {
            return;
        }
        self.following = Some(Following { derive, forwarded: 0 });
        self.raft.follow_etcd(Some(derive));
        self.adopt_records();
        // etcd's leader appends a change of members only after it has applied the previous one. The stored commit index
        // may not show that, because it is written lazily.
        if let Some(committed) = self.unapplied_member_changes().into_iter().rev().nth(1) {
            self.raft.commit_through(committed);
        }
    }

    /// Returns whether this member follows etcd's log, and has not applied the switch yet.
    #[must_use]
    pub fn follows_etcd(&self) -> bool {
        self.following.is_some()
    }

    /// Returns whether this member has started without its applied state. See [`Replica::without_state`].
    #[must_use]
    pub fn is_state_lost(&self) -> bool {
        self.exclusion.is_state_lost()
    }

    /// Returns the member records in the applied state.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.membership.records
    }

    /// Removes and returns the encoded [`Proposal`]s to send to an etcd leader. Each proposal is returned only once.
    pub fn take_proposals_for_etcd(&mut self) -> Vec<Blob> {
        match &mut self.following {
            Some(following) => self.proposals.take_own_after(&mut following.forwarded),
            None => Vec::new(),
        }
    }

    /// Starts a campaign among the Quorate members, without a pre-vote if `is_transfer` is set.
    ///
    /// Returns false and does nothing while a committed change of members is not applied. The configuration could then
    /// be two changes behind that of an etcd, and their quorums would not have to overlap.
    pub fn try_switch(&mut self, now: Instant, is_transfer: bool, out: &mut Vec<Output>) -> bool {
        self.handle(now, super::io::Input::Wake, out);
        let is_config_recent = match self.unapplied_member_changes()[..] {
            [] => true,
            [index] => index > self.raft.status().commit,
            _ => false,
        };
        if is_config_recent && !self.is_excluded && !self.is_state_lost() && self.raft.has_etcds_config() {
            self.raft.request_campaign(is_transfer);
            self.consensus(crate::raft::Input::Wake, out);
        }
        is_config_recent
    }

    /// Sets whether this member refuses clients because it cannot vouch for its state. A snapshot ends the refusal.
    pub fn fence(&mut self, is_fenced: bool, out: &mut Vec<Output>) {
        if is_fenced && !self.is_fenced {
            self.refuse_waiting(out);
        }
        self.is_fenced = is_fenced;
    }

    /// Handles a new applied state with the hash `state_hash`. `has_new_members` is whether its records have changed.
    pub(super) fn followed_entries_applied(&mut self, state_hash: StateHash, has_new_members: bool) {
        if self.following.is_none() {
            return;
        }
        if has_new_members && (!state_hash.has_started() || self.raft.has_etcds_config()) {
            // The second case needs a leader of a build from before this feature, whose first entry is empty.
            self.adopt_records();
        }
        if state_hash.has_started() {
            self.following = None;
            self.raft.follow_etcd(None);
            self.proposals.resubmit_own(self.status.leader);
            self.publication.leader_changed();
        }
    }

    /// Handles a snapshot with the hash `state_hash`. The proposals that went to etcd fail with an unknown outcome,
    /// because the snapshot may contain their effects.
    pub(super) fn followed_snapshot_restored(&mut self, state_hash: StateHash, out: &mut Vec<Output>) {
        self.is_fenced = false;
        if let Some(following) = &self.following {
            for id in self.proposals.forget_through(following.forwarded) {
                self.fail_as_unknown(id, out);
            }
        }
        // A snapshot from after the switch has brought its own configuration, which its records need not match.
        self.followed_entries_applied(state_hash, !state_hash.has_started());
    }

    /// Returns whether the log shows that the switch is committed. No entry of etcd follows one of Quorate.
    ///
    /// A member without its state will apply nothing, so it also takes a command of Quorate for proof. Only the leaders
    /// of builds from before this feature accept a command before the switch.
    fn is_switch_in_log(&self) -> bool {
        let status = self.raft.status();
        let is_etcds = |entry| proposal(entry).map(|proposal| proposal.provenance.is_in_etcd());
        self.raft.entry(status.commit).is_some_and(|entry| is_etcds(entry) != Some(true))
            || (self.is_state_lost()
                && self.raft.entry(status.last).is_some_and(|entry| is_etcds(entry) == Some(false)))
    }

    /// Makes Raft use the configuration that the applied member records describe.
    fn adopt_records(&mut self) {
        // The records of a lost state are older than the log.
        let Some(following) = self.following.as_ref().filter(|_| !self.is_state_lost()) else { return };
        let config = self.membership.records.configuration_in_etcd(self.raft.identity().cluster, following.derive);
        self.raft.adopt_config(self.applied, config);
    }

    /// Returns whether the log has an entry that removes `member` and is not applied yet.
    #[must_use]
    pub fn has_unapplied_removal(&self, member: NodeId) -> bool {
        let is_removal =
            |it| matches!(it, Operation::V3(Command::Members(MemberChange::Remove { id, .. })) if id == member);
        self.unapplied().any(|(_, proposal)| is_removal(proposal.operation))
    }

    /// Returns the indexes of etcd's changes of members that are in the log and not applied, in ascending order.
    fn unapplied_member_changes(&self) -> Vec<LogIndex> {
        let is_change =
            |it: &Proposal| it.provenance.is_in_etcd() && matches!(it.operation, Operation::V3(Command::Members(_)));
        self.unapplied().filter(|(_, proposal)| is_change(proposal)).map(|(index, _)| index).collect()
    }

    /// Returns whether a state from before the switch has v2 data, or an entry of the log adds some. Only such data raises
    /// the feature level before the switch.
    #[must_use]
    pub fn has_v2_data(&self) -> bool {
        self.level.active() >= v2::LEVEL
            || self.unapplied().any(|(_, proposal)| matches!(proposal.operation, Operation::V2(_)))
    }

    /// Returns the unapplied commands in memory with their indexes. They include all about members or etcd's v2 data.
    fn unapplied(&self) -> impl Iterator<Item = (LogIndex, Proposal)> {
        self.raft.entries_after(self.applied).filter_map(|entry| Some((entry.index, proposal(entry)?)))
    }
}

fn proposal(entry: &Entry) -> Option<Proposal> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    codec::decode(bytes.0.clone()).ok()
}
