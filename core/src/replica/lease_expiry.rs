//! When leases expire. The leader alone decides that, by its own monotonic clock. (etcd: lessor)
//!
//! Every member keeps the table of leases, up to date with what its store has applied; only the leader runs the timers.
//! The store alone decides which leases exist. [`LeaseExpiry::take_expired`] and [`LeaseExpiry::take_checkpoints`]
//! merely give the leader what it should propose: a `LeaseExpire` revokes expired leases everywhere, a
//! `LeaseCheckpoint` records how much is left of long ones.
//!
//! **Invariant:** a lease never expires before its TTL has passed on this clock since it was last granted or renewed
//! here, or since this member became the leader. A new leader starts from the checkpointed remaining TTL or the full
//! TTL, plus one election timeout: for as long as that, its predecessor may go on answering keep-alives without knowing
//! that it was replaced. (`replica::lease_expiry::tests::agrees_with_the_model`)

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use crate::store::{LeaseChange, LeaseRecord};
use crate::{Instant, LeaseId, Ttl};

/// An expiry that was refused when it was applied is proposed again after this. (etcd: 5 s + 2 election timeouts)
const REFUSED_RETRY: Duration = Duration::from_secs(5);

/// What does not change while a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Added to every lease when this member becomes the leader: one election timeout.
    pub grace: Duration,
    /// Leases longer than this have their remaining TTL recorded this often. (etcd: 5 min)
    pub checkpoint_interval: Duration,
}

/// The answer to a keep-alive. (etcd: LeaseKeepAlive)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// Renewed.
    Renewed {
        /// The granted TTL, which counts from now again.
        ttl: Ttl,
        /// The lease has a checkpoint, or one was proposed. Propose `LeaseCheckpoint([(id, None)])` and answer the
        /// client only once that is applied. Otherwise the next leader would start from the checkpoint and expire the
        /// lease too early.
        clear_checkpoint: bool,
    },
    /// It has expired and waits for its revocation: answer TTL 0 once that is applied.
    Expired,
    /// There is no such lease: answer TTL 0.
    Unknown,
    /// This member does not lead: ask the leader.
    NotLeading,
}

/// All leases of one member and, while it leads, when they expire.
#[derive(Clone, Debug)]
pub struct LeaseExpiry {
    config: Config,
    leases: BTreeMap<LeaseId, Timer>,
    is_leading: bool,
    /// Leases not yet returned by [`LeaseExpiry::take_expired`]. Empty unless leading.
    expiries: BTreeSet<(Instant, LeaseId)>,
    /// Those of them that are longer than the checkpoint interval. Empty unless leading.
    checkpoints: BTreeSet<(Instant, LeaseId)>,
}

/// The timers of one lease. The instants mean something only while leading.
#[derive(Clone, Debug)]
struct Timer {
    /// As granted.
    ttl: Ttl,
    /// The remaining TTL in the applied checkpoint.
    checkpointed: Option<Ttl>,
    /// Checkpoints that were returned for proposing and are not applied yet.
    checkpoints_pending: u32,
    /// When it expires.
    expiry: Instant,
    /// When the next checkpoint is due.
    checkpoint: Instant,
    /// Returned by [`LeaseExpiry::take_expired`]: its revocation is proposed.
    is_revoking: bool,
}

impl LeaseExpiry {
    /// For a member that does not lead, with the leases that its store holds.
    #[must_use]
    pub fn new(config: Config, leases: impl IntoIterator<Item = LeaseRecord>) -> Self {
        let mut expiry = Self {
            config,
            leases: BTreeMap::new(),
            is_leading: false,
            expiries: BTreeSet::new(),
            checkpoints: BTreeSet::new(),
        };
        expiry.restore(leases);
        expiry
    }

    /// Replaces all leases: a snapshot was installed.
    ///
    /// # Panics
    /// If this member leads: a leader never installs a snapshot.
    pub fn restore(&mut self, leases: impl IntoIterator<Item = LeaseRecord>) {
        assert!(!self.is_leading, "a leader's state is never replaced");
        let timer = |record: LeaseRecord| (record.lease.id, Timer::new(record.lease.ttl, record.remaining));
        self.leases = leases.into_iter().map(timer).collect();
    }

    /// Takes note of what an applied entry did to a lease.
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

