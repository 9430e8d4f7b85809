//! Physical compaction, which deletes the rows of compacted revisions one slice at a time.
//!
//! A `Compact` entry raises the floor (the compacted revision) immediately on every member. Each member deletes the
//! rows below the floor later, at its own pace. (etcd: scheduleCompaction)
//!
//! A change can be deleted if a later change to the same key is also at or below the floor. A tombstone can be deleted
//! once it is below the floor. The index knows which keys have such changes, so a slice reads no rows, and the work
//! depends only on the number of deleted changes. Keys are compacted in key order, and a key's changes oldest first.
//!
//! After a restart, the rebuilt index shows what is left to delete. The cursor row is still advanced, because earlier
//! versions, which may receive these rows in a snapshot, visit all records from the cursor on.

use alloc::vec::Vec;

use super::restore::sweep;
use super::rows::{self, CompactionCursor};
use super::{CompactionSlice, Store};
use crate::format::codec;
use crate::rows::Rows;
use crate::{Blob, Revision};

/// This member's progress in physical compaction.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    pub(super) cursor: CompactionCursor,
    /// The highest floor for which no rows remain to be deleted.
    pub(super) finished: Option<Revision>,
    /// The row key from which unused banks may still have rows. See [`sweep`].
    pub(super) unswept: Option<Blob>,
}

/// A slice deletes at most this many revisions per key that it may compact. The limit is needed because a single key may
/// have a million revisions.
const REMOVALS_PER_KEY: usize = 4;

pub(super) fn slice(store: &mut Store, rows: &dyn Rows, keys: usize, pin: Option<Revision>) -> CompactionSlice {
    let (floor, keys) = (store.view.floor, keys.max(1));
    let target = pin.map_or(floor, |pin| pin.min(floor));
    let (mut writes, mut budget) = (Vec::new(), keys.saturating_mul(REMOVALS_PER_KEY));
    for _ in 0..keys {
        let Some((key, removed)) = store.view.index.compact(target, budget) else { break };
        budget -= removed.len();
        for rev in removed {
            writes.push(rows::remove(rows::record(store.view.bank(), rev.main(), rev.sub())));
            if !rev.is_tombstone() {
                writes.push(rows::remove(rows::value(store.view.bank(), &key, rev.main(), rev.sub())));
            }
        }
        if budget == 0 {
            break;
        }
    }
    let done = store.view.index.compacted().min(target);
    let reached = done == target;
    if reached {
        store.compaction.finished = store.compaction.finished.max(Some(target));
    }
    store.view.index.free(done);
    if done.0 >= 2 && done > store.compaction.cursor.main {
        store.compaction.cursor = CompactionCursor { floor: done, main: done, sub: 0 };
        writes.push(rows::write(rows::compaction_cursor(), codec::encode(&store.compaction.cursor)));
    }
    let reached = reached && sweep::slice(store, rows, budget, &mut writes);
    CompactionSlice { writes, finished: reached && target == floor }
}
