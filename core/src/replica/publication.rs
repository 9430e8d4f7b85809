//! Publishes this member's configured name and client URLs in its member record. (etcd: publish)
//!
//! Whenever the records change, the member compares its own record with its configuration. It repeats its proposal
//! until the two match. A single proposal is not enough, because it can be lost, or be overwritten by a delayed
//! proposal from an earlier process.
//!
//! A member that has moved publishes its peer URLs in the same way, but only [on request](Replica::move_to).

use alloc::string::String;
use alloc::vec::Vec;

use super::{Config, Replica};
use crate::command::Command;
use crate::request::MemberChange;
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
    /// The peer URLs to which this member is moving.
    destination: Option<Vec<String>>,
}

crate::at_rest! {
    Publication {
        temporary: retry_at, tries, destination;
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
        let was_current = self.is_current;
        self.is_current = config.publish.as_ref().is_none_or(|own| {
            records.get(member).is_some_and(|record| record.name == own.name && record.client_urls == own.client_urls)
        });
        // A pending retry of a move must not delay the first proposal of the name.
        if self.is_current || was_current {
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

    /// Makes this member put `peer_urls` into its record from the next step on, or with `None` leave its peer URLs alone.
    pub fn move_to(&mut self, peer_urls: Option<Vec<String>>) {
        self.publication.destination = peer_urls;
    }

    /// Returns the change that gives this member's record the URLs of its destination, unless it has them.
    fn next_move(&self) -> Option<MemberChange> {
        let destination = self.publication.destination.as_ref()?;
        let differs = self.membership.records.get(self.member)?.peer_urls != *destination;
        differs.then(|| MemberChange::Update { id: self.member, peer_urls: destination.clone() })
    }

    /// Proposes this member's name and URLs if its record differs from them.
    pub(super) fn publish(&mut self) {
        let next_move = self.next_move();
        if self.publication.is_current && next_move.is_none() {
            (self.publication.retry_at, self.publication.tries) = (None, 0);
            return;
        }
        if self.publication.retry_at.is_some_and(|at| self.now < at) {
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
            if !self.publication.is_current {
                self.proposals.propose_via_leader(Command::Publish(own));
            }
            if let Some(change) = next_move {
                self.proposals.propose_via_leader(Command::Members(change));
            }
        }
    }
}
