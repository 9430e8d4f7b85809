//! A simulated backend for a member's applied state. A crash can produce any outcome that the backend's crash contract
//! allows.

mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use quorate_core::replica::RevisionAges;
use quorate_core::rng::Rng;
use quorate_core::rows::{DiskUsage, ROW_KEY_BYTES_MAX, RowWrite, Rows};
use quorate_core::{Blob, Generation, LogIndex};
use quorate_member::backend::{
    Backend, BackendError, Backends, Defragmentation, Filling, Verification, must_wait_for_flush,
};
use quorate_member::boot::{Inventory, Stamp};

pub(crate) use self::snapshot::SimSnapshot;
use crate::devices::disk::DiskOperation;
use crate::devices::reseed::reseeded;
use crate::devices::trace::Digest;
use crate::devices::volume::{Tables, Volume};

/// A row's values by the batch that wrote them, ascending.
type Versions = Vec<(u64, Option<Blob>)>;

/// One generation: its rows, with the versions that a snapshot or a crash may still need.
#[derive(Clone, Debug)]
struct GenerationState {
    rows: BTreeMap<Blob, Versions>,
    /// Deleted rows and the batch that deleted each; ascending.
    deleted: VecDeque<(u64, Blob)>,
    /// The number of the last batch.
    last: u64,
    /// The applied index of each batch that a crash may go back to; the first one is durable.
    batches: BTreeMap<u64, LogIndex>,
    /// How many snapshots there are of a batch.
    snapshots: BTreeMap<u64, usize>,
    /// A flush was requested.
    is_flushing: bool,
    /// All rows of the snapshot that fills it have arrived. It cannot be opened before.
    is_complete: bool,
    /// Some of it cannot be read any more.
    is_corrupt: bool,
    rng: Rng,
    flush_batches: u64,
    /// The disk is stalled, so no flush completes.
    is_stalled: bool,
    /// The number of reads of rows that were not resident.
    disk_reads: u64,
    usage: DiskUsage,
    /// The bytes that each snapshot keeps on the disk.
    kept_bytes: u64,
    /// Its files, if the disk is small.
    tables: Option<Tables>,
}

/// The size of a row on the disk.
const ROW_BYTES: u64 = 64;

impl GenerationState {
    fn durable(&self) -> u64 {
        *self.batches.first_key_value().expect("the last durable batch is kept").0
    }

    /// The oldest batch that a snapshot or a crash needs: versions that were replaced at or before it are not read any
    /// more.
    fn oldest_needed(&self) -> u64 {
        self.snapshots.first_key_value().map_or(u64::MAX, |(batch, _)| *batch).min(self.durable())
    }

    fn commit(&mut self, applied: LogIndex, writes: &[RowWrite]) {
        if let Some(tables) = self.tables.as_mut().filter(|_| self.snapshots.contains_key(&self.last)) {
            tables.pin(self.last);
        }
        self.last += 1;
        let (rows, before) = (self.rows.len(), self.batches.values().next_back().map_or(0, |index| index.0));
        let oldest = self.oldest_needed();
        for write in writes {
            let versions = self.rows.entry(write.key.clone()).or_default();
            versions.push((self.last, write.value.clone()));
            let unneeded = versions.iter().take_while(|(batch, _)| *batch <= oldest).count().saturating_sub(1);
            if unneeded > 0 {
                versions.drain(..unneeded);
            }
            if write.value.is_none() {
                self.deleted.push_back((self.last, write.key.clone()));
            }
        }
        if let Some(tables) = &mut self.tables {
            tables.write(self.rows.len() - rows, applied.0.saturating_sub(before));
        }
        let unneeded = self.deleted.partition_point(|(batch, _)| *batch <= oldest);
        for (_, key) in self.deleted.drain(..unneeded) {
            let newest = self.rows.get(&key).and_then(|versions| versions.last());
            if newest.is_some_and(|(written, value)| value.is_none() && *written <= oldest) {
                self.rows.remove(&key);
            }
        }
        self.batches.insert(self.last, applied);
        // A background flush may end at any time, and makes the batches durable that were committed when it began.
        let ends = self.rng.chance(1, self.flush_batches) || (self.is_flushing && self.rng.chance(1, 3));
        if ends && !self.is_stalled {
            self.is_flushing = false;
            let begun = self.durable() + self.rng.below(self.last - self.durable() + 1);
            self.batches = self.batches.split_off(&begun);
        }
    }