    /// This member leads *and has applied the first entry of its own term*, so it knows every lease that an earlier
    /// leader granted. All timers start. Nothing happens if it leads already. (etcd: lessor.Promote)
    pub fn promote(&mut self, now: Instant) {
        if self.is_leading {
            return;
        }
        self.is_leading = true;
        let (mut expiries, mut checkpoints) = (Vec::new(), Vec::new());
        for (&id, timer) in &mut self.leases {
            reach!(LeaseResumed if timer.checkpointed.is_some());
            let remaining = timer.checkpointed.unwrap_or(timer.ttl);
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

    /// This member no longer leads: its timers stop. (etcd: lessor.Demote)
    pub fn demote(&mut self) {
        self.is_leading = false;
        self.expiries.clear();
        self.checkpoints.clear();
    }

    /// Whether the timers run.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.is_leading
    }

    /// A client keeps the lease alive. O(log n).
    pub fn renew(&mut self, now: Instant, id: LeaseId) -> Renewal {
        if !self.is_leading {
            return Renewal::NotLeading;
        }
        let Some(timer) = self.leases.get(&id) else {
            return Renewal::Unknown;
        };
        // Its revocation may have been proposed already, and that cannot be undone.
        if timer.is_revoking || timer.expiry <= now {
            reach!(RenewalTooLate);
            return Renewal::Expired;
        }
        let clear_checkpoint = timer.checkpointed.is_some() || timer.checkpoints_pending > 0;
        let renewed = Renewal::Renewed { ttl: timer.ttl, clear_checkpoint };
        self.stop(id);
        self.start(now, id);
        self.check();
        renewed
    }

    /// The TTL as granted; `None` if there is no such lease.
    #[must_use]
    pub fn granted_ttl(&self, id: LeaseId) -> Option<Ttl> {
        self.leases.get(&id).map(|timer| timer.ttl)
    }

    /// Whole seconds left, rounded down; 0 once expired. `None` if there is no such lease or this member does not lead.
    #[must_use]
    pub fn remaining_ttl(&self, now: Instant, id: LeaseId) -> Option<Ttl> {
        let timer = self.leases.get(&id).filter(|_| self.is_leading)?;
        Some(Ttl(i64::try_from(timer.expiry.since(now).as_secs()).unwrap_or(i64::MAX)))
    }

    /// At most `max` leases that have expired, earliest first: to be proposed as one `LeaseExpire`.
    ///
    /// Each is returned once for as long as this member leads, since its own log keeps the proposal that long. A second
    /// proposal could revoke a lease that a client has granted anew under the same ID between the two. Leases whose
    /// proposal was *not* appended are given back with [`LeaseExpiry::retry_expired`].
    #[must_use]
    pub fn take_expired(&mut self, now: Instant, max: usize) -> Vec<LeaseId> {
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

    /// The revocation of these leases was refused and will never take effect: [`LeaseExpiry::take_expired`] returns
    /// them again from `retry` on.
    pub fn retry_expired(&mut self, ids: &[LeaseId], retry: Instant) {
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

    /// At most `max` checkpoints to propose as one `LeaseCheckpoint`: whole seconds left, rounded up. If they cannot be
    /// proposed, call [`LeaseExpiry::checkpoints_refused`]; the next ones follow an interval later.
    #[must_use]
    pub fn take_checkpoints(&mut self, now: Instant, max: usize) -> Vec<(LeaseId, Option<Ttl>)> {
        let mut taken = Vec::new();
        while taken.len() < max
            && let Some(&(at, id)) = self.checkpoints.first()
            && at <= now
        {
            self.checkpoints.pop_first();
            let timer = self.leases.get_mut(&id).expect("every queued lease exists");
            let left = timer.expiry.since(now);
            if left.is_zero() {
                continue; // Expired: its revocation is next.
            }
            timer.checkpoint = now + self.config.checkpoint_interval;
            reach!(LeaseCheckpoint);
            timer.checkpoints_pending += 1;
            self.checkpoints.insert((timer.checkpoint, id));
            let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
            // Rounding up, or the grace of a new leader, must not make it longer than granted.
            taken.push((id, Some(Ttl(i64::try_from(seconds).unwrap_or(i64::MAX)).min(timer.ttl))));
        }
        self.check();
        taken
    }

    /// The last checkpoints of these leases were not proposed.
    pub fn checkpoints_refused(&mut self, checkpoints: &[(LeaseId, Option<Ttl>)]) {
        for (id, _) in checkpoints {
            if let Some(timer) = self.leases.get_mut(id) {
                timer.checkpoints_pending = timer.checkpoints_pending.saturating_sub(1);
            }
        }
    }

    /// When [`LeaseExpiry::take_expired`] or [`LeaseExpiry::take_checkpoints`] has something next.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let expiry = self.expiries.first().map_or(Instant::FAR, |&(at, _)| at);
        let checkpoint = self.checkpoints.first().map_or(Instant::FAR, |&(at, _)| at);
        expiry.min(checkpoint)
    }

    /// Counts the full TTL from now, if this member leads. The timers of the lease must not be running.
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

    /// Every promise about the state, in O(n).
    ///
    /// # Panics
    /// If one of them is broken.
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

/// A TTL as a span; the store admits none below 1 s or above 9,000,000,000 s, and any other number is harmless here.
fn span(ttl: Ttl) -> Duration {
    Duration::from_secs(u64::try_from(ttl.0).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::vec;

    use proptest::prelude::*;

    use super::*;
    use crate::request::Lease;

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

    /// A renewal clears one checkpoint while the next is pending: the lease is renewed with a clearing again until none
    /// is.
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
        expiry.promote(seconds(1_010)); // Not twice.
        assert_eq!(expiry.take_expired(seconds(1_031), 10), [LeaseId(1)]);
        assert_eq!(expiry.take_expired(seconds(1_100), 10), []);
        expiry.demote();
        expiry.promote(seconds(1_100)); // The revocation may have been lost with the leadership.
        assert_eq!(expiry.take_expired(seconds(1_131), 10), [LeaseId(1)]);
        assert_eq!(expiry.take_expired(seconds(1_201), 10), [LeaseId(2)]);
    }

    #[test]
    fn a_renewal_clears_an_applied_or_pending_checkpoint() {
        let mut expiry = leader();
        expiry.apply(seconds(0), &granted(1, 100));
        expiry.apply(seconds(0), &granted(2, 20)); // Not longer than the interval.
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
        expiry.apply(late, &granted(2, i64::MAX)); // The store admits no such thing.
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

    /// A lease in a model too simple to be wrong.
    #[derive(Clone, Debug)]
    struct Model {
        ttl: u64,
        remaining: Option<u64>,
        /// When it may expire at the earliest, in ms; while leading.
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
