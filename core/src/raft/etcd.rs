//! The changes to Raft for a member that follows etcd's log before the switch (see [`crate::replica`]'s `etcd.rs`).
//!
//! etcd's log has no [`Payload::Config`](crate::entry::Payload::Config) entries. Its configuration follows the member
//! records when a change is *applied*, so the caller supplies it with [`Raft::adopt_config`]. Only the caller knows
//! whether that configuration is recent enough for an election, so it also starts each campaign.
//!
//! The first entry of a Quorate leader is the configuration that elected it. A member whose log has such an entry takes
//! its configuration from the log again, and campaigns by itself.

use alloc::vec::Vec;

use super::{Output, Raft, Role};
use crate::entry::Configuration;
use crate::{ClusterId, Incarnation, LogIndex, NodeId, Term};

/// Derives the incarnation that stands for a member's disk in a cluster that etcd founded.
pub type DeriveIncarnation = fn(ClusterId, NodeId) -> Incarnation;

impl Raft {
    /// Starts to follow etcd's log, or stops if `derive` is `None`.
    pub(crate) fn follow_etcd(&mut self, derive: Option<DeriveIncarnation>) {
        self.etcd_incarnation = derive;
    }

    /// Returns whether this member follows etcd's log, and no Quorate leader has added a configuration to it.
    #[must_use]
    pub fn has_etcds_config(&self) -> bool {
        self.etcd_incarnation.is_some() && self.log.config_index() <= self.log.start()
    }

    /// Returns whether `incarnation` is the one that member `id` has in the cluster whose log this member follows.
    pub(super) fn is_from_etcds_cluster(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.etcd_incarnation.is_some_and(|derive| derive(self.identity.cluster, id) == incarnation)
    }

    /// Sets the configuration of etcd's entries to that of the member records at index `applied`. A configuration entry
    /// in the log takes precedence.
    pub(crate) fn adopt_config(&mut self, applied: LogIndex, config: Configuration) {
        if applied < self.log.start() || config.voters.is_empty() {
            return; // A snapshot has replaced that state, or the state has no members yet.
        }
        if self.has_etcds_config() && *self.log.config() != config && self.role != Role::Leader {
            self.role = Role::Follower; // Votes of one configuration must not count in another.
            self.votes.clear();
        }
        self.log.replace_first_config(config);
    }

    /// Raises the commit index to an entry that the caller knows to be committed.
    pub(crate) fn commit_through(&mut self, index: LogIndex) {
        self.commit = self.commit.max(index);
        self.received = self.received.max(index);
    }

    /// Makes the next step start a pre-vote, or an election if the leader has asked for one.
    pub(crate) fn request_campaign(&mut self, is_transfer: bool) {
        self.requested_campaign = Some(is_transfer);
    }

    pub(super) fn start_requested_campaign(&mut self, out: &mut Vec<Output>) {
        let Some(is_transfer) = self.requested_campaign.take() else { return };
        if self.role == Role::Leader || !self.is_promotable() || !self.rollbacks.allows_leader(self.log.last()) {
            return;
        }
        self.succession.forget_contact();
        if is_transfer { self.campaign(true, out) } else { self.pre_campaign(out) }
    }

    /// Returns the last position up to `index` whose term is at most `term`. It is the last one at which this log can
    /// match a log that has `term` at `index`. Returns `None` if that position is compacted.
    #[must_use]
    pub fn last_possible_match(&self, index: LogIndex, term: Term) -> Option<(LogIndex, Term)> {
        let index = self.log.find_by_term(index, term);
        Some((index, self.log.term(index)?))
    }
}
