//! Reads the values of many consecutive changes in key order, so that the values in one block share a disk read.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::{Change, PIECE, PageSize, READ_JOBS, change};
use crate::knob::Knob;
use crate::parallel::Parallel;
use crate::rows::Rows;
use crate::store::View;
use crate::store::rows::Record;
use crate::store::value_parts::{LOOKUP_COST, PART_COST, ValueParts, scan_cost};
use crate::store::values::Values;
use crate::{Blob, Revision};

/// The memory that a change takes in a window, in addition to its key and value.
const CHANGE_BYTES: usize = 128;
/// The maximum number of changes in a window. It bounds the pause in which they are collected.
const CHANGES_MAX: usize = 1 << 21;
/// One call reads ahead until it has spent this [`scan_cost`].
const STEP_COST: u64 = READ_JOBS as u64 * PART_COST;
/// A [`Part`] takes no more puts once their values have this many bytes, so that a key with a long history is read in steps.
const PART_BYTES_MAX: usize = 12 << 20;
/// The size of a page while values are still being read ahead.
const SHORT_PIECE: PageSize = PageSize { bytes: 8 << 10, bytes_per_change: 32, ..PIECE };

/// Consecutive changes whose values are read ahead in key order.
#[derive(Debug)]
pub struct ChangeWindow {
    layout: Arc<ValueParts>,
    /// The encoded records of all changes, one after another.
    records: Bytes,
    changes: Vec<Slot>,
    /// The number of changes that have been returned.
    returned: usize,
    /// One for each part of `layout`, followed by the parts for the puts that did not fit in those.
    parts: Vec<Part>,
    /// The values of the parts that have been read, which are the first parts.
    values: Vec<Bytes>,
    /// The start of the next window.
    next: Option<(Revision, u32)>,
}

/// The location of a change's record, and of its value.
#[derive(Debug)]
struct Slot {
    main: Revision,
    sub: u32,
    part: u32,
    /// The end of the record in [`ChangeWindow::records`].
    record_end: usize,
    /// The start of the value among the values of its part.
    value_start: usize,
}

/// The puts of a window whose values are in one of the [`ValueParts`].
#[derive(Clone, Debug, Default)]
struct Part {
    puts: Vec<Put>,
    value_bytes: usize,
    /// The cost of looking up each of the values.
    lookup_cost: u64,
}

#[derive(Clone, Debug)]
struct Put {
    main: Revision,
    sub: u32,
    /// The position of the change in the window.
    position: u32,
    /// The position of the value among the values of its part.
    value: Range<u32>,
}

impl ChangeWindow {
    /// Collects the changes from the main and sub revision `from` on, until they need `bytes` of memory with their values.
    /// `layout` must be that of `view`.
    #[must_use]
    pub fn new(view: &View, rows: &dyn Rows, layout: &Arc<ValueParts>, from: (Revision, u32), bytes: usize) -> Self {
        let size = PageSize {
            changes: Knob::ExportChanges.or(CHANGES_MAX),
            bytes: bytes.max(1),
            bytes_per_change: CHANGE_BYTES,
        };
        let (mut records, mut changes, mut parts) = (Vec::new(), Vec::new(), layout.each::<Part>());
        let mut open_parts: Vec<usize> = (0..parts.len()).collect();
        let narrow = |number: usize| u32::try_from(number).expect("windows and their parts are limited");
        let next = view.retained_records(rows, from, true, size, |(main, sub), record| {
            record.encode_into(&mut records);
            let (mut at, mut value_start) = (0, 0);
            if let Some(put) = record.put {
                let open = &mut open_parts[layout.of(&record.key)];
                if parts[*open].value_bytes >= Knob::ExportPartBytes.or(PART_BYTES_MAX) {
                    *open = parts.len();
                    parts.push(Part::default());
                }
                at = *open;
                let part = &mut parts[at];
                value_start = part.value_bytes;
                let value = narrow(value_start)..narrow(value_start) + put.value_bytes;
                part.puts.push(Put { main, sub, position: narrow(changes.len()), value });
                part.value_bytes += put.value_bytes as usize;
                part.lookup_cost += LOOKUP_COST + scan_cost(put.value_bytes);
            }
            changes.push(Slot { main, sub, part: narrow(at), record_end: records.len(), value_start });
        });
        let (layout, records) = (Arc::clone(layout), records.into());
        Self { layout, records, changes, returned: 0, parts, values: Vec::new(), next }
    }

