//! Publishes this member's configured name and client URLs in its member record. (etcd: publish)
//!
//! Whenever the records change, the member compares its own record with its configuration. It repeats its proposal
//! until the two match. A single proposal is not enough, because it can be lost, or be overwritten by a delayed
//! proposal from an earlier process.

use super::{Config, Replica};
use crate::command::Command;
use crate::store::Members;
use crate::{Instant, NodeId};

/// The pause between retries doubles after this many of them. Every retry may enter the log, so members that are far behind
/// could otherwise add entries faster than they catch up.
const RETRIES_PER_DOUBLING: u32 = 16;
/// The most times that the pause between retries doubles.
const DOUBLINGS_MAX: u32 = 4;

/// Tracks whether this member's name and client URLs are published, and when to retry.
#[derive(Clone, Debug, Default)]
pub(super) struct Publication {
    /// Whether the applied record has the configured name and client URLs. It is also true if there is nothing to
    /// publish.
    is_current: bool,
    /// The time of the next retry, if a proposal has been sent to the current leader.
    retry_at: Option<Instant>,
    /// The number of proposals that the current leader was sent.
    tries: u32,
}

crate::at_rest! {
    Publication {
        temporary: retry_at, tries;
        lasting: is_current;
    }
}

impl Publication {
    pub(super) fn new(member: NodeId, config: &Config, records: &Members) -> Self {
        let mut publication = Self::default();
        publication.compare(member, config, records);
        publication
    }

    /// Updates `is_current` by comparing the record of `member` with its configuration.
    pub(super) fn compare(&mut self, member: NodeId, config: &Config, records: &Members) {
        self.is_current = config.publish.as_ref().is_none_or(|own| {
            records.get(member).is_some_and(|record| record.name == own.name && record.client_urls == own.client_urls)
        });
        if self.is_current {
            (self.retry_at, self.tries) = (None, 0);
        }
    }

    /// Makes the proposal due immediately, because the previous leader may have lost it.
    pub(super) fn leader_changed(&mut self) {
        (self.retry_at, self.tries) = (None, 0);
    }

    pub(super) fn deadline(&self) -> Instant {
        self.retry_at.unwrap_or(Instant::FAR)
    }
}

impl Replica {
    /// Returns whether the applied state lists this member with the name and client URLs in [`Config::publish`]. Also
    /// returns true if there is nothing to publish.
    #[must_use]
    pub fn is_published(&self) -> bool {
        self.publication.is_current
    }

    /// Returns whether the applied state has a record for this member. A member can publish only if its record exists.
    #[must_use]
    pub fn has_record(&self) -> bool {
        self.membership.records.get(self.member).is_some()
    }

    /// Whether the applied state lists this member as a learner. A member that was added as a voter is not listed as one,
    /// although consensus treats it as a learner until it has caught up.
    #[must_use]
    pub fn is_listed_as_learner(&self) -> bool {
        self.membership.records.get(self.member).is_some_and(|record| record.is_learner)
    }

    /// Proposes this member's name and client URLs if its record differs from them.
    pub(super) fn publish(&mut self) {
        if self.publication.is_current || self.publication.retry_at.is_some_and(|at| self.now < at) {
            return;
        }
        self.publication.retry_at = None;
        if self.status.leader.is_some()
            && self.has_record()
            && let Some(own) = self.config.publish.clone()
        {
            // The first proposal is often lost, because a member can hear from the leader before its own stream to the
            // leader is open.
            reach!(PublicationRepeated if self.publication.tries > 0);
            let doublings = (self.publication.tries / RETRIES_PER_DOUBLING).min(DOUBLINGS_MAX);
            self.publication.retry_at = Some(self.now + self.config.read_retry * (1 << doublings));
            self.publication.tries = self.publication.tries.saturating_add(1);
            self.proposals.propose_via_leader(Command::Publish(own));
        }
    }
}
