//! All keys in memory, without their values: enough for puts, compares of counters and lists of keys.

use alloc::vec::Vec;

use super::revisions::{Older, Replaced, Rev};
use crate::request::KeyRange;
use crate::tree::{Item, Key, Run, Tree};
use crate::{LeaseId, Revision};

/// The kept revisions of every key that has any. Cloning is O(1) and a clone is a snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    keys: Tree<Newest>,
    replaced: Replaced,
}

/// One key: its newest revision in full, the older kept ones just as revisions. Copied with each leaf of the tree, so it
/// holds no pointers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newest {
    /// The newest; `version` is 0 exactly if it is a tombstone.
    last: Rev,
    create: Revision,
    version: i64,
    /// 0 is none.
    lease: LeaseId,
    /// Older than `last`, ascending.
    older: Older,
}

/// All kept revisions of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Versions<'a> {
    newest: &'a Newest,
    replaced: &'a Replaced,
}

/// Counters of one revision of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) create: Revision,
    pub(super) version: i64,
    pub(super) lease: Option<LeaseId>,
}

impl Meta {
    /// A deleted key has none.
    pub(super) const TOMBSTONE: Self = Self { create: Revision(0), version: 0, lease: None };
}

impl Item for Newest {
    /// Counts keys that exist.
    fn weight(&self) -> u64 {
        u64::from(!self.last.is_tombstone())
    }

    /// When the key was created or deleted.
    fn since(&self) -> Revision {
        if self.last.is_tombstone() { self.last.main() } else { self.create }
    }
}

impl Newest {
    /// If the key exists.
    fn live(&self) -> Option<(Rev, Meta)> {
        (!self.last.is_tombstone()).then(|| (self.last, self.meta()))
    }

    pub(super) fn last(&self) -> Rev {
        self.last
    }

    pub(super) fn meta(&self) -> Meta {
        Meta { create: self.create, version: self.version, lease: (self.lease.0 != 0).then_some(self.lease) }
    }

    /// `next` has no older ones yet. The index has no revision after `through`.
    fn push(&mut self, next: Self, through: Revision, replaced: &mut Replaced) {
        assert!(self.last < next.last, "a key's revisions ascend: {:?}, {:?}", self.last, next.last);
        replaced.push(&mut self.older, self.last.replaced(self.lease.0 != 0), through);
        *self = Self { older: self.older, ..next };
    }

    /// The only revision of a key.
    pub(super) fn new(last: Rev, Meta { create, version, lease }: Meta) -> Self {
        Self { last, create, version, lease: lease.unwrap_or(LeaseId(0)), older: Older::default() }
    }
}

