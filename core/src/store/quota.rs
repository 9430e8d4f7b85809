//! The logical size of the retained history, which the quota limits. It depends only on the applied entries, so all
//! members compute the same size.
//!
//! The amount that a compaction frees must be cheap to compute, and must not depend on how many rows a member has
//! physically deleted. Each revision therefore stores the total bytes that a compaction at that revision frees, counted
//! since the store was created. The total covers all puts that were superseded and all tombstones that were written up
//! to and including that revision. A compaction only looks up this number.
//!
//! The tombstones at exactly the floor are kept for watchers that start there, until the floor rises again. They do not
//! count against the quota. Otherwise a client that exceeds the quota, deletes everything and compacts immediately
//! might still have no room for the put that creates the next revision.

use bincode::{Decode, Encode};

use crate::blob::Source;

/// Cumulative byte counts since the store was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct LogicalSize {
    /// The bytes of all changes ever written.
    written: u64,
    /// The bytes of puts that were superseded by a later put or delete of the same key.
    superseded: u64,
    /// The bytes of all tombstones.
    tombstones: u64,
    /// The bytes that compaction has freed: changes that no reader can see, and the tombstones at exactly the floor.
    freed: u64,
}

/// The overhead that is counted for each change in addition to its key and value.
const RECORD_BYTES: u64 = 64;

/// Returns the logical size of one change with these key and value sizes.
pub(super) fn cost(key: usize, value: usize) -> u64 {
    key as u64 + value as u64 + RECORD_BYTES
}

impl LogicalSize {
    /// Returns the counts of a store without history, whose keys have this total [`cost`].
    pub(super) fn of_live_keys(bytes: u64) -> Self {
        Self { written: bytes, ..Self::default() }
    }

    /// Returns the logical size of the retained history.
    pub(super) fn kept(&self) -> u64 {
        self.written - self.freed
    }

    /// Returns the part of [`LogicalSize::kept`] that a compaction at the current revision would free.
    pub(super) fn history(&self) -> u64 {
        self.removable() - self.freed
    }

    /// Whether the counts are consistent with each other.
    pub(super) fn is_consistent(&self) -> bool {
        let removable = self.superseded.checked_add(self.tombstones);
        removable.is_some_and(|removable| self.freed <= removable && removable <= self.written)
    }

    pub(super) fn put(&mut self, key: usize, value: usize) {
        self.written += cost(key, value);
    }

    /// Counts a superseded put with these key and value sizes.
    pub(super) fn supersede(&mut self, key: usize, value: u32) {
        self.superseded += cost(key, value as usize);
    }

    /// Returns the cumulative bytes that a compaction at the next revision frees. Call it after all changes of that
    /// revision have been counted.
    pub(super) fn removable(&self) -> u64 {
        self.superseded + self.tombstones
    }

    /// Counts the delete of a put with these key and value sizes.
    pub(super) fn delete(&mut self, key: usize, value: u32) {
        self.supersede(key, value);
        self.tombstone(key);
    }

    pub(super) fn tombstone(&mut self, key: usize) {
        self.written += cost(key, 0);
        self.tombstones += cost(key, 0);
    }

    /// Counts a compaction at a revision whose [`LogicalSize::removable`] was `removable`.
    pub(super) fn compact(&mut self, removable: u64) {
        assert!(removable >= self.freed, "compaction gave back {} bytes, then {removable}", self.freed);
        assert!(removable <= self.written, "compaction gives back {removable} of {} bytes", self.written);
        self.freed = removable;
    }
}
