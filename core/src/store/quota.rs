//! The logical size of all kept history, which the quota limits. It depends on the applied entries alone, so all
//! members decide alike.
//!
//! How much a compaction frees must not depend on how many rows a member has removed so far, and must be cheap to find
//! out. So each revision stores the bytes that a compaction at this revision frees, counted since the store began: all
//! puts that this or an earlier revision superseded, and all tombstones up to here. A compaction looks this one number
//! up.
//!
//! The tombstones of the floor's own revision are kept until the floor moves on, for watchers that begin there. They do
//! not count all the same. Otherwise a client that deletes everything since the quota is exceeded, and compacts at
//! once, might still have no room for the put that makes the next revision.

use bincode::{Decode, Encode};

use crate::blob::Source;

/// Sums of bytes since the store began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct LogicalSize {
    /// Of all records ever written.
    written: u64,
    /// Of puts that a later put or delete of their key superseded.
    superseded: u64,
    /// Of tombstones.
    tombstones: u64,
    /// Freed by compaction: of records that no reader can see any more, and of the floor's own tombstones.
    freed: u64,
}

/// What a record counts beyond its key and value.
const RECORD_BYTES: u64 = 64;

fn cost(key: usize, value: usize) -> u64 {
    key as u64 + value as u64 + RECORD_BYTES
}

impl LogicalSize {
    /// Bytes of what is kept.
    pub(super) fn kept(&self) -> u64 {
        self.written - self.freed
    }

    /// Whether such sums are possible.
    pub(super) fn is_consistent(&self) -> bool {
        let removable = self.superseded.checked_add(self.tombstones);
        removable.is_some_and(|removable| self.freed <= removable && removable <= self.written)
    }

    pub(super) fn put(&mut self, key: usize, value: usize) {
        self.written += cost(key, value);
    }

    /// A put of the key was superseded.
    pub(super) fn supersede(&mut self, key: usize, value: u32) {
        self.superseded += cost(key, value as usize);
    }

    /// The bytes, since the store began, that a compaction at the next revision frees. To be called once all changes of
    /// that revision were added.
    pub(super) fn removable(&self) -> u64 {
        self.superseded + self.tombstones
    }

    pub(super) fn tombstone(&mut self, key: usize) {
        self.written += cost(key, 0);
        self.tombstones += cost(key, 0);
    }

    /// The floor moved to a revision with this `removable`.
    pub(super) fn compact(&mut self, removable: u64) {
        assert!(removable >= self.freed, "compaction gave back {} bytes, then {removable}", self.freed);
        assert!(removable <= self.written, "compaction gives back {removable} of {} bytes", self.written);
        self.freed = removable;
    }
}