impl Versions<'_> {
    /// The newest revision, if the key exists.
    pub(super) fn live(&self) -> Option<(Rev, Meta)> {
        self.newest.live()
    }

    /// Counters of the newest revision.
    pub(super) fn meta(&self) -> Meta {
        self.newest.meta()
    }

    pub(super) fn last(&self) -> Rev {
        self.newest.last
    }

    /// The newest revision at `main` or before it, if the key existed then.
    pub(super) fn at(&self, main: Revision) -> Option<Rev> {
        let last = self.last();
        let rev = if last.main() <= main { last } else { self.older(|rev| rev.main() <= main)?.0 };
        (!rev.is_tombstone()).then_some(rev)
    }

    /// The revision just before (`main`, `sub`), if it is kept and the key existed then.
    pub(super) fn before(&self, main: Revision, sub: u32) -> Option<Rev> {
        let (rev, _) = self.older(|rev| (rev.main(), rev.sub()) < (main, sub))?;
        (!rev.is_tombstone()).then_some(rev)
    }

    /// Counters of the replaced put at (`main`, `sub`), if they follow from the newest ones: it had no lease, and the key
    /// was not deleted since. That saves reading its record.
    pub(super) fn former_meta(&self, main: Revision, sub: u32) -> Option<Meta> {
        let (rev, count) = self.older(|rev| (rev.main(), rev.sub()) <= (main, sub))?;
        let later = i64::try_from(self.newest.older.len() - count + 1).ok()?;
        let meta = Meta { create: self.newest.create, version: self.newest.version - later, lease: None };
        let is_same_generation = meta.version > 0;
        ((rev.main(), rev.sub()) == (main, sub) && is_same_generation && !rev.had_lease()).then_some(meta)
    }

    /// The newest replaced revision before the first one for which `is_before` is false, and how many there are up to
    /// it.
    fn older(&self, is_before: impl Fn(Rev) -> bool) -> Option<(Rev, usize)> {
        self.replaced.newest(self.newest.older, is_before)
    }

    /// Whether (`main`, `sub`) is here and visible from `floor` or later.
    pub(super) fn is_kept(&self, main: Revision, sub: u32, floor: Revision) -> bool {
        let is_it = |rev: Rev| (rev.main(), rev.sub()) == (main, sub);
        let at = if is_it(self.last()) {
            self.newest.older.len()
        } else {
            match self.older(|rev| (rev.main(), rev.sub()) <= (main, sub)) {
                Some((rev, count)) if is_it(rev) => count - 1,
                _ => return false,
            }
        };
        at >= self.removable(floor)
    }

    /// All kept revisions, oldest first.
    pub(super) fn iter(self) -> impl Iterator<Item = Rev> {
        let Newest { last, older, .. } = *self.newest;
        (0..older.len()).map(move |at| self.replaced.at(older, at)).chain([last])
    }

    /// How many of the oldest revisions no reader at `floor` or above can see.
    pub(super) fn removable(&self, floor: Revision) -> usize {
        let last = self.last();
        let (newest, below) = if last.main() <= floor {
            (last, self.newest.older.len() + 1)
        } else {
            match self.older(|rev| rev.main() <= floor) {
                Some(found) => found,
                None => return 0,
            }
        };
        // A tombstone exactly at the floor stays: a watch from there must still see it. (etcd#18089)
        if newest.is_tombstone() && newest.main() < floor { below } else { below - 1 }
    }
}

impl Index {
    /// Keys with one revision each. All keys of a run are less than those of the next.
    pub(super) fn from_runs(runs: Vec<Run<Newest>>) -> Self {
        Self { keys: Tree::from_runs(runs), replaced: Replaced::default() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Versions<'_>> {
        self.keys.get(key).map(|newest| self.versions(newest))
    }

    fn versions<'a>(&'a self, newest: &'a Newest) -> Versions<'a> {
        Versions { newest, replaced: &self.replaced }
    }

    /// The newest revision of `key`, if it exists.
    pub(super) fn live(&self, key: &[u8]) -> Option<(Rev, Meta)> {
        self.keys.get(key)?.live()
    }

    /// The keys of `range` that have any kept revision, in ascending order.
    pub(super) fn iter<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (Key<'a>, Versions<'a>)> {
        let (point, many) = match range {
            KeyRange::Key(key) => (self.keys.get(key).map(|newest| (Key::whole(key), newest)), None),
            KeyRange::Bounded { start, end } => (None, Some(self.keys.range(start, Some(end)))),
            KeyRange::From(start) => (None, Some(self.keys.range(start, None))),
        };
        let found = point.into_iter().chain(many.into_iter().flatten());
        found.map(|(key, newest)| (key, self.versions(newest)))
    }

    /// How many keys exist.
    pub(super) fn len(&self) -> u64 {
        self.keys.weight(&[], None)
    }

    /// How many keys of `range` exist.
    pub(super) fn count(&self, range: &KeyRange) -> u64 {
        match range {
            KeyRange::Key(key) => u64::from(self.live(key).is_some()),
            KeyRange::Bounded { start, end } => self.keys.weight(start, Some(end)),
            KeyRange::From(start) => self.keys.weight(start, None),
        }
    }

    /// How many keys of `range` existed at `revision`. Each page of a list asks that for all pages after it.
    pub(super) fn count_at(&self, range: &KeyRange, revision: Revision) -> u64 {
        let existed = |newest: &Newest| u64::from(self.versions(newest).at(revision).is_some());
        match range {
            KeyRange::Key(key) => self.keys.get(key).map_or(0, existed),
            KeyRange::Bounded { start, end } => self.keys.weight_at(start, Some(end), revision, existed),
            KeyRange::From(start) => self.keys.weight_at(start, None, revision, existed),
        }
    }

    /// Adds the put `rev` of `key`. Returns its counters and, if the key existed, the revision it replaces.
    pub(super) fn put(&mut self, key: &[u8], rev: Rev, lease: Option<LeaseId>) -> (Meta, Option<(Rev, Meta)>) {
        let first = Meta { create: rev.main(), version: 1, lease };
        let added = self.keys.modify(key, |newest| {
            let previous = newest.live();
            let meta = match previous {
                Some((_, old)) => Meta { create: old.create, version: old.version + 1, lease },
                None => first,
            };
            newest.push(Newest::new(rev, meta), rev.main(), &mut self.replaced);
            (meta, previous)
        });
        added.unwrap_or_else(|| {
            self.keys.insert(key, Newest::new(rev, first));
            (first, None)
        })
    }

    /// Adds the tombstone `rev` of `key`, which exists. Returns the revision that it deletes.
    pub(super) fn delete(&mut self, key: &[u8], rev: Rev) -> (Rev, Meta) {
        let removed = self.keys.modify(key, |newest| {
            let previous = newest.live().expect("only a key that exists is deleted");
            newest.push(Newest::new(rev, Meta::TOMBSTONE), rev.main(), &mut self.replaced);
            previous
        });
        removed.expect("only a key that exists is deleted")
    }

    /// Removes a key with all its revisions, and returns the newest if it existed.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<(Rev, Meta)> {
        let live = self.live(key);
        self.keys.remove(key);
        live
    }

