//! How the leader answers keep-alives without waiting for the applier. (etcd: LeaseKeepAlive)
//!
//! A keep-alive passes these steps:
//!
//! 1. If it arrives before its lease has expired, it *holds* the lease. A held lease does not expire. Its timer
//!    restarts when the keep-alive is answered or times out, so the time spent waiting never counts against the TTL.
//! 2. A quorum confirms this member's leadership, which yields a read index (`read.rs`). Every grant, revocation or
//!    expiry that any client could have observed before the keep-alive arrived is at or below that index.
//! 3. If an unapplied entry up to the read index can change the lease, the keep-alive waits until that entry is
//!    applied, because only the store knows whether the entry succeeds. Otherwise the lease is the same in the applied
//!    state as at the read index, so the applied state decides the answer, however old it is.
//! 4. If the lease has a checkpoint, the keep-alive waits until an entry that clears the checkpoint is *committed*.
//!    Otherwise the next leader could resume from the checkpoint and expire the lease early. The entry need not be
//!    applied, because it cannot fail, and the next leader applies it before it starts its timers.
//!
//! A new leader follows the same steps before its timers run. They later start with the full TTL for each lease that it
//! has renewed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::io::Output;
use super::leader_request::Requester;
use super::lease::LEASES_PER_PROPOSAL;
use super::lease_expiry::Renewal;
use super::lease_log::Intent;
use super::{LeaderReply, LeaderRequest, Replica};
use crate::command::Command;
use crate::knob::Knob;
use crate::{Instant, LeaseId, LogIndex, Ttl};

/// The requesters that wait for a keep-alive response, keyed by lease.
type Waiters = BTreeMap<LeaseId, BTreeSet<Requester>>;

/// The keep-alives that this leader has not answered yet.
#[derive(Clone, Debug, Default)]
pub(super) struct KeepAlives {
    /// The lease that each keep-alive holds.
    holds: BTreeMap<Requester, LeaseId>,
    /// The number of keep-alives that hold each lease.
    held: BTreeMap<LeaseId, usize>,
    /// Confirmed keep-alives, keyed by the index that must be applied before they are processed.
    confirmed: BTreeMap<LogIndex, Waiters>,
    /// Keep-alives for leases that have expired but are not yet revoked. They are answered once the revocation is
    /// applied. (etcd)
    revoking: Waiters,
    /// Keep-alives whose checkpoint clearing has not been proposed yet.
    to_clear: Waiters,
    /// The time before which no clearing is proposed, because Raft rejected the previous proposal.
    blocked_until: Instant,
    /// Keep-alives whose checkpoint is being cleared, keyed by the index that must be committed.
    clearing: BTreeMap<LogIndex, Waiters>,
}

crate::at_rest! {
    KeepAlives {
        temporary: holds, held, confirmed, revoking, to_clear, clearing;
        lasting: blocked_until;
    }
}

impl KeepAlives {
    /// Returns whether a keep-alive that arrived in time is waiting for lease `id`.
    pub(super) fn is_held(&self, id: LeaseId) -> bool {
        self.held.contains_key(&id)
    }

    pub(super) fn deadline(&self, applied: LogIndex) -> Instant {
        if self.confirmed.first_key_value().is_some_and(|(index, _)| *index <= applied) {
            return Instant(0);
        }
        if self.to_clear.is_empty() { Instant::FAR } else { self.blocked_until }
    }

    fn hold(&mut self, requester: Requester, id: LeaseId) {
        // Another member repeats its request until it gets a reply.
        self.release(requester);
        self.holds.insert(requester, id);
        *self.held.entry(id).or_default() += 1;
    }

    /// Ends the hold of `requester`, and returns the lease that it held.
    fn release(&mut self, requester: Requester) -> Option<LeaseId> {
        let id = self.holds.remove(&requester)?;
        let count = self.held.get_mut(&id).expect("every hold is counted");
        *count -= 1;
        if *count == 0 {
            self.held.remove(&id);
        }
        Some(id)
    }
}

