//! What the clients have done recently. Faults choose their targets from it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::request::{Intent, Lock, Pattern, Request};
use super::schedule::Fault;

/// The number of entries in each list of recent things.
pub(super) const RECENT_MAX: usize = 64;
/// A request counts as recent for this long.
const RECENT: Duration = Duration::from_secs(5);
/// How long a fault waits for its preferred target, before it accepts another one.
pub(super) const AIM_TIMEOUT: Duration = Duration::from_secs(1);

/// Each list has its latest entry first.
#[derive(Default)]
pub(super) struct Traffic {
    /// The latest request of each sort, with its time and the index of its member.
    requests: VecDeque<(Request, Instant, usize)>,
    claims: VecDeque<(Lock, i64)>,
    renewed: VecDeque<i64>,
    /// The writes that faults have hit.
    struck: VecDeque<(Fault, Pattern)>,
}

impl Traffic {
    pub(super) fn record(&mut self, request: &Request, member: usize) {
        match &request.intent {
            Intent::Renew(Some(lease)) => remember(&mut self.renewed, *lease),
            Intent::Claim(lock, lease) => remember(&mut self.claims, (lock.clone(), *lease)),
            _ => {}
        }
        let sort = |it: &Request| (it.rpc, it.timeout.is_some(), std::mem::discriminant(&it.intent));
        let (own, pattern) = (sort(request), request.pattern());
        self.requests.retain(|(other, _, at)| *at != member || sort(other) != own || other.pattern() != pattern);
        self.requests.push_front((request.clone(), Instant::now(), member));
        self.requests.truncate(RECENT_MAX);
    }

    /// Keeps a write to a lock's own key, such as an unlock, from counting as a write of the application's data.
    pub(super) fn refine(&self, request: &mut Request) {
        if matches!(&request.intent, Intent::Write(key) if self.is_lock(key)) {
            request.intent = Intent::Other;
        }
    }

    pub(super) fn is_lock(&self, key: &[u8]) -> bool {
        self.claims.iter().any(|(lock, _)| lock.covers(key))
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
        self.renewed.iter().copied().collect()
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

    pub(super) fn record_strike(&mut self, fault: Fault, request: &Request) {
        remember(&mut self.struck, (fault, request.pattern()));
    }

    /// Returns whether a recent write has a pattern that `fault` has not hit yet.
    pub(super) fn has_new_writes(&self, fault: Fault) -> bool {
        self.has_within(2 * RECENT, |it| it.is_write() && !self.struck.contains(&(fault, it.pattern())))
    }

    /// Returns a filter that prefers the writes that `fault` has not hit yet, so that a frequent write, such as a
    /// heartbeat, does not shield the others. After `limit`, the filter accepts every request.
    pub(super) fn prefer_new_writes(
        &self,
        fault: Fault,
        limit: Duration,
    ) -> impl Fn(&Request) -> bool + Send + Sync + use<> {
        let struck = self.struck.clone();
        let is_new = move |it: &Request| it.is_write() && !struck.contains(&(fault, it.pattern()));
        let (has_new, began) = (self.has_new_writes(fault), Instant::now());
        move |request: &Request| !has_new || is_new(request) || began.elapsed() >= limit
    }
}

/// Moves `item` to the front of `list`, and forgets the oldest entry of a full list.
pub(super) fn remember<T: PartialEq>(list: &mut VecDeque<T>, item: T) {
    list.retain(|other| *other != item);
    list.push_front(item);
    list.truncate(RECENT_MAX);
}
