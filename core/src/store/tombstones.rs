//! The records of large deletes, which are encoded only when they are read.
//!
//! A command of a few bytes can delete millions of keys, and an event and a row for each would take more than ten times
//! the memory of the index. A batch therefore only refers to the keys in the index, which takes about 3 bytes per key.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::rows::{self, Record};
use crate::rows::RowWrite;
use crate::tree::Selection;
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

/// Deletes with consecutive sub revisions.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) main: Revision,
    pub(super) first_sub: u32,
    pub(super) keys: Selection,
    /// See [`Record::removable`]. It applies to the first key.
    pub(super) removable: u64,
}

impl Tombstones {
    /// Returns `None` if there are no `groups`.
    pub(super) fn new(groups: Vec<Group>) -> Option<Self> {
        let bytes = |keys: &Selection| keys.key_bytes().max(keys.leaf_bytes()) + ROW_BYTES * keys.len() as usize;
        let bytes = groups.iter().map(|group| bytes(&group.keys) as u64).sum();
        reach!(SeveralLargeDeletes if groups.len() > 1);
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
        groups.iter().take_while(|group| group.main == revision).map(|group| u64::from(group.keys.len())).sum()
    }

    /// Returns the keys and values of the rows in `from..to`, in ascending order. Without `to`, the range has no end.
    pub fn rows<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> impl Iterator<Item = (Blob, Blob)> {
        let is_before = |group: &Group| *rows::record(group.main, group.first_sub + group.keys.len() - 1) < *from;
        let changes = self.groups[self.groups.partition_point(is_before)..].iter().flat_map(|group| {
            let removable = |sub| if sub == group.first_sub { group.removable } else { 0 };
            let keys = group.keys.iter().zip(group.first_sub..);
            keys.map(move |(key, sub)| (rows::record(group.main, sub), key, removable(sub)))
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