impl Replica {
    /// Makes a keep-alive that has just reached this leader hold its lease, unless the lease has already expired.
    pub(super) fn keep_alive_arrived(&mut self, requester: Requester, id: LeaseId) {
        let Some(leading) = &mut self.leading else { return };
        if leading.keep_alives.is_held(id) || !self.leases.expiry.is_expired(self.now, id) {
            leading.keep_alives.hold(requester, id);
        }
    }

    /// Queues a keep-alive for [`Self::run_keep_alives`], after a quorum has confirmed this member's leadership with
    /// `read_index`.
    pub(super) fn keep_alive_confirmed(
        &mut self,
        requester: Requester,
        id: LeaseId,
        read_index: LogIndex,
        out: &mut Vec<Output>,
    ) {
        let is_diverged = self.is_diverged();
        let is_paused = self.restores().is_paused();
        let Some(leading) = &mut self.leading else {
            return self.decline(requester, LeaderRequest::KeepAlive(id), out);
        };
        // The timers say nothing about the leases if the state is lost or diverged, or if a snapshot is about to
        // replace it. Any unapplied entry may end a pause.
        let needed = if is_diverged || is_paused || self.applied < self.raft.log_start() {
            read_index
        } else {
            leading.lease_log.update(&self.raft, self.applied);
            let exists = self.leases.expiry.granted_ttl(id).is_some();
            leading.lease_log.last_change(id, exists, read_index).unwrap_or(self.applied)
        };
        add(leading.keep_alives.confirmed.entry(needed).or_default(), id, requester);
    }

    /// Processes the keep-alives whose wait for a quorum, an applied entry or a committed entry is over.
    pub(super) fn run_keep_alives(&mut self, out: &mut Vec<Output>) {
        while let Some(leading) = &mut self.leading
            && let Some(waiters) = pop_through(&mut leading.keep_alives.confirmed, self.applied)
        {
            leading.lease_log.update(&self.raft, self.applied);
            for (id, requester) in each(waiters) {
                self.renew(requester, id, out);
            }
        }
        self.clear_checkpoints(out);
        while let Some(leading) = &mut self.leading
            && let Some(waiters) = pop_through(&mut leading.keep_alives.clearing, self.raft.status().commit)
        {
            for (id, requester) in each(waiters) {
                self.finish_keep_alive(requester, self.leases.expiry.granted_ttl(id), out);
            }
        }
    }

    /// Renews a lease. The reply is sent only once the renewal would survive a leader change.
    fn renew(&mut self, requester: Requester, id: LeaseId, out: &mut Vec<Output>) {
        if matches!(requester, Requester::Client(client) if !self.waiting.contains(client)) {
            return;
        }
        if self.restores().is_paused() {
            self.release_lease(requester);
            return self.reply(requester, LeaderReply::Paused, out);
        }
        let Some(leading) = &mut self.leading else { return };
        let (expiry, keep_alives) = (&mut self.leases.expiry, &mut leading.keep_alives);
        let renewal = if keep_alives.is_held(id) { expiry.extend(self.now, id) } else { expiry.renew(self.now, id) };
        let ttl = match renewal {
            Renewal::Renewed { ttl, clear_checkpoint } => match leading.lease_log.last_checkpoint(id) {
                None if !clear_checkpoint => Some(ttl),
                Some((index, Intent::ClearCheckpoint)) => {
                    return add(keep_alives.clearing.entry(index).or_default(), id, requester);
                }
                _ => return add(&mut keep_alives.to_clear, id, requester),
            },
            Renewal::Expired => return add(&mut keep_alives.revoking, id, requester),
            // The keep-alive holds no lease, because it dates from an earlier term or a duplicate was answered.
            Renewal::NotLeading => return self.decline(requester, LeaderRequest::KeepAlive(id), out),
            Renewal::Unknown => None,
        };
        keep_alives.release(requester);
        self.reply(requester, LeaderReply::KeptAlive(ttl), out);
    }

    /// Answers a keep-alive that had to wait after its renewal.
    fn finish_keep_alive(&mut self, requester: Requester, ttl: Option<Ttl>, out: &mut Vec<Output>) {
        self.release_lease(requester);
        self.reply(requester, LeaderReply::KeptAlive(ttl), out);
    }

