//! The write buffer, which holds the rows that have not been flushed to fjall.

use std::sync::Arc;

use quorate_core::Blob;
use quorate_core::rows::RowWrite;
use quorate_core::store::Tombstones;

use super::dropper::drop_later;

/// This many runs of similar size are merged into one. A higher number makes commits faster and reads slower.
const SIMILAR_RUNS: usize = 4;
/// A run with at least this many values is freed on a background thread.
const LARGE_RUN_VALUES: usize = 4096;

/// The newest values of some rows, as sorted runs. A batch becomes a run, and runs are merged as they grow. So each row
/// is copied a few times at most, and a clone, which never changes, is a short list of pointers.
#[derive(Clone, Debug, Default)]
pub(super) struct Buffer {
    /// Newest last.
    runs: Vec<Arc<Run>>,
    /// The rows of large deletes, oldest first. They are the first writes to their keys, so a write in a run replaces them.
    pub(super) tombstones: Vec<Tombstones>,
}

/// Rows with unique keys in ascending order. Keys are stored contiguously and values stay in their batches, so a merge
/// accesses memory sequentially and updates no reference count per row.
#[derive(Debug)]
pub(super) struct Run {
    rows: Vec<Row>,
    keys: Vec<u8>,
    /// The values of each batch in it; `None` removes a row.
    batches: Vec<Arc<[Option<Blob>]>>,
    /// The number of values in `batches`.
    values: usize,
    value_bytes: u64,
    filter: Filter,
    /// How many merges have led to it.
    merges: u32,
}

/// The location of a row's key and value in its run.
#[derive(Clone, Copy, Debug)]
struct Row {
    hash: u64,
    key_start: usize,
    key_end: usize,
    batch: u32,
    value: u32,
}

/// The last write to a key.
#[derive(Clone, Copy)]
pub(super) struct Write<'a> {
    pub(super) key: &'a [u8],
    /// `None` removes the row.
    pub(super) value: Option<&'a Blob>,
}

/// Writes of one run, in ascending key order.
pub(super) struct Writes<'a> {
    run: &'a Run,
    rows: std::slice::Iter<'a, Row>,
}

impl<'a> Iterator for Writes<'a> {
    type Item = Write<'a>;

    fn next(&mut self) -> Option<Write<'a>> {
        self.rows.next().map(|row| Write { key: self.run.key(row), value: self.run.value(row) })
    }
}

/// A Bloom filter that keeps the bits of each key in one word. It rules out most absent keys, for which a search would
/// compare many keys scattered in memory.
#[derive(Debug)]
struct Filter(Vec<u64>);

impl Filter {
    const ROWS_PER_WORD: usize = 4;

    fn new(rows: &[Row]) -> Self {
        let mut filter = Self(vec![0; rows.len().div_ceil(Self::ROWS_PER_WORD)]);
        for row in rows {
            let (word, bits) = filter.place(row.hash);
            filter.0[word] |= bits;
        }
        filter
    }

    /// The word of a key, and its three bits there.
    fn place(&self, hash: u64) -> (usize, u64) {
        let word = (u128::from(hash) * self.0.len() as u128) >> 64; // by the high bits
        (word as usize, [0, 6, 12].iter().fold(0, |bits, shift| bits | 1 << (hash >> shift & 63)))
    }

    fn may_have(&self, hash: u64) -> bool {
        let (word, bits) = self.place(hash);
        self.0.get(word).is_some_and(|word| word & bits == bits)
    }
}

/// Returns the hash of `key` for the filters of write buffers and for the row cache.
pub(super) fn hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