    fn crash(&mut self) {
        let kept = self.durable() + self.rng.below(self.last - self.durable() + 1);
        self.rows.retain(|_, versions| {
            versions.retain(|(batch, _)| *batch <= kept);
            !versions.is_empty()
        });
        self.deleted.retain(|(batch, _)| *batch <= kept);
        self.batches.split_off(&(kept + 1));
        self.last = kept;
        self.snapshots.clear();
        self.tables.iter_mut().for_each(Tables::crash);
        self.is_flushing = false;
    }

    fn at(versions: &Versions, batch: u64) -> Option<&Blob> {
        versions.iter().rev().find(|(written, _)| *written <= batch).and_then(|(_, value)| value.as_ref())
    }
}

#[derive(Clone, Debug)]
struct Store {
    generations: BTreeMap<Generation, Shared>,
    stamp: Option<Stamp>,
    /// They outlast a wipe, as the file of an earlier incarnation may.
    ages: Option<RevisionAges>,
    is_force_spent: bool,
    rng: Rng,
    flush_batches: u64,
    digest: Digest,
    /// The file system, if the disk is small.
    volume: Option<Volume>,
    /// The generations that were removed. Their files stay until their last reader has finished.
    removed: Vec<Weak<Mutex<GenerationState>>>,
    /// The operations that fail once.
    errors: BTreeSet<DiskOperation>,
    /// An operation has failed, until [`SimBackends::take_failure`].
    has_failed: bool,
}

impl Store {
    /// Fails `operation` before it has any effect, if that is due. The stored data stays intact.
    fn check(&mut self, operation: DiskOperation) -> Result<(), BackendError> {
        if !self.errors.remove(&operation) {
            return Ok(());
        }
        self.has_failed = true;
        Err(BackendError::Failed("the disk has failed".into()))
    }
}

type Shared = Arc<Mutex<GenerationState>>;

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("the simulation is single-threaded")
}

/// All generations of a member's applied state. Clones are handles of the same disk.
#[derive(Clone, Debug)]
pub(crate) struct SimBackends(Arc<Mutex<Store>>);

impl SimBackends {
    /// No generations. A flush ends after `flush_batches` batches on average.
    #[must_use]
    pub(crate) fn new(rng: Rng, flush_batches: u64) -> Self {
        Self(Arc::new(Mutex::new(Store {
            generations: BTreeMap::new(),
            stamp: None,
            ages: None,
            is_force_spent: false,
            rng,
            flush_batches,
            digest: Digest::default(),
            volume: None,
            removed: Vec::new(),
            errors: BTreeSet::new(),
            has_failed: false,
        })))
    }

    /// Limits an empty disk to `capacity` bytes, of which each row takes `row_bytes`.
    pub(crate) fn limit(&self, capacity: u64, row_bytes: u64) {
        lock(&self.0).volume = Some(Volume::new(capacity, row_bytes));
    }

    /// Lets another program take all but `room` bytes of a small disk. With `None`, that program frees its space.
    pub(crate) fn set_room(&self, room: Option<u64>) {
        lock(&self.0).volume.iter_mut().for_each(|volume| volume.set_room(room));
    }

    /// Lets the tables of the open generation take all but `room` bytes of a small disk.
    pub(crate) fn bloat(&self, room: u64) {
        let store = lock(&self.0);
        for generation in store.generations.values() {
            if let (Some(volume), Some(tables)) =
                (&store.volume, lock(generation).tables.as_mut().filter(|it| it.is_open))
            {
                volume.bloat(tables, room);
            }
        }
    }

    /// Makes the next such operation fail. Opening a generation counts as a read, and a flush or the end of a fill as a sync.
    pub(crate) fn fail_next(&self, operation: DiskOperation) {
        lock(&self.0).errors.insert(operation);
    }

    /// Returns whether [`SimBackends::fail_next`] has made an operation fail since the last call.
    pub(crate) fn take_failure(&self) -> bool {
        std::mem::take(&mut lock(&self.0).has_failed)
    }

    /// Ends all faults of the disk.
    pub(crate) fn heal(&self) {
        self.set_room(None);
        lock(&self.0).errors.clear();
    }

    /// Gives a small disk more space than any run needs.
    pub(crate) fn enlarge(&self) {
        lock(&self.0).volume.iter_mut().for_each(Volume::enlarge);
    }

    /// Whether the disk was small at its latest measurement.
    pub(crate) fn is_small(&self) -> bool {
        lock(&self.0).volume.as_ref().is_some_and(|volume| !volume.is_enlarged())
    }