    /// Restarts the timer of the lease that `requester` holds, if any, and ends the hold.
    pub(super) fn release_lease(&mut self, requester: Requester) {
        if let Some(id) = self.keep_alives().and_then(|it| it.release(requester)) {
            self.leases.expiry.extend(self.now, id);
        }
    }

    /// Proposes to clear the checkpoints of renewed leases.
    fn clear_checkpoints(&mut self, out: &mut Vec<Output>) {
        let now = self.now;
        while let Some(KeepAlives { to_clear, blocked_until, .. }) = self.keep_alives()
            && !to_clear.is_empty()
            && now >= *blocked_until
        {
            reach!(CheckpointCleared);
            let ids = Vec::from_iter(to_clear.keys().take(Knob::LeasesPerProposal.or(LEASES_PER_PROPOSAL)).copied());
            let is_proposed =
                self.propose_here(Command::LeaseCheckpoint(ids.iter().map(|&id| (id, None)).collect()), out);
            let (last, retry) = (self.raft.status().last, now + self.config.raft.heartbeat);
            let Some(KeepAlives { to_clear, clearing, blocked_until, .. }) = self.keep_alives() else { return };
            if is_proposed {
                let renewed = ids.iter().filter_map(|id| to_clear.remove_entry(id));
                clearing.entry(last).or_default().extend(renewed);
            } else {
                // Raft rejects proposals during a leadership transfer, which can last for an election timeout.
                *blocked_until = retry;
            }
        }
    }

    fn keep_alives(&mut self) -> Option<&mut KeepAlives> {
        self.leading.as_mut().map(|leading| &mut leading.keep_alives)
    }

    /// Answers the keep-alives that waited for the revocation of the expired lease `id`.
    pub(super) fn lease_revoked(&mut self, id: LeaseId, out: &mut Vec<Output>) {
        for requester in self.keep_alives().and_then(|it| it.revoking.remove(&id)).unwrap_or_default() {
            self.finish_keep_alive(requester, None, out);
        }
    }

    /// Processes the keep-alives for the expired lease `id` again, because the store has refused to revoke it, or has
    /// restored it.
    pub(super) fn expiry_refused(&mut self, id: LeaseId) {
        for requester in self.keep_alives().and_then(|it| it.revoking.remove(&id)).unwrap_or_default() {
            self.confirm_leader_request(requester, LeaderRequest::KeepAlive(id));
        }
    }

    /// Processes all keep-alives for expired leases again, because no lease is revoked during a pause.
    pub(super) fn retry_revoking_keep_alives(&mut self) {
        while let Some(id) = self.keep_alives().and_then(|it| it.revoking.keys().next().copied()) {
            self.expiry_refused(id);
        }
    }

    /// Declines all confirmed keep-alives, because this member is no longer the leader.
    pub(super) fn decline_keep_alives(&mut self, keep_alives: KeepAlives, out: &mut Vec<Output>) {
        let KeepAlives { confirmed, revoking, to_clear, clearing, .. } = keep_alives;
        let waiters = confirmed.into_values().chain(clearing.into_values()).chain([revoking, to_clear]);
        for (id, requester) in waiters.flat_map(each) {
            self.decline(requester, LeaderRequest::KeepAlive(id), out);
        }
    }
}

fn add(waiters: &mut Waiters, id: LeaseId, requester: Requester) {
    waiters.entry(id).or_default().insert(requester);
}

fn each(waiters: Waiters) -> impl Iterator<Item = (LeaseId, Requester)> {
    waiters.into_iter().flat_map(|(id, requesters)| requesters.into_iter().map(move |requester| (id, requester)))
}

/// Removes and returns the waiters with the lowest index, if that index is at most `through`.
fn pop_through(by_index: &mut BTreeMap<LogIndex, Waiters>, through: LogIndex) -> Option<Waiters> {
    by_index.first_entry().filter(|first| *first.key() <= through).map(|first| first.remove())
}
