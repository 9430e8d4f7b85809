//! Stores every version of every key. Only `Model` tracks which leases exist and which revisions are compacted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use quorate_core::request::{DeleteRangeRequest, DeleteRangeResult, KeyRange, KeyValue, PutRequest, PutResult};
use quorate_core::{Blob, LeaseId, Revision};

use super::jumps::Jumps;

/// The change of one key in one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key was written.
    Put {
        /// The new key-value pair.
        kv: KeyValue,
        /// The previous key-value pair, or `None` if the key did not exist.
        prev: Option<KeyValue>,
    },
    /// The key was removed.
    Delete {
        /// The revision of the deletion.
        revision: Revision,
        /// The key-value pair that was deleted.
        prev: KeyValue,
    },
}

impl Change {
    /// Returns the key that changed.
    #[must_use]
    pub fn key(&self) -> &Blob {
        match self {
            Self::Put { kv, .. } => &kv.key,
            Self::Delete { prev, .. } => &prev.key,
        }
    }

    fn prev(&self) -> Option<&KeyValue> {
        match self {
            Self::Put { prev, .. } => prev.as_ref(),
            Self::Delete { prev, .. } => Some(prev),
        }
    }
}

/// A key from revision `since` until its next version; `None` if it does not exist then.
#[derive(Clone, Debug)]
struct Version {
    since: Revision,
    kv: Option<KeyValue>,
}

/// Every version of every key, and the changes of each revision.
#[derive(Clone, Debug)]
pub struct Kv {
    /// The newest complete revision.
    revision: Revision,
    /// Ascending in `since`; never empty.
    keys: BTreeMap<Blob, Vec<Version>>,
    /// All changes, ascending in main and sub revision, also of a txn that is being executed.
    changes: Vec<Change>,
    /// Where in `changes` each revision after `discarded` ends.
    ends: Vec<usize>,
    /// What the revisions up to this one changed was discarded.
    discarded: Revision,
    jumps: Jumps,
    /// The keys of each lease that has any.
    attached: BTreeMap<LeaseId, BTreeSet<Blob>>,
}

impl Default for Kv {
    fn default() -> Self {
        Self {
            revision: Revision(1),
            keys: BTreeMap::new(),
            changes: Vec::new(),
            ends: Vec::new(),
            discarded: Revision(1),
            jumps: Jumps::default(),
            attached: BTreeMap::new(),
        }
    }
}

impl Kv {
    /// Returns the current revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the revisions in `range` that the store has had. A restore skips revisions.
    pub fn revisions(&self, range: RangeInclusive<Revision>) -> impl DoubleEndedIterator<Item = Revision> + use<> {
        self.jumps.revisions(*range.start(), self.revision.min(*range.end()))
    }

    /// Returns the revision of the latest restore up to revision `at`.
    #[must_use]
    pub fn restored_by(&self, at: Revision) -> Option<Revision> {
        self.jumps.latest(at)
    }

    /// Returns how many revisions the store has had after `after`, up to `through`.
    pub(crate) fn count_revisions(&self, after: Revision, through: Revision) -> usize {
        usize::try_from(self.jumps.position(through) - self.jumps.position(after)).unwrap_or(0)
    }

    /// Returns the index of `revision` among those that follow `after`, if the store has had it.
    pub(crate) fn index_after(&self, after: Revision, revision: Revision) -> Option<usize> {
        let exists = revision <= self.revision && self.jumps.at_or_before(revision) == revision;
        self.count_revisions(after, revision).checked_sub(1).filter(|_| exists)
    }

    /// Returns `key` as of revision `at`.
    #[must_use]
    pub fn get(&self, key: &[u8], at: Revision) -> Option<&KeyValue> {
        as_of(self.keys.get(key)?, at)
    }

    /// Calls `visit` with each key of `range` as of revision `at`, in key order.
    pub fn visit<'a>(&'a self, range: &KeyRange, at: Revision, mut visit: impl FnMut(&'a KeyValue)) {
        let bounds = match range {
            KeyRange::Key(key) => {
                if let Some(kv) = self.get(key, at) {
                    visit(kv);
                }
                return;
            }
            KeyRange::Bounded { start, end } if end <= start => return,
            KeyRange::Bounded { start, end } => (Bound::Included(&start[..]), Bound::Excluded(&end[..])),
            KeyRange::From(start) => (Bound::Included(&start[..]), Bound::Unbounded),
        };
        for (_, versions) in self.keys.range::<[u8], _>(bounds) {
            if let Some(kv) = as_of(versions, at) {
                visit(kv);
            }
        }
    }

