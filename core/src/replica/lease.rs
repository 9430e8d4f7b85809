//! The leader's lease handling: it proposes expiries and checkpoints. The timers themselves are in [`lease_expiry`],
//! and `keep_alive.rs` renews them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::io::Output;
use super::lease_expiry::{self, LeaseExpiry};
use super::lease_log::{Intent, intents};
use super::{Config, LeaderReply, Replica};
use crate::command::Command;
use crate::knob::Knob;
use crate::operation::encoding::affects_all_leases;
use crate::store::{LeaseChange, LeaseRecord};
use crate::{Instant, LeaseId, Term};

/// The maximum number of leases in one expiry or checkpoint proposal.
pub(super) const LEASES_PER_PROPOSAL: usize = 1000;

/// The lease timers.
#[derive(Clone, Debug)]
pub(super) struct Leases {
    pub(super) expiry: LeaseExpiry,
}

crate::at_rest! {
    Leases {
        parts: expiry;
    }
}

impl Leases {
    pub(super) fn new(config: &Config, leases: &[LeaseRecord]) -> Self {
        let config =
            lease_expiry::Config { grace: config.raft.election_timeout, checkpoint_interval: config.lease_checkpoint };
        Self { expiry: LeaseExpiry::new(config, leases.iter().cloned()) }
    }

    pub(super) fn restore(&mut self, leases: &[LeaseRecord]) {
        self.expiry.restore(leases.iter().cloned());
    }

    pub(super) fn is_leading(&self) -> bool {
        self.expiry.is_leading()
    }

    pub(super) fn demote(&mut self) {
        self.expiry.demote();
    }

    pub(super) fn deadline(&self) -> Instant {
        self.expiry.deadline()
    }

    pub(super) fn check_deep(&self) {
        self.expiry.check_deep();
    }
}

impl Replica {
    /// Returns the lease's granted and remaining TTL, or `None` if this member is not running the lease timers. (etcd:
    /// LeaseTimeToLive)
    pub(super) fn time_to_live(&self, id: LeaseId) -> Option<LeaderReply> {
        let expiry = &self.leases.expiry;
        let left = expiry.granted_ttl(id).zip(expiry.remaining_ttl(self.now, id));
        expiry.is_leading().then_some(LeaderReply::TimeToLive { left, index: self.applied })
    }

    /// Updates the timers after an applied entry changed a lease, and resumes the keep-alives that waited for the
    /// change.
    pub(super) fn lease_changed(&mut self, change: &LeaseChange, out: &mut Vec<Output>) {
        self.leases.expiry.apply(self.now, change);
        match change {
            LeaseChange::Checkpointed(..) => {}
            // A restore may bring back a lease that had expired.
            LeaseChange::Granted(lease) => self.expiry_refused(lease.id),
            LeaseChange::ExpiryRefused(id) => self.expiry_refused(*id),
            LeaseChange::Revoked(id) => self.lease_revoked(*id, out),
        }
    }

    /// Starts the leader's timers after it has applied an entry of `term`. They stand still while a restore pauses the
    /// cluster, because no client can renew its lease then.
    pub(super) fn follow_lease_timers(&mut self, term: Term) {
        if self.restores().is_paused() {
            self.leases.expiry.suspend();
            self.retry_revoking_keep_alives();
        } else if self.leads() && term == self.status.term && !self.is_about_to_bump() {
            self.leases.expiry.promote(self.now);
        }
    }

    /// Proposes the lease expiries and checkpoints that are due.
    pub(super) fn run_leases(&mut self, out: &mut Vec<Output>) {
        if !self.leads() || self.leases.expiry.deadline() > self.now {
            return;
        }
        // Delay retries by one heartbeat interval, because an immediate retry would be blocked for the same reason.
        let retry = self.now + self.config.raft.heartbeat;
        let expired = self.leases.expiry.take_expired(self.now, Knob::LeasesPerProposal.or(LEASES_PER_PROPOSAL));
        let revoked = self.pending_revocations(&expired);
        reach!(ExpiryBehindRevocation if !revoked.is_empty());
        let is_held = |id| self.leading.as_ref().is_some_and(|leading| leading.keep_alives.is_held(id));
        let (postponed, expired): (Vec<_>, Vec<_>) =
            expired.into_iter().partition(|id| revoked.contains(id) || is_held(*id));
        self.leases.expiry.retry_expired(&postponed, retry);
        if !expired.is_empty() && !self.propose_here(Command::LeaseExpire(expired.clone()), out) {
            self.leases.expiry.retry_expired(&expired, retry);
        }
        let checkpoints =
            self.leases.expiry.take_checkpoints(self.now, Knob::LeasesPerProposal.or(LEASES_PER_PROPOSAL));
        let revoked = self.pending_revocations(&checkpoints.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        let (skipped, checkpoints): (Vec<_>, Vec<_>) =
            checkpoints.into_iter().partition(|(id, _)| revoked.contains(id));
        self.leases.expiry.checkpoints_refused(&skipped);
        if !checkpoints.is_empty() && !self.propose_here(Command::LeaseCheckpoint(checkpoints.clone()), out) {
            self.leases.expiry.checkpoints_refused(&checkpoints);
        }
    }

    /// Returns those of `ids` that are revoked by commands that are appended or queued, but not yet applied.
    ///
    /// These commands precede anything that the leader proposes now. A client could grant the same lease ID again in
    /// between, so an expiry or checkpoint for the old lease could hit the new lease. A restore counts as the revocation
    /// of all leases.
    fn pending_revocations(&mut self, ids: &[LeaseId]) -> BTreeSet<LeaseId> {
        if ids.is_empty() {
            return BTreeSet::new();
        }
        let Some(leading) = &mut self.leading else { return BTreeSet::new() };
        leading.lease_log.update(&self.raft, self.applied);
        if leading.lease_log.has_restore() || self.proposals.held_commands().any(|command| affects_all_leases(command))
        {
            return ids.iter().copied().collect();
        }
        let queued = self.proposals.held_commands().flat_map(intents);
        let queued: BTreeSet<_> = queued.filter(|(_, intent)| *intent == Intent::Revoke).map(|(id, _)| id).collect();
        ids.iter().copied().filter(|id| queued.contains(id) || leading.lease_log.revokes(*id)).collect()
    }
}
