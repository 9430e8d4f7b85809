//! Rows that count their reads, and rows that are built from the layout that `core/src/store/rows.rs` documents.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::{Mutex, MutexGuard};

use quorate_core::Blob;
use quorate_core::format::codec;
use quorate_core::rows::{MemRows, Rows};

// The first bytes of row keys.
pub(super) const TOTALS: u8 = 0x01;
pub(super) const RECORD: u8 = 0x10;
pub(super) const VALUE: u8 = 0x20;

/// The row of totals: index, term, revision, floor, keys, hash and feature level, and then the bytes that were written,
/// superseded, taken by tombstones and freed.
pub(super) type Totals = (u64, u64, i64, i64, u64, u64, u32, [u64; 4]);

/// The reads of records and values.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Reads {
    pub(super) gets: usize,
    pub(super) record_scans: usize,
    pub(super) value_scans: usize,
    /// The rows that scans have visited.
    pub(super) rows: usize,
}

#[derive(Default)]
pub(super) struct Observed {
    pub(super) rows: BTreeMap<Blob, Blob>,
    /// A load must read each of the first revisions as a separate part.
    pub(super) is_divided: bool,
    /// The caller leaves once scans have visited this many rows.
    pub(super) abandoned_after: Option<usize>,
    reads: Mutex<Reads>,
}

impl Observed {
    pub(super) fn new(rows: &MemRows) -> Self {
        Self { rows: rows.iter().map(|(key, value)| (key, value.clone())).collect(), ..Self::default() }
    }

    /// Returns the rows of a store after `puts`, without digests and logical sizes. No value is copied or hashed, so a
    /// large store is cheap.
    pub(super) fn of_puts(puts: &[(Blob, Blob)], per_revision: usize, floor: i64) -> Self {
        let (mut rows, mut values, mut keys, mut revision) = (Vec::new(), Vec::new(), BTreeMap::new(), floor);
        for (at, (key, value)) in puts.iter().enumerate() {
            let (main, sub) = ((2 + at / per_revision) as u64, (at % per_revision) as u32);
            let row_key = |start: &[u8]| Blob::from([start, &main.to_be_bytes(), &sub.to_be_bytes()].concat());
            let (create, version, escaped) = keys.entry(key).or_insert_with(|| {
                let escaped = Vec::from_iter(key.split(|byte| *byte == 0)).join(&[0, 0xff][..]);
                (main, 0, [&[VALUE][..], &escaped, &[0, 0]].concat())
            });
            (*version, revision) = (*version + 1, revision.max(main.cast_signed()));
            let mut start = vec![0x11, 0];
            for number in [*create, *version, value.len() as u64] {
                prost::encoding::encode_varint(number, &mut start);
            }
            rows.push((row_key(&[RECORD]), Blob::from([&start[..], &[0; 8], key].concat())));
            values.push((row_key(escaped), value.clone()));
        }
        let totals =
            (Blob::copy(&[TOTALS]), codec::encode::<Totals>(&(1, 1, revision, floor, keys.len() as u64, 1, 0, [0; 4])));
        Self { rows: [totals].into_iter().chain(rows).chain(values).collect(), ..Self::default() }
    }

    /// Returns the reads since the last call.
    pub(super) fn take(&self) -> Reads {
        std::mem::take(&mut self.reads())
    }

    fn reads(&self) -> MutexGuard<'_, Reads> {
        self.reads.lock().expect("the simulation is single-threaded")
    }
}

impl Rows for Observed {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.reads().gets += usize::from(key[0] >= RECORD);
        self.rows.get(key).cloned()
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.reads().record_scans += usize::from(from[0] == RECORD);
        self.reads().value_scans += usize::from(from[0] >= VALUE);
        _ = self.rows.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to))).try_for_each(|(key, value)| {
            self.reads().rows += usize::from(key[0] >= RECORD);
            visit(key, value.clone())
        });
    }

    fn divide(&self, _: &[u8], _: &[u8]) -> Vec<Blob> {
        (3..12_i64)
            .filter(|_| self.is_divided)
            .map(|main| [&[RECORD][..], &main.to_be_bytes()].concat().into())
            .collect()
    }

    fn is_abandoned(&self) -> bool {
        self.abandoned_after.is_some_and(|rows| self.reads().rows >= rows)
    }
}
