//! Keeps this member's name and client URLs in its record equal to those it was started with. (etcd: publish)
//!
//! The member compares its record with its configuration whenever the records change, and proposes until they agree. A
//! single proposal is not enough: it may be lost, and a late proposal of an earlier process may overwrite it.

use super::{Config, Replica};
use crate::command::Command;
use crate::store::Members;
use crate::{Instant, NodeId};

#[derive(Debug, Default)]
pub(super) struct Publication {
    /// The applied record has the configured name and client URLs, or there is nothing to publish.
    is_current: bool,
    /// When to propose again, if a proposal was sent to the present leader.
    retry_at: Option<Instant>,
}

impl Publication {
    pub(super) fn new(member: NodeId, config: &Config, records: &Members) -> Self {
        let mut publication = Self::default();
        publication.compare(member, config, records);
        publication
    }

    /// Compares the record of `member` with its configuration.
    pub(super) fn compare(&mut self, member: NodeId, config: &Config, records: &Members) {
        self.is_current = config.publish.as_ref().is_none_or(|own| {
            records.get(member).is_some_and(|record| record.name == own.name && record.client_urls == own.client_urls)
        });
        if self.is_current {
            self.retry_at = None;
        }
    }

    /// The previous leader may have lost the proposal, so the next leader gets one at once.
    pub(super) fn leader_changed(&mut self) {
        self.retry_at = None;
    }

    pub(super) fn deadline(&self) -> Instant {
        self.retry_at.unwrap_or(Instant::FAR)
    }
}

impl Replica {
    /// Whether the applied state lists this member with the name and client URLs of [`Config::publish`].
    #[must_use]
    pub fn is_published(&self) -> bool {
        self.publication.is_current
    }

    /// Whether the applied state has a record of this member. A member can only publish into an existing record.
    #[must_use]
    pub fn has_record(&self) -> bool {
        self.membership.records.get(self.member).is_some()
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
            // The first proposal is often lost, because a member hears the leader before its own stream is open.
            self.publication.retry_at = Some(self.now + self.config.read_retry);
            self.proposals.propose_via_leader(Command::Publish(own));
        }
    }
}
