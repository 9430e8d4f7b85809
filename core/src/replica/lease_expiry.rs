//! Lease timers. Only the leader decides when a lease expires, using its own monotonic clock. (etcd: lessor)
//!
//! Every member keeps a table of leases that mirrors its applied state, but only the leader runs the timers. The store
//! alone determines which leases exist. `LeaseExpiry::take_expired` and `LeaseExpiry::take_checkpoints` only return
//! the leases for which the leader should propose a command. A `LeaseExpire` command revokes expired leases on all
//! members. A `LeaseCheckpoint` command records the remaining TTL of long leases.
//!
//! **Invariant:** a lease never expires before its TTL has elapsed on this member's clock, counted from its last grant
//! or renewal on this member, or from the time at which this member became the leader.
//!
//! A new leader starts each timer from the checkpointed remaining TTL, or from the full TTL if there is no checkpoint.
//! It adds one election timeout as a margin, because the previous leader may still be answering keep-alives that a quorum
//! confirmed before the election. The test `replica::lease_expiry::tests::agrees_with_the_model` checks these rules.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use crate::request::Lease;
use crate::store::{LeaseChange, LeaseRecord};
use crate::{Instant, LeaseId, Ttl};

/// The delay before an expiry is proposed again after the store refused to apply it. (etcd: 5 s + 2 election timeouts)
const REFUSED_RETRY: Duration = Duration::from_secs(5);

/// The settings of a [`LeaseExpiry`]. They are fixed while the member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The extra time that every lease gets when this member becomes the leader. Set it to one election timeout.
    pub grace: Duration,
    /// The interval at which each lease's remaining TTL is checkpointed. Only leases with a TTL longer than this
    /// interval are checkpointed. (etcd: 5 min)
    pub checkpoint_interval: Duration,
}

/// The result of a keep-alive. (etcd: LeaseKeepAlive)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed.
    Renewed {
        /// The granted TTL, which now counts down from the start again.
        ttl: Ttl,
        /// Whether the lease has an applied or proposed checkpoint. If so, propose `LeaseCheckpoint([(id, None)])` and
        /// respond to the client only once it is committed. Otherwise the next leader would resume from the
        /// checkpoint and expire the lease too early.
        clear_checkpoint: bool,
    },
    /// The lease has expired but is not yet revoked. Respond with TTL 0 once the revocation is applied.
    Expired,
    /// The lease does not exist. Respond with TTL 0.
    Unknown,
    /// This member is not running the lease timers. Forward the request to the leader.
    NotLeading,
}

/// A member's table of leases. While the member is the leader, the table also tracks when each lease expires.
#[derive(Clone, Debug)]
pub struct LeaseExpiry {
    config: Config,
    leases: BTreeMap<LeaseId, Timer>,
    is_leading: bool,
    /// The expiry time of each lease that [`LeaseExpiry::take_expired`] has not yet returned. It is empty unless this
    /// member is the leader.
    expiries: BTreeSet<(Instant, LeaseId)>,
    /// The next checkpoint time of each unexpired lease whose TTL is longer than the checkpoint interval. It is empty
    /// unless this member is the leader.
    checkpoints: BTreeSet<(Instant, LeaseId)>,
    /// The leases that this member has renewed as the leader before it started the timers.
    renewed_early: BTreeSet<LeaseId>,
}

crate::at_rest! {
    LeaseExpiry {
        temporary: renewed_early;
        parts: leases;
        lasting: config, is_leading, expiries, checkpoints;
    }
}

/// The timer state of one lease. The instants are valid only while this member is the leader.
#[derive(Clone, Debug)]
struct Timer {
    /// The granted TTL.
    ttl: Ttl,
    /// The remaining TTL according to the applied checkpoint, if there is one.
    checkpointed: Option<Ttl>,
    /// The number of checkpoints that [`LeaseExpiry::take_checkpoints`] has returned and that are not yet applied.
    checkpoints_pending: u32,
    /// The time at which the lease expires.
    expiry: Instant,
    /// The time at which the next checkpoint is due.
    checkpoint: Instant,
    /// Whether [`LeaseExpiry::take_expired`] has returned the lease, which means that its revocation is proposed.
    is_revoking: bool,
}