    /// Returns the changes of `revision` in the order of sub revisions, or none if it does not exist or was discarded.
    /// A restore has no changes, because watchers get no events for it.
    #[must_use]
    pub fn changes(&self, revision: Revision) -> &[Change] {
        let Some(i) = self.index_after(self.discarded, revision) else { return &[] };
        let start = if i == 0 { 0 } else { self.ends[i - 1] };
        &self.changes[start..self.ends[i]]
    }

    /// Returns the keys that are currently attached to `lease`, in key order.
    pub fn attached(&self, lease: LeaseId) -> impl Iterator<Item = &Blob> {
        self.attached.get(&lease).into_iter().flatten()
    }

    /// Returns the leases that currently have keys.
    pub fn leases_with_keys(&self) -> impl Iterator<Item = LeaseId> {
        self.attached.keys().copied()
    }

    /// Writes a key at a new revision. If the key does not exist, `ignore_value` and `ignore_lease` have nothing to
    /// preserve.
    pub fn put(&mut self, request: &PutRequest) -> PutResult {
        let result = self.put_in_txn(request);
        self.finish();
        result
    }

    /// Removes keys, at a new revision if there are any.
    pub fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResult {
        let result = self.delete_in_txn(request);
        self.finish();
        result
    }

    /// Removes the keys of `lease`. Returns whether that created a revision.
    pub(crate) fn delete_attached(&mut self, lease: LeaseId) -> bool {
        for key in self.attached.remove(&lease).unwrap_or_default() {
            self.delete_key(&key);
        }
        self.finish()
    }

    /// Replaces all keys at `revision`.
    pub(crate) fn restore(&mut self, keys: &[KeyValue], revision: Revision) {
        assert!(revision > self.revision, "a restore goes from revision {} to {revision}", self.revision);
        let mut versions: BTreeMap<Blob, Option<KeyValue>> = self.keys.keys().map(|key| (key.clone(), None)).collect();
        versions.extend(keys.iter().map(|kv| (kv.key.clone(), Some(kv.clone()))));
        for (key, kv) in versions {
            self.keys.entry(key).or_default().push(Version { since: revision, kv });
        }
        self.attach_all();
        self.jumps.push(self.revision, revision);
        self.ends.push(self.changes.len());
        self.revision = revision;
    }

    /// Undoes all revisions above `to`, except those whose changes were discarded.
    pub(crate) fn rewind(&mut self, to: Revision) {
        while self.revision > to {
            self.ends.pop();
            if let Some(before) = self.jumps.pop_if_to(self.revision) {
                self.undo_restore(before);
                continue;
            }
            let start = self.ends.last().copied().unwrap_or(0);
            for change in self.changes.split_off(start).into_iter().rev() {
                self.undo(&change);
            }
            self.revision.0 -= 1;
        }
    }

    /// Discards the versions that are not visible at revision `floor` or later.
    pub fn compact(&mut self, floor: Revision) {
        self.keys.retain(|_, versions| {
            let newer = versions.partition_point(|v| v.since <= floor);
            versions.drain(..newer.saturating_sub(1));
            if versions[0].since <= floor && versions[0].kv.is_none() {
                versions.remove(0);
            }
            !versions.is_empty()
        });
    }

    /// Discards the changes of the revisions before `oldest`, and the versions that are not visible at `oldest` or
    /// later.
    pub fn discard_before(&mut self, oldest: Revision) {
        let last = self.jumps.at_or_before(Revision(oldest.0 - 1).min(self.revision));
        let count @ 1.. = self.count_revisions(self.discarded, last) else { return };
        let start = self.ends[count - 1];
        self.changes.drain(..start);
        self.ends.drain(..count);
        self.ends.iter_mut().for_each(|end| *end -= start);
        self.discarded = last;
        self.compact(oldest);
    }

    /// The revision to which a change made now belongs.
    pub(super) fn next(&self) -> Revision {
        Revision(self.revision.0 + 1)
    }

