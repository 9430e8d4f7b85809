//! The rules for a leader's lease timers. (`docs/internals/requests.md`)

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::Entry;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::replica::{LeaderReply, LeaderRequest, PeerMessage, Replica};
use quorate_core::store::{LeaseChange, LeaseRecord};
use quorate_core::{BootId, Instant, LeaseId, LogIndex, Ttl, raft};

use super::{RaftStep, Step, leads};
use crate::oracles::rules::{Check, require};

/// The pause before an expiry that the store has refused is proposed again.
const REFUSED_RETRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
struct Lease {
    ttl: Ttl,
    checkpoint: Option<Ttl>,
    /// The lease must not expire before this time.
    earliest: Instant,
    /// Whether this leader has appended the lease's expiry.
    is_expiring: bool,
    /// The first index of the last proposal in which this leader has appended a revocation of the lease.
    revocation: LogIndex,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The leases in the applied state.
    leases: BTreeMap<LeaseId, Lease>,
    /// Whether the member leads, has applied an entry of its own term, and is not paused for a restore.
    is_timing: bool,
    /// When the member applied the latest pause.
    paused_at: Instant,
    /// The lease and the arrival time of each keep-alive at this leader, by the sender's boot ID and request ID.
    renewals: BTreeMap<(BootId, u64), (LeaseId, Instant)>,
    /// The time at which each pending read index was requested from Raft.
    reads: BTreeMap<u64, Instant>,
    /// A quorum has confirmed this member's leadership after this time.
    confirmed: Option<Instant>,
    /// The leases that this step has revoked.
    revoked: Vec<LeaseId>,
    /// The earliest timer when all timers were last checked, or zero if this step must check them.
    next_check: Instant,
}

fn span(ttl: Ttl) -> Duration {
    Duration::from_secs(ttl.0.try_into().unwrap_or(0))
}

impl Leases {
    pub(super) fn new(records: &[LeaseRecord]) -> Self {
        let lease =
            |it: &LeaseRecord| (it.lease.id, Lease { ttl: it.lease.ttl, checkpoint: it.remaining, ..Lease::default() });
        Self { leases: records.iter().map(lease).collect(), ..Self::default() }
    }

    pub(super) fn observe(&mut self, now: Instant, replica: &Replica, input: &Input) {
        match input {
            Input::Restored { leases, .. } => self.leases = Self::new(leases).leases,
            Input::Applied { applied, .. } => {
                applied.leases.iter().for_each(|change| self.observe_change(now, change));
                if applied.restores.state().is_paused() {
                    self.paused_at = if replica.restores().is_paused() { self.paused_at } else { now };
                    self.is_timing = false;
                    self.next_check = Instant(0);
                } else if !self.is_timing {
                    self.is_timing = leads(replica) && applied.term == replica.status().term;
                    for lease in self.leases.values_mut().take_while(|_| self.is_timing) {
                        lease.earliest = now + span(lease.checkpoint.unwrap_or(lease.ttl));
                        (lease.is_expiring, lease.revocation) = (false, LogIndex(0));
                    }
                    self.next_check = if leads(replica) { Instant(0) } else { self.next_check };
                }
            }
            Input::Requests(requests) => {
                for (id, request) in requests {
                    if let Request::KeepAlive(lease) = request {
                        self.observe_renewal(now, (replica.config().boot_id, id.0), *lease);
                    }
                }
            }
            Input::Receive {
                message: PeerMessage::LeaderRequest { request_id, boot_id, request: LeaderRequest::KeepAlive(lease) },
                ..
            } => {
                self.observe_renewal(now, (*boot_id, *request_id), *lease);
            }
            _ => {}
        }
    }

    fn observe_renewal(&mut self, now: Instant, request: (BootId, u64), id: LeaseId) {
        self.renewals.entry(request).or_insert((id, now));
    }

    fn observe_change(&mut self, now: Instant, change: &LeaseChange) {
        self.next_check = Instant(0);
        match *change {
            LeaseChange::Granted(it) => {
                _ = self.leases.insert(it.id, Lease { ttl: it.ttl, earliest: now + span(it.ttl), ..Lease::default() })
            }
            LeaseChange::Revoked(id) => self.revoked.extend(self.leases.remove(&id).map(|_| id)),
            LeaseChange::Checkpointed(id, left) => {
                _ = self.leases.entry(id).and_modify(|lease| lease.checkpoint = left)
            }
            LeaseChange::ExpiryRefused(id) => _ = self.leases.entry(id).and_modify(|lease| lease.is_expiring = false),
        }
    }

