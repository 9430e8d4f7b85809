//! `lock`: checks the locks and elections that clients build from leases, transactions and watches. The contenders'
//! keys form a queue, and the owner of the oldest key holds the lock or leads.
//! - A fenced write or a proclamation succeeds only at a revision where the writer's key is first in the queue. Fencing
//!   tokens never decrease.
//! - While the holder's lease is guaranteed to be alive, no other contender with such a lease acquires the lock. No
//!   keep-alive or fenced write reports that the holder has lost its key during that time.
//! - A contender that acquires the lock was first in the queue at the response's revision.
//! - An observer sees each leader and each proclamation once and in order, starting at its first revision.
//!
//! A restore ends every contender's lease, and brings back keys that nobody owns. A contender that continues with a place
//! from before the restore has outlived its lease, so that place need not be the first.
//!
//! `actors/lock_clients.rs` checks that every waiter acquires the lock after the faults end.

use std::collections::BTreeMap;

use quorate_core::request::{KeyValue, RangeRequest};
use quorate_core::{Blob, LeaseId, Revision};
use quorate_jepsen::model::{Change, Kv};

use super::lease::Leases;
use super::{Oracle, Verdict};
use crate::devices::time::Nanos;
pub(crate) use crate::env::totals::LockCounters as Counters;
use crate::plan::workload::contender::{LossEvidence, PROTECTED, QUEUE, fence_of, queue};
use crate::plan::workload::observer::{Leader, ObservedSpan};

/// Tracks the queue, and the contenders that believe that they hold the lock.
#[derive(Debug)]
pub(crate) struct Locks {
    /// The leases of the holders, by contender.
    holders: BTreeMap<usize, LeaseId>,
    last_holder: Option<usize>,
    /// The queue according to the members' events, up to this revision; `None` after a revision was missing.
    applied: Queue,
    applied_through: Option<Revision>,
    /// The queue according to the history, up to this revision.
    checked: Queue,
    checked_through: Revision,
    /// Responses by which a lock was acquired: the revision, and the place that was the first then.
    acquired: Vec<(Revision, Revision)>,
    /// Counters of the checked events.
    pub counters: Counters,
}

impl Default for Locks {
    fn default() -> Self {
        Self {
            holders: BTreeMap::new(),
            last_holder: None,
            applied: Queue::default(),
            applied_through: Some(Revision(1)),
            checked: Queue::default(),
            checked_through: Revision(1),
            acquired: Vec::new(),
            counters: Counters::default(),
        }
    }
}

impl Locks {
    /// A contender acquires the lock: the response says that its key, created at `place`, was the first at revision
    /// `at`.
    ///
    /// # Errors
    /// Another contender still holds the lock.
    pub(crate) fn check_acquired(
        &mut self,
        contender: usize,
        (lease, place, at): (LeaseId, Revision, Revision),
        leases: &Leases,
        now: Nanos,
    ) -> Verdict {
        self.acquired.push((at, place));
        self.counters.acquired += 1;
        self.counters.handovers += u64::from(self.last_holder.is_some_and(|last| last != contender));
        self.last_holder = Some(contender);
        self.holders.insert(contender, lease);
        if !leases.is_surely_alive(lease, now) {
            return Ok(());
        }
        let others = self.holders.iter().filter(|(other, _)| **other != contender);
        match others.into_iter().find(|(_, theirs)| leases.is_surely_alive(**theirs, now)) {
            None => Ok(()),
            Some((other, theirs)) => fail(format!(
                "contender {contender} acquires the lock at {now} with lease {lease} and place {place}, while {other} \
                 holds it with lease {theirs}"
            )),
        }
    }

    /// Whether `key` is the first in the queue.
    pub(crate) fn is_first(&self, key: &Blob) -> bool {
        self.applied_through.is_some() && self.applied.places.values().next().is_some_and(|(first, _)| first == key)
    }

    /// A contender no longer counts as a holder: it may have requested that its key is deleted.
    pub(crate) fn observe_release(&mut self, contender: usize) {
        self.holders.remove(&contender);
    }

    /// Checks a contender's report that its lease or key is gone, although it did not release either.
    ///
    /// # Errors
    /// The lease must still be alive.
    pub(crate) fn check_lost(
        &mut self,
        contender: usize,
        lease: LeaseId,
        by: LossEvidence,
        leases: &Leases,
        now: Nanos,
    ) -> Verdict {
        self.counters.lost += u64::from(self.holders.contains_key(&contender));
        self.counters.fenced_writes_refused += u64::from(by == LossEvidence::GuardedWrite);
        if leases.is_surely_alive(lease, now) {
            return fail(format!(
                "contender {contender} learns by {by:?} at {now} that it has lost the lock, although lease {lease} is alive"
            ));
        }
        Ok(())
    }