crate::at_rest! {
    Timer {
        temporary: checkpoints_pending, is_revoking;
        lasting: ttl, checkpointed, expiry, checkpoint;
    }
}

impl LeaseExpiry {
    /// Creates the table from the leases in the store. No timers run until [`LeaseExpiry::promote`] is called.
    #[must_use]
    pub fn new(config: Config, leases: impl IntoIterator<Item = LeaseRecord>) -> Self {
        let mut expiry = Self {
            config,
            leases: BTreeMap::new(),
            is_leading: false,
            expiries: BTreeSet::new(),
            checkpoints: BTreeSet::new(),
            renewed_early: BTreeSet::new(),
        };
        expiry.restore(leases);
        expiry
    }

    /// Replaces all leases after a snapshot was installed.
    ///
    /// # Panics
    /// If this member is the leader, because a leader never installs a snapshot.
    pub fn restore(&mut self, leases: impl IntoIterator<Item = LeaseRecord>) {
        assert!(!self.is_leading, "a leader's state is never replaced");
        let timer = |record: LeaseRecord| (record.lease.id, Timer::new(record.lease.ttl, record.remaining));
        self.leases = leases.into_iter().map(timer).collect();
    }

    /// Updates the table after an applied entry changed a lease.
    pub fn apply(&mut self, now: Instant, change: &LeaseChange) {
        match change {
            LeaseChange::Granted(lease) => {
                self.stop(lease.id);
                self.leases.insert(lease.id, Timer::new(lease.ttl, None));
                self.start(now, lease.id);
            }
            LeaseChange::Revoked(id) => {
                self.stop(*id);
                self.leases.remove(id);
            }
            LeaseChange::Checkpointed(id, remaining) => {
                if let Some(timer) = self.leases.get_mut(id) {
                    timer.checkpointed = *remaining;
                    timer.checkpoints_pending =
                        timer.checkpoints_pending.saturating_sub(u32::from(remaining.is_some()));
                }
            }
            LeaseChange::ExpiryRefused(id) => return self.retry_expired(&[*id], now + REFUSED_RETRY),
        }
        self.check();
    }

    /// Starts all timers. Does nothing if they are already running. (etcd: lessor.Promote)
    ///
    /// Call this only when the member is the leader *and has applied the first entry of its own term*. Only then does
    /// it know every lease that earlier leaders granted.
    pub fn promote(&mut self, now: Instant) {
        if self.is_leading {
            return;
        }
        self.is_leading = true;
        let (mut expiries, mut checkpoints) = (Vec::new(), Vec::new());
        let renewed = core::mem::take(&mut self.renewed_early);
        for (&id, timer) in &mut self.leases {
            reach!(LeaseResumed if timer.checkpointed.is_some());
            // The entry that clears the checkpoint of a renewed lease may not be applied yet.
            let remaining = if renewed.contains(&id) { timer.ttl } else { timer.checkpointed.unwrap_or(timer.ttl) };
            timer.expiry = now + self.config.grace + span(remaining);
            timer.is_revoking = false;
            timer.checkpoints_pending = 0;
            timer.checkpoint = now + self.config.checkpoint_interval;
            expiries.push((timer.expiry, id));
            if span(timer.ttl) > self.config.checkpoint_interval {
                checkpoints.push((timer.checkpoint, id));
            }
        }
        self.expiries = expiries.into_iter().collect();
        self.checkpoints = checkpoints.into_iter().collect();
        self.check();
    }

    /// Stops all timers, because this member is no longer the leader. (etcd: lessor.Demote)
    pub(crate) fn demote(&mut self) {
        self.is_leading = false;
        self.expiries.clear();
        self.checkpoints.clear();
        self.renewed_early.clear();
    }

