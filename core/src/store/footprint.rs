//! Divides the store's size into live data and history, and finds the compaction that frees a given amount.

use super::{Store, View};
use crate::Revision;
use crate::overrides::Overrides;
use crate::rows::Rows;

/// The facts about a store from which its replica decides on automatic compactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The part of [`View::v3_quota_bytes`] that no compaction frees.
    pub live_bytes: u64,
    /// The logical size that a compaction at the current revision would free.
    pub history_bytes: u64,
    /// The settings that override flags.
    pub overrides: Overrides,
}

impl View {
    /// Returns the store's footprint, in O(1).
    #[must_use]
    pub fn footprint(&self) -> Footprint {
        let Self { history_bytes, overrides, .. } = *self;
        Footprint { live_bytes: self.v3_quota_bytes().saturating_sub(history_bytes), history_bytes, overrides }
    }
}

impl Store {
    /// Returns the lowest revision at which a compaction leaves at most `kept_bytes` of history, or comes as close to that as is
    /// possible up to `newest`. Returns `None` if it would free nothing. Reads O(log n) rows.
    #[must_use]
    pub fn plan_compaction(&self, rows: &dyn Rows, kept_bytes: u64, newest: Revision) -> Option<Revision> {
        // The first write has revision 2.
        let mut low = self.view.floor.next().max(Revision(2));
        let mut high = newest.min(self.view.revision);
        if low > high {
            return None;
        }
        let values = self.view.values(rows);
        let left_bytes = |at| Some(self.logical_size.removable().saturating_sub(values.record(at, 0)?.removable));
        let goal_bytes = kept_bytes.max(left_bytes(high)?);
        if goal_bytes >= self.logical_size.history() {
            return None;
        }
        while low < high {
            let middle = Revision(low.0.midpoint(high.0));
            if left_bytes(middle)? <= goal_bytes {
                high = middle;
            } else {
                low = middle.next();
            }
        }
        Some(high)
    }
}