    /// Does the background work on a small disk, and updates the usage that all its generations report.
    pub(crate) fn measure(&self) -> DiskUsage {
        let store = &mut *lock(&self.0);
        let Some(volume) = &mut store.volume else { return DiskUsage::default() };
        store.removed.retain(|generation| generation.strong_count() > 0);
        let removed = store.removed.iter().filter_map(Weak::upgrade);
        let all: Vec<Shared> = store.generations.values().cloned().chain(removed).collect();
        let mut all: Vec<_> = all.iter().map(|generation| lock(generation)).collect();
        let bytes: u64 = all.iter().filter_map(|it| it.tables.as_ref()).map(Tables::bytes).sum();
        let open = all.iter_mut().find_map(|it| {
            let rows = it.rows.len();
            Some((it.tables.as_mut().filter(|tables| tables.is_open)?, rows))
        });
        let usage = match open {
            Some((tables, rows)) => volume.measure(tables, rows, bytes - tables.bytes()),
            None => volume.measure(&mut Tables::default(), 0, bytes),
        };
        all.iter_mut().for_each(|generation| generation.usage = usage);
        usage
    }

    /// Replaces all random streams.
    pub(crate) fn reseed(&self, sample: u64) {
        let store = &mut *lock(&self.0);
        store.rng = reseeded(&store.rng, sample);
        for generation in store.generations.values() {
            let state = &mut *lock(generation);
            state.rng = reseeded(&state.rng, sample);
        }
    }

    fn empty_generation(&self, is_complete: bool) -> Shared {
        let store = &mut *lock(&self.0);
        Arc::new(Mutex::new(GenerationState {
            rows: BTreeMap::new(),
            deleted: VecDeque::new(),
            last: 0,
            batches: [(0, LogIndex(0))].into(),
            snapshots: BTreeMap::new(),
            is_flushing: false,
            is_complete,
            is_corrupt: false,
            rng: Rng::new(store.rng.next_u64()),
            flush_batches: store.flush_batches,
            is_stalled: false,
            disk_reads: 0,
            usage: store.volume.as_ref().map(|volume| volume.usage).unwrap_or_default(),
            kept_bytes: 0,
            tables: store.volume.as_ref().map(|volume| Tables::new(volume.row_bytes)),
        }))
    }

    /// Stalls or resumes the disk. Returns whether the next commit has to wait for it.
    pub(crate) fn stall(&self, is_stalled: bool) -> bool {
        let store = lock(&self.0);
        store.generations.values().fold(false, |waits, generation| {
            let state = &mut *lock(generation);
            state.is_stalled = is_stalled;
            // A write buffer holds `flush_batches` batches, and the newest full one is not queued yet.
            let full_buffers = (state.last - state.durable()) / state.flush_batches;
            waits || (is_stalled && must_wait_for_flush(full_buffers.saturating_sub(1)))
        })
    }

    /// Simulates a crash. Each generation reverts to a random batch, no older than its last durable one.
    pub(crate) fn crash(&self) {
        let store = &mut *lock(&self.0);
        for generation in store.generations.values_mut() {
            lock(generation).crash();
        }
        store.removed.clear();
    }

    /// The disk is replaced by an empty one.
    pub(crate) fn wipe(&self) {
        let store = &mut *lock(&self.0);
        (store.generations, store.stamp, store.is_force_spent) = (BTreeMap::new(), None, false);
        store.errors.clear();
    }

    /// Moves all generations out of the member's sight.
    pub(crate) fn put_aside(&self) {
        lock(&self.0).generations.clear();
    }

    /// Returns another disk with the same contents.
    #[must_use]
    pub(crate) fn copy(&self) -> Self {
        let mut store = Store { removed: Vec::new(), errors: BTreeSet::new(), ..lock(&self.0).clone() };
        for rows in store.generations.values_mut() {
            let copy = lock(rows).clone();
            *rows = Arc::new(Mutex::new(copy));
        }
        Self(Arc::new(Mutex::new(store)))
    }

    /// Lists the complete generations and the stamp of the log.
    #[must_use]
    pub(crate) fn inventory(&self) -> Inventory {
        let store = lock(&self.0);
        let complete = store.generations.iter().filter(|(_, rows)| lock(rows).is_complete);
        Inventory { generations: complete.map(|(id, _)| *id).collect(), stamp: store.stamp, has_leftovers: false }
    }

    /// Stores the stamp of the log durably.
    pub(crate) fn set_stamp(&self, stamp: Stamp) {
        lock(&self.0).stamp = Some(stamp);
    }