    /// The revision that a read sees now: within a txn that has already changed something, the next one.
    pub(super) fn reading(&self) -> Revision {
        let complete = self.ends.last().copied().unwrap_or(0);
        if self.changes.len() > complete { self.next() } else { self.revision }
    }

    pub(super) fn put_in_txn(&mut self, request: &PutRequest) -> PutResult {
        let revision = self.next();
        let versions = self.keys.entry(request.key.clone()).or_default();
        let prev = versions.last().and_then(|v| v.kv.clone());
        let (create_revision, version) = prev.as_ref().map_or((revision, 1), |p| (p.create_revision, p.version + 1));
        let kept = |keep: bool| prev.as_ref().filter(|_| keep);
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision,
            mod_revision: revision,
            version,
            value: kept(request.ignore_value).map_or_else(|| request.value.clone(), |p| p.value.clone()),
            lease: kept(request.ignore_lease).map_or(request.lease, |p| p.lease),
        };
        versions.push(Version { since: revision, kv: Some(kv.clone()) });
        let before = prev.as_ref().and_then(|p| p.lease);
        if before != kv.lease {
            self.detach(before, &kv.key);
            self.attach(kv.lease, &kv.key);
        }
        let answer = PutResult { revision, prev_kv: prev.clone().filter(|_| request.prev_kv) };
        self.changes.push(Change::Put { kv, prev });
        answer
    }

    pub(super) fn delete_in_txn(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResult {
        let mut prev_kvs = Vec::new();
        self.visit(&request.range, self.next(), |kv| prev_kvs.push(kv.clone()));
        for kv in &prev_kvs {
            self.detach(kv.lease, &kv.key);
            self.delete_key(&kv.key);
        }
        let deleted = i64::try_from(prev_kvs.len()).expect("fewer than 2^63 keys");
        if !request.prev_kv {
            prev_kvs.clear();
        }
        DeleteRangeResult { revision: self.reading(), deleted, prev_kvs }
    }

    /// Completes the revision if anything was changed; whether it was.
    pub(super) fn finish(&mut self) -> bool {
        let changed = self.reading() != self.revision;
        if changed {
            self.ends.push(self.changes.len());
            self.revision = self.next();
        }
        changed
    }

    fn delete_key(&mut self, key: &Blob) {
        let revision = self.next();
        let versions = self.keys.get_mut(key).expect("a key to delete exists");
        let prev = versions.last().and_then(|v| v.kv.clone()).expect("a key to delete is alive");
        versions.push(Version { since: revision, kv: None });
        self.changes.push(Change::Delete { revision, prev });
    }

    fn undo(&mut self, change: &Change) {
        let key = change.key();
        let versions = self.keys.get_mut(key).expect("a changed key has versions");
        versions.pop();
        if versions.is_empty() {
            self.keys.remove(key);
        }
        let before = change.prev().and_then(|p| p.lease);
        let after = match change {
            Change::Put { kv, .. } => kv.lease,
            Change::Delete { .. } => None,
        };
        if before != after {
            self.detach(after, key);
            self.attach(before, key);
        }
    }

    fn undo_restore(&mut self, before: Revision) {
        self.keys.retain(|_, versions| {
            versions.pop_if(|version| version.since > before);
            !versions.is_empty()
        });
        self.attach_all();
        self.revision = before;
    }

    /// Finds the keys of each lease anew.
    fn attach_all(&mut self) {
        self.attached.clear();
        for kv in self.keys.values().filter_map(|versions| versions.last()?.kv.as_ref()) {
            if let Some(lease) = kv.lease {
                self.attached.entry(lease).or_default().insert(kv.key.clone());
            }
        }
    }

    fn attach(&mut self, lease: Option<LeaseId>, key: &Blob) {
        if let Some(lease) = lease {
            self.attached.entry(lease).or_default().insert(key.clone());
        }
    }

    fn detach(&mut self, lease: Option<LeaseId>, key: &Blob) {
        let Some(lease) = lease else { return };
        let Some(keys) = self.attached.get_mut(&lease) else { return };
        keys.remove(key);
        if keys.is_empty() {
            self.attached.remove(&lease);
        }
    }
}

fn as_of(versions: &[Version], at: Revision) -> Option<&KeyValue> {
    let newest = versions.last()?;
    if newest.since <= at {
        return newest.kv.as_ref();
    }
    versions[..versions.partition_point(|v| v.since <= at)].last()?.kv.as_ref()
}
