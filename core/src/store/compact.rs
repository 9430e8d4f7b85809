//! Physical compaction: removes the rows of compacted revisions, a slice at a time.
//!
//! A `Compact` entry moves the compaction floor at once, on every member alike. The rows below it are removed later, by
//! each member at its own pace. (etcd: scheduleCompaction)
//!
//! A revision can go if a later change of its key is at or below the floor too; a tombstone can go if it is below the
//! floor itself. So it is enough to visit, in order, the records from the floor that was finished last (its own
//! tombstones were still kept) up to the current one, and to compact the keys they are about. A row says how far that
//! has come. It is written together with the removals, so a restart continues where they stopped. If the floor moves
//! meanwhile, the tombstones exactly at the old floor, which were kept, are visited again.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::rows::{self, CompactionCursor, Record};
use super::{CompactionSlice, Store};
use crate::format::codec;
use crate::rows::Rows;
use crate::{Blob, Revision};

/// How far this member has removed rows.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) cursor: CompactionCursor,
    /// Nothing is left to remove for this floor and lower ones.
    pub(super) finished: Option<Revision>,
}

/// A slice removes at most this many revisions for each record it may visit: a single key may have a million.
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
            // There may be more revisions of this key: the next slice begins with it.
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

/// The next at most `max` records through revision `target` with their keys, and whether these are all.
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
