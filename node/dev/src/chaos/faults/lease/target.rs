//! Chooses the lease that `lease-expiry` takes.
//!
//! The traffic shows which locks exist, and which connections use which leases. The relay holds a request for a moment,
//! while the fault asks the cluster who the holder is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_member::rpc::Rpc;
use tokio::time::{Instant, timeout, timeout_at};

use super::{FaultError, Injection, NATURAL_TTL_MAX, TTL_MAX};
use crate::chaos::admin::{Holder, Lease};
use crate::chaos::hits::Counter;
use crate::chaos::relay::Held;
use crate::chaos::request::{Intent, Lock, Request};
use crate::chaos::traffic::{AIM_TIMEOUT, RECENT_MAX};

/// How long a step insists on a lock holder's work, or on a renewal, before it accepts either.
const PREFERENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a step waits for a suitable request, before it takes the lease of an idle session.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for which a request is held while the cluster is asked about it.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The least time between two inspections of the locks, which grows during a search so that clients are not slowed down.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(20);
/// A renewal that has queued for this long is let through. Otherwise slow inspections could build an endless backlog.
const QUEUED_MAX: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct Target {
    pub(super) lease: Lease,
    /// The lock that the lease holds.
    pub(super) lock: Option<Lock>,
    /// Whether the client is working under the lock right now.
    pub(super) is_working: bool,
}

/// What a random fault has learned while it waits for its target.
#[derive(Default)]
struct Search {
    /// How often each lease's renewal was let through.
    passed: BTreeMap<i64, usize>,
    /// The leases whose TTL is too long.
    too_long: BTreeSet<i64>,
    /// The revision at which the last observed holder has claimed each lock.
    tenures: BTreeMap<Lock, i64>,
}

