//! The in-memory key index. It holds no values, but is enough for puts, keys-only ranges, and compares of versions,
//! revisions and leases.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::quota::cost;
use super::revisions::{Older, Replaced, Rev};
use crate::request::KeyRange;
use crate::tree::{Item, Key, NEVER, Numbers, Order, Packed, Run, Selection, Stamp, Summary, TreeOf};
use crate::{LeaseId, Revision};

/// The retained revisions of every key. Cloning is O(1), and a clone is a snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    keys: TreeOf<Entries>,
    replaced: Replaced,
}

/// The entries of one leaf of the index. An entry typically takes 8 to 20 bytes in this form.
pub(super) type Entries = Packed<Newest, 10>;

/// A key's entry in the index: its newest revision with metadata, and a handle to its older revisions. It contains no
/// pointers, because it is copied whenever its leaf of the tree is copied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newest {
    /// The newest revision.
    last: Rev,
    detail: Detail,
    /// The retained revisions before `last`, except the one in [`Detail::Delete`].
    older: Older,
    /// The total size of the values in `older`.
    older_bytes: u64,
    /// Whether the oldest retained revision is a tombstone. The put that it ends has then been compacted.
    starts_deleted: bool,
    /// The lowest floor at which the oldest retained revision can be removed.
    due: Revision,
}

/// The part of an entry that depends on the kind of its newest revision.
#[derive(Clone, Copy, Debug)]
enum Detail {
    Put(Meta),
    /// The put that the tombstone ends, with the put's metadata, until compaction removes the put. Deleting many keys
    /// therefore adds nothing to [`Replaced`], and reading their last state needs no records.
    Delete(Option<(Rev, Meta)>),
}

/// All retained revisions of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Versions<'a> {
    newest: Newest,
    replaced: &'a Replaced,
}

/// The metadata of one revision of a key: create revision, version and lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) create: Revision,
    pub(super) version: i64,
    pub(super) lease: Option<LeaseId>,
}

impl Meta {
    /// The metadata of a deleted key.
    pub(super) const TOMBSTONE: Self = Self { create: Revision(0), version: 0, lease: None };
}

impl Item for Newest {
    /// 1 for a live key and 0 for a deleted one, so the weight of a range is its key count.
    #[inline]
    fn weight(&self) -> u64 {
        u64::from(!self.last.is_tombstone())
    }

    /// The [logical size](super::quota) of the retained revisions, which omits a tombstone at the floor.
    #[inline]
    fn stored_bytes(&self, key_len: usize) -> u64 {
        let revisions = self.earlier() + 1 - usize::from(self.starts_deleted);
        let newest_put = self.deleted().unwrap_or(self.last);
        revisions as u64 * cost(key_len, 0) + self.older_bytes + u64::from(newest_put.value_bytes())
    }

    /// The logical size of the newest revision, unless the key is deleted.
    #[inline]
    fn live_bytes(&self, key_len: usize) -> u64 {
        if self.last.is_tombstone() { 0 } else { cost(key_len, self.last.value_bytes() as usize) }
    }

    /// The revision at which the key was created or deleted.
    #[inline]
    fn since(&self) -> Revision {
        match self.detail {
            Detail::Put(meta) => meta.create,
            Detail::Delete(_) => self.last.main(),
        }
    }

    fn due(&self) -> Revision {
        self.due
    }
}

/// The numbers describe the newest put, and a tombstone is the stamp. A delete therefore widens none of the numbers.
/// Other revisions are stored as their distance from that put, which is 0 or small for most keys.
impl Numbers<10> for Newest {
    #[inline]
    fn to_numbers(&self) -> [u64; 10] {
        // No put has the revision 0.
        let (put, Meta { create, version, lease }) = self.newest_put().unwrap_or((Rev::default(), Meta::TOMBSTONE));
        let [age, version, lease] =
            [put.main().0.wrapping_sub(create.0), version, lease.map_or(0, |lease| lease.0)].map(i64::cast_unsigned);
        let [main, sub, size] = put.to_numbers();
        let [position, len] = self.older.to_numbers();
        // Without older revisions, the last two numbers follow from the rest of the entry.
        if len == 0 {
            return [main, sub, size, age, version, lease, 0, 0, 0, 0];
        }
        let due = main.wrapping_sub(self.due.0.cast_unsigned());
        // The older values of a key usually have about the size of its newest one, so only the difference is stored. Its sign
        // and `starts_deleted` take the lowest bits.
        let usual_bytes = len * u64::from(put.value_bytes());
        let (difference, is_less) = (self.older_bytes.abs_diff(usual_bytes), self.older_bytes < usual_bytes);
        let older = difference << 2 | u64::from(is_less) << 1 | u64::from(self.starts_deleted);
        [main, sub, size, age, version, lease, position, len, due, older]
    }

