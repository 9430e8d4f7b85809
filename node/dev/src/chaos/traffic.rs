//! What the clients have done recently. Faults choose their targets from it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::keys::Keys;
use super::request::{Intent, Lock, Pattern, Request};

/// The number of entries in each list of recent things.
pub(super) const RECENT_MAX: usize = 64;
/// A request counts as recent for this long.
const RECENT: Duration = Duration::from_secs(5);
/// How long a client has to clean up after a failed claim or unlock, before `lease-expiry` may do that for it.
const CLEANUP_TIME: Duration = Duration::from_secs(20);
/// A call may rely on a read whose reply has arrived within this time.
const PREMISE_AGE_MAX: Duration = Duration::from_millis(500);
/// How long a fault waits for its preferred target, before it accepts another one.
pub(super) const AIM_TIMEOUT: Duration = Duration::from_secs(1);

/// Each list has its latest entry first.
#[derive(Default)]
pub(super) struct Traffic {
    /// The latest request of each sort, with its time and the index of its member.
    requests: VecDeque<(Request, Instant, usize)>,
    /// The TTLs that clients have asked for.
    pub(super) ttls: VecDeque<Duration>,
    /// The number of replies so far, apart from those to renewals.
    pub(super) replies: u64,
    claims: VecDeque<(Lock, i64)>,
    /// The renewed leases, each with the time of its latest renewal.
    renewed: VecDeque<(i64, Instant)>,
    /// The held writes that other writes have overtaken.
    pub(super) overtaken: VecDeque<Request>,
    /// The latest requests other than renewals, with their times.
    latest: VecDeque<(Request, Instant)>,
    /// The leases whose latest claim or unlock in a [`Lock::Queue`] has failed, with the time of that failure.
    abandoned: VecDeque<(i64, Instant)>,
    /// The latest reads, with the times of their replies.
    reads: VecDeque<(Keys, Instant)>,
    /// The writes that `lease-expiry` has held.
    struck: VecDeque<Pattern>,
}

impl Traffic {
    pub(super) fn record(&mut self, request: &Request, member: usize) {
        match &request.intent {
            Intent::Renew(Some(lease)) => {
                self.renewed.retain(|(other, _)| other != lease);
                remember(&mut self.renewed, (*lease, Instant::now()));
            }
            Intent::Grant(ttl) => remember(&mut self.ttls, *ttl),
            Intent::Claim(lock, lease) => {
                self.abandoned.retain(|(other, _)| other != lease);
                remember(&mut self.claims, (lock.clone(), *lease));
            }
            _ => {}
        }
        if !request.is_renewal() {
            self.latest.push_front((request.clone(), Instant::now()));
            self.latest.truncate(RECENT_MAX);
        }
        // Only writes are told apart by their keys, so that reads of many keys do not push the other sorts out.
        let sort = |it: &Request| (it.rpc, it.timeout.is_some(), std::mem::discriminant(&it.intent));
        let pattern = |it: &Request| it.is_write().then(|| it.pattern());
        let own = pattern(request);
        self.requests.retain(|(other, _, at)| *at != member || sort(other) != sort(request) || pattern(other) != own);
        self.requests.push_front((request.clone(), Instant::now(), member));
        self.requests.truncate(RECENT_MAX);
    }

    pub(super) fn record_reply(&mut self, request: &Request) {
        self.replies += u64::from(!request.is_renewal());
        if request.keys.is_read_only() && !self.is_queuing(request) {
            remember(&mut self.reads, (request.keys.clone(), Instant::now()));
        }
    }

    /// Records that a fault has made `request` return an error.
    pub(super) fn record_failure(&mut self, request: &Request) {
        let is_claim_or_unlock = matches!(request.intent, Intent::Claim(..)) || request.keys.is_write_only();
        let Some(key) = request.keys.first().filter(|_| is_claim_or_unlock) else { return };
        let owner = self.claims.iter().find(|(_, lease)| matches!(Lock::of(key, *lease), Lock::Queue(_)));
        if let Some((_, lease)) = owner {
            remember(&mut self.abandoned, (*lease, Instant::now()));
        }
    }

    /// Returns whether `lease` may hold a lock without its client's knowledge. Its expiry would hide that leak.
    pub(super) fn is_abandoned(&self, lease: i64) -> bool {
        self.abandoned.iter().any(|(other, at)| *other == lease && at.elapsed() < CLEANUP_TIME)
    }

    /// Returns the *premise* of `request`: other keys that were read just before it, and that change often.
    ///
    /// This is a guess, because one client can spread its calls over several connections.
    pub(super) fn premise(&self, request: &Request) -> Option<Keys> {
        let mut reads = self.reads.iter().take_while(|(_, at)| at.elapsed() < PREMISE_AGE_MAX).map(|(keys, _)| keys);
        let changes = |keys: &Keys| self.age(|it| it != request && keys.are_written_by(&it.keys)).is_some();
        reads.find(|keys| **keys != request.keys && changes(keys)).cloned()
    }

