//! The leader's lease handling: it proposes expiries and checkpoints, and answers keep-alives. The timers themselves
//! are in [`lease_expiry`].

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::leader_request::Requester;
use super::lease_expiry::{self, LeaseExpiry, Renewal};
use super::{Config, LeaderReply, LeaderRequest, Output, Replica};
use crate::command::{Command, Envelope};
use crate::entry::Payload;
use crate::format::codec;
use crate::store::{LeaseChange, LeaseRecord};
use crate::{Blob, Instant, LeaseId, LogIndex};

/// The maximum number of leases in one expiry or checkpoint proposal.
const LEASES_PER_PROPOSAL: usize = 1000;

/// The requesters that wait for a keep-alive response, keyed by lease.
type KeepAlives = BTreeMap<LeaseId, BTreeSet<Requester>>;

/// The lease timers, and the keep-alives that wait for an entry to be applied.
#[derive(Debug)]
pub(super) struct Leases {
    expiry: LeaseExpiry,
    /// Keep-alives for leases that have expired but are not yet revoked. They are answered once the revocation is
    /// applied. (etcd)
    revoking: KeepAlives,
    /// Keep-alives for leases whose checkpoint is being cleared. They are answered only once the clearing is applied.
    /// Otherwise the next leader could resume from the old checkpoint and expire the lease early.
    clearing: KeepAlives,
    /// Keep-alives from the current step whose checkpoint clearing has not been proposed yet. It is empty between
    /// steps.
    to_clear: KeepAlives,
    /// The leases that a client revokes in an unapplied entry of this leader's log, each with the index of the last
    /// such entry.
    revocations: BTreeMap<LeaseId, LogIndex>,
    /// The index up to which the log has been searched for `revocations`.
    searched: LogIndex,
}

impl Leases {
    pub(super) fn new(config: &Config, leases: &[LeaseRecord]) -> Self {
        let config =
            lease_expiry::Config { grace: config.raft.election_timeout, checkpoint_interval: config.lease_checkpoint };
        Self {
            expiry: LeaseExpiry::new(config, leases.iter().cloned()),
            revoking: BTreeMap::new(),
            clearing: BTreeMap::new(),
            to_clear: BTreeMap::new(),
            revocations: BTreeMap::new(),
            searched: LogIndex(0),
        }
    }

    pub(super) fn restore(&mut self, leases: &[LeaseRecord]) {
        self.expiry.restore(leases.iter().cloned());
    }

    pub(super) fn promote(&mut self, now: Instant) {
        self.expiry.promote(now);
    }

    pub(super) fn is_leading(&self) -> bool {
        self.expiry.is_leading()
    }

    pub(super) fn demote(&mut self) {
        self.expiry.demote();
        (self.revocations, self.searched) = (BTreeMap::new(), LogIndex(0));
    }

    pub(super) fn deadline(&self) -> Instant {
        self.expiry.deadline()
    }

    pub(super) fn check_deep(&self) {
        self.expiry.check_deep();
    }
}

impl Replica {
    /// Renews a lease. The reply is sent only once the renewal would survive a leader change. (etcd: LeaseKeepAlive)
    pub(super) fn keep_alive(&mut self, requester: Requester, id: LeaseId, out: &mut Vec<Output>) {
        let ttl = match self.leases.expiry.renew(self.now, id) {
            Renewal::Renewed { ttl, clear_checkpoint: false } => Some(ttl),
            Renewal::Renewed { clear_checkpoint: true, .. } => return add(&mut self.leases.to_clear, id, requester),
            Renewal::Expired => return add(&mut self.leases.revoking, id, requester),
            Renewal::NotLeading => return self.decline(requester, LeaderRequest::KeepAlive(id), out),
            Renewal::Unknown => None,
        };
        self.reply(requester, LeaderReply::KeptAlive(ttl), out);
    }

    /// Returns the lease's granted and remaining TTL, or `None` if this member is not running the lease timers. (etcd:
    /// LeaseTimeToLive)
    pub(super) fn time_to_live(&self, id: LeaseId) -> Option<LeaderReply> {
        let expiry = &self.leases.expiry;
        let left = expiry.granted_ttl(id).zip(expiry.remaining_ttl(self.now, id));
        expiry.is_leading().then_some(LeaderReply::TimeToLive { left, index: self.applied })
    }

    /// Proposes to clear the checkpoints of the leases that were renewed in this step.
    pub(super) fn clear_checkpoints(&mut self, out: &mut Vec<Output>) {
        while !self.leases.to_clear.is_empty() {
            let next = self.leases.to_clear.keys().nth(LEASES_PER_PROPOSAL).copied();
            let rest = next.map(|id| self.leases.to_clear.split_off(&id)).unwrap_or_default();
            let renewed = core::mem::replace(&mut self.leases.to_clear, rest);
            reach!(CheckpointCleared);
            let clear = renewed.keys().map(|&id| (id, None)).collect();
            let is_proposed = self.leads() && self.propose_here(Command::LeaseCheckpoint(clear), out);
            for (id, requester) in each(renewed) {
                if is_proposed {
                    add(&mut self.leases.clearing, id, requester);
                } else {
                    self.decline(requester, LeaderRequest::KeepAlive(id), out);
                }
            }
        }
    }