    /// Returns the ages that a member has saved last.
    pub(crate) fn ages(&self) -> Option<RevisionAges> {
        lock(&self.0).ages.clone()
    }

    /// Stores the ages of revisions durably.
    pub(crate) fn set_ages(&self, ages: RevisionAges) {
        lock(&self.0).ages = Some(ages);
    }

    /// Returns whether `--force-new-cluster` is spent.
    pub(crate) fn is_force_spent(&self) -> bool {
        lock(&self.0).is_force_spent
    }

    /// Durably sets whether `--force-new-cluster` is spent.
    pub(crate) fn set_force_spent(&self, is_spent: bool) {
        lock(&self.0).is_force_spent = is_spent;
    }

    /// Damages all generations, so that none can be opened any more.
    pub(crate) fn corrupt(&self) {
        for generation in lock(&self.0).generations.values() {
            lock(generation).is_corrupt = true;
        }
    }

    /// Durably sets a row in all generations, without the storage engine noticing.
    pub(crate) fn overwrite_row(&self, key: &[u8], value: &[u8]) {
        for generation in lock(&self.0).generations.values() {
            lock(generation).rows.insert(Blob::copy(key), vec![(0, Some(Blob::copy(value)))]);
        }
    }

    /// Sets the disk usage that the existing generations report, and the bytes that each of their snapshots keeps.
    pub(crate) fn set_usage(&self, usage: DiskUsage, kept_bytes: u64) {
        for generation in lock(&self.0).generations.values() {
            let state = &mut *lock(generation);
            (state.usage, state.kept_bytes) = (usage, kept_bytes);
        }
    }

    /// Returns whether a flush was requested since the last call.
    pub(crate) fn take_flush_request(&self) -> bool {
        lock(&self.0).generations.values().any(|rows| std::mem::take(&mut lock(rows).is_flushing))
    }

    /// Makes all committed batches durable.
    pub(crate) fn finish_flush(&self) {
        for generation in lock(&self.0).generations.values() {
            let state = &mut *lock(generation);
            state.batches = state.batches.split_off(&state.last);
        }
    }

    /// Returns the number of distinct batches that have open snapshots.
    #[must_use]
    pub(crate) fn versions_read(&self) -> usize {
        lock(&self.0).generations.values().map(|rows| lock(rows).snapshots.len()).sum()
    }

    /// Whether all rows of this generation are there.
    #[must_use]
    pub(crate) fn is_complete(&self, generation: Generation) -> bool {
        lock(&self.0).generations.get(&generation).is_some_and(|rows| lock(rows).is_complete)
    }

    /// The oldest state that a process may find after a crash; `None` if it will find none.
    #[must_use]
    pub(crate) fn durable(&self) -> Option<LogIndex> {
        let store = lock(&self.0);
        let usable = store.generations.values().map(|rows| lock(rows)).filter(|it| it.is_complete && !it.is_corrupt);
        usable.filter_map(|rows| rows.batches.values().next().copied()).min()
    }

    /// A hash over everything ever committed.
    #[must_use]
    pub(crate) fn digest(&self) -> u64 {
        lock(&self.0).digest.get()
    }
}

impl Backends for SimBackends {
    type Backend = SimBackend;
    type Filling = SimFilling;

    fn open(
        &mut self,
        generation: Generation,
        applied: &dyn Fn(&dyn Rows) -> LogIndex,
    ) -> Result<SimBackend, BackendError> {
        lock(&self.0).check(DiskOperation::Read)?;
        let found = lock(&self.0).generations.get(&generation).cloned();
        let rows = match found {
            Some(rows) => rows,
            None => {
                let rows = self.empty_generation(true);
                lock(&self.0).generations.insert(generation, rows.clone());
                rows
            }
        };
        if !lock(&rows).is_complete {
            return Err(BackendError::Damaged(format!("generation {generation} was never completed")));
        }
        if lock(&rows).is_corrupt {
            return Err(BackendError::Damaged(format!("generation {generation} is corrupt")));
        }
        {
            let store = &mut *lock(&self.0);
            for (id, other) in &store.generations {
                lock(other).tables.iter_mut().for_each(|tables| tables.is_open = *id == generation);
            }
        }
        let backend = SimBackend { rows, store: self.0.clone() };
        let index = applied(&backend.snapshot());
        let mut rows = lock(&backend.rows);
        // Opening syncs what it finds, so the next crash cannot lose it.
        rows.batches = [(rows.last, index)].into();
        lock(&self.0).digest.number(generation.0).number(index.0);
        drop(rows);
        Ok(backend)
    }

