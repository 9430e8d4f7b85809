//! The memory that a store occupies. It depends on the shape of the trees and on the progress of physical compaction, so it
//! differs between members, and must not affect how an entry is applied.

use super::index::Index;
use super::lease::Leases;
use super::{Store, View};
use crate::LeaseId;

#[doc(hidden)]
impl View {
    /// Estimates the memory of the key index, the leases and the v2 data, in O(log n).
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        let bytes = self.index.memory_bytes() + self.leases.memory_bytes() + self.v2.memory_bytes();
        // The allocator rounds sizes up.
        bytes + bytes / 8
    }

    /// Returns whether the lease exists.
    #[must_use]
    pub fn has_lease(&self, id: LeaseId) -> bool {
        self.leases.contains(id)
    }

    /// Returns whether physical compaction has yet to remove revisions from the index.
    #[must_use]
    pub fn is_compacting(&self) -> bool {
        self.index.compacted() < self.floor
    }

    /// Returns whether the view lacks its keys and leases. See [`Store::unload`].
    #[must_use]
    pub fn is_unloaded(&self) -> bool {
        self.is_unloaded
    }
}

impl Store {
    /// Frees the keys and leases of a store that is about to be replaced. Its members, users and alarms remain readable.
    /// Nothing may be applied or compacted afterwards.
    #[doc(hidden)]
    pub fn unload(&mut self) {
        (self.view.index, self.view.leases, self.view.is_unloaded) = (Index::default(), Leases::default(), true);
    }
}
