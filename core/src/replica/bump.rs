//! Raises the counters of a cluster that was restored offline, before it serves.
//!
//! Its members are restored separately and must have the same state, so the restore cannot use a clock. It leaves them at a
//! *provisional* revision. Each member then proposes a [bump](crate::bump) to its own clock, and the first one takes effect.
//! A cluster with a member that does not support the command serves at the provisional revision.

use super::Replica;
use crate::bump::{Bump, Command, LEVEL};
use crate::entry::BASELINE;
use crate::{FeatureLevel, Instant, Revision};

/// A member waits this many election timeouts for its leader to raise the feature level. An older leader may never do that.
const LEVEL_TIMEOUTS: u32 = 10;

/// The bump that this member waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingBump {
    command: Command,
    /// The time of the next proposal.
    due: Instant,
}

impl Replica {
    /// Makes the member propose `bump` for as long as its store is at the `provisional` revision.
    #[must_use]
    pub fn bumping(mut self, provisional: Revision, bump: Bump) -> Self {
        let pending = PendingBump { command: Command { bump, only_at: Some(provisional) }, due: self.now };
        self.bump = (!self.is_needless(pending)).then_some(pending);
        self
    }

    /// Returns whether the member waits for a bump. It must not serve clients in that time.
    #[must_use]
    pub fn is_about_to_bump(&self) -> bool {
        self.bump.is_some()
    }

    pub(super) fn bump_deadline(&self) -> Instant {
        match self.bump.filter(|_| self.status.leader.is_some() && !self.is_diverged()) {
            Some(pending) if self.level.active() >= LEVEL => pending.due,
            Some(_) => self.leader_since + self.config.raft.election_timeout.saturating_mul(LEVEL_TIMEOUTS),
            None => Instant::FAR,
        }
    }

    /// Proposes the bump if that is due, or stops waiting for it.
    pub(super) fn run_bump(&mut self) {
        let Some(pending) = self.bump else { return };
        let is_due = self.now >= self.bump_deadline();
        if self.is_needless(pending) || (is_due && self.level.active() < LEVEL) {
            self.bump = None;
            // No lease has expired so far, because that could have left the provisional revision without a bump.
            if self.has_applied_own_term() {
                self.follow_lease_timers(self.status.term);
            }
        } else if is_due {
            self.proposals.propose_via_leader(pending.command);
            self.bump = Some(PendingBump { due: self.now + self.config.raft.election_timeout, ..pending });
        }
    }

    /// Returns the level to which this leader raises the cluster for a pending bump. A majority starts a restored cluster,
    /// so the leader waits only one election timeout for the other members.
    pub(super) fn level_for_bump(&self) -> Option<FeatureLevel> {
        self.bump?;
        let supported = if self.now < self.leader_since + self.config.raft.election_timeout {
            self.raft.feature_level_supported_by_all()
        } else {
            self.raft.feature_level_supported_by_active()
        };
        supported.filter(|level| *level >= LEVEL)
    }

    fn is_needless(&self, pending: PendingBump) -> bool {
        // Only a cluster with an older build stays at such a level, and its clients may be connected already. A backup
        // with prefix quotas starts at the baseline itself.
        let is_too_old = BASELINE < self.level.active() && self.level.active() < LEVEL;
        is_too_old || pending.command.only_at != Some(self.revision)
    }
}
