//! `lease-expiry`: takes a lease from its client, at a moment when the client relies on it.
//!
//! The traffic shows which locks exist, and which connections use which leases. The relay holds a request for a moment,
//! while the fault asks the cluster who the holder is.
//!
//! A random fault revokes a lease, as an operator can, if waiting for its TTL would outlast the test or the holder's work.
//! The relay then repeats the client's renewal, so that the client learns of the loss as promptly as after an expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{FaultError, Injection, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::chaos::admin::{Holder, Lease};
use crate::chaos::hits::Counter;
use crate::chaos::lock;
use crate::chaos::relay::Held;
use crate::chaos::request::{Intent, Lock, Request};
use crate::chaos::traffic::{AIM_TIMEOUT, RECENT_MAX};

/// The longest TTL that the fault chooses. It is the default of a session in etcd's Go client.
pub(super) const TTL_MAX: Duration = Duration::from_secs(60);
/// The longest TTL that a random fault waits for, unless `--no-revoke` was given.
pub(super) const NATURAL_TTL_MAX: Duration = Duration::from_secs(5);
/// The time after a lease's TTL that the leader has to expire it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(3);
/// How long a step insists on a lock holder's work, or on a renewal, before it accepts either.
const PREFERENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a step waits for a suitable request, before it takes the lease of an idle session.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for which a request is held while the cluster is asked about it.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The least time between two inspections of the locks, which grows during a search so that clients are not slowed down.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(20);
/// A renewal that has queued for this long is let through. Otherwise slow inspections could build an endless backlog.
const QUEUED_MAX: Duration = Duration::from_millis(200);
/// How long a held write waits for the lock's next holder to write.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a held write must have left after the TTL, so that the lease can expire and the next holder can write.
const HANDOVER_TIME: Duration = Duration::from_secs(1);
/// The number of holders that can lose their lock in one random fault.
const STRIKES_MAX: usize = 3;

const GONE: &str = "The lease is gone.";

#[derive(Clone)]
struct Target {
    lease: Lease,
    /// The lock that the lease holds.
    lock: Option<Lock>,
    /// Whether the client is working under the lock right now.
    is_working: bool,
}

/// What a random fault has learned while it waits for its target.
#[derive(Default)]
struct Search {
    /// How often each lease's renewal was let through.
    passed: BTreeMap<i64, usize>,
    /// The leases whose TTL exceeds [`TTL_MAX`].
    too_long: BTreeSet<i64>,
    /// The revision at which the last observed holder has claimed each lock.
    tenures: BTreeMap<Lock, i64>,
}