    fn fill(&mut self, generation: Generation) -> Result<SimFilling, BackendError> {
        lock(&self.0).check(DiskOperation::Write)?;
        let rows = self.empty_generation(false);
        let mut store = lock(&self.0);
        store.generations.insert(generation, rows.clone());
        store.digest.number(generation.0);
        let room = store.volume.as_ref().map_or(u64::MAX, Volume::snapshot_room);
        Ok(SimFilling { rows, last: None, room, store: self.0.clone() })
    }

    fn retain(&mut self, generation: Generation) -> Result<(), BackendError> {
        let store = &mut *lock(&self.0);
        store.check(DiskOperation::Write)?;
        let others = store.generations.iter().filter(|(id, _)| **id != generation && store.volume.is_some());
        store.removed.extend(others.map(|(_, rows)| Arc::downgrade(rows)));
        store.generations.retain(|kept, _| *kept == generation);
        Ok(())
    }
}

/// One open generation.
#[derive(Debug)]
pub(crate) struct SimBackend {
    rows: Shared,
    store: Arc<Mutex<Store>>,
}

impl Backend for SimBackend {
    type Snapshot = SimSnapshot;

    fn snapshot(&self) -> SimSnapshot {
        SimSnapshot::of(&self.rows, None)
    }

    fn commit(&mut self, applied: LogIndex, writes: &[RowWrite]) -> Result<(), BackendError> {
        let mut store = lock(&self.store);
        store.check(DiskOperation::Write)?;
        store.digest.number(applied.0);
        for write in writes {
            assert!(
                write.key.len() <= ROW_KEY_BYTES_MAX,
                "the real backend stores no key of {} bytes",
                write.key.len()
            );
            store.digest.bytes(&write.key).bytes(write.value.as_deref().unwrap_or_default());
        }
        lock(&self.rows).commit(applied, writes);
        Ok(())
    }

    fn durable(&self) -> LogIndex {
        *lock(&self.rows).batches.first_key_value().expect("the last durable batch is kept").1
    }

    fn flush(&mut self) -> Result<(), BackendError> {
        lock(&self.store).check(DiskOperation::Sync)?;
        lock(&self.rows).is_flushing = true;
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        let rows = lock(&self.rows);
        rows.usage.table_bytes.max(ROW_BYTES * rows.rows.len() as u64)
    }

    /// Never finds damage, because `host/scrub.rs` decides the result of each scrub.
    fn verify(&self) -> Verification {
        Box::new(|| Ok(()))
    }

    /// Releases space only on a small disk. As in the real backend, commits and flushes continue during defragmentation.
    fn defragment(&mut self) -> Result<Defragmentation, BackendError> {
        self.flush()?;
        let backend = Self { rows: self.rows.clone(), store: self.store.clone() };
        Ok(Box::new(move || {
            let bytes = backend.disk_bytes();
            let state = &mut *lock(&backend.rows);
            let (rows, free_bytes) = (state.rows.len(), state.usage.free_bytes.unwrap_or(0));
            let Some(tables) = &mut state.tables else { return Ok(bytes) };
            let bytes_left = tables.defragment(rows, free_bytes);
            if bytes_left >= bytes && free_bytes < bytes_left {
                return Err(BackendError::OutOfSpace("not enough disk space to defragment".into()));
            }
            Ok(bytes_left)
        }))
    }
}

/// A generation while a snapshot's rows come in.
#[derive(Debug)]
pub(crate) struct SimFilling {
    /// The disk space that the rows can take, unless more is freed meanwhile.
    room: u64,
    store: Arc<Mutex<Store>>,
    rows: Shared,
    last: Option<Blob>,
}

impl Filling for SimFilling {
    fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BackendError> {
        lock(&self.store).check(DiskOperation::Write)?;
        let key = Blob::copy(key);
        assert!(self.last.as_ref().is_none_or(|last| *last < key), "rows of a snapshot come in ascending order");
        self.last = Some(key.clone());
        self.room = self.room.max(lock(&self.store).volume.as_ref().map_or(0, Volume::snapshot_room));
        let state = &mut *lock(&self.rows);
        state.rows.insert(key, vec![(0, Some(Blob::copy(value)))]);
        state.tables.iter_mut().for_each(Tables::load_row);
        if state.tables.as_ref().is_some_and(|tables| tables.bytes() > self.room) {
            return Err(BackendError::OutOfSpace("cannot write a table".into()));
        }
        Ok(())
    }

