//! Leases around their timers: what the leader proposes when they expire, and when it answers keep-alives.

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

/// Leases in one proposal of expiry or checkpoints.
const LEASES_PER_PROPOSAL: usize = 1000;

/// Who waits for the answer to a keep-alive, by lease.
type KeepAlives = BTreeMap<LeaseId, BTreeSet<Requester>>;

#[derive(Debug)]
pub(super) struct Leases {
    expiry: LeaseExpiry,
    /// Keep-alives of leases that have expired and are not revoked yet: answered once they are. (etcd)
    revoking: KeepAlives,
    /// Keep-alives of leases whose checkpoint is being cleared: answered once it is. If they were answered before, the
    /// next leader might start from the checkpoint and expire the lease early.
    clearing: KeepAlives,
    /// The same of this step, for which the clearing is not proposed yet; empty between steps.
    to_clear: KeepAlives,
    /// Leases that a client revokes by an entry of this leader's log, each with the last such entry.
    revocations: BTreeMap<LeaseId, LogIndex>,
    /// The log has been searched for them up to here.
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
    /// Renews a lease, and answers once the renewal outlives this leader. (etcd: LeaseKeepAlive)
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

    /// `None` unless this member leads. (etcd: LeaseTimeToLive)
    pub(super) fn time_to_live(&self, id: LeaseId) -> Option<LeaderReply> {
        let expiry = &self.leases.expiry;
        let left = expiry.granted_ttl(id).zip(expiry.remaining_ttl(self.now, id));
        expiry.is_leading().then_some(LeaderReply::TimeToLive { left, index: self.applied })
    }

    /// Proposes to clear the checkpoints of all leases that were renewed in this step.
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

    /// An applied entry changed a lease: answers the keep-alives that waited for that.
    pub(super) fn lease_changed(&mut self, change: &LeaseChange, out: &mut Vec<Output>) {
        self.leases.expiry.apply(self.now, change);
        let (requesters, ttl) = match change {
            LeaseChange::Granted(_) | LeaseChange::Checkpointed(_, Some(_)) => return,
            LeaseChange::ExpiryRefused(id) => {
                // The lease still exists, and can be renewed as before.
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

    /// Proposes what the timers say is due. If this member leads no more, it declines the keep-alives that wait.
    pub(super) fn run_leases(&mut self, out: &mut Vec<Output>) {
        if self.leads() && self.leases.expiry.deadline() <= self.now {
            let revoked = self.pending_revocations();
            // Not at once: whatever is in the way stays there for a while.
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

    /// The leases that clients revoke by commands which are not applied yet, and come before whatever this leader proposes
    /// now. Their IDs may be granted again in between, and the timers of the old lease must not end the new one.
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

/// The lease that an encoded command revokes.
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