    /// Returns the memory that a change of this size takes in a window.
    #[must_use]
    pub fn bytes_of(size: super::ChangeSize) -> u64 {
        (CHANGE_BYTES + size.key_bytes) as u64 + u64::from(size.value_bytes)
    }

    /// Whether all changes have been returned.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.returned == self.changes.len()
    }

    /// Returns the next changes with their values, and the position after them, as [`View::changes`] does.
    ///
    /// Reading a whole window can take longer than the receiver's timeout. Each call therefore reads only some values
    /// ahead, and returns a short page until all have been read.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn next_page(
        &mut self,
        rows: &(dyn Rows + Sync),
        parallel: &impl Parallel,
    ) -> (Vec<Change>, Option<(Revision, u32)>) {
        let step = self.next_step().collect();
        let values = parallel.map(step, &|part| self.read_part(rows, part));
        self.values.extend(values);
        let size = if self.values.len() == self.parts.len() { PIECE } else { SHORT_PIECE };
        let (mut page, mut bytes) = (Vec::new(), 0);
        while !size.is_reached(page.len(), bytes) && !self.is_finished() {
            let change = self.change(rows, self.returned);
            bytes += change.kv.key.len() + change.kv.value.len();
            page.push(change);
            self.returned += 1;
        }
        (page, self.changes.get(self.returned).map(|slot| (slot.main, slot.sub)).or(self.next))
    }

    /// Returns the parts to read next.
    fn next_step(&self) -> Range<usize> {
        let (first, mut cost) = (self.values.len(), 0);
        let end = (first..self.parts.len()).try_for_each(|part| {
            cost += self.parts[part].lookup_cost.min(self.scan_cost(part));
            if cost < Knob::ValuePartCost.or(STEP_COST) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(part + 1)
            }
        });
        first..end.break_value().unwrap_or(self.parts.len())
    }

    /// Returns the cost of reading a part with a scan. The additional parts are never scanned.
    fn scan_cost(&self, part: usize) -> u64 {
        if part < self.layout.len() { self.layout.cost(part) } else { u64::MAX }
    }

    /// Reads the values of a part with one scan, or one by one if the scan would pass too many other rows.
    fn read_part(&self, rows: &dyn Rows, at: usize) -> Bytes {
        let part = &self.parts[at];
        let mut values = vec![0; part.value_bytes];
        let mut place = |Put { main, sub, value: range, .. }: &Put, value: &[u8]| {
            assert!(value.len() == range.len(), "the value of revision {main}.{sub} does not have its recorded size");
            values[range.start as usize..range.end as usize].copy_from_slice(value);
        };
        if self.scan_cost(at) < part.lookup_cost {
            self.layout.scan(rows, at, &part.puts, |put| (put.main, put.sub), place);
            assert!(!rows.is_abandoned(), "a window cannot be read in part");
        } else {
            for put in &part.puts {
                place(
                    put,
                    &Values::stored(rows, self.layout.bank).value(
                        &self.record(put.position as usize).key,
                        put.main,
                        put.sub,
                    ),
                );
            }
        }
        values.into()
    }

    fn record(&self, position: usize) -> Record {
        let start = position.checked_sub(1).map_or(0, |before| self.changes[before].record_end);
        Record::decode(Blob(self.records.slice(start..self.changes[position].record_end))).expect("it was encoded")
    }

    /// Returns a change with its value, which is looked up if its part has not been read yet.
    fn change(&self, rows: &dyn Rows, position: usize) -> Change {
        let Slot { main, sub, part, value_start, .. } = self.changes[position];
        let mut change = change((main, sub), self.record(position));
        if !change.deleted {
            change.kv.value = match self.values.get(part as usize) {
                Some(values) => Blob(values.slice(value_start..value_start + change.value_bytes as usize)),
                None => Values::stored(rows, self.layout.bank).value(&change.kv.key, main, sub),
            };
        }
        change
    }
}