    /// Returns whether another call has recently read any keys of `request`. For a write without a comparison, a
    /// comparison by another write counts too.
    pub(super) fn has_read(&self, request: &Request) -> bool {
        let is_read =
            |it: &Request| it != request && it.is_prompt() && (it.keys.is_read_only() || request.keys.is_write_only());
        self.age(|it| is_read(it) && request.keys.are_read_by(&it.keys)).is_some()
    }

    /// Keeps a write to a lock's own key, such as an unlock, from counting as a write of the application's data.
    pub(super) fn refine(&self, request: &mut Request) {
        let Intent::Write(key) = &request.intent else { return };
        match self.claims.iter().find(|(lock, _)| lock.covers(key)) {
            Some((Lock::Key(_), _)) => request.intent = Intent::Unlock,
            Some((Lock::Queue(_), _)) => request.intent = Intent::Other,
            None => {}
        }
    }

    /// Returns the time since the latest selected request, if it is recent. Renewals do not count.
    pub(super) fn age(&self, is_selected: impl Fn(&Request) -> bool) -> Option<Duration> {
        self.latest
            .iter()
            .find(|(request, _)| is_selected(request))
            .map(|(_, at)| at.elapsed())
            .filter(|it| *it < RECENT)
    }

    pub(super) fn is_lock(&self, key: &[u8]) -> bool {
        self.claims.iter().any(|(lock, _)| lock.covers(key))
    }

    /// Returns whether `request` reads the key of a lock, as a holder does to check that it still has the lock.
    pub(super) fn checks_lock(&self, request: &Request) -> bool {
        request.reads_one_key() && request.keys.first().is_some_and(|key| self.is_lock(key))
    }

    pub(super) fn has_lock_checks(&self) -> bool {
        self.age(|it| self.checks_lock(it)).is_some()
    }

    /// Returns the members that have recently received a selected request. They may repeat.
    pub(super) fn members(&self, is_selected: impl Fn(&Request) -> bool) -> Vec<usize> {
        let recent = self.requests.iter().filter(|(request, at, _)| at.elapsed() < RECENT && is_selected(request));
        recent.map(|(_, _, member)| *member).collect()
    }

    pub(super) fn has(&self, is_selected: impl Fn(&Request) -> bool) -> bool {
        self.has_within(RECENT, is_selected)
    }

    /// Returns whether a selected request has arrived within the last `period`.
    pub(super) fn has_within(&self, period: Duration, is_selected: impl Fn(&Request) -> bool) -> bool {
        self.requests.iter().any(|(request, at, _)| at.elapsed() < period && is_selected(request))
    }

    pub(super) fn renewed_leases(&self) -> Vec<i64> {
        self.renewed.iter().map(|(lease, _)| *lease).collect()
    }

    pub(super) fn renewed_at(&self, lease: i64) -> Option<Instant> {
        self.renewed.iter().find(|(other, _)| *other == lease).map(|(_, at)| *at)
    }

    /// Returns whether `request` concerns a [`Lock::Queue`]. Such calls come from a library, and not from the application.
    pub(super) fn is_queuing(&self, request: &Request) -> bool {
        let covers = |key| self.claims.iter().any(|(lock, _)| matches!(lock, Lock::Queue(_)) && lock.covers(key));
        request.keys.first().is_some_and(|key| covers(key))
    }

    /// Returns the latest few locks that a selected lease has claimed. A single key counts only once two leases have
    /// claimed it, because services also register that way.
    pub(super) fn locks(&self, is_selected: impl Fn(i64) -> bool) -> Vec<Lock> {
        const LOCKS_MAX: usize = 4;
        let mut locks = Vec::new();
        for (lock, _) in self.claims.iter().filter(|(_, lease)| is_selected(*lease)) {
            if locks.len() < LOCKS_MAX
                && !locks.contains(lock)
                && (matches!(lock, Lock::Queue(_)) || self.is_contended(lock))
            {
                locks.push(lock.clone());
            }
        }
        locks
    }

    pub(super) fn is_contended(&self, lock: &Lock) -> bool {
        self.claims.iter().filter(|(other, _)| other == lock).count() > 1
    }

    pub(super) fn record_strike(&mut self, request: &Request) {
        remember(&mut self.struck, request.pattern());
    }

    /// Returns whether `request` is a kind of write that `lease-expiry` has not held yet.
    pub(super) fn is_new_write(&self, request: &Request) -> bool {
        request.is_write() && !self.struck.contains(&request.pattern())
    }

    /// Returns whether a recent unlock is of a kind that `lease-expiry` has not held yet.
    pub(super) fn has_new_unlocks(&self) -> bool {
        self.has(|it| it.intent == Intent::Unlock && !self.struck.contains(&it.pattern()))
    }

    pub(super) fn has_new_writes(&self) -> bool {
        self.has_within(2 * RECENT, |it| self.is_new_write(it))
    }
}

/// Moves `item` to the front of `list`, and forgets the oldest entry of a full list.
pub(super) fn remember<T: PartialEq>(list: &mut VecDeque<T>, item: T) {
    list.retain(|other| *other != item);
    list.push_front(item);
    list.truncate(RECENT_MAX);
}
