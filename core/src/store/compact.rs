//! Physical compaction, which deletes the rows of compacted revisions one slice at a time.
//!
//! A `Compact` entry raises the floor (the compacted revision) immediately on every member. Each member deletes the
//! rows below the floor later, at its own pace. (etcd: scheduleCompaction)
//!
//! A change can be deleted if a later change to the same key is also at or below the floor. A tombstone can be deleted
//! once it is below the floor. It is therefore enough to visit the records in order, from the last completed floor up
//! to the current floor, and to compact the key of each record. The last completed floor is included because its own
//! tombstones were kept.
//!
//! A cursor row records the progress. It is written together with the deletions, so compaction resumes at the same
//! place after a restart. If the floor rises in the meantime, the tombstones at exactly the old floor are visited
//! again, because they were kept the first time.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::rows::{self, CompactionCursor, Record};
use super::{CompactionSlice, Store};
use crate::format::codec;
use crate::rows::Rows;
use crate::{Blob, Revision};

/// This member's progress in physical compaction.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) cursor: CompactionCursor,
    /// The highest floor for which no rows remain to be deleted.
    pub(super) finished: Option<Revision>,
}

/// A slice deletes at most this many revisions per record that it may visit. The limit is needed because a single key
/// may have a million revisions.
const REMOVALS_PER_RECORD: usize = 4;

pub(super) fn slice(store: &mut Store, rows: &dyn Rows, records: usize, pin: Option<Revision>) -> CompactionSlice {
    let floor = store.view.floor;
    let target = pin.map_or(floor, |pin| pin.min(floor));
    let finished = store.compaction.finished.is_some_and(|finished| finished >= target);
    if target.0 < 2 || target < store.compaction.cursor.main || finished {
        return CompactionSlice { writes: Vec::new(), finished: target == floor };
    }
    let records = records.max(1);
    let before = store.compaction.cursor;
    let from = if before.floor == before.main && before.floor < target {
        CompactionCursor { sub: 0, ..before }
    } else {
        before
    };
    let (visits, complete) = visits(rows, from, target, records);
    let (mut writes, mut budget) = (Vec::new(), records * REMOVALS_PER_RECORD);
    let mut reached = complete;
    for (main, sub, key) in visits {
        let removed = store.view.index.compact(&key, target, budget);
        budget -= removed.len();
        for rev in removed {
            writes.push(rows::remove(rows::record(rev.main(), rev.sub())));
            if !rev.is_tombstone() {
                writes.push(rows::remove(rows::value(&key, rev.main(), rev.sub())));
            }
        }
        if budget == 0 {
            reach!(CompactionSplitsKey);
            // This key may have more revisions to delete, so the next slice starts with it.
            store.compaction.cursor = CompactionCursor { floor: target, main, sub };
            reached = false;
            break;
        }
        store.compaction.cursor = CompactionCursor { floor: target, main, sub: sub + 1 };
    }
    if reached {
        store.compaction =
            Progress { cursor: CompactionCursor { floor: target, main: target, sub: 0 }, finished: Some(target) };
    }
    store.view.index.free(store.compaction.cursor.main);
    if store.compaction.cursor != before || !writes.is_empty() {
        writes.push(rows::write(rows::compaction_cursor(), codec::encode(&store.compaction.cursor)));
    }
    CompactionSlice { writes, finished: reached && target == floor }
}

/// Returns the revision and key of up to `max` records from the cursor through revision `target`, and whether that was
/// the last of them.
fn visits(rows: &dyn Rows, from: CompactionCursor, target: Revision, max: usize) -> (Vec<(Revision, u32, Blob)>, bool) {
    let (mut visits, mut complete) = (Vec::new(), true);
    let range = [rows::record(from.main, from.sub), rows::record(target.next(), 0)];
    rows.scan(&range[0], &range[1], &mut |key, row| {
        if visits.len() == max {
            complete = false;
            return ControlFlow::Break(());
        }
        let (main, sub) = rows::parse_record(&key[1..]).unwrap_or_else(|| panic!("row key {key:?} is damaged"));
        let record = Record::decode(row).unwrap_or_else(|| panic!("the record of {main}.{sub} is damaged"));
        visits.push((main, sub, record.key));
        ControlFlow::Continue(())
    });
    (visits, complete)
}
