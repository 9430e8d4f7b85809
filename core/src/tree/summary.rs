//! The facts about a subtree that are known without visiting it.

use super::{Item, NEVER};
use crate::Revision;

/// The totals of the items in a subtree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    /// The sum of the weights.
    pub(crate) weight: u64,
    /// The sum of [`Item::stored_bytes`].
    pub(crate) stored_bytes: u64,
    /// The sum of [`Item::live_bytes`].
    pub(crate) live_bytes: u64,
    /// An upper bound on [`Item::since`].
    pub(crate) since: Revision,
    /// The lowest [`Item::since`] of the items that have a weight, or [`NEVER`] if there is none.
    pub(crate) oldest: Revision,
    /// The lowest [`Item::due`].
    pub(crate) due: Revision,
}

impl Summary {
    pub(super) const EMPTY: Self =
        Self { weight: 0, stored_bytes: 0, live_bytes: 0, since: Revision(0), oldest: NEVER, due: NEVER };

    pub(super) fn of(key_len: usize, item: &impl Item) -> Self {
        let (weight, since) = (item.weight(), item.since());
        let (stored_bytes, live_bytes) = (item.stored_bytes(key_len), item.live_bytes(key_len));
        Self {
            weight,
            stored_bytes,
            live_bytes,
            since,
            oldest: if weight > 0 { since } else { NEVER },
            due: item.due(),
        }
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self {
            weight: self.weight + other.weight,
            stored_bytes: self.stored_bytes + other.stored_bytes,
            live_bytes: self.live_bytes + other.live_bytes,
            since: self.since.max(other.since),
            oldest: self.oldest.min(other.oldest),
            due: self.due.min(other.due),
        }
    }
}
