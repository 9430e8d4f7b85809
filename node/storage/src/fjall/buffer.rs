//! The memtable, which holds the rows that have not been flushed to tables.

use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{InternalValue, Slice, ValueType};
use quorate_core::Blob;
use quorate_core::rows::RowWrite;

use super::merge::Source;

/// This many runs of similar size are merged into one. A higher number makes commits faster and reads slower.
const SIMILAR_RUNS: usize = 4;

/// The newest values of some rows, as sorted runs. A batch becomes a run, and runs are merged as they grow. So each row
/// is copied a few times at most, and a clone, which never changes, is a short list of pointers.
#[derive(Clone, Debug, Default)]
pub(super) struct Memtable {
    /// Newest last.
    runs: Vec<Arc<Run>>,
}

/// Rows with unique keys in ascending order. Keys are stored contiguously and values stay in their batches, so a merge
/// accesses memory sequentially and updates no reference count per row.
#[derive(Debug)]
pub(super) struct Run {
    rows: Vec<Row>,
    keys: Bytes,
    /// The values of each batch in it; `None` removes a row.
    batches: Vec<Arc<[Option<Blob>]>>,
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

/// Returns the hash of `key` for the filters of memtables and tables.
pub(super) fn hash(key: &[u8]) -> u64 {
    standard_bloom::Builder::get_hash(key)
}

impl Memtable {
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
        self.runs.iter().map(|run| run.bytes()).sum()
    }

    /// Returns the last write to `key`, if any. `hash` is the hash of `key`.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> Option<Option<Blob>> {
        self.runs.iter().rev().filter(|run| run.filter.may_have(hash)).find_map(|run| {
            let at = run.rows.binary_search_by(|row| run.key(row).cmp(key)).ok()?;
            Some(run.value(&run.rows[at]).cloned())
        })
    }

    /// The rows in `from..to`, those of the newest run first, each with `seqno`. Without `to`, all from `from` on.
    pub(super) fn sources<'a>(
        &'a self,
        from: &[u8],
        to: Option<&[u8]>,
        seqno: u64,
    ) -> impl Iterator<Item = Source<'a>> {
        let ranges = self.runs.iter().rev().map(move |run| {
            let start = run.rows.partition_point(|row| run.key(row) < from);
            let end = to.map_or(run.rows.len(), |to| run.rows.partition_point(|row| run.key(row) < to));
            (run, &run.rows[start..end])
        });
        ranges.filter(|(_, rows)| !rows.is_empty()).map(move |(run, rows)| {
            let rows = rows.iter().map(move |row| {
                let (value, kind) = match run.value(row) {
                    Some(value) => (Slice::from(value.0.clone()), ValueType::Value),
                    None => (Slice::empty(), ValueType::Tombstone),
                };
                Ok(InternalValue::from_components(run.keys.slice(row.key_start..row.key_end), value, seqno, kind))
            });
            Box::new(rows) as Source<'a>
        })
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
            let first = u32::try_from(batches.len()).expect("a memtable has some megabytes");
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
        Self { filter: Filter::new(&rows), rows, keys: keys.into(), batches, value_bytes, merges }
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