    #[inline]
    fn stamp(&self) -> Option<Stamp> {
        let [main, sub, _] = self.last.to_numbers();
        self.last.is_tombstone().then_some(Stamp { main, sub })
    }

    #[inline]
    fn from_numbers(numbers: [u64; 10], stamp: Option<Stamp>) -> Self {
        let [main, sub, size, age, version, lease, position, len, due_age, older] = numbers;
        let put = Rev::from_numbers([main, sub, size]);
        let meta = Meta {
            create: Revision(main.wrapping_sub(age).cast_signed()),
            version: version.cast_signed(),
            lease: (lease != 0).then_some(LeaseId(lease.cast_signed())),
        };
        let (last, detail, due_without_older) = match stamp.map(Rev::from_stamp) {
            Some(tombstone) if main == 0 => (tombstone, Detail::Delete(None), due(tombstone, None)),
            Some(tombstone) => (tombstone, Detail::Delete(Some((put, meta))), tombstone.main()),
            None => (put, Detail::Put(meta), NEVER),
        };
        let due = if len == 0 { due_without_older } else { Revision(main.wrapping_sub(due_age).cast_signed()) };
        let (usual_bytes, difference, is_less) = (len * u64::from(put.value_bytes()), older >> 2, older & 2 != 0);
        let older_bytes = if is_less { usual_bytes - difference } else { usual_bytes + difference };
        let starts_deleted = if len == 0 { matches!(detail, Detail::Delete(None)) } else { older & 1 != 0 };
        Self { last, detail, older: Older::from_numbers([position, len]), older_bytes, starts_deleted, due }
    }
}

/// Returns the lowest floor at which a key's `oldest` revision can be removed, given the revision that replaced it.
fn due(oldest: Rev, next: Option<Rev>) -> Revision {
    // A tombstone at exactly the floor is kept, because a watch that starts there must see it. (etcd#18089)
    let own = if oldest.is_tombstone() { Revision(oldest.main().0.saturating_add(1)) } else { NEVER };
    next.map_or(own, |next| own.min(next.main()))
}

impl Newest {
    /// Returns the newest revision and its metadata, unless the key is deleted.
    fn live(&self) -> Option<(Rev, Meta)> {
        (!self.last.is_tombstone()).then(|| (self.last, self.meta()))
    }

    pub(super) fn last(&self) -> Rev {
        self.last
    }

    pub(super) fn meta(&self) -> Meta {
        match self.detail {
            Detail::Put(meta) => meta,
            Detail::Delete(_) => Meta::TOMBSTONE,
        }
    }

    /// Returns the revision in [`Detail::Delete`], which lies between `older` and `last`.
    fn deleted(&self) -> Option<Rev> {
        match self.detail {
            Detail::Put(_) => None,
            Detail::Delete(put) => put.map(|(rev, _)| rev),
        }
    }

    /// Returns the newest retained put and its metadata, even if the key has been deleted since.
    #[inline]
    fn newest_put(&self) -> Option<(Rev, Meta)> {
        match self.detail {
            Detail::Put(meta) => Some((self.last, meta)),
            Detail::Delete(put) => put,
        }
    }

    /// Returns the number of retained revisions before `last`.
    fn earlier(&self) -> usize {
        self.older.len() + usize::from(self.deleted().is_some())
    }

    /// Drops the `oldest` revisions, which must not include `last`. `remaining` begins with the two that follow them, or
    /// with `last`.
    fn cut(&mut self, oldest: &[Rev], remaining: &[Rev]) {
        if oldest.len() > self.older.len() {
            (self.older, self.older_bytes, self.detail) = (Older::default(), 0, Detail::Delete(None));
        } else {
            self.older.cut(oldest.len());
            self.older_bytes -= oldest.iter().map(|rev| u64::from(rev.value_bytes())).sum::<u64>();
        }
        self.starts_deleted = remaining[0].is_tombstone();
        self.due = due(remaining[0], remaining.get(1).copied());
    }