    /// A member has applied a new revision, with these puts (`false`) and deletes (`true`). After a missing revision,
    /// nothing more is checked here; [`Locks::check_history`] checks everything.
    ///
    /// # Errors
    /// The revision has a write that only the first contender in the queue may make.
    pub(crate) fn check_revision<'a>(
        &mut self,
        revision: Revision,
        changes: impl Iterator<Item = (&'a KeyValue, bool)>,
    ) -> Verdict {
        self.applied_through = self.applied_through.filter(|through| through.next() == revision).map(|_| revision);
        if self.applied_through.is_none() {
            return Ok(());
        }
        self.applied.apply(revision, changes.map(|(kv, deleted)| (&kv.key, (!deleted).then_some(kv))))
    }

    /// A member has applied a restore, which has left these keys.
    pub(crate) fn observe_restore(&mut self, revision: Revision, keys: &[KeyValue]) {
        self.applied_through = Some(revision);
        self.applied.restore(revision, keys);
    }

    /// Checks the next part of the history, and the responses that belong to it.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn check_history(&mut self, kv: &Kv) -> Verdict {
        for revision in kv.revisions(self.checked_through.next()..=kv.revision()) {
            if kv.restored_by(revision) == Some(revision) {
                self.checked.restore(revision, &kv.range(&RangeRequest::new(queue()), revision).kvs);
            }
            let change = |change: &'_ Change| match change {
                Change::Put { kv, .. } => (kv.clone(), false),
                Change::Delete { prev, .. } => (prev.clone(), true),
            };
            let changes: Vec<(KeyValue, bool)> = kv.changes(revision).iter().filter(is_relevant).map(change).collect();
            self.checked.apply(revision, changes.iter().map(|(kv, deleted)| (&kv.key, (!deleted).then_some(kv))))?;
        }
        self.checked_through = kv.revision();
        self.counters.fenced_writes = self.checked.fenced_writes;
        for (at, place) in self.acquired.drain(..) {
            let first = self.checked.first_at(at);
            let was_first = first.is_some_and(|first| first.place == place);
            if !was_first && kv.restored_by(at).is_none_or(|restored| restored < place) {
                return fail(format!(
                    "a response reports place {place} as first in the queue at {at}, expected {first:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks the whole run: the history, and for each observer what it saw and, unless it has ended, a revision up to
    /// which it must have seen everything.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn check_run<'a>(
        &mut self,
        kv: &Kv,
        observers: impl Iterator<Item = (&'a [ObservedSpan], Option<Revision>)>,
    ) -> Verdict {
        self.check_history(kv)?;
        for (spans, last) in observers {
            for (number, span) in spans.iter().enumerate() {
                let through =
                    last.filter(|_| number + 1 == spans.len()).map_or(span.through, |last| last.max(span.through));
                self.counters.leaders_observed += span.leaders.len() as u64;
                self.checked.check_observed(span, through)?;
            }
        }
        Ok(())
    }
}

/// Whether the change is relevant for the lock.
fn is_relevant(change: &&Change) -> bool {
    is_place(change.key()) || change.key()[..] == *PROTECTED.as_bytes()
}

fn is_place(key: &Blob) -> bool {
    key.starts_with(QUEUE.as_bytes())
}

fn fail(text: String) -> Verdict {
    Err(Oracle::Lock.violation(text))
}

/// The queue. A contender's place is the create revision of its key; the lowest one is the first.
#[derive(Debug, Default)]
struct Queue {
    /// By place: the key, and the revision at which it was last written.
    places: BTreeMap<Revision, (Blob, Revision)>,
    keys: BTreeMap<Blob, Revision>,
    /// The first in the queue since a revision; ascending.
    firsts: Vec<(Revision, Option<Leader>)>,
    /// The fencing token of the last fenced write, and the revision of that write.
    last_fence: (Revision, Revision),
    fenced_writes: u64,
    /// The revision of the latest restore.
    restored: Revision,
}

impl Queue {
    /// Replaces the queue with the places among `keys`.
    fn restore(&mut self, revision: Revision, keys: &[KeyValue]) {
        let places = || keys.iter().filter(|kv| is_place(&kv.key));
        self.places = places().map(|kv| (kv.create_revision, (kv.key.clone(), kv.mod_revision))).collect();
        self.keys = places().map(|kv| (kv.key.clone(), kv.create_revision)).collect();
        self.restored = revision;
        self.record_first(revision);
    }

    fn record_first(&mut self, revision: Revision) {
        let first = self.places.first_key_value();
        let first = first.map(|(place, (_, written))| Leader { place: *place, proclaimed: *written });
        if self.firsts.last().and_then(|(_, last)| *last) != first {
            self.firsts.push((revision, first));
        }
    }

    /// Whether `key` has this `place`, which it took before the latest restore.
    fn was_restored(&self, key: &Blob, place: Revision) -> bool {
        place < self.restored && self.keys.get(key) == Some(&place)
    }

    /// Applies the changes of a revision: each key with its new state, or `None` if it was deleted.
    fn apply<'a>(
        &mut self,
        revision: Revision,
        changes: impl Iterator<Item = (&'a Blob, Option<&'a KeyValue>)>,
    ) -> Verdict {
        let before = self.places.first_key_value().map(|(place, (key, _))| (key.clone(), *place));
        let mut is_changed = false;
        for (key, kv) in changes {
            if key[..] == *PROTECTED.as_bytes() {
                if let Some(kv) = kv {
                    self.check_fenced_write(revision, kv, before.as_ref())?;
                }
            } else if is_place(key) {
                is_changed = true;
                self.change_place(revision, key, kv, before.as_ref())?;
            }
        }
        if is_changed {
            self.record_first(revision);
        }
        Ok(())
    }

    /// The protected key was written.
    fn check_fenced_write(&mut self, revision: Revision, kv: &KeyValue, first: Option<&(Blob, Revision)>) -> Verdict {
        let fence = fence_of(&kv.value);
        if fence.as_ref().is_some_and(|(key, place)| self.was_restored(key, *place)) {
            return Ok(());
        }
        if fence.as_ref() != first {
            return fail(format!(
                "a write with the fencing token {fence:?} succeeded at {revision}, but the first in the queue was {first:?}"
            ));
        }
        let (_, place) = fence.expect("it equals the first, and a write has a token");
        let (before, at) = self.last_fence;
        if place < before {
            return fail(format!("the fencing token falls from {before} at {at} to {place} at {revision}"));
        }
        self.last_fence = (place, revision);
        self.fenced_writes += 1;
        Ok(())
    }

    /// A contender took a place, made a proclamation, or left the queue.
    fn change_place(
        &mut self,
        revision: Revision,
        key: &Blob,
        kv: Option<&KeyValue>,
        first: Option<&(Blob, Revision)>,
    ) -> Verdict {
        let Some(kv) = kv else {
            if let Some(place) = self.keys.remove(key) {
                self.places.remove(&place);
            }
            return Ok(());
        };
        let place = kv.create_revision;
        if place != revision {
            if first.is_none_or(|(first, _)| first != key) && !self.was_restored(key, place) {
                return fail(format!(
                    "{key:?} makes a proclamation at {revision}, but the first in the queue was {first:?}"
                ));
            }
            self.fenced_writes += 1;
        }
        if let Some(before) = self.keys.insert(key.clone(), place) {
            self.places.remove(&before);
        }
        self.places.insert(place, (key.clone(), revision));
        Ok(())
    }

    /// The first in the queue at this revision.
    fn first_at(&self, at: Revision) -> Option<Leader> {
        let known = self.firsts.partition_point(|(since, _)| *since <= at);
        if known == 0 { None } else { self.firsts[known - 1].1 }
    }

    /// Compares what an observer saw with the leaders and proclamations up to this revision.
    fn check_observed(&self, span: &ObservedSpan, through: Revision) -> Verdict {
        let later = self.firsts.iter().filter(|(at, _)| (span.from.next()..=through).contains(at));
        let mut expected: Vec<Leader> = self.first_at(span.from).into_iter().collect();
        expected.extend(later.filter_map(|(_, leader)| *leader));
        if span.leaders == expected {
            return Ok(());
        }
        let at = span.leaders.iter().zip(&expected).position(|(seen, led)| seen != led);
        let at = at.unwrap_or_else(|| span.leaders.len().min(expected.len()));
        let (seen, led) = (span.leaders.get(at), expected.get(at));
        fail(format!(
            "an observer from {} through {through} saw {seen:?} as leader number {at}, expected {led:?}",
            span.from
        ))
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::Ttl;
    use quorate_core::request::{DeleteRangeRequest, KeyRange, PutRequest};

    use super::*;
    use crate::devices::time::SECOND;
    use crate::plan::workload::contender::key_of;

    const ONE: LeaseId = LeaseId(5_001);
    const TWO: LeaseId = LeaseId(5_002);

    fn write(kv: &mut Kv, key: Blob, value: &str) -> Revision {
        kv.put(&PutRequest::new(key, Blob::copy(value.as_bytes()))).revision
    }

    fn delete(kv: &mut Kv, lease: LeaseId) {
        kv.delete_range(&DeleteRangeRequest { range: KeyRange::Key(key_of(lease)), prev_kv: false });
    }

    fn verdict(kv: &Kv) -> Verdict {
        Locks::default().check_run(kv, std::iter::empty())
    }

    fn fenced(kv: &mut Kv, lease: LeaseId, place: Revision) {
        write(kv, PROTECTED.into(), &format!("1.1 {} {place}", String::from_utf8_lossy(&key_of(lease))));
    }

    #[test]
    fn a_fenced_write_of_anyone_but_the_first_is_a_violation() {
        let mut kv = Kv::default();
        let (one, two) = (write(&mut kv, key_of(ONE), "1"), write(&mut kv, key_of(TWO), "2"));
        fenced(&mut kv, ONE, one);
        let waiter = &mut kv.clone();
        fenced(waiter, TWO, two);
        assert!(verdict(waiter).is_err(), "by a waiter");
        delete(&mut kv, ONE);
        fenced(&mut kv, TWO, two);
        assert_eq!(verdict(&kv), Ok(()));
        let former = &mut kv.clone();
        fenced(former, ONE, one);
        assert!(verdict(former).is_err(), "by a former holder");
        delete(&mut kv, TWO);
        fenced(&mut kv, TWO, two);
        assert!(verdict(&kv).is_err(), "by a contender that left an empty queue");
    }

    #[test]
    fn a_proclamation_of_anyone_but_the_first_is_a_violation() {
        let mut kv = Kv::default();
        write(&mut kv, key_of(ONE), "1");
        write(&mut kv, key_of(TWO), "2");
        write(&mut kv, key_of(ONE), "3");
        assert_eq!(verdict(&kv), Ok(()));
        write(&mut kv, key_of(TWO), "4");
        assert!(verdict(&kv).is_err());
    }

    #[test]
    fn two_holders_with_living_leases_are_a_violation() {
        let mut leases = Leases::new(SECOND);
        leases.check_ttl_reply(ONE, Ttl(2), SECOND).unwrap();
        leases.check_ttl_reply(TWO, Ttl(10), SECOND).unwrap();
        let hold = |lease| (lease, Revision(2), Revision(3));
        let acquired = |at| {
            let mut locks = Locks::default();
            locks
                .check_acquired(1, hold(ONE), &leases, SECOND)
                .and_then(|()| locks.check_acquired(2, hold(TWO), &leases, at))
        };
        assert!(acquired(2 * SECOND).is_err());
        assert_eq!(acquired(3 * SECOND), Ok(()));
        let mut locks = Locks::default();
        locks.check_acquired(1, hold(ONE), &leases, SECOND).unwrap();
        locks.observe_release(1);
        assert_eq!(locks.check_acquired(2, hold(TWO), &leases, 2 * SECOND), Ok(()));
        assert!(locks.check_lost(1, ONE, LossEvidence::Renewal, &leases, 2 * SECOND).is_err());
        assert_eq!(locks.check_lost(1, ONE, LossEvidence::Renewal, &leases, 3 * SECOND), Ok(()));
    }

    #[test]
    fn a_contender_that_acquires_the_lock_must_have_been_the_first() {
        let mut kv = Kv::default();
        let (one, two) = (write(&mut kv, key_of(ONE), "1"), write(&mut kv, key_of(TWO), "2"));
        let acquired = |place, at| {
            let mut locks = Locks::default();
            locks.check_acquired(1, (ONE, place, at), &Leases::new(SECOND), SECOND).unwrap();
            locks.check_run(&kv, std::iter::empty())
        };
        assert_eq!(acquired(one, two), Ok(()));
        assert!(acquired(two, two).is_err());
        assert!(acquired(one, Revision(1)).is_err());
    }

    #[test]
    fn missing_repeated_and_reordered_leaders_are_violations() {
        let mut kv = Kv::default();
        let (one, two) = (write(&mut kv, key_of(ONE), "1"), write(&mut kv, key_of(TWO), "2"));
        let three = write(&mut kv, key_of(ONE), "3");
        delete(&mut kv, ONE);
        let led = |place, proclaimed| Leader { place, proclaimed };
        let right = [led(one, one), led(one, three), led(two, two)];
        let seen = |from, through, leaders: &[Leader], last| {
            let span = ObservedSpan { from, through, leaders: leaders.to_vec() };
            Locks::default().check_run(&kv, [(&[span][..], last)].into_iter())
        };
        let end = Revision(5);
        assert_eq!(seen(Revision(1), end, &right, None), Ok(()));
        assert_eq!(seen(two, end, &right, Some(end)), Ok(()));
        assert_eq!(seen(three, end, &right[1..], None), Ok(()));
        assert_eq!(seen(Revision(1), three, &right[..2], None), Ok(()));
        assert!(seen(Revision(1), three, &right[..2], Some(end)).is_err(), "the end is missing");
        assert!(seen(Revision(1), end, &[right[0], right[2]], None).is_err(), "one is missing");
        assert!(seen(Revision(1), end, &[right[0], right[0], right[1], right[2]], None).is_err(), "one comes twice");
        assert!(seen(Revision(1), end, &[right[1], right[0], right[2]], None).is_err(), "order");
    }
}