impl Buffer {
    /// Carries out `writes` in order.
    pub(super) fn write(&mut self, writes: &[RowWrite]) {
        let mut run = Run::of(writes);
        loop {
            let similar = self.runs.iter().rev().take_while(|other| other.merges == run.merges).count();
            if similar + 1 < SIMILAR_RUNS {
                break;
            }
            let kept = self.runs.len() - similar;
            run = run.merge(&self.runs[kept..]);
            self.runs.truncate(kept);
        }
        self.runs.push(Arc::new(run));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.bytes()).chain(self.tombstones.iter().map(Tombstones::bytes)).sum()
    }

    /// Returns the last write to `key`, if any. `hash` is the hash of `key`.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> Option<Option<Blob>> {
        let written = self.runs.iter().rev().filter(|run| run.filter.may_have(hash)).find_map(|run| {
            let at = run.rows.binary_search_by(|row| run.key(row).cmp(key)).ok()?;
            Some(run.value(&run.rows[at]).cloned())
        });
        written.or_else(|| {
            self.tombstone_rows(key, None).next().filter(|(row, _)| **row == *key).map(|(_, value)| Some(value))
        })
    }

    /// Returns the rows of large deletes in `from..to`, in ascending order. Without `to`, the range has no end.
    pub(super) fn tombstone_rows<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (Blob, Blob)> {
        self.tombstones.iter().flat_map(move |tombstones| tombstones.rows(from, to))
    }

    /// Returns the hashes of all keys in the runs. A hash may occur more than once.
    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> {
        self.runs.iter().flat_map(|run| &run.rows).map(|row| row.hash)
    }

    /// Returns the writes in `from..to` of each run, the newest run first. Without `to`, the range has no end.
    pub(super) fn writes<'a>(&'a self, from: &[u8], to: Option<&[u8]>) -> impl Iterator<Item = Writes<'a>> {
        self.runs.iter().rev().map(move |run| {
            let start = run.rows.partition_point(|row| run.key(row) < from);
            let end = to.map_or(run.rows.len(), |to| run.rows.partition_point(|row| run.key(row) < to));
            Writes { run, rows: run.rows[start..end].iter() }
        })
    }

    /// Estimates the number of writes in `from..to` that delete a row, from a few evenly spaced writes of each run.
    pub(super) fn deleted_between(&self, from: &[u8], to: &[u8]) -> usize {
        const SAMPLES: usize = 16;
        let estimate = |Writes { run, rows }: Writes<'_>| {
            let step = rows.len().div_ceil(SAMPLES).max(1);
            step * rows.step_by(step).filter(|row| run.value(row).is_none()).count()
        };
        self.writes(from, Some(to)).map(estimate).sum()
    }

    #[cfg(test)]
    pub(super) fn runs(&self) -> &[Arc<Run>] {
        &self.runs
    }
}

impl Run {
    /// One batch.
    fn of(writes: &[RowWrite]) -> Self {
        let rows = writes.iter().enumerate().rev().map(|(value, RowWrite { key, .. })| {
            let value = u32::try_from(value).expect("a batch fits into memory");
            (&key[..], Row { hash: hash(key), key_start: 0, key_end: 0, batch: 0, value })
        });
        let values: Arc<[_]> = writes.iter().map(|write| write.value.clone()).collect();
        let value_bytes = size_of_val(&*values) + values.iter().flatten().map(|value| value.len()).sum::<usize>();
        Self::new(rows.collect(), vec![values], value_bytes as u64, 0)
    }

    /// This run with `older` ones, of which the newest is last.
    fn merge(&self, older: &[Arc<Self>]) -> Self {
        let runs = || std::iter::once(self).chain(older.iter().rev().map(|run| &**run));
        let (mut rows, mut batches) = (Vec::with_capacity(runs().map(|run| run.rows.len()).sum()), Vec::new());
        for run in runs() {
            let first = u32::try_from(batches.len()).expect("a write buffer has some megabytes");
            rows.extend(run.rows.iter().map(|row| (run.key(row), Row { batch: first + row.batch, ..*row })));
            batches.extend_from_slice(&run.batches);
        }
        Self::new(rows, batches, runs().map(|run| run.value_bytes).sum(), self.merges + 1)
    }

    /// Sorts `rows` and copies their keys. Of several with one key, the first counts.
    fn new(mut rows: Vec<(&[u8], Row)>, batches: Vec<Arc<[Option<Blob>]>>, value_bytes: u64, merges: u32) -> Self {
        rows.sort_by_key(|(key, _)| *key);
        rows.dedup_by_key(|(key, row)| (row.hash, *key));
        let mut keys = Vec::with_capacity(rows.iter().map(|(key, _)| key.len()).sum());
        let place = |&(key, row): &(&[u8], Row)| {
            keys.extend_from_slice(key);
            Row { key_start: keys.len() - key.len(), key_end: keys.len(), ..row }
        };
        let rows: Vec<Row> = rows.iter().map(place).collect();
        let values = batches.iter().map(|batch| batch.len()).sum();
        Self { filter: Filter::new(&rows), rows, keys, batches, values, value_bytes, merges }
    }

    fn key(&self, row: &Row) -> &[u8] {
        &self.keys[row.key_start..row.key_end]
    }

    fn value(&self, row: &Row) -> Option<&Blob> {
        self.batches[row.batch as usize][row.value as usize].as_ref()
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> u64 {
        (size_of_val(&*self.rows) + self.keys.len()) as u64 + self.value_bytes
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if self.values >= LARGE_RUN_VALUES {
            drop_later(std::mem::take(&mut self.batches));
        }
    }
}
