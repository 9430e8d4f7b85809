//! Estimates where the tables have deleted rows, so that a list can avoid them.
//!
//! fjall's scans step over tombstones without reporting them. A background thread therefore reads each table that has many, and
//! keeps a sample of their keys for as long as the table exists. A wrong estimate can only make a read slower.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_system::memory::Memory;
use quorate_system::{heap, priority};

use super::BackendError;
use super::engine::{self, TableTombstones};
use super::shared::Shared;

/// A sample has one in at least this many tombstones.
const STEP_MIN: usize = 32;
/// The limits on the number of keys in a sample, and on the bytes that it keeps of each.
const KEYS_MAX: usize = 1024;
const KEY_BYTES_MAX: usize = 256;
/// The limit on the size of all samples, if memory is ample. Beyond it, the largest sample loses every other key.
const BYTES_MAX: usize = 4 << 20;
/// A table is sampled if it has a tombstone per this many bytes, which bounds the work that each delete causes.
const BYTES_PER_TOMBSTONE_MAX: u64 = 8 << 10;
/// The interval at which the thread looks for the tables of finished merges.
const INTERVAL: Duration = Duration::from_secs(1);
/// After each table, the thread pauses for this multiple of the time that it took, up to [`INTERVAL`].
const REST: u32 = 3;

/// Every `step`th tombstone of a table, in ascending order.
struct Sample {
    step: usize,
    keys: Vec<Box<[u8]>>,
    bytes: usize,
}

impl Sample {
    fn new(step: usize, keys: impl Iterator<Item = impl AsRef<[u8]>>) -> Self {
        let keys: Vec<Box<[u8]>> = keys.map(|key| key.as_ref().iter().take(KEY_BYTES_MAX).copied().collect()).collect();
        Self { step, bytes: keys.iter().map(|key| size_of_val(key) + key.len()).sum(), keys }
    }

    fn between(&self, from: &[u8], to: &[u8]) -> usize {
        if self.keys.first().zip(self.keys.last()).is_none_or(|(first, last)| **last < *from || *to <= **first) {
            return 0;
        }
        let before = |bound: &[u8]| self.keys.partition_point(|key| **key < *bound);
        self.step * (before(to) - before(from))
    }
}

/// The samples of the current tables.
#[derive(Default)]
pub(super) struct DeletedRows(Mutex<Arc<[Arc<Sample>]>>);

impl DeletedRows {
    /// Estimates the number of tombstones in `from..to`. Requires `from <= to`.
    pub(super) fn between(&self, from: &[u8], to: &[u8]) -> usize {
        let samples = Arc::clone(&self.0.lock().expect("no holder panics"));
        samples.iter().map(|sample| sample.between(from, to)).sum()
    }
}

/// Keeps the samples up to date until the generation is closed. It begins with the newest table.
pub(super) fn sample_tables(shared: &Shared) -> Result<(), BackendError> {
    priority::give_way_to_clients();
    let mut samples = BTreeMap::<_, Arc<Sample>>::new();
    loop {
        let (began, flushed) = (Instant::now(), shared.progress.state().flushed);
        let tables = tables_with_tombstones(shared);
        samples.retain(|id, _| tables.contains_key(id));
        let next = tables.into_iter().rfind(|(id, _)| !samples.contains_key(id));
        let next = next.and_then(|(id, table)| Some((id, Arc::new(sample(shared, &table)?))));
        let is_idle = next.is_none();
        samples.extend(next);
        while samples.values().map(|sample| sample.bytes).sum::<usize>() > Memory::of_process().scale(BYTES_MAX) {
            let largest = samples.values_mut().max_by_key(|sample| sample.bytes).expect("their size is not 0");
            *largest = Arc::new(Sample::new(2 * largest.step, largest.keys.iter().skip(1).step_by(2)));
        }
        *shared.deleted.0.lock().expect("no holder panics") = samples.values().cloned().collect();
        heap::collect_if_due();
        let pause = if is_idle { INTERVAL } else { INTERVAL.min(began.elapsed() * REST) };
        if !shared.progress.wait_for(pause, |state| is_idle && state.flushed != flushed) {
            return Ok(());
        }
    }
}

/// Returns the tables that should have a sample, by their keyspace and ID.
fn tables_with_tombstones(shared: &Shared) -> BTreeMap<(u64, u64), TableTombstones> {
    let tables = engine::tombstones(shared.engine.rows()).into_iter();
    let has_many = |it: &TableTombstones| it.count >= (it.table_bytes / BYTES_PER_TOMBSTONE_MAX).max(STEP_MIN as u64);
    tables.filter(has_many).map(|table| (table.id, table)).collect()
}

/// Returns `None` if `table` cannot be opened. A later error only ends the sample, because reads and scrubs report damage.
fn sample(shared: &Shared, table: &TableTombstones) -> Option<Sample> {
    let count = usize::try_from(table.count).unwrap_or(usize::MAX);
    let step = count.div_ceil(KEYS_MAX).max(STEP_MIN);
    let sampled = engine::tombstone_keys(shared.engine.rows(), table.id)?.take(count).skip(step / 2).step_by(step);
    Some(Sample::new(step, sampled.take_while(|_| !shared.progress.state().is_stopped())))
}
