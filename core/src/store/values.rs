//! Reads values: from the batch that is being built if it has written them, else from the backend.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::index::Meta;
use super::rows::{self, Record};
use super::{Event, RevisionEvents};
use crate::request::KeyValue;
use crate::rows::Rows;
use crate::{Blob, Revision};

/// Everything stored at one moment. A missing row of a kept revision means that the backend is corrupt: reading it
/// panics.
#[derive(Clone, Copy)]
pub(super) struct Values<'a> {
    pub(super) rows: &'a dyn Rows,
    /// Revisions of the batch that is being built, ascending and without gaps. They are not in `rows` yet.
    pub(super) recent: &'a [RevisionEvents],
    /// The next revision, and its changes so far.
    pub(super) current: (Revision, &'a [Event]),
}

/// From this many values on a scan is faster than single reads, unless it passes too many other rows.
const SCAN_MIN: usize = 16;
/// With more other rows than this passed for each wanted one, single reads are faster. (measured with fjall: a read
/// costs as much as 14 rows of a scan)
const PASSED_MAX: usize = 8;
/// A larger row counts as several: it is read from the disk, whether it is wanted or not.
const ROW_BYTES: usize = 1024;

impl<'a> Values<'a> {
    /// The values of a published state, which are all in `rows`.
    pub(super) fn stored(rows: &'a dyn Rows) -> Self {
        Self { rows, recent: &[], current: (Revision(i64::MAX), &[]) }
    }

    /// The value that the put of `key` at (`main`, `sub`) stored.
    pub(super) fn value(&self, key: &[u8], main: Revision, sub: u32) -> Blob {
        match self.recent(main, sub) {
            Some(event) => event.kv.value.clone(),
            None => self.stored_value(key, main, sub),
        }
    }

    /// The counters that the put of `key` at (`main`, `sub`) stored.
    pub(super) fn meta(&self, key: &[u8], main: Revision, sub: u32) -> Meta {
        if let Some(Event { kv, .. }) = self.recent(main, sub) {
            return Meta { create: kv.create_revision, version: kv.version, lease: kv.lease };
        }
        let record = self.record(main, sub).filter(|record| *record.key == *key).and_then(|record| record.put);
        record.unwrap_or_else(|| panic!("the record of {key:?} at revision {main}.{sub} is missing or damaged")).meta
    }

    /// The record at (`main`, `sub`), which is in the backend.
    pub(super) fn record(&self, main: Revision, sub: u32) -> Option<Record> {
        self.rows.get(&rows::record(main, sub)).and_then(Record::decode)
    }

    /// Fills in the values of `found`, which may be in any order.
    pub(super) fn fill(&self, found: &mut [(KeyValue, u32)]) {
        let mut wanted: Vec<usize> = Vec::new();
        for (at, (kv, sub)) in found.iter_mut().enumerate() {
            match self.recent(kv.mod_revision, *sub) {
                Some(event) => kv.value = event.kv.value.clone(),
                None => wanted.push(at),
            }
        }
        let mut read = 0;
        if wanted.len() >= SCAN_MIN {
            if !wanted.is_sorted_by(|a, b| found[*a].0.key <= found[*b].0.key) {
                wanted.sort_by(|a, b| found[*a].0.key.cmp(&found[*b].0.key));
            }
            read = self.scan(found, &wanted);
        }
        for at in &wanted[read..] {
            let (kv, sub) = &mut found[*at];
            kv.value = self.stored_value(&kv.key, kv.mod_revision, *sub);
        }
    }

    /// Reads the values of `wanted`, which is in key order, by one scan. Stops if it passes too many other rows, or at
    /// a key that is too long for its row to stand in key order. Returns how many values it read.
    fn scan(&self, found: &mut [(KeyValue, u32)], wanted: &[usize]) -> usize {
        let row = |kv: &KeyValue, sub: u32, row: &mut Vec<u8>| rows::value_into(&kv.key, kv.mod_revision, sub, row);
        let (mut first, mut last) = (Vec::new(), Vec::new());
        let ends = [wanted[0], wanted[wanted.len() - 1]].map(|at| &found[at]);
        if !row(&ends[0].0, ends[0].1, &mut first) || !row(&ends[1].0, ends[1].1, &mut last) {
            return 0;
        }
        last.push(0);
        let (mut read, mut passed, mut next) = (0, 0, first.clone());
        self.rows.scan(&first, &last, &mut |key, value| {
            if *key < *next {
                passed += 1 + value.len() / ROW_BYTES;
                return if passed > PASSED_MAX * (read + SCAN_MIN) {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                };
            }
            if *key > *next {
                return ControlFlow::Break(()); // The row is missing: the single read that follows panics.
            }
            found[wanted[read]].0.value = value;
            read += 1;
            let Some((kv, sub)) = wanted.get(read).map(|at| &found[*at]) else { return ControlFlow::Break(()) };
            if row(kv, *sub, &mut next) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        read
    }

    fn stored_value(&self, key: &[u8], main: Revision, sub: u32) -> Blob {
        let value = self.rows.get(&rows::value(key, main, sub));
        value.unwrap_or_else(|| panic!("the value of {key:?} at revision {main}.{sub} is missing from the backend"))
    }

    fn recent(&self, main: Revision, sub: u32) -> Option<&'a Event> {
        let sub = usize::try_from(sub).expect("a 32-bit number");
        if main == self.current.0 {
            return self.current.1.get(sub);
        }
        let first = self.recent.first()?.revision;
        let at = usize::try_from(main.0.checked_sub(first.0)?).ok()?;
        let events = self.recent.get(at)?;
        assert_eq!(events.revision, main, "revisions of a batch follow each other");
        events.events.get(sub)
    }
}