    /// Stops the timers, if they run. [`promote`](Self::promote) then gives every lease its full TTL.
    pub(crate) fn suspend(&mut self) {
        if self.is_leading {
            self.demote();
            self.renewed_early.extend(self.leases.keys());
        }
    }

    /// Returns whether the timers are running.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.is_leading
    }

    /// Renews a lease for a client's keep-alive. It takes O(log n) time.
    pub fn renew(&mut self, now: Instant, id: LeaseId) -> Renewal {
        if !self.is_leading {
            return Renewal::NotLeading;
        }
        // An expired lease cannot be renewed, because its revocation may already be proposed and cannot be withdrawn.
        if self.is_expired(now, id) {
            reach!(RenewalTooLate);
            return Renewal::Expired;
        }
        self.extend(now, id)
    }

    /// Returns whether the timers are running, and lease `id` has expired but is not yet revoked.
    pub(super) fn is_expired(&self, now: Instant, id: LeaseId) -> bool {
        self.is_leading && self.leases.get(&id).is_some_and(|timer| timer.is_revoking || timer.expiry <= now)
    }

    /// Renews a lease for a keep-alive that reached this leader in time, even if the TTL has elapsed since then. The
    /// lease's expiry must not have been proposed. If the timers are not running yet, the lease gets its full TTL when
    /// they start.
    pub(super) fn extend(&mut self, now: Instant, id: LeaseId) -> Renewal {
        let Some(timer) = self.leases.get(&id) else {
            return Renewal::Unknown;
        };
        if self.is_leading {
            assert!(!timer.is_revoking, "lease {id} is renewed after its expiry was proposed");
        } else {
            self.renewed_early.insert(id);
        }
        let clear_checkpoint = timer.checkpointed.is_some() || timer.checkpoints_pending > 0;
        let renewed = Renewal::Renewed { ttl: timer.ttl, clear_checkpoint };
        self.stop(id);
        self.start(now, id);
        self.check();
        renewed
    }

    /// Returns when [`LeaseExpiry::take_expired`] will return lease `id`, or `None` if the lease is not queued.
    pub(super) fn timer(&self, id: LeaseId) -> Option<Instant> {
        self.leases.get(&id).map(|timer| timer.expiry).filter(|expiry| self.expiries.contains(&(*expiry, id)))
    }

    /// Returns the leases as the store should have them.
    pub(super) fn records(&self) -> impl ExactSizeIterator<Item = LeaseRecord> {
        let record = |(&id, timer): (&LeaseId, &Timer)| LeaseRecord {
            lease: Lease { id, ttl: timer.ttl },
            remaining: timer.checkpointed,
        };
        self.leases.iter().map(record)
    }

    /// Returns the lease's granted TTL, or `None` if the lease does not exist.
    #[must_use]
    pub fn granted_ttl(&self, id: LeaseId) -> Option<Ttl> {
        self.leases.get(&id).map(|timer| timer.ttl)
    }

    /// Returns the lease's remaining TTL, rounded down to whole seconds, or 0 if the lease has expired. Returns `None`
    /// if the lease does not exist or the timers are not running.
    #[must_use]
    pub fn remaining_ttl(&self, now: Instant, id: LeaseId) -> Option<Ttl> {
        let timer = self.leases.get(&id).filter(|_| self.is_leading)?;
        Some(Ttl(i64::try_from(timer.expiry.since(now).as_secs()).unwrap_or(i64::MAX)))
    }

    /// Returns up to `max` expired leases, earliest first. The caller should propose them as one `LeaseExpire` command.
    ///
    /// Each lease is returned only once while this member remains the leader, because the proposal stays in its log for
    /// at least that long. A second proposal would be unsafe: if a client granted the same ID again between the two,
    /// the second would revoke the new lease. If the proposal was *not* appended to the log, pass the leases to
    /// [`LeaseExpiry::retry_expired`].
    #[must_use]
    pub(crate) fn take_expired(&mut self, now: Instant, max: usize) -> Vec<LeaseId> {
        let mut expired = Vec::new();
        while expired.len() < max
            && let Some(&(expiry, id)) = self.expiries.first()
            && expiry <= now
        {
            self.stop(id);
            self.leases.get_mut(&id).expect("every queued lease exists").is_revoking = true;
            expired.push(id);
        }
        self.check();
        expired
    }

    /// Reschedules expired leases whose revocation was rejected and will never take effect.
    /// [`LeaseExpiry::take_expired`] returns them again from time `retry`.
    pub(crate) fn retry_expired(&mut self, ids: &[LeaseId], retry: Instant) {
        for &id in ids {
            if let Some(timer) = self.leases.get_mut(&id).filter(|timer| self.is_leading && timer.is_revoking) {
                reach!(LeaseExpiryRefused);
                timer.is_revoking = false;
                timer.expiry = timer.expiry.max(retry);
                self.expiries.insert((timer.expiry, id));
            }
        }
        self.check();
    }

    /// Returns up to `max` checkpoints that are due, each with the remaining TTL rounded up to whole seconds. The
    /// caller should propose them as one `LeaseCheckpoint` command.
    ///
    /// If they cannot be proposed, call [`LeaseExpiry::checkpoints_refused`]. In either case, the next checkpoint of
    /// each lease is due one interval later.
    #[must_use]
    pub(crate) fn take_checkpoints(&mut self, now: Instant, max: usize) -> Vec<(LeaseId, Option<Ttl>)> {
        let mut taken = Vec::new();
        while taken.len() < max
            && let Some(&(at, id)) = self.checkpoints.first()
            && at <= now
        {
            self.checkpoints.pop_first();
            let timer = self.leases.get_mut(&id).expect("every queued lease exists");
            let left = timer.expiry.since(now);
            if left.is_zero() {
                continue; // The lease has expired and is about to be revoked.
            }
            timer.checkpoint = now + self.config.checkpoint_interval;
            reach!(LeaseCheckpoint);
            timer.checkpoints_pending += 1;
            self.checkpoints.insert((timer.checkpoint, id));
            let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
            // Cap the value, because rounding up or a new leader's grace period can make it exceed the granted TTL.
            taken.push((id, Some(Ttl(i64::try_from(seconds).unwrap_or(i64::MAX)).min(timer.ttl))));
        }
        self.check();
        taken
    }

    /// Records that these checkpoints from [`LeaseExpiry::take_checkpoints`] were not proposed.
    pub(crate) fn checkpoints_refused(&mut self, checkpoints: &[(LeaseId, Option<Ttl>)]) {
        for (id, _) in checkpoints {
            if let Some(timer) = self.leases.get_mut(id) {
                timer.checkpoints_pending = timer.checkpoints_pending.saturating_sub(1);
            }
        }
    }

    /// Returns the time at which the next expiry or checkpoint is due.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let expiry = self.expiries.first().map_or(Instant::FAR, |&(at, _)| at);
        let checkpoint = self.checkpoints.first().map_or(Instant::FAR, |&(at, _)| at);
        expiry.min(checkpoint)
    }

    /// Starts a lease's timers with its full TTL, if this member is the leader. The timers must be stopped beforehand.
    fn start(&mut self, now: Instant, id: LeaseId) {
        let Some(timer) = self.leases.get_mut(&id).filter(|_| self.is_leading) else {
            return;
        };
        timer.expiry = now + span(timer.ttl);
        timer.checkpoint = now + self.config.checkpoint_interval;
        self.expiries.insert((timer.expiry, id));
        if span(timer.ttl) > self.config.checkpoint_interval {
            self.checkpoints.insert((timer.checkpoint, id));
        }
    }

    fn stop(&mut self, id: LeaseId) {
        if let Some(timer) = self.leases.get(&id) {
            self.expiries.remove(&(timer.expiry, id));
            self.checkpoints.remove(&(timer.checkpoint, id));
        }
    }

    fn check(&self) {
        let (queued, leases) = (self.expiries.len(), self.leases.len());
        assert!(queued <= leases, "{queued} expiries of {leases} leases");
        assert!(self.checkpoints.len() <= leases, "{} checkpoints of {leases} leases", self.checkpoints.len());
        assert!(self.is_leading || queued == 0, "only a leader runs timers");
    }

    /// Checks all invariants of the table. It takes O(n) time.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_deep(&self) {
        self.check();
        for (&id, timer) in &self.leases {
            let queued = self.expiries.contains(&(timer.expiry, id));
            assert_eq!(queued, self.is_leading && !timer.is_revoking, "lease {id} must be queued or being revoked");
        }
        for (_, id) in self.expiries.iter().chain(&self.checkpoints) {
            assert!(self.leases.contains_key(id), "lease {id} is queued but gone");
        }
    }
}

