//! The records of large deletes, which are encoded only when they are read.
//!
//! A command of a few bytes can delete millions of keys, and an event and a row for each would take more than ten times
//! the memory of the index. A batch therefore only refers to the keys in the index, which takes 1 to 2 bytes per key.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::rows::{self, Bank, Record};
use crate::rows::RowWrite;
use crate::tree::{Key, Selection};
use crate::{Blob, Revision};

/// The approximate size of a tombstone's row without the deleted key.
const ROW_BYTES: usize = 16;

/// The rows of a batch's large deletes. No earlier write has the key of such a row, and the rows of a later batch have
/// greater keys. Cloning is O(1).
#[derive(Clone, Debug)]
pub struct Tombstones {
    /// Ascending by revision.
    groups: Arc<Vec<Group>>,
    bytes: u64,
}

/// The keys of one range delete or lease revocation. They have consecutive sub revisions.
#[derive(Debug)]
pub(super) struct Group {
    bank: Bank,
    pub(super) main: Revision,
    pub(super) subs: Range<u32>,
    selections: Box<[Selection]>,
    /// The sub revision of the first key of each selection.
    first_subs: Box<[u32]>,
    /// See [`Record::removable`]. It applies to the first key.
    pub(super) removable: u64,
}

impl Group {
    /// Numbers the keys of `selections`, which must not be empty, from `first_sub` on.
    pub(super) fn new(bank: Bank, main: Revision, first_sub: u32, selections: Vec<Selection>) -> Self {
        let mut subs = first_sub..first_sub;
        let mut first_subs = Vec::with_capacity(selections.len());
        for keys in &selections {
            first_subs.push(subs.end);
            subs.end = subs.end.checked_add(keys.len()).expect("a request changes fewer than 2^32 keys");
        }
        Self { bank, main, subs, selections: selections.into(), first_subs: first_subs.into(), removable: 0 }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        self.selections.iter().flat_map(Selection::iter)
    }

    /// Returns the keys with their sub revisions, beginning with the selection that contains the row `from`.
    fn keys_near<'a>(&'a self, from: &[u8]) -> impl Iterator<Item = (Key<'a>, u32)> + use<'a> {
        let at =
            self.first_subs.partition_point(|sub| *rows::record(self.bank, self.main, *sub) <= *from).saturating_sub(1);
        self.selections[at..].iter().flat_map(Selection::iter).zip(self.first_subs[at]..)
    }
}

impl Tombstones {
    /// Returns `None` if there are no `groups`.
    pub(super) fn new(groups: Vec<Group>) -> Option<Self> {
        let bytes = |keys: &Selection| keys.key_bytes().max(keys.leaf_bytes()) + ROW_BYTES * keys.len() as usize;
        let bytes = groups.iter().flat_map(|group| &group.selections).map(|keys| bytes(keys) as u64).sum();
        reach!(SeveralLargeDeletes if groups.iter().flat_map(|group| &group.selections).count() > 1);
        (!groups.is_empty()).then(|| Self { groups: Arc::new(groups), bytes })
    }

    /// Estimates the size of the encoded rows, or of the memory that they keep in use if that is larger.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of tombstones in `revision`.
    #[must_use]
    pub fn count(&self, revision: Revision) -> u64 {
        let groups = &self.groups[self.groups.partition_point(|group| group.main < revision)..];
        groups.iter().take_while(|group| group.main == revision).map(|group| group.subs.len() as u64).sum()
    }

    /// Returns the keys and values of the rows in `from..to`, in ascending order. Without `to`, the range has no end.
    pub fn rows<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> impl Iterator<Item = (Blob, Blob)> {
        let is_before = |group: &Group| *rows::record(group.bank, group.main, group.subs.end - 1) < *from;
        let changes = self.groups[self.groups.partition_point(is_before)..].iter().flat_map(move |group| {
            let removable = |sub| if sub == group.subs.start { group.removable } else { 0 };
            group
                .keys_near(from)
                .map(move |(key, sub)| (rows::record(group.bank, group.main, sub), key, removable(sub)))
        });
        changes
            .skip_while(move |(row, ..)| **row < *from)
            .take_while(move |(row, ..)| to.is_none_or(|to| **row < *to))
            .map(|(row, key, removable)| (row, Record { key: key.to_blob(), put: None, removable }.encode()))
    }

    /// Returns all rows as writes.
    pub fn writes(&self) -> impl Iterator<Item = RowWrite> {
        self.rows(&[], None).map(|(key, value)| rows::write(key, value))
    }
}

impl PartialEq for Tombstones {
    fn eq(&self, other: &Self) -> bool {
        self.writes().eq(other.writes())
    }
}

impl Eq for Tombstones {}