impl Injection<'_> {
    /// Waits until a client relies on a lease. Returns the lease, and the request to hold unless the client is idle.
    /// With `needs_work`, only the work under a lock counts.
    pub(super) async fn find_target(&self, needs_work: bool) -> (Target, Option<Held>) {
        let may_revoke = self.may_revoke();
        let is_relevant = move |it: &Request| {
            matches!(it.intent, Intent::Renew(_) | Intent::Claim(..) | Intent::Write(_) | Intent::Unlock)
                || (may_revoke && it.reads_one_key())
        };
        let mut trap = self.relay.hold(&Counter::default(), is_relevant);
        let (mut search, mut began, mut next_inspection) = (Search::default(), Instant::now(), Instant::now());
        let mut idle_at = Instant::now() + IDLE_TIMEOUT;
        loop {
            let Ok(held) = timeout_at(idle_at, trap.next()).await else {
                let may_find_work = self.relay.traffic().has(Request::is_write) && began.elapsed() < PREFERENCE_TIMEOUT;
                let has_locks = !self.relay.traffic().locks(|_| true).is_empty();
                if !(needs_work || (has_locks && may_find_work))
                    && let Ok(Ok(Some(target))) = timeout(INSPECTION_TIMEOUT, self.choose_session()).await
                    && self.accepts(target.lease)
                {
                    return (target, None);
                }
                idle_at = Instant::now() + IDLE_TIMEOUT;
                continue;
            };
            if self.injector.are_leases_too_long() {
                self.explain(&FaultError::NoLease(self.injector.ttl_max()).to_string());
                continue;
            }
            let expects_work = self.injector.expects_locked_work();
            // Another fault would keep the lock's next holder from working.
            let must_wait = expects_work && !self.injector.has_room_for(self.handle) && self.relay.is_obstructed();
            if !expects_work || must_wait {
                began = Instant::now();
            }
            let (waited, is_renewal) = (began.elapsed(), matches!(held.request.intent, Intent::Renew(_)));
            let has_writes = self.relay.traffic().has(Request::is_write);
            let has_renewals = self.relay.traffic().has(|it| matches!(it.intent, Intent::Renew(_)));
            let insists = expects_work && has_renewals && waited < PREFERENCE_TIMEOUT;
            let wants_outside_work = may_revoke && (!has_writes || waited >= PREFERENCE_TIMEOUT);
            let is_check = wants_outside_work && self.relay.traffic().checks_lock(&held.request);
            let awaits_check = waited < PREFERENCE_TIMEOUT && self.relay.traffic().has_lock_checks();
            let is_due = Instant::now() >= next_inspection || (is_check && !held.leases().is_empty());
            let wants_work = expects_work && (needs_work || self.step.prefers_lock || !insists) && is_due;
            let is_wanted = if is_renewal { !needs_work && held.arrived.elapsed() < QUEUED_MAX } else { wants_work };
            if !is_wanted || must_wait {
                continue;
            }
            let inspection = async {
                let target = match held.request.intent {
                    Intent::Renew(id) => self.inspect_renewal(id, insists && self.step.prefers_lock, &mut search).await,
                    Intent::Write(_) | Intent::Unlock if self.prefers(&held.request, waited) => {
                        self.inspect_work(&held, waited).await
                    }
                    Intent::Claim(ref claimed, rival) if wants_outside_work && !awaits_check => {
                        self.inspect_claim(claimed, rival, &mut search).await
                    }
                    _ if is_check => self.inspect_work(&held, Duration::ZERO).await,
                    _ => return None,
                };
                if !is_renewal {
                    next_inspection = Instant::now() + (waited / 20).clamp(INSPECTION_INTERVAL, AIM_TIMEOUT);
                }
                target.inspect_err(|error| self.explain(&error.to_string())).ok()?
            };
            let found = timeout(INSPECTION_TIMEOUT, inspection).await;
            match found {
                Ok(Some(target)) if self.accepts(target.lease) => return (target, Some(held)),
                Ok(_) => {}
                // Release the requests that have queued up.
                Err(_) => {
                    self.explain("the cluster did not report the state of a lease in time");
                    trap = self.relay.hold(&Counter::default(), is_relevant);
                }
            }
        }
    }

    /// Returns whether to hold `write`. New kinds go first, so that a heartbeat does not shield the other writes.
    fn prefers(&self, write: &Request, waited: Duration) -> bool {
        let traffic = self.relay.traffic();
        match write.intent {
            // A revocation can hit the work before the unlock, even if that work is outside the cluster.
            Intent::Unlock if self.may_revoke() && self.step.prefers_lock => false,
            Intent::Unlock => !traffic.has_new_writes() || waited >= PREFERENCE_TIMEOUT,
            _ if traffic.is_new_write(write) || waited >= IDLE_TIMEOUT => true,
            _ => !traffic.has_new_writes() && (waited >= AIM_TIMEOUT || !traffic.has_new_unlocks()),
        }
    }

    /// Returns the holder of a lock as the target, if `call` seems to be its work.
    async fn inspect_work(&self, call: &Held, waited: Duration) -> Result<Option<Target>, FaultError> {
        // A client may write on a connection on which it has never named its lease, or from a child process.
        let leases = call.leases();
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
        if lease.ttl() > self.injector.ttl_max() {
            search.too_long.insert(id);
            return Err(FaultError::NoLease(self.injector.ttl_max()));
        }
        // Clients renew a new lease before they use it. A long lease that is due will not be renewed again soon.
        let is_due = lease.granted_ttl - lease.remaining_ttl > 2;
        if awaits_work && !is_due {
            return Ok(None);
        }
        let passed = *search.passed.entry(id).and_modify(|count| *count += 1).or_default();
        // If clients open a session for each task, a new lease will probably be revoked before it can expire.
        let is_new = passed == 0 && lease.granted_ttl - lease.remaining_ttl <= 1;
        if is_new && !self.may_revoke() && self.relay.traffic().has(|it| it.rpc == Rpc::LeaseRevoke) {
            return Ok(None);
        }
        let locks = self.relay.traffic().locks(|claimant| claimant == id);
        let is_claimant = !locks.is_empty();
        if let Some(holder) = self.holders(locks).await?.into_iter().find(|holder| holder.lease.id == id) {
            return Ok(Some(Target::of(holder, false)));
        }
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
                let lease = admin.lease(id).await?.filter(|lease| lease.has_keys && self.accepts(*lease));
                targets.extend(lease.map(|lease| Target { lease, lock: None, is_working: false }));
            }
        }
        Ok(self.step.choose(&targets).cloned())
    }

    /// Chooses a lease without waiting. It prefers a lock's holder, then renewed leases, and then leases with keys.
    pub(super) async fn choose_target(&self) -> Result<Target, FaultError> {
        let (admin, target) = (self.admin().await?, |lease| Target { lease, lock: None, is_working: false });
        if let Some(id) = self.step.lease {
            return admin.lease(id).await?.map(target).ok_or(FaultError::UnknownLease(id));
        }
        let locks = self.relay.traffic().locks(|_| true);
        if let Some(holder) = self.holders(locks).await?.into_iter().find(|it| !self.is_taken(it.lease.id)) {
            return Ok(Target::of(holder, false));
        }
        let (all, mut error) = (admin.lease_ids().await?, FaultError::NoLease(TTL_MAX));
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

    /// Returns whether a random fault can take `lease` now. Only one long lease is stalled at a time.
    fn accepts(&self, lease: Lease) -> bool {
        lease.ttl() <= self.injector.ttl_max()
            && (!self.injector.is_overlap_strict() || self.injector.has_room_for(self.handle))
            && !self.relay.traffic().is_abandoned(lease.id)
            && !(self.is_taken(lease.id) || (self.is_long(lease) && self.injector.awaits_long_lease()))
    }

    /// Returns whether another fault is stalling the renewals of this lease.
    fn is_taken(&self, id: i64) -> bool {
        !self.injector.select(|fault| fault.is_active() && fault.progress.borrow().lease == Some(id)).is_empty()
    }
}

impl Target {
    fn of(holder: Holder, is_working: bool) -> Self {
        Self { lease: holder.lease, lock: Some(holder.lock), is_working }
    }
}
