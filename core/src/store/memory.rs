//! The memory that a store occupies. It depends on the shape of the trees and on the progress of physical compaction, so it
//! differs between members, and must not affect how an entry is applied.

use super::index::Index;
use super::lease::Leases;
use super::{Store, View};
use crate::LeaseId;

/// Returns the memory that `bytes` take, because the allocator rounds sizes up.
fn allocated(bytes: u64) -> u64 {
    bytes + bytes / 8
}

impl View {
    /// Estimates the memory of the key index, the leases and the v2 data, in O(log n).
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        allocated(self.key_and_lease_bytes() + self.v2.memory_bytes())
    }

    /// Estimates the part of [`View::index_bytes`] that holds replaced revisions and deleted keys.
    #[must_use]
    pub fn index_history_bytes(&self) -> u64 {
        allocated(self.index.history_memory_bytes())
    }

    /// Estimates the disk space for the records of a delete of all keys. Compressed tables store neighbouring keys in about as
    /// many bytes as the index does.
    #[must_use]
    pub fn delete_all_bytes(&self) -> u64 {
        const ROW_KEY_BYTES: u64 = 8;
        self.index.key_memory_bytes() + self.index.len() * ROW_KEY_BYTES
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

    /// Returns whether the view lacks its keys and leases. See [`Store::unload`] and [`View::without_index`].
    #[must_use]
    pub fn is_unloaded(&self) -> bool {
        self.unloaded_bytes.is_some()
    }

    /// Returns an [unloaded](View::is_unloaded) view that shares no keys or leases with the store. It reports the same
    /// [`View::index_bytes`], because the store keeps them.
    #[must_use]
    pub fn without_index(self) -> Self {
        let unloaded_bytes = Some(self.key_and_lease_bytes());
        Self { index: Index::default(), leases: Leases::default(), unloaded_bytes, ..self }
    }

    fn key_and_lease_bytes(&self) -> u64 {
        self.unloaded_bytes.unwrap_or_else(|| self.index.memory_bytes() + self.leases.memory_bytes())
    }
}

impl Store {
    /// Frees the keys and leases of a store that is about to be replaced. Its members, users and alarms remain readable.
    /// Nothing may be applied or compacted afterwards.
    pub fn unload(&mut self) {
        self.view = View { unloaded_bytes: Some(0), ..self.view().without_index() };
    }
}
