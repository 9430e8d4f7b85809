//! Attributes the logical size, which the quota limits, to individual keys.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::AddAssign;

use super::import::IndexedHistory;
use super::index::Index;
use super::quota::cost;
use super::{History, Import, View};
use crate::quota::Rules;
use crate::request::KeyRange;
use crate::{Revision, v2};

/// The part of the quota that one or more keys use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Usage {
    /// The number of live keys.
    pub keys: u64,
    /// The logical size of the current revisions of the live keys.
    pub live_bytes: u64,
    /// The logical size of the other changes, which a compaction at the current revision would free.
    pub history_bytes: u64,
    /// The number of puts and deletes that count against the quota.
    pub revisions: u64,
}

impl AddAssign for Usage {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
        self.revisions += other.revisions;
    }
}

/// The sizes of everything in a store, without the values. They add up to [`View::logical_bytes`].
#[derive(Debug)]
pub struct Sizes {
    index: Index,
    floor: Revision,
    /// The store's revision.
    pub revision: Revision,
    /// The logical size of the leases.
    pub lease_bytes: u64,
    /// The logical size of the v2 data.
    pub v2_bytes: u64,
    /// The rules of the prefix quotas.
    pub quotas: Arc<Rules>,
}

impl Sizes {
    /// Returns the sizes in `view`, in O(1).
    #[must_use]
    pub fn of(view: &View) -> Self {
        let (lease_bytes, v2_bytes) = (view.leases.bytes(), view.v2.bytes());
        let (index, quotas) = (view.index.clone(), Arc::clone(&view.quotas));
        Self { index, floor: view.floor, revision: view.revision, lease_bytes, v2_bytes, quotas }
    }

    /// Returns the sizes in the store that an import would build. Only the key index is held in memory.
    ///
    /// # Errors
    /// If the history is unreadable or inconsistent.
    pub fn of_import<H: History>(history: &H, import: &Import, v2: v2::State) -> Result<Self, H::Error> {
        let IndexedHistory { store, revision, floor, .. } = IndexedHistory::new(history, import)?;
        Ok(Self::of(&View { revision, floor, v2: Arc::new(v2), quotas: Arc::new(history.quotas()?), ..store.view }))
    }

    /// Calls `visit` in key order for each key in `range` that counts against the quota, including deleted keys. The
    /// result does not depend on the progress of physical compaction.
    pub fn each_key(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8], Usage)) {
        let mut name = Vec::new();
        for (key, versions) in self.index.iter(range) {
            let mut usage = Usage::default();
            // A tombstone at the floor is retained, but does not count against the quota.
            for rev in versions.kept(self.floor).filter(|rev| !rev.is_tombstone() || rev.main() > self.floor) {
                let bytes = cost(key.len(), rev.value_bytes() as usize);
                if rev == versions.last() && !rev.is_tombstone() {
                    (usage.keys, usage.live_bytes) = (1, bytes);
                } else {
                    usage.history_bytes += bytes;
                }
                usage.revisions += 1;
            }
            if usage.revisions > 0 {
                key.copy_into(&mut name);
                visit(&name, usage);
            }
        }
    }
}