    pub(super) fn observe_raft(&mut self, step: &RaftStep<'_>) {
        if let raft::Input::ReadIndex { read } = *step.input {
            self.reads.insert(read, step.now);
        }
        for output in step.outputs {
            match output {
                raft::Output::ReadReady { read, .. } => self.confirmed = self.confirmed.max(self.reads.remove(read)),
                raft::Output::ReadLost { read } => _ = self.reads.remove(read),
                _ => {}
            }
        }
    }

    pub(super) fn check_proposal(&mut self, step: &RaftStep<'_>, command: &Command, applied: LogIndex) -> Check {
        let (now, is_appended) = (step.now, step.after.last > step.before.last);
        match command {
            Command::LeaseRevoke(id) if is_appended => {
                self.leases.entry(*id).and_modify(|lease| lease.revocation = step.before.last.next());
            }
            Command::LeaseExpire(ids) => {
                let mut unapplied = step.raft.entries_after(applied).filter(|entry| entry.index <= step.before.last);
                require(!unapplied.any(Entry::commits_restore), "no lease expires while a restore is in the log")?;
                self.next_check = Instant(0);
                for id in ids {
                    let lease = self.leases.get_mut(id).filter(|it| self.is_timing && !it.is_expiring);
                    let lease = lease
                        .ok_or("a leader appends one expiry per lease, after it has applied an entry of its term")?;
                    require(now >= lease.earliest, "a lease does not expire before its TTL has passed")?;
                    require(lease.revocation <= applied, "a lease does not expire while its revocation is in the log")?;
                    lease.is_expiring = is_appended;
                }
            }
            Command::LeaseCheckpoint(checkpoints) => {
                for (lease, left) in checkpoints.iter().filter_map(|(id, left)| self.leases.get(id).zip(*left)) {
                    require(
                        left <= lease.ttl && now + span(left) >= lease.earliest,
                        "a checkpoint has the remaining TTL, rounded up",
                    )?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        let Step { now, replica, .. } = *step;
        if !leads(replica) && std::mem::take(&mut self.is_timing) {
            self.next_check = Instant(0);
        }
        self.check_renewals(step)?;
        if now < self.next_check {
            return Ok(());
        }
        self.next_check = Instant::FAR;
        for (id, lease) in &self.leases {
            let timer = replica.lease_timer(*id);
            require(
                timer.is_some() == (self.is_timing && !lease.is_expiring),
                "a lease has a timer from the leader's first applied entry until its expiry is appended",
            )?;
            let Some(timer) = timer else { continue };
            let latest = now + (span(lease.ttl) + replica.config().raft.election_timeout).max(REFUSED_RETRY);
            require((lease.earliest..=latest).contains(&timer), "a lease's timer runs for its TTL")?;
            self.next_check = self.next_check.min(timer);
        }
        // A leader may spread many expiries over steps that follow at once. The `livelock` oracle limits their number.
        step.policies.expect(step.deadline <= self.next_check.max(now), "a leader wakes when a lease's timer ends");
        Ok(())
    }

    fn check_renewals(&mut self, step: &Step<'_>) -> Check {
        for output in step.outputs.iter().take(if self.renewals.is_empty() { 0 } else { usize::MAX }) {
            let (request, answer) = match output {
                Output::Respond { id, result } => (
                    (step.replica.config().boot_id, id.0),
                    if let Ok(Response::KeptAlive(ttl)) = result { Some(*ttl) } else { None },
                ),
                Output::Send { message: PeerMessage::LeaderReply { request_id, boot_id, reply }, .. } => (
                    (*boot_id, *request_id),
                    if let Some(LeaderReply::KeptAlive(ttl)) = reply { Some(*ttl) } else { None },
                ),
                _ => continue,
            };
            let (Some((id, arrived)), Some(ttl)) = (self.renewals.remove(&request), answer) else { continue };
            // A follower repeats its keep-alives, so a reply to it may belong to an earlier copy.
            let is_confirmed = self.confirmed >= Some(arrived) || matches!(output, Output::Send { .. });
            require(is_confirmed, "a quorum confirms the leader between a keep-alive and its reply")?;
            require(
                !step.replica.restores().is_paused() || arrived <= self.paused_at,
                "no lease is renewed in a pause",
            )?;
            if !self.revoked.contains(&id) {
                require(
                    ttl == self.leases.get(&id).map(|lease| lease.ttl),
                    "a keep-alive returns the TTL of a lease that exists",
                )?;
                self.leases
                    .entry(id)
                    .and_modify(|lease| lease.earliest = lease.earliest.max(arrived + span(lease.ttl)));
                self.next_check = Instant(0);
            }
        }
        self.revoked.clear();
        if !leads(step.replica) {
            self.renewals.clear();
        }
        Ok(())
    }
}