    /// Appends `rev` to the older revisions.
    fn push_older(&mut self, rev: Rev, through: Revision, replaced: &mut Replaced) {
        replaced.push(&mut self.older, rev, through);
        self.older_bytes += u64::from(rev.value_bytes());
    }

    /// Makes `next`, which has no older revisions of its own, the newest revision. The index must contain no revision
    /// after `through`.
    fn push(&mut self, mut next: Self, through: Revision, replaced: &mut Replaced) {
        assert!(self.last < next.last, "a key's revisions ascend: {:?}, {:?}", self.last, next.last);
        if let Some(put) = self.deleted() {
            self.push_older(put, through, replaced);
        }
        let last = self.last.replaced(self.meta().lease.is_some());
        match &mut next.detail {
            Detail::Put(_) => self.push_older(last, through, replaced),
            Detail::Delete(put) => *put = Some((last, self.meta())),
        }
        *self = Self { last: next.last, detail: next.detail, due: self.due.min(next.last.main()), ..*self };
    }

    /// Adds `tombstone` to a live key. Returns the revision that it deletes.
    fn delete(&mut self, tombstone: Rev, replaced: &mut Replaced) -> (Rev, Meta) {
        let previous = self.live().expect("only a key that exists is deleted");
        self.push(Self::new(tombstone, Meta::TOMBSTONE), tombstone.main(), replaced);
        previous
    }

    /// Creates the entry for a key that has a single revision.
    pub(super) fn new(last: Rev, meta: Meta) -> Self {
        let meta = Meta { lease: meta.lease.filter(|lease| lease.0 != 0), ..meta };
        let detail = if last.is_tombstone() { Detail::Delete(None) } else { Detail::Put(meta) };
        let starts_deleted = last.is_tombstone();
        Self { last, detail, older: Older::default(), older_bytes: 0, starts_deleted, due: due(last, None) }
    }
}

