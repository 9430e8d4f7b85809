//! Deletes the rows of unused banks: the data that a restore has replaced, and the stages that were never committed.
//!
//! This is a part of physical compaction, so each member sweeps at its own pace. No bank is used twice, so a slow member
//! never mixes old rows with new ones.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use crate::Blob;
use crate::restore::State;
use crate::rows::{RowWrite, Rows};
use crate::store::Store;
use crate::store::rows::{self, Bank};

/// A slice ends once it has read this many bytes.
const SLICE_BYTES: usize = 1 << 20;

/// Returns the ascending ranges of the row keys that no present or later state uses.
fn unused(state: &State) -> impl Iterator<Item = (Blob, Blob)> {
    let end = if state.is_staging() { state.stages } else { state.stages + 1 };
    let first = (state.bank > 0).then(rows::first_bank);
    let others = [(1, state.bank), (state.bank + 1, end)].into_iter().filter(|(from, to)| from < to);
    first.into_iter().chain(others.map(|(from, to)| (Bank(from).start(), Bank(to).start())))
}

/// Appends the deletions of at most `count` unused rows to `writes`. Returns whether none are left.
pub(in crate::store) fn slice(store: &mut Store, rows: &dyn Rows, count: usize, writes: &mut Vec<RowWrite>) -> bool {
    let Some(cursor) = store.compaction.unswept.take() else { return true };
    let (mut left, mut bytes, mut next) = (count, 0, None);
    for (from, to) in unused(&store.view.restore).filter(|(_, to)| cursor < *to) {
        rows.scan(&from.max(cursor.clone()), &to, &mut |key, value| {
            if left == 0 || bytes >= SLICE_BYTES {
                next = Some(Blob::copy(key));
                return ControlFlow::Break(());
            }
            (left, bytes) = (left - 1, bytes + key.len() + value.len());
            writes.push(rows::remove(Blob::copy(key)));
            ControlFlow::Continue(())
        });
        if next.is_some() {
            store.compaction.unswept = next;
            return false;
        }
    }
    true
}

impl Store {
    /// Returns whether [`Store::compact_slice`] has yet to look for the rows that a restore has left unused.
    #[must_use]
    pub fn is_sweeping(&self) -> bool {
        self.compaction.unswept.is_some()
    }
}