    fn finish(self) -> Result<(), BackendError> {
        lock(&self.store).check(DiskOperation::Sync)?;
        lock(&self.rows).is_complete = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;

    fn write(key: &'static str, value: Option<&'static str>) -> RowWrite {
        RowWrite { key: key.into(), value: value.map(Blob::from) }
    }

    fn applied(rows: &dyn Rows) -> LogIndex {
        LogIndex(rows.get(b"applied").map_or(0, |value| value.len() as u64))
    }

    #[test]
    fn a_snapshot_does_not_see_later_commits() {
        let mut backends = SimBackends::new(Rng::new(1), 1);
        let mut backend = backends.open(Generation(1), &applied).unwrap();
        backend.commit(LogIndex(1), &[write("a", Some("1")), write("b", Some("1"))]).unwrap();
        let before = backend.snapshot();
        backend.commit(LogIndex(2), &[write("a", Some("2")), write("b", None)]).unwrap();
        assert_eq!(before.get(b"a"), Some("1".into()));
        let mut keys = Vec::new();
        before.scan(b"", b"z", &mut |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        });
        assert_eq!(keys, [b"a", b"b"]);
        assert_eq!(backend.snapshot().get(b"b"), None);
    }

    #[test]
    fn a_crash_leaves_a_prefix_of_the_batches_not_below_the_durable_mark() {
        let lengths: Vec<&'static str> = (0..20).map(|n| &"xxxxxxxxxxxxxxxxxxxx"[..=n]).collect();
        let mut lost = 0;
        for seed in 0..100 {
            let mut backends = SimBackends::new(Rng::new(seed), 5);
            let mut backend = backends.open(Generation(1), &applied).unwrap();
            for (n, text) in lengths.iter().enumerate() {
                let (even, odd) = if n % 2 == 0 { (Some(*text), None) } else { (None, Some(*text)) };
                let writes = [write("applied", Some(text)), write("even", even), write("odd", odd)];
                backend.commit(LogIndex(n as u64 + 1), &writes).unwrap();
            }
            let durable = backend.durable();
            drop(backend);
            backends.crash();
            let backend = backends.open(Generation(1), &applied).unwrap();
            let found = backend.durable();
            assert!(found >= durable, "{found} < {durable}");
            lost += 20 - found.0;
            let rows = backend.snapshot();
            assert_eq!(rows.get(b"even").is_some(), found.0 % 2 == 1, "{found}");
            assert_eq!(rows.get(b"odd").is_some(), found.0 > 0 && found.0.is_multiple_of(2), "{found}");
        }
        assert!(lost > 100, "crashes lose something: {lost}");
    }

    #[test]
    fn commits_wait_for_a_stalled_disk_once_memory_is_full() {
        let mut backends = SimBackends::new(Rng::new(1), 1);
        let mut backend = backends.open(Generation(1), &applied).unwrap();
        let commits = (1..).take_while(|index| {
            backend.commit(LogIndex(*index), &[write("a", Some("1"))]).unwrap();
            !backends.stall(true)
        });
        assert!((2..10).contains(&commits.take(10).count()));
        assert!(!backends.stall(false));
        let durable = backend.durable();
        (10..20).for_each(|index| backend.commit(LogIndex(index), &[write("a", Some("2"))]).unwrap());
        assert!(backend.durable() > durable);
    }

    #[test]
    fn a_corrupt_generation_does_not_open_and_a_new_one_does() {
        let mut backends = SimBackends::new(Rng::new(1), 1);
        backends.open(Generation(1), &applied).unwrap();
        assert!(backends.durable().is_some());
        backends.corrupt();
        backends.crash();
        assert!(backends.open(Generation(1), &applied).is_err());
        assert_eq!(backends.durable(), None);
        assert!(backends.open(Generation(2), &applied).is_ok(), "the damage is to generation 1 alone");
        backends.wipe();
        assert!(backends.open(Generation(1), &applied).is_ok());
    }

    #[test]
    fn a_generation_that_was_not_filled_completely_does_not_open() {
        let mut backends = SimBackends::new(Rng::new(1), 1);
        let mut filling = backends.fill(Generation(2)).unwrap();
        filling.row(b"a", b"1").unwrap();
        drop(filling);
        backends.crash();
        assert!(backends.open(Generation(2), &applied).is_err());
        let filling = backends.fill(Generation(2)).unwrap();
        filling.finish().unwrap();
        assert!(backends.open(Generation(2), &applied).is_ok());
    }
}