impl Versions<'_> {
    /// Returns the newest revision and its metadata, unless the key is deleted.
    pub(super) fn live(&self) -> Option<(Rev, Meta)> {
        self.newest.live()
    }

    /// Returns the metadata of the newest revision.
    pub(super) fn meta(&self) -> Meta {
        self.newest.meta()
    }

    pub(super) fn last(&self) -> Rev {
        self.newest.last
    }

    /// Returns the logical size of the retained revisions, if the key has `key_len` bytes.
    pub(super) fn stored_bytes(&self, key_len: usize) -> u64 {
        self.newest.stored_bytes(key_len)
    }

    /// Returns the logical size of the current value, if the key has `key_len` bytes.
    pub(super) fn live_bytes(&self, key_len: usize) -> u64 {
        self.newest.live_bytes(key_len)
    }

    /// Returns the newest revision at or before `main`, if the key existed then.
    pub(super) fn at(&self, main: Revision) -> Option<Rev> {
        self.counted_at(main).map(|(rev, _)| rev)
    }

    /// Returns the results of [`Versions::at`] and [`Versions::former_meta`], with one search.
    pub(super) fn with_meta_at(&self, main: Revision) -> Option<(Rev, Option<Meta>)> {
        let (rev, count) = self.counted_at(main)?;
        Some((rev, self.derived_meta(rev.main(), rev.sub(), || Some((rev, count)))))
    }

    /// Returns the result of [`Versions::at`], and the number of revisions up to and including it.
    fn counted_at(&self, main: Revision) -> Option<(Rev, usize)> {
        let last = self.last();
        let found =
            if last.main() <= main { (last, self.newest.earlier() + 1) } else { self.older(|rev| rev.main() <= main)? };
        (!found.0.is_tombstone()).then_some(found)
    }

    /// Returns the revision just before (`main`, `sub`), if it is retained and the key existed then.
    pub(super) fn before(&self, main: Revision, sub: u32) -> Option<Rev> {
        let (rev, _) = self.older(|rev| (rev.main(), rev.sub()) < (main, sub))?;
        (!rev.is_tombstone()).then_some(rev)
    }

    /// Derives the metadata of the put at (`main`, `sub`) from the newest put, which saves reading its record.
    /// Returns `None` if the put is not the newest one and had a lease, or if the key has been created again since.
    pub(super) fn former_meta(&self, main: Revision, sub: u32) -> Option<Meta> {
        self.derived_meta(main, sub, || {
            self.replaced.newest(self.newest.older, |rev| (rev.main(), rev.sub()) <= (main, sub))
        })
    }

    /// Implements [`Versions::former_meta`]. `find` returns the put and its position among the replaced revisions.
    fn derived_meta(&self, main: Revision, sub: u32, find: impl FnOnce() -> Option<(Rev, usize)>) -> Option<Meta> {
        let (newest, meta) = self.newest.newest_put()?;
        if (newest.main(), newest.sub()) == (main, sub) {
            return Some(meta);
        }
        let (rev, count) = find()?;
        let later = i64::try_from(self.newest.older.len() - count + 1).ok()?;
        let meta = Meta { version: meta.version - later, lease: None, ..meta };
        let is_same_generation = meta.version > 0;
        ((rev.main(), rev.sub()) == (main, sub) && is_same_generation && !rev.had_lease()).then_some(meta)
    }

    /// Returns the newest replaced revision that satisfies `is_before`, and the number of revisions up to and including
    /// it.
    fn older(&self, is_before: impl Fn(Rev) -> bool) -> Option<(Rev, usize)> {
        match self.newest.deleted() {
            Some(put) if is_before(put) => Some((put, self.newest.earlier())),
            _ => self.replaced.newest(self.newest.older, is_before),
        }
    }

    /// Whether (`main`, `sub`) is a revision of this key that is visible at `floor` or later.
    pub(super) fn is_kept(&self, main: Revision, sub: u32, floor: Revision) -> bool {
        let is_it = |rev: Rev| (rev.main(), rev.sub()) == (main, sub);
        let at = if is_it(self.last()) {
            self.newest.earlier()
        } else {
            match self.older(|rev| (rev.main(), rev.sub()) <= (main, sub)) {
                Some((rev, count)) if is_it(rev) => count - 1,
                _ => return false,
            }
        };
        at >= self.removable(floor)
    }

    /// Returns all retained revisions, oldest first.
    pub(super) fn iter(self) -> impl Iterator<Item = Rev> {
        let Newest { last, older, .. } = self.newest;
        (0..older.len()).map(move |at| self.replaced.at(older, at)).chain(self.newest.deleted()).chain([last])
    }

    /// Returns the revisions that are visible at `floor` or later, newest first.
    pub(super) fn kept(self, floor: Revision) -> impl Iterator<Item = Rev> {
        let Newest { last, older, due, .. } = self.newest;
        let removable = if due <= floor { self.removable(floor) } else { 0 };
        let newest = [last].into_iter().chain(self.newest.deleted());
        newest.chain(self.replaced.newest_first(older)).take(self.newest.earlier() + 1 - removable)
    }

    /// Returns how many of the oldest revisions are invisible to all readers at `floor` or later.
    pub(super) fn removable(&self, floor: Revision) -> usize {
        let last = self.last();
        let (newest, below) = if last.main() <= floor {
            (last, self.newest.earlier() + 1)
        } else {
            match self.older(|rev| rev.main() <= floor) {
                Some(found) => found,
                None => return 0,
            }
        };
        // A tombstone at exactly the floor is kept, because a watch that starts there must see it. (etcd#18089)
        if newest.is_tombstone() && newest.main() < floor { below } else { below - 1 }
    }
}

impl Index {
    /// Builds an index of keys that have one revision each. All keys of a run must be less than those of the next run.
    pub(super) fn from_runs(runs: Vec<Run<Entries>>) -> Self {
        Self { keys: TreeOf::from_runs(runs), replaced: Replaced::default() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Versions<'_>> {
        self.keys.get(key).map(|newest| self.versions(newest))
    }

    fn versions(&self, newest: Newest) -> Versions<'_> {
        Versions { newest, replaced: &self.replaced }
    }

    /// Returns the newest revision of `key` and its metadata, if the key exists.
    pub(super) fn live(&self, key: &[u8]) -> Option<(Rev, Meta)> {
        self.keys.get(key)?.live()
    }