impl Timer {
    fn new(ttl: Ttl, checkpointed: Option<Ttl>) -> Self {
        let never = Instant::FAR;
        Self { ttl, checkpointed, checkpoints_pending: 0, expiry: never, checkpoint: never, is_revoking: false }
    }
}

/// Converts a TTL to a duration. Granted TTLs are between 1 s and 9,000,000,000 s, but other values are harmless here.
/// A negative TTL becomes zero.
fn span(ttl: Ttl) -> Duration {
    Duration::from_secs(u64::try_from(ttl.0).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::vec;

    use proptest::prelude::*;

    use super::*;

    const GRACE: Duration = Duration::from_secs(1);
    const INTERVAL: Duration = Duration::from_secs(20);

    fn seconds(count: u64) -> Instant {
        Instant(0) + Duration::from_secs(count)
    }

    fn granted(id: i64, ttl: i64) -> LeaseChange {
        LeaseChange::Granted(Lease { id: LeaseId(id), ttl: Ttl(ttl) })
    }

    fn leader() -> LeaseExpiry {
        let mut expiry = LeaseExpiry::new(Config { grace: GRACE, checkpoint_interval: INTERVAL }, []);
        expiry.promote(Instant(0));
        expiry
    }

    #[test]
    fn a_lease_expires_at_its_ttl_and_is_revoked_once() {
        let mut expiry = leader();
        expiry.apply(seconds(1), &granted(7, 10));
        assert_eq!(expiry.deadline(), seconds(11));
        assert_eq!(expiry.remaining_ttl(Instant(seconds(1).0 + 1), LeaseId(7)), Some(Ttl(9)));
        assert_eq!(expiry.take_expired(Instant(seconds(11).0 - 1), 10), []);
        assert_eq!(expiry.take_expired(seconds(11), 10), [LeaseId(7)]);
        assert_eq!(expiry.take_expired(seconds(1_000), 10), []);
        assert_eq!(expiry.renew(seconds(11), LeaseId(7)), Renewal::Expired);
        assert_eq!(expiry.remaining_ttl(seconds(11), LeaseId(7)), Some(Ttl(0)));
        expiry.retry_expired(&[LeaseId(7), LeaseId(8)], seconds(12));
        assert_eq!(expiry.deadline(), seconds(12), "a leader whose proposals are refused does not spin");
        assert_eq!(expiry.take_expired(seconds(12), 10), [LeaseId(7)]);
        expiry.apply(seconds(12), &LeaseChange::Revoked(LeaseId(7)));
        assert_eq!(expiry.renew(seconds(12), LeaseId(7)), Renewal::Unknown);
        assert_eq!((expiry.deadline(), expiry.remaining_ttl(seconds(12), LeaseId(7))), (Instant::FAR, None));
    }

    /// A renewal clears one checkpoint while the next checkpoint is pending. Every later renewal must also request a
    /// clearing, until no checkpoint is applied or pending.
    #[test]
    fn a_pending_checkpoint_is_cleared_by_the_next_renewal_too() {
        let (id, renewed) = (LeaseId(7), Renewal::Renewed { ttl: Ttl(100), clear_checkpoint: true });
        let checkpointed = |remaining| LeaseChange::Checkpointed(id, remaining);
        let mut expiry = leader();
        expiry.apply(seconds(0), &granted(7, 100));
        assert_eq!(expiry.take_checkpoints(seconds(20), 9), [(id, Some(Ttl(80)))]);
        assert_eq!(expiry.renew(seconds(21), id), renewed);
        assert_eq!(expiry.take_checkpoints(seconds(41), 9), [(id, Some(Ttl(80)))]);
        expiry.apply(seconds(42), &checkpointed(Some(Ttl(80))));
        expiry.apply(seconds(42), &checkpointed(None));
        assert_eq!(expiry.renew(seconds(43), id), renewed, "the second is pending");
        expiry.apply(seconds(44), &checkpointed(Some(Ttl(80))));
        expiry.apply(seconds(44), &checkpointed(None));
        assert_eq!(expiry.renew(seconds(45), id), Renewal::Renewed { ttl: Ttl(100), clear_checkpoint: false });
        let refused = expiry.take_checkpoints(seconds(65), 9);
        expiry.checkpoints_refused(&refused);
        assert_eq!(expiry.renew(seconds(66), id), Renewal::Renewed { ttl: Ttl(100), clear_checkpoint: false });
    }

    #[test]
    fn a_new_leader_counts_from_the_checkpoint_plus_one_election_timeout() {
        let record = |id, remaining| LeaseRecord { lease: Lease { id: LeaseId(id), ttl: Ttl(100) }, remaining };
        let config = Config { grace: GRACE, checkpoint_interval: INTERVAL };
        let mut expiry = LeaseExpiry::new(config, [record(1, Some(Ttl(30))), record(2, None)]);
        assert_eq!(expiry.renew(seconds(0), LeaseId(1)), Renewal::NotLeading);
        assert_eq!((expiry.deadline(), expiry.remaining_ttl(seconds(0), LeaseId(1))), (Instant::FAR, None));
        expiry.promote(seconds(1_000));
        expiry.promote(seconds(1_010)); // A second promotion has no effect.
        assert_eq!(expiry.take_expired(seconds(1_031), 10), [LeaseId(1)]);
        assert_eq!(expiry.take_expired(seconds(1_100), 10), []);
        expiry.demote();
        expiry.promote(seconds(1_100)); // The leader change may have discarded the revocation.
        assert_eq!(expiry.take_expired(seconds(1_131), 10), [LeaseId(1)]);
        assert_eq!(expiry.take_expired(seconds(1_201), 10), [LeaseId(2)]);
    }

    #[test]
    fn a_renewal_clears_an_applied_or_pending_checkpoint() {
        let mut expiry = leader();
        expiry.apply(seconds(0), &granted(1, 100));
        expiry.apply(seconds(0), &granted(2, 20)); // This TTL is too short for checkpoints.
        let plain = Renewal::Renewed { ttl: Ttl(100), clear_checkpoint: false };
        let clearing = Renewal::Renewed { ttl: Ttl(100), clear_checkpoint: true };
        assert_eq!(expiry.renew(seconds(5), LeaseId(1)), plain);
        assert_eq!(expiry.take_checkpoints(Instant(seconds(25).0 - 1), 10), []);
        assert_eq!(
            expiry.take_checkpoints(Instant(seconds(25).0 + 1), 10),
            [(LeaseId(1), Some(Ttl(80)))],
            "rounded up"
        );
        assert_eq!(expiry.take_checkpoints(seconds(26), 10), []);
        assert_eq!(expiry.renew(seconds(26), LeaseId(1)), clearing, "pending");
        expiry.apply(seconds(26), &LeaseChange::Checkpointed(LeaseId(1), Some(Ttl(80))));
        assert_eq!(expiry.renew(seconds(27), LeaseId(1)), clearing, "applied");
        expiry.apply(seconds(27), &LeaseChange::Checkpointed(LeaseId(1), None));
        assert_eq!(expiry.renew(seconds(28), LeaseId(1)), plain);
        assert_eq!(expiry.take_expired(seconds(127), 10), [LeaseId(2)]);
        assert_eq!(expiry.take_expired(seconds(128), 10), [LeaseId(1)]);
    }

    #[test]
    fn the_longest_ttl_does_not_overflow() {
        let mut expiry = leader();
        let late = Instant(u64::MAX / 4);
        expiry.apply(late, &granted(1, 9_000_000_000));
        expiry.apply(late, &granted(2, i64::MAX)); // A real grant cannot have this TTL.
        assert_eq!(expiry.remaining_ttl(late, LeaseId(1)), Some(Ttl(9_000_000_000)));
        assert_eq!(expiry.take_checkpoints(late + INTERVAL, 1), [(LeaseId(1), Some(Ttl(9_000_000_000 - 20)))]);
        assert_eq!(expiry.take_expired(Instant(u64::MAX / 2), 10), []);
    }

    #[test]
    fn a_hundred_thousand_leases_expire_in_bounded_batches() {
        let mut expiry = leader();
        for id in 1..=100_000 {
            expiry.apply(Instant(u64::try_from(id).unwrap()), &granted(id, 60));
        }
        let mut seen = BTreeSet::new();
        for _ in 0..100 {
            let due = expiry.take_expired(seconds(61), 1_000);
            assert_eq!(due.len(), 1_000);
            seen.extend(due);
        }
        assert_eq!((seen.len(), expiry.take_expired(seconds(61), 1_000)), (100_000, vec![]));
        expiry.check_deep();
    }

    /// A lease in the reference model.
    #[derive(Clone, Debug)]
    struct Model {
        ttl: u64,
        remaining: Option<u64>,
        /// The earliest time at which the lease may expire, in milliseconds. It is valid only while leading.
        expiry: u64,
        taken: bool,
    }

    #[derive(Clone, Debug)]
    enum Op {
        Grant(i64, u64),
        Revoke(i64),
        Renew(i64),
        Advance(u64),
        Due(usize),
        Refuse,
        Checkpoint(usize, bool),
        Clear(i64),
        Promote,
        Demote,
    }

    fn any_op() -> impl Strategy<Value = Op> {
        let id = || 1..8i64;
        prop_oneof![
            4 => (id(), 1..60u64).prop_map(|(id, ttl)| Op::Grant(id, ttl)),
            1 => id().prop_map(Op::Revoke),
            4 => id().prop_map(Op::Renew),
            6 => (1..15_000u64).prop_map(Op::Advance),
            4 => (0..5usize).prop_map(Op::Due),
            1 => Just(Op::Refuse),
            3 => (0..5usize, any::<bool>()).prop_map(|(max, applied)| Op::Checkpoint(max, applied)),
            1 => id().prop_map(Op::Clear),
            2 => Just(Op::Promote),
            1 => Just(Op::Demote),
        ]
    }

    fn at(millis: u64) -> Instant {
        Instant(0) + Duration::from_millis(millis)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

        #[test]
        fn agrees_with_the_model(ops in proptest::collection::vec(any_op(), 1..150)) {
            let mut expiry = LeaseExpiry::new(Config { grace: GRACE, checkpoint_interval: INTERVAL }, []);
            let mut leases: BTreeMap<LeaseId, Model> = BTreeMap::new();
            let (mut millis, mut leading, mut last_due) = (0, false, vec![]);
            for op in ops {
                let now = at(millis);
                match op {
                    Op::Grant(id, ttl) if !leases.contains_key(&LeaseId(id)) => {
                        expiry.apply(now, &granted(id, i64::try_from(ttl).unwrap()));
                        leases.insert(LeaseId(id), Model { ttl, remaining: None, expiry: millis + ttl * 1_000, taken: false });
                    }
                    Op::Grant(..) => {}
                    Op::Revoke(id) => {
                        expiry.apply(now, &LeaseChange::Revoked(LeaseId(id)));
                        leases.remove(&LeaseId(id));
                        last_due.clear();
                    }
                    Op::Renew(id) => {
                        let renewal = expiry.renew(now, LeaseId(id));
                        match leases.get_mut(&LeaseId(id)) {
                            _ if !leading => prop_assert_eq!(renewal, Renewal::NotLeading),
                            None => prop_assert_eq!(renewal, Renewal::Unknown),
                            Some(lease) if lease.taken || lease.expiry <= millis => prop_assert_eq!(renewal, Renewal::Expired),
                            Some(lease) => {
                                lease.expiry = millis + lease.ttl * 1_000;
                                let Renewal::Renewed { ttl, clear_checkpoint } = renewal else {
                                    return Err(TestCaseError::fail("a live lease is renewed"));
                                };
                                prop_assert_eq!(ttl, Ttl(i64::try_from(lease.ttl).unwrap()));
                                prop_assert!(clear_checkpoint || lease.remaining.is_none());
                            }
                        }
                    }
                    Op::Advance(span) => millis += span,
                    Op::Due(max) => {
                        let due = expiry.take_expired(now, max);
                        let mut expected: Vec<_> = leases.iter().filter(|(_, lease)| leading && !lease.taken && lease.expiry <= millis)
                            .map(|(&id, lease)| (lease.expiry, id)).collect();
                        expected.sort();
                        prop_assert_eq!(&due, &expected.into_iter().map(|(_, id)| id).take(max).collect::<Vec<_>>());
                        for id in &due {
                            leases.get_mut(id).unwrap().taken = true;
                        }
                        last_due = due;
                    }
                    Op::Refuse => {
                        expiry.retry_expired(&last_due, Instant(0));
                        for id in last_due.drain(..) {
                            leases.get_mut(&id).unwrap().taken = false;
                        }
                    }
                    Op::Checkpoint(max, applied) => {
                        for (id, left) in expiry.take_checkpoints(now, max) {
                            let lease = leases.get_mut(&id).unwrap();
                            let left = u64::try_from(left.unwrap().0).unwrap();
                            prop_assert!(leading && lease.ttl > 20 && left <= lease.ttl && left > 0);
                            prop_assert!(left == (lease.expiry - millis).div_ceil(1_000).min(lease.ttl), "never below what is left");
                            if applied {
                                expiry.apply(now, &LeaseChange::Checkpointed(id, Some(Ttl(i64::try_from(left).unwrap()))));
                                lease.remaining = Some(left);
                            }
                        }
                    }
                    Op::Clear(id) => {
                        expiry.apply(now, &LeaseChange::Checkpointed(LeaseId(id), None));
                        leases.entry(LeaseId(id)).and_modify(|lease| lease.remaining = None);
                    }
                    Op::Promote if !leading => {
                        expiry.promote(now);
                        leading = true;
                        for lease in leases.values_mut() {
                            lease.expiry = millis + 1_000 + lease.remaining.unwrap_or(lease.ttl) * 1_000;
                            lease.taken = false;
                        }
                    }
                    Op::Promote => {}
                    Op::Demote => {
                        expiry.demote();
                        leading = false;
                        last_due.clear();
                    }
                }
                expiry.check_deep();
                for (&id, lease) in &leases {
                    let left = Ttl(i64::try_from(lease.expiry.saturating_sub(millis) / 1_000).unwrap());
                    prop_assert_eq!(expiry.remaining_ttl(at(millis), id), leading.then_some(left));
                }
                let next = leases.values().filter(|lease| leading && !lease.taken).map(|lease| at(lease.expiry)).min();
                prop_assert!(expiry.deadline() <= next.unwrap_or(Instant::FAR), "nobody would wake up for {:?}", next);
            }
        }
    }
}