    /// Adds a revision as it was stored. Revisions of a key must come in order. None so far is after `through`.
    pub(super) fn restore(&mut self, key: &[u8], next: Newest, through: Revision) {
        if self.keys.modify(key, |newest| newest.push(next, through, &mut self.replaced)).is_none() {
            self.keys.insert(key, next);
        }
    }

    /// Removes at most `max` revisions of `key` that no reader at `floor` or above needs, oldest first, and returns
    /// them. All revisions above `floor` stay, and the newest one at or below it, unless that is a tombstone below it.
    pub(super) fn compact(&mut self, key: &[u8], floor: Revision, max: usize) -> Vec<Rev> {
        let Some(versions) = self.get(key) else { return Vec::new() };
        let gone = versions.removable(floor);
        if gone == 0 {
            return Vec::new();
        }
        let removed: Vec<Rev> = versions.iter().take(gone.min(max)).collect();
        if removed.len() > versions.newest.older.len() {
            self.keys.remove(key);
        } else {
            self.keys.modify(key, |newest| newest.older.cut(removed.len()));
        }
        removed
    }

    /// Frees memory after [`Index::compact`] of all keys that were changed before `main`, with a floor that was not below.
    pub(super) fn free(&mut self, main: Revision) {
        self.replaced.free(main);
    }

    /// All keys with any kept revision, in ascending order.
    pub(super) fn all(&self) -> impl Iterator<Item = (Key<'_>, Versions<'_>)> {
        self.keys.range(&[], None).map(|(key, newest)| (key, self.versions(newest)))
    }

    /// Asserts the invariants of all keys, in O(n), and that memory was freed up to the floor that was compacted last.
    pub(super) fn check_deep(&self, compacted: Revision) {
        assert_eq!(self.replaced.freeable(compacted), None, "revisions replaced before {compacted} are in memory");
        self.keys.check_deep();
        for (key, newest) in self.keys.range(&[], None) {
            let last = newest.last;
            assert_eq!(last.is_tombstone(), newest.version == 0, "{key:?} is deleted exactly if its version is 0");
            assert!(newest.create <= last.main(), "{key:?} was created after its last change {last:?}");
        }
    }
}