    /// Returns the keys in `range` that have a retained revision, in ascending order.
    pub(super) fn iter<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (Key<'a>, Versions<'a>)> {
        let (point, many) = match range {
            KeyRange::Key(key) => (self.keys.get(key).map(|newest| (Key::whole(key), newest)), None),
            KeyRange::Bounded { start, end } => (None, Some(self.keys.range(start, Some(end)))),
            KeyRange::From(start) => (None, Some(self.keys.range(start, None))),
        };
        let found = point.into_iter().chain(many.into_iter().flatten());
        found.map(|(key, newest)| (key, self.versions(newest)))
    }

    /// Calls `visit` for the keys in `range` that have a retained revision, until it returns `Break`. The keys of a
    /// subtree are left out if `skips` returns true for it. See [`TreeOf::search`].
    pub(super) fn search<'a>(
        &'a self,
        range: &'a KeyRange,
        order: Order,
        skips: impl Fn(Summary) -> bool,
        mut visit: impl FnMut(Key<'a>, Versions<'a>) -> ControlFlow<()>,
    ) {
        let bounds = match range {
            KeyRange::Key(key) => {
                let _ = self.get(key).map(|versions| visit(Key::whole(key), versions));
                return;
            }
            KeyRange::Bounded { start, end } => (&start[..], Some(&end[..])),
            KeyRange::From(start) => (&start[..], None),
        };
        self.keys.search(bounds, order, skips, |key, newest| visit(key, self.versions(newest)));
    }

    /// Returns the live keys in `from..to` without copying them. If `to` is `None`, there is no upper bound.
    pub(super) fn select(&self, from: &[u8], to: Option<&[u8]>) -> Vec<Selection> {
        self.keys.select(from, to, 0)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.keys.memory_bytes() + self.replaced.memory_bytes()
    }

    /// Estimates the memory of the replaced revisions and the deleted keys.
    pub(super) fn history_memory_bytes(&self) -> u64 {
        let entries = self.keys.entries();
        self.replaced.memory_bytes() + self.keys.memory_bytes() / entries.max(1) * (entries - self.len())
    }

    /// Returns the memory of the keys and their newest revisions.
    pub(super) fn key_memory_bytes(&self) -> u64 {
        self.keys.memory_bytes()
    }

    /// Returns the number of live keys.
    pub(super) fn len(&self) -> u64 {
        self.keys.weight(&[], None)
    }

    /// Returns the number of live keys in `range`.
    pub(super) fn count(&self, range: &KeyRange) -> u64 {
        match range {
            KeyRange::Key(key) => u64::from(self.live(key).is_some()),
            KeyRange::Bounded { start, end } => self.keys.weight(start, Some(end)),
            KeyRange::From(start) => self.keys.weight(start, None),
        }
    }

    /// Returns the totals of the keys in `from..to`, in O(log n). See [`TreeOf::summary`].
    pub(super) fn summary(&self, from: &[u8], to: Option<&[u8]>, slack: u64) -> Summary {
        self.keys.summary(from, to, slack)
    }

    /// Returns the number of keys in `range` that existed at `revision`. This must be fast, because each page of a
    /// paginated list counts the keys of all remaining pages.
    pub(super) fn count_at(&self, range: &KeyRange, revision: Revision) -> u64 {
        let existed = |newest: &Newest| u64::from(self.versions(*newest).at(revision).is_some());
        match range {
            KeyRange::Key(key) => self.keys.get(key).as_ref().map_or(0, existed),
            KeyRange::Bounded { start, end } => self.keys.weight_at(start, Some(end), revision, existed),
            KeyRange::From(start) => self.keys.weight_at(start, None, revision, existed),
        }
    }

    /// Adds the put `rev` to `key`. Returns the put's metadata and, if the key existed, the revision that it replaces.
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

    /// Adds the tombstone `rev` to `key`, which must exist. Returns the revision that it deletes.
    pub(super) fn delete(&mut self, key: &[u8], rev: Rev) -> (Rev, Meta) {
        let removed = self.keys.modify(key, |newest| newest.delete(rev, &mut self.replaced));
        removed.expect("only a key that exists is deleted")
    }

    /// Deletes `keys`, which must exist, with the sub revisions from `first_sub` on. Calls `deleted` with each key and its
    /// last put.
    pub(super) fn delete_many<'a>(
        &mut self,
        keys: impl Iterator<Item = Key<'a>>,
        main: Revision,
        first_sub: u32,
        mut deleted: impl FnMut(&[u8], (Rev, Meta)),
    ) {
        let mut sub = first_sub;
        self.keys.modify_many(keys, |key, newest| {
            deleted(key, newest.delete(Rev::tombstone(main, sub), &mut self.replaced));
            sub += 1;
        });
    }

    /// Removes a key with all its revisions. Returns the newest revision if the key was live.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<(Rev, Meta)> {
        let live = self.live(key);
        self.keys.remove(key);
        live
    }

    /// Adds a revision that was loaded from its record. A key's revisions must be added in order, and no revision added
    /// so far may be after `through`.
    pub(super) fn restore(&mut self, key: &[u8], next: Newest, through: Revision) {
        if self.keys.modify(key, |newest| newest.push(next, through, &mut self.replaced)).is_none() {
            self.keys.insert(key, next);
        }
    }

    /// Compacts the first key that has revisions that no reader at `floor` or later needs. Removes up to `max` of them,
    /// oldest first, and returns them with the key. Returns `None` if there is no such key.
    ///
    /// All revisions above `floor` are kept. The newest revision at or below `floor` is also kept, unless it is a
    /// tombstone below `floor`.
    pub(super) fn compact(&mut self, floor: Revision, max: usize) -> Option<(Vec<u8>, Vec<Rev>)> {
        let (key, newest) = self.keys.first_due(floor)?;
        let (key, removable) = (key.to_vec(), self.versions(newest).removable(floor));
        assert!(removable > 0, "{key:?} is due at {}, but has nothing to remove at {floor}", newest.due);
        let count = removable.min(max);
        reach!(CompactionSplitsKey if count < removable);
        // The two oldest revisions that remain determine when the key is due again.
        let mut revisions = self.replaced.oldest(newest.older, count + 2);
        revisions.extend(newest.deleted());
        revisions.push(newest.last);
        match revisions.split_at(count) {
            (_, []) => _ = self.keys.remove(&key),
            (oldest, remaining) => _ = self.keys.modify(&key, |newest| newest.cut(oldest, remaining)),
        }
        revisions.truncate(count);
        Some((key, revisions))
    }

    /// Returns the highest floor for which [`Index::compact`] has nothing to remove.
    pub(super) fn compacted(&self) -> Revision {
        Revision(self.keys.due().0 - 1)
    }

    /// Frees the memory of the revisions that were replaced before `main`. `main` must not be above
    /// [`Index::compacted`].
    pub(super) fn free(&mut self, main: Revision) {
        self.replaced.free(main);
    }

    /// Returns all keys that have a retained revision, in ascending order.
    pub(super) fn all(&self) -> impl Iterator<Item = (Key<'_>, Versions<'_>)> {
        self.keys.range(&[], None).map(|(key, newest)| (key, self.versions(newest)))
    }

    /// Asserts the invariants of all keys in O(n), and that memory was freed up to the last completed floor,
    /// `compacted`.
    pub(super) fn check_deep(&self, compacted: Revision) {
        assert_eq!(self.replaced.freeable(compacted), None, "revisions replaced before {compacted} are in memory");
        self.keys.check_deep();
        for (key, newest) in self.keys.range(&[], None) {
            let last = newest.last;
            assert_eq!(
                last.is_tombstone(),
                newest.meta().version == 0,
                "{key:?} is deleted exactly if its version is 0"
            );
            assert!(newest.meta().create <= last.main(), "{key:?} was created after its last change {last:?}");
            let mut revisions = self.versions(newest).iter();
            let oldest = revisions.next().expect("a key has a revision");
            assert_eq!(newest.due, due(oldest, revisions.next()), "the floor at which {key:?} is due");
            let counted = self.versions(newest).iter().skip(usize::from(oldest.is_tombstone()));
            let bytes: u64 = counted.map(|rev| cost(key.len(), rev.value_bytes() as usize)).sum();
            assert_eq!(newest.stored_bytes(key.len()), bytes, "the size of {key:?}");
        }
    }
}

#[cfg(test)]
mod tests;