impl Injection<'_> {
    pub(super) async fn expire_lease(&self) -> Result<(), FaultError> {
        lock(&self.handle.hits).has_had_effect = Some(false);
        if !self.handle.is_random {
            return self.take_lease(self.handle.unless_stopped(self.choose_target()).await??, None).await;
        }
        let reason = "no client renewed a lease or worked under a lock";
        let (mut target, mut held) = self.await_target(reason, self.find_target(false)).await?;
        for strikes in 1.. {
            let had_lock = target.lock.is_some();
            let was_claim = held.as_ref().is_some_and(|it| matches!(it.request.intent, Intent::Claim(..)));
            self.take_lease(target, held).await?;
            // The next fault would hide how the clients react.
            self.last().await;
            // The relay cannot tell which writes need the lock, or when the holder works outside the cluster.
            let may_have_missed = was_claim || (had_lock && self.relay.traffic().has_new_writes(self.step.fault));
            if !may_have_missed || strikes == STRIKES_MAX {
                break;
            }
            match self.handle.unless_stopped(timeout(self.step.limit.min(IDLE_TIMEOUT), self.find_target(true))).await {
                Ok(Ok(next)) => (target, held) = next,
                _ => break,
            }
        }
        Ok(())
    }

    /// Holds the renewals of the target and the request `held` until the lease is gone.
    async fn take_lease(&self, target: Target, held: Option<Held>) -> Result<(), FaultError> {
        let Target { lease, lock: held_lock, is_working } = target;
        self.handle.progress.send_modify(|progress| progress.lease = Some(lease.id));
        let renews = move |it: &Request| matches!(it.intent, Intent::Renew(id) if id.is_none_or(|id| id == lease.id));
        let _renewals = self.relay.hold(&self.handle.hits, renews);
        held.iter().for_each(|held| held.hit(&self.handle.hits));
        let role = held_lock.as_ref().map(|it| format!(" It holds {}.", it.describe())).unwrap_or_default();
        self.record(&format!("Stalled the renewals of lease {:016x} (TTL {}s).{role}", lease.id, lease.granted_ttl));
        let write = held.as_ref().filter(|held| held.request.is_write());
        if let Some(Held { request: write, .. }) = write {
            self.relay.traffic().record_strike(self.step.fault, write);
            self.record(&format!("Held a {} that was sent under that lock.", write.describe()));
        }

        self.explain("the lease was not lost while a client renewed it");
        let can_wait = write.map_or(!is_working, |write| write.time_left() >= lease.ttl() + HANDOVER_TIME);
        let is_early = self.may_revoke() && (!can_wait || lease.ttl() > NATURAL_TTL_MAX);
        if is_early && !held.as_ref().is_some_and(|held| renews(&held.request)) {
            self.relay.repeat_renewal(lease.id);
        }
        let event = self.handle.unless_stopped(self.until_gone(lease, is_early)).await??;
        if event != GONE {
            lock(&self.handle.hits).has_had_effect = None;
        }
        self.record(event);
        match write.zip(held_lock) {
            Some((write, held_lock)) => _ = self.handle.unless_stopped(self.until_succeeded(write, &held_lock)).await,
            // The client's own timer has not run out, so only the reply to its renewal can tell it of the loss.
            None if is_early => {}
            None => self.last().await,
        }
        self.record("Delivered the delayed data.");
        // The write goes first, because a client may cancel it when a renewal reports the loss.
        if write.is_some() {
            drop(held);
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn may_revoke(&self) -> bool {
        self.handle.is_random && self.injector.plan.as_ref().is_some_and(|plan| plan.may_revoke)
    }

    /// Waits until a client relies on a lease. Returns the lease, and the request to hold unless the client is idle.
    /// With `needs_work`, only the work under a lock counts.
    async fn find_target(&self, needs_work: bool) -> (Target, Option<Held>) {
        let is_relevant = |it: &Request| matches!(it.intent, Intent::Renew(_) | Intent::Claim(..) | Intent::Write(_));
        let (mut trap, is_preferred) =
            (self.relay.hold(&Counter::default(), is_relevant), self.preferred_writes(IDLE_TIMEOUT));
        let (mut search, mut began, mut next_inspection) = (Search::default(), Instant::now(), Instant::now());
        let mut idle_at = Instant::now() + IDLE_TIMEOUT;
        loop {
            let Ok(held) = timeout_at(idle_at, trap.next()).await else {
                if !needs_work && let Ok(Ok(Some(target))) = timeout(INSPECTION_TIMEOUT, self.choose_session()).await {
                    return (target, None);
                }
                idle_at = Instant::now() + IDLE_TIMEOUT;
                continue;
            };
            let has_locks = !self.relay.traffic().locks(|_| true).is_empty();
            if !has_locks {
                began = Instant::now();
            }
            let (waited, is_renewal) = (began.elapsed(), matches!(held.request.intent, Intent::Renew(_)));
            let has_writes = self.relay.traffic().has(Request::is_write);
            let has_renewals = self.relay.traffic().has(|it| matches!(it.intent, Intent::Renew(_)));
            let insists = has_locks && has_renewals && waited < PREFERENCE_TIMEOUT;
            let wants_work =
                has_locks && (needs_work || self.step.prefers_lock || !insists) && Instant::now() >= next_inspection;
            let is_wanted = if is_renewal { !needs_work && held.arrived.elapsed() < QUEUED_MAX } else { wants_work };
            if !is_wanted {
                continue;
            }
            let inspection = async {
                let target = match held.request.intent {
                    Intent::Renew(id) => self.inspect_renewal(id, insists && self.step.prefers_lock, &mut search).await,
                    Intent::Write(_) if is_preferred(&held.request) => self.inspect_write(&held, waited).await,
                    Intent::Claim(ref claimed, rival)
                        if self.may_revoke() && (!has_writes || waited >= PREFERENCE_TIMEOUT) =>
                    {
                        self.inspect_claim(claimed, rival, &mut search).await
                    }
                    _ => return None,
                };
                if !is_renewal {
                    next_inspection = Instant::now() + (waited / 20).clamp(INSPECTION_INTERVAL, AIM_TIMEOUT);
                }
                target.inspect_err(|error| self.explain(&error.to_string())).ok()?
            };
            let found = timeout(INSPECTION_TIMEOUT, inspection).await;
            match found {
                Ok(Some(target)) if !self.is_taken(target.lease.id) => return (target, Some(held)),
                Ok(_) => {}
                // Release the requests that have queued up.
                Err(_) => {
                    self.explain("the cluster did not report the state of a lease in time");
                    trap = self.relay.hold(&Counter::default(), is_relevant);
                }
            }
        }
    }

    /// Returns the holder of a lock as the target, if `write` seems to be its work.
    async fn inspect_write(&self, write: &Held, waited: Duration) -> Result<Option<Target>, FaultError> {
        // A client may write on a connection on which it has never named its lease, or from a child process.
        let leases = write.leases();
        let may_own = |lease: i64| leases.contains(&lease) || waited >= AIM_TIMEOUT;
        let locks = self.relay.traffic().locks(may_own);
        Ok(self.holders(locks).await?.into_iter().find(|it| may_own(it.lease.id)).map(|it| Target::of(it, true)))
    }

    /// Returns the holder as the target, if it has just taken the lock over. This finds work outside the cluster, because
    /// the held claim of the lease `rival` then succeeds in the middle of that work.
    async fn inspect_claim(
        &self,
        claimed: &Lock,
        rival: i64,
        search: &mut Search,
    ) -> Result<Option<Target>, FaultError> {
        let Some(holder) = self.holders(vec![claimed.clone()]).await?.pop() else { return Ok(None) };
        let is_new = search.tenures.insert(claimed.clone(), holder.revision).is_some_and(|old| old != holder.revision);
        Ok((is_new && holder.lease.id != rival).then(|| Target::of(holder, true)))
    }

    /// Returns the renewed lease as the target, unless a better one is likely to come.
    async fn inspect_renewal(
        &self,
        id: Option<i64>,
        awaits_work: bool,
        search: &mut Search,
    ) -> Result<Option<Target>, FaultError> {
        let Some(id) = id else { return self.choose_target().await.map(Some) };
        if search.too_long.contains(&id) {
            return Ok(None);
        }
        let admin = self.admin().await?;
        let Some(lease) = admin.lease(id).await? else { return Ok(None) };
        if lease.ttl() > TTL_MAX {
            search.too_long.insert(id);
            return Err(FaultError::NoLease);
        }
        // Clients renew a new lease before they use it. A long lease that is due will not be renewed again soon.
        let is_due = lease.granted_ttl - lease.remaining_ttl > 2;
        if awaits_work && !is_due {
            return Ok(None);
        }
        let locks = self.relay.traffic().locks(|claimant| claimant == id);
        let is_claimant = !locks.is_empty();
        if let Some(holder) = self.holders(locks).await?.into_iter().find(|holder| holder.lease.id == id) {
            return Ok(Some(Target::of(holder, false)));
        }
        let passed = *search.passed.entry(id).and_modify(|count| *count += 1).or_default();
        let takes_waiter = !self.step.prefers_lock && lease.ttl() <= NATURAL_TTL_MAX;
        let is_chosen = (lease.has_keys && (!is_claimant || takes_waiter))
            || passed >= 2
            || (is_due && admin.lease_ids().await? == [id]);
        Ok(is_chosen.then_some(Target { lease, lock: None, is_working: false }))
    }

    /// Chooses a lease with keys that a client keeps alive, but may not renew soon. Go renews its default session every 20 s.
    async fn choose_session(&self) -> Result<Option<Target>, FaultError> {
        let mut sessions = self.relay.sessions();
        sessions.retain(|id| !self.is_taken(*id));
        let locks = self.relay.traffic().locks(|id| sessions.contains(&id));
        let holders = self.holders(locks).await?.into_iter().filter(|it| sessions.contains(&it.lease.id));
        let mut targets: Vec<Target> = holders.map(|it| Target::of(it, false)).collect();
        sessions.retain(|id| self.relay.traffic().locks(|claimant| claimant == *id).is_empty());
        if !sessions.is_empty() && (targets.is_empty() || !self.step.prefers_lock) {
            let admin = self.admin().await?;
            for id in sessions.into_iter().take(RECENT_MAX) {
                let lease = admin.lease(id).await?.filter(|lease| lease.has_keys && lease.ttl() <= TTL_MAX);
                targets.extend(lease.map(|lease| Target { lease, lock: None, is_working: false }));
            }
        }
        Ok(self.step.choose(&targets).cloned())
    }

    /// Chooses a lease without waiting. It prefers a lock's holder, then renewed leases, and then leases with keys.
    async fn choose_target(&self) -> Result<Target, FaultError> {
        let (admin, target) = (self.admin().await?, |lease| Target { lease, lock: None, is_working: false });
        if let Some(id) = self.step.lease {
            return admin.lease(id).await?.map(target).ok_or(FaultError::UnknownLease(id));
        }
        let locks = self.relay.traffic().locks(|_| true);
        if let Some(holder) = self.holders(locks).await?.into_iter().find(|it| !self.is_taken(it.lease.id)) {
            return Ok(Target::of(holder, false));
        }
        let (all, mut error) = (admin.lease_ids().await?, FaultError::NoLease);
        let mut renewed = self.relay.traffic().renewed_leases();
        renewed.retain(|id| all.contains(id));
        for ids in [renewed, all] {
            let mut leases = Vec::new();
            for &id in ids.iter().step_by(ids.len() / (RECENT_MAX + 1) + 1) {
                match self.is_taken(id) {
                    true => error = FaultError::NoOtherLease,
                    false => leases.extend(admin.lease(id).await?.filter(|lease| lease.ttl() <= TTL_MAX)),
                }
            }
            if leases.iter().any(|lease| lease.has_keys) {
                leases.retain(|lease| lease.has_keys);
            }
            if let Some(lease) = self.step.choose(&leases) {
                return Ok(target(*lease));
            }
        }
        Err(error)
    }

    /// Returns the current holders of `locks`, apart from those whose TTL exceeds [`TTL_MAX`].
    pub(super) async fn holders(&self, locks: Vec<Lock>) -> Result<Vec<Holder>, FaultError> {
        let mut holders = Vec::new();
        if !locks.is_empty() {
            let admin = self.admin().await?;
            for lock in locks {
                holders.extend(admin.holder(lock).await?.filter(|holder| holder.lease.ttl() <= TTL_MAX));
            }
        }
        Ok(holders)
    }

    /// Returns whether another fault is stalling the renewals of this lease.
    fn is_taken(&self, id: i64) -> bool {
        !self.injector.select(|fault| fault.is_active() && fault.progress.borrow().lease == Some(id)).is_empty()
    }

    /// Waits until `lease` is gone, and returns the event for the timeline. With `is_early`, the lease is revoked as soon
    /// as the fault has hit its client.
    ///
    /// Each election extends all leases, so the other faults could keep this one alive forever. It is therefore also
    /// revoked once no renewal has arrived for its whole TTL.
    pub(super) async fn until_gone(&self, mut lease: Lease, is_early: bool) -> Result<&'static str, FaultError> {
        let (began, due) = (Instant::now(), lease.ttl() + EXPIRY_MARGIN);
        while began.elapsed() < due + RECOVERY_TIMEOUT {
            // Another fault can make any of these calls fail.
            if let Ok(admin) = self.admin().await {
                loop {
                    if is_early && lock(&self.handle.hits).has_any() && admin.revoke(lease.id).await.is_ok() {
                        return Ok("Revoked the lease before its TTL, as an operator can.");
                    }
                    let Ok(current) = admin.lease(lease.id).await else { break };
                    match current {
                        None if lease.remaining_ttl <= 1 => return Ok("The lease has expired."),
                        None => return Ok(GONE),
                        Some(current) if began.elapsed() < due => lease = current,
                        Some(_) => match admin.revoke(lease.id).await {
                            Ok(()) => return Ok("Revoked the lease, because it has outlived its TTL."),
                            Err(_) => break,
                        },
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(FaultError::LeaseAlive)
    }

    /// Gives the next holder of the lock time to commit a write like the held one.
    async fn until_succeeded(&self, held: &Held, lost: &Lock) {
        let pattern = held.request.pattern();
        let similar = self.relay.next_commit(move |it| it.is_write() && it.pattern() == pattern);
        let limit = if self.relay.traffic().is_contended(lost) { SUCCESSOR_TIMEOUT } else { self.step.duration };
        if timeout(limit.min(self.step.limit).min(held.time_left()), similar).await.is_ok() {
            self.record("A similar write has committed in the meantime.");
        }
    }
}

impl Target {
    fn of(holder: Holder, is_working: bool) -> Self {
        Self { lease: holder.lease, lock: Some(holder.lock), is_working }
    }
}