    /// Updates the timers after an applied entry changed a lease, and answers the keep-alives that waited for the
    /// change.
    pub(super) fn lease_changed(&mut self, change: &LeaseChange, out: &mut Vec<Output>) {
        self.leases.expiry.apply(self.now, change);
        let (requesters, ttl) = match change {
            LeaseChange::Granted(_) | LeaseChange::Checkpointed(_, Some(_)) => return,
            LeaseChange::ExpiryRefused(id) => {
                // The lease still exists, so process its keep-alives again.
                for requester in self.leases.revoking.remove(id).unwrap_or_default() {
                    self.reads.queue_leader_request(requester, LeaderRequest::KeepAlive(*id));
                }
                return;
            }
            LeaseChange::Checkpointed(id, None) => {
                (self.leases.clearing.remove(id).unwrap_or_default(), self.leases.expiry.granted_ttl(*id))
            }
            LeaseChange::Revoked(id) => {
                let mut requesters = self.leases.revoking.remove(id).unwrap_or_default();
                requesters.extend(self.leases.clearing.remove(id).unwrap_or_default());
                (requesters, None)
            }
        };
        for requester in requesters {
            self.reply(requester, LeaderReply::KeptAlive(ttl), out);
        }
    }

    /// Proposes the lease expiries and checkpoints that are due. If this member is no longer the leader, declines the
    /// waiting keep-alives instead.
    pub(super) fn run_leases(&mut self, out: &mut Vec<Output>) {
        if self.leads() && self.leases.expiry.deadline() <= self.now {
            let revoked = self.pending_revocations();
            // Delay retries by one heartbeat interval, because an immediate retry would be blocked for the same reason.
            let retry = self.now + self.config.raft.heartbeat;
            let expired = self.leases.expiry.take_expired(self.now, LEASES_PER_PROPOSAL);
            let (postponed, expired): (Vec<_>, Vec<_>) = expired.into_iter().partition(|id| revoked.contains(id));
            reach!(ExpiryBehindRevocation if !postponed.is_empty());
            self.leases.expiry.retry_expired(&postponed, retry);
            if !expired.is_empty() && !self.propose_here(Command::LeaseExpire(expired.clone()), out) {
                self.leases.expiry.retry_expired(&expired, retry);
            }
            let checkpoints = self.leases.expiry.take_checkpoints(self.now, LEASES_PER_PROPOSAL);
            let (skipped, checkpoints): (Vec<_>, Vec<_>) =
                checkpoints.into_iter().partition(|(id, _)| revoked.contains(id));
            self.leases.expiry.checkpoints_refused(&skipped);
            if !checkpoints.is_empty() && !self.propose_here(Command::LeaseCheckpoint(checkpoints.clone()), out) {
                self.leases.expiry.checkpoints_refused(&checkpoints);
            }
        }
        if !self.leads() {
            let revoking = core::mem::take(&mut self.leases.revoking);
            let clearing = core::mem::take(&mut self.leases.clearing);
            for (id, requester) in each(revoking).chain(each(clearing)) {
                self.decline(requester, LeaderRequest::KeepAlive(id), out);
            }
        }
    }

    /// Returns the leases that clients revoke in commands that are appended or queued, but not yet applied.
    ///
    /// These commands precede anything that the leader proposes now. A client could grant the same lease ID again in
    /// between, so an expiry or checkpoint for the old lease could hit the new lease.
    fn pending_revocations(&mut self) -> BTreeSet<LeaseId> {
        let Leases { revocations, searched, .. } = &mut self.leases;
        revocations.retain(|_, index| *index > self.applied);
        *searched = self.applied.max(*searched);
        while let Some(entry) = self.raft.entry(searched.next()) {
            *searched = entry.index;
            if let Payload::Command(command) = &entry.payload {
                revocations.extend(revoked_by(command).map(|id| (id, entry.index)));
            }
        }
        revocations.keys().copied().chain(self.proposals.held_commands().filter_map(revoked_by)).collect()
    }
}

/// Returns the lease that an encoded command revokes, or `None` for any other command.
fn revoked_by(command: &Blob) -> Option<LeaseId> {
    match codec::decode(command.0.clone()) {
        Ok(Envelope { command: Command::LeaseRevoke(id), .. }) => Some(id),
        _ => None,
    }
}

fn add(keep_alives: &mut KeepAlives, id: LeaseId, requester: Requester) {
    keep_alives.entry(id).or_default().insert(requester);
}

fn each(keep_alives: KeepAlives) -> impl Iterator<Item = (LeaseId, Requester)> {
    keep_alives.into_iter().flat_map(|(id, requesters)| requesters.into_iter().map(move |requester| (id, requester)))
}
