//! The backend: a write buffer in front of a fjall database, whose tables are always a prefix of the committed batches.
//!
//! fjall owns the tables, the manifest, merges, recovery and reads from disk. Rows reach it through ingestion and not
//! through its journal and memtable, so a commit or a read of a recent row never waits for the disk.
//!
//! fjall's write batches would need no buffer of our own, but they have three drawbacks:
//! - Every batch and read takes a lock that fjall holds while it syncs its manifest, so no row could be read on a
//!   network thread.
//! - A fjall snapshot keeps all later memtables in memory, so a slow backup would use memory without bound.
//! - Batches go through fjall's journal, although the write-ahead log already has their data.
//!
//! A read looks in the write buffers, then in a cache of single rows, and then in fjall. Only the last step can wait
//! for the disk, so network threads use only the first two.
//!
//! The backend meets the crash contract as follows:
//! - Write buffers take whole batches, are frozen between batches, and are ingested in order. Each becomes a set of
//!   synced tables that one synced manifest lists. A power loss therefore leaves the state at the end of some buffer.
//! - fjall's journal **never contains a row**. Replaying it is the only way that any other state could arise, because
//!   the journal does not record which parts were durable, and on damage the replay may stop, fail or silently
//!   continue. Quorate's log is replayed instead.
//! - An empty journal *file* must exist, because fjall does not look for the highest sequence number without it. The
//!   file is recreated before every open.
//! - fjall stores a manifest's checksum but never verifies it. It would accept a damaged manifest and delete the tables
//!   that the manifest does not list. Every open therefore verifies the checksum first, as does [`Backend::verify`].
//! - A process that was killed may have left files unsynced, so every open first syncs all files.

use std::cell::Cell;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_core::parallel::Parallel;
use quorate_core::rng::Rng;
use quorate_core::rows::{DiskUsage, ROW_KEY_BYTES_MAX, RowWrite, Rows};
use quorate_core::store::Tombstones;
use quorate_core::store::io::Batch;
use quorate_core::{Blob, Generation, LogIndex, NodeId};
use quorate_member::backend::{Backend, BackendError, Backends, Defragmentation, Filling, Verification};
use quorate_member::space::file_bytes_max;
use quorate_system::fd_limits;
use quorate_system::memory::Memory;

use self::damage::failed;
use self::engine::Engine;
pub use self::filling::FjallFilling;
use self::folder::{HeldTables, clean, remove, sync_generation};
use self::format::Format;
use self::shared::{Pinned, Shared};
use self::workers::Workers;
use crate::file_disk::sync_dir;
use crate::file_system::{disk_bytes, free_bytes};
use crate::format_file;
use crate::parallel::Threads;

mod buffer;
mod cache;
mod compress;
mod damage;
mod defragment;
mod deleted;
mod dropper;
mod engine;
mod filling;
mod folder;
mod format;
mod merge;
mod merger;
mod pacing;
mod pieces;
mod progress;
pub(crate) mod read_only;
mod scrub;
mod shared;
mod shrink;
mod sizes;
mod steps;
mod stored;
#[cfg(test)]
mod tests;
mod view;
mod workers;

/// Memory and disk use of one generation.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The maximum size of a write buffer in bytes, and the size of a merged table. Larger buffers make merges rewrite
    /// each row less often, but use more memory and lengthen the log replay at startup. Buffers stay smaller
    /// in a small store that has had many deletes, or whose disk has little free space.
    pub memtable_bytes: u64,
    /// The maximum size of fjall's block cache in bytes. The cache of single rows takes another half of this size, and
    /// write buffers of up to twice this size stay in memory after their flush.
    pub cache_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { memtable_bytes: 40 << 20, cache_bytes: 32 << 20 }
    }
}

impl Options {
    /// Returns the options for `member`. The buffer size varies by member, because members apply the same rows and
    /// would otherwise all flush and merge at the same time.
    #[must_use]
    pub fn of(member: NodeId) -> Self {
        const SPREAD_BYTES: u64 = 16 << 20;
        let mut options = Self::default();
        options.memtable_bytes += Rng::new(member.0).below(SPREAD_BYTES);
        options
    }
}

thread_local!(static HAS_FAILED_READ: Cell<bool> = const { Cell::new(false) });

/// Returns whether this thread panics because the backend cannot be read, and not because of a bug.
#[must_use]
pub fn has_failed_read() -> bool {
    HAS_FAILED_READ.get()
}

/// The row cache has the size of the block cache divided by this number.
const ROW_CACHE_PART: u64 = 2;
/// Deleted rows of this many write buffers do not justify a defragmentation. The advised disk has 1 GiB for them, for the
/// log, and for the writes during the defragmentation.
const SLACK_BUFFERS: u64 = 8;

/// The generations in one directory, `<data-dir>/member/kv`.
#[derive(Debug)]
pub struct FjallBackends {
    folder: PathBuf,
    options: Options,
    row_cache_bytes: u64,
    /// Returns the free space for a conversion to data format 2. Tests replace the disk.
    free_bytes: fn(&Path) -> Option<u64>,
    /// Open generations, and snapshots of them that readers still hold.
    open: Vec<(Generation, Weak<Shared>)>,
}

impl FjallBackends {
    /// The generations in `folder`, which is created if it does not exist.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn new(folder: &Path, options: Options) -> Result<Self, BackendError> {
        fs::create_dir_all(folder).map_err(failed)?;
        sync_dir(folder.parent().unwrap_or(folder)).map_err(failed)?;
        let row_cache_bytes = options.cache_bytes / ROW_CACHE_PART;
        Ok(Self { folder: folder.to_owned(), options, row_cache_bytes, free_bytes, open: Vec::new() })
    }

    /// Adapts the write buffers and the caches to `memory`. Only the row cache grows, because the operating system already
    /// caches blocks.
    pub(crate) fn sized_for(mut self, memory: Memory) -> Self {
        let Options { memtable_bytes, cache_bytes } = self.options;
        self.options = Options { memtable_bytes: memory.scale(memtable_bytes), cache_bytes: memory.scale(cache_bytes) };
        self.row_cache_bytes = memory.cache_bytes(self.row_cache_bytes);
        self
    }

    /// Returns the options with write buffers and tables that suit the size of the disk.
    fn fitted_options(&self) -> Options {
        let memtable_bytes = self.options.memtable_bytes.min(file_bytes_max(disk_bytes(&self.folder)));
        Options { memtable_bytes, ..self.options }
    }

    fn path(&self, generation: Generation) -> PathBuf {
        self.folder.join(generation.to_string())
    }

    /// Makes the generation at `path` durable, and removes the files that do not belong to its format. Returns that format.
    fn prepare(&self, path: &Path) -> Result<Format, BackendError> {
        let format = scrub::format_of(path)?;
        if format == Format::Compressed {
            // An operator may have replaced a lost format file with that of another member.
            format_file::allow_compression(&self.folder).map_err(failed)?;
        }
        clean(path, format).map_err(failed)?;
        sync_generation(path).map_err(failed)?;
        sync_dir(&self.folder).map_err(failed)?;
        Ok(format)
    }

    /// Returns the generation at `path` if it is open or still has readers.
    fn shared(&self, path: &Path) -> Option<Arc<Shared>> {
        self.open.iter().find(|(generation, _)| path == self.path(*generation))?.1.upgrade()
    }
}

impl Backends for FjallBackends {
    type Backend = FjallBackend;
    type Filling = FjallFilling;

    fn open(
        &mut self,
        generation: Generation,
        applied: &dyn Fn(&dyn Rows) -> LogIndex,
    ) -> Result<FjallBackend, BackendError> {
        let path = self.path(generation);
        if self.shared(&path).is_some() {
            dropper::wait(); // Its last reader may have just finished.
            if self.shared(&path).is_some() {
                return Err(BackendError::Failed(format!("backend: {} is still in use", path.display())));
            }
        }
        if !path.is_dir() {
            self.fill(generation)?.finish()?;
        }
        check_before_opening(&path)?;
        let found = HeldTables::new(&path); // An interrupted merge or conversion may have left gigabytes to delete.
        let mut format = self.prepare(&path)?;
        if format == Format::Plain {
            compress::run(&path, self.fitted_options(), self.free_bytes)?;
            format = self.prepare(&path)?;
        }
        let shared = Arc::new(Shared::open(&path, format, self.fitted_options(), self.row_cache_bytes)?);
        drop(found);
        self.open.retain(|(_, other)| other.strong_count() > 0);
        for other in self.open.iter().filter_map(|(_, other)| other.upgrade()) {
            other.replace_by(&shared);
        }
        self.open.push((generation, Arc::downgrade(&shared)));
        let mut backend = FjallBackend {
            _workers: Workers::start(&shared)?,
            handle: Arc::new(Handle(Some(shared))),
            applied: LogIndex(0),
            latest: Arc::default(),
            is_buffer_full: false,
        };
        backend.applied = applied(&backend.snapshot());
        backend.handle.shared().set_durable(backend.applied);
        Ok(backend)
    }

    fn fill(&mut self, generation: Generation) -> Result<FjallFilling, BackendError> {
        let target = self.path(generation);
        let path = self.folder.join(format!("{generation}.filling"));
        for old in [&target, &path] {
            if old.is_dir() {
                remove(old).map_err(failed)?;
            }
        }
        format_file::allow_compression(&self.folder).map_err(failed)?;
        let options = self.fitted_options();
        let engine = Engine::open(&path, Format::Plain, options, fd_limits::budget().tables, None).map_err(failed)?;
        let engine = engine.into_compressed().map_err(failed)?;
        Format::Compressed.mark(&path).map_err(failed)?;
        Ok(FjallFilling::new(engine, options, path, target))
    }

    fn retain(&mut self, generation: Generation) -> Result<(), BackendError> {
        for entry in fs::read_dir(&self.folder).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if path == self.path(generation) || !path.is_dir() {
                continue;
            }
            match self.shared(&path) {
                Some(shared) => shared.folder.doomed.store(true, Ordering::Relaxed),
                None => remove(&path).map_err(failed)?,
            }
        }
        Ok(())
    }

    fn readers(&self) -> impl Parallel {
        Threads
    }
}

/// Refuses the generation at `path` if it is known to be damaged, or if fjall could make its damage worse.
fn check_before_opening(path: &Path) -> Result<(), BackendError> {
    if let Some(why) = damage::noted(path, damage::DAMAGED) {
        return Err(BackendError::Damaged(format!("backend: {} is marked as damaged: {why}", path.display())));
    }
    let Some(why) = damage::noted(path, damage::SUSPECT) else { return scrub::check_manifests(path) };
    scrub::check_all(path, Duration::ZERO)?;
    damage::clear(path).map_err(failed)?;
    tracing::warn!(reason = why, "the applied state was suspected to be damaged, but passed verification");
    Ok(())
}

/// The reference to a generation that a backend shares with its snapshots. A replaced generation is closed on a
/// background thread, because closing uses the disk and the last reader may be a network thread.
struct Handle(Option<Arc<Shared>>);

impl Handle {
    fn shared(&self) -> &Arc<Shared> {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Some(shared) = self.0.take().filter(|shared| shared.is_replaced.load(Ordering::Relaxed)) {
            dropper::drop_later(shared);
        }
    }
}

/// An open generation. The module documentation explains how it meets the crash contract.
pub struct FjallBackend {
    _workers: Workers,
    /// Shared by all snapshots since the last commit. The next commit pins them.
    latest: Pinned,
    handle: Arc<Handle>,
    /// The last batch committed.
    applied: LogIndex,
    /// Whether the write buffer is full, but could not be frozen because flushes lag behind.
    is_buffer_full: bool,
}

impl std::fmt::Debug for FjallBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let folder = &self.handle.shared().folder;
        f.debug_struct("FjallBackend").field("folder", folder).field("applied", &self.applied).finish()
    }
}

impl FjallBackend {
    /// Commits a batch. One with `tombstones` always has other writes too.
    fn write(
        &mut self,
        applied: LogIndex,
        writes: &[RowWrite],
        tombstones: Option<&Tombstones>,
    ) -> Result<(), BackendError> {
        assert!(applied >= self.applied, "applied {applied} after {}", self.applied);
        let shared = self.handle.shared();
        // Report a failed flush now. Otherwise the member could exit days later for an error long since resolved.
        shared.check()?;
        if writes.is_empty() {
            return Ok(());
        }
        for RowWrite { key, .. } in writes {
            assert!(key.len() <= ROW_KEY_BYTES_MAX, "row key of {} bytes", key.len());
        }
        // Wait before the write and not after it. Once the published state is pinned, it keeps replaced tables, whose space
        // the flush may need.
        if self.is_buffer_full {
            shared.wait_for_flushes()?;
            shared.try_freeze();
        }
        self.applied = applied;
        let is_full = shared.write(applied, writes, tombstones, &std::mem::take(&mut self.latest));
        self.is_buffer_full = is_full && !shared.try_freeze();
        Ok(())
    }
}

impl Backend for FjallBackend {
    type Snapshot = FjallSnapshot;

    fn snapshot(&self) -> FjallSnapshot {
        FjallSnapshot { pinned: Arc::clone(&self.latest), handle: Arc::clone(&self.handle) }
    }

    fn commit(&mut self, applied: LogIndex, writes: &[RowWrite]) -> Result<(), BackendError> {
        self.write(applied, writes, None)
    }

    fn commit_batch(&mut self, batch: &Batch) -> Result<(), BackendError> {
        self.write(batch.applied.index, &batch.writes, batch.tombstones.as_ref())
    }

    fn durable(&self) -> LogIndex {
        self.handle.shared().durable()
    }

    fn flush(&mut self) -> Result<(), BackendError> {
        self.handle.shared().request_flush();
        self.handle.shared().check()
    }

    fn set_spare_memory(&mut self, bytes: Option<u64>) {
        self.handle.shared().set_spare_memory(bytes);
    }

    fn disk_bytes(&self) -> u64 {
        self.handle.shared().disk_bytes()
    }

    fn slack_bytes(&self) -> u64 {
        SLACK_BUFFERS * self.handle.shared().buffer_bytes_max
    }

    fn verify(&self) -> Verification {
        let handle = Arc::clone(&self.handle);
        Box::new(move || scrub::check_all(&handle.shared().folder.path, scrub::PAUSE))
    }

    /// Flushes the write buffer, then merges all tables so that each row is stored once.
    fn defragment(&mut self) -> Result<Defragmentation, BackendError> {
        let handle = Arc::clone(&self.handle);
        handle.shared().wait_for_flushes()?;
        handle.shared().freeze_now();
        let frozen = handle.shared().progress.state().frozen;
        Ok(Box::new(move || {
            defragment::run(handle.shared(), frozen)?;
            Ok(handle.shared().disk_bytes())
        }))
    }
}

/// The rows of a [`FjallBackend`] at one moment. Reading stops the process if the disk fails: see [`Rows`].
#[derive(Clone)]
pub struct FjallSnapshot {
    pinned: Pinned,
    handle: Arc<Handle>,
}

impl std::fmt::Debug for FjallSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FjallSnapshot").field(&self.handle.shared().folder).finish()
    }
}

impl Rows for FjallSnapshot {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        let shared = self.handle.shared();
        let (view, hash) = (shared.view(&self.pinned), buffer::hash(key));
        view.buffered(key, hash).unwrap_or_else(|| {
            shared.cache.get(key, hash, view.stored.flushes).or_else(|| {
                let value = view.read(key).unwrap_or_else(|error| self.unreadable(&error))?;
                Some(shared.cache.insert(key, hash, view.stored.flushes, value))
            })
        })
    }

    fn get_uncached(&self, key: &[u8]) -> Option<Blob> {
        let shared = self.handle.shared();
        let view = shared.view(&self.pinned);
        view.buffered(key, buffer::hash(key))
            .unwrap_or_else(|| view.read(key).unwrap_or_else(|error| self.unreadable(&error)))
    }

    fn get_resident(&self, key: &[u8]) -> Option<Blob> {
        let shared = self.handle.shared();
        let (view, hash) = (shared.view(&self.pinned), buffer::hash(key));
        view.buffered(key, hash).unwrap_or_else(|| shared.cache.get(key, hash, view.stored.flushes))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        let shared = self.handle.shared();
        if from < to {
            let result = shared.view(&self.pinned).scan((from, to), visit);
            result.unwrap_or_else(|error| self.unreadable(&error));
        }
    }

    fn deleted_between(&self, from: &[u8], to: &[u8]) -> usize {
        let shared = self.handle.shared();
        if from >= to {
            return 0;
        }
        let buffered: usize = shared.view(&self.pinned).buffers().map(|buffer| buffer.deleted_between(from, to)).sum();
        buffered + shared.deleted.between(from, to)
    }

    fn disk_usage(&self) -> DiskUsage {
        self.handle.shared().latest_usage()
    }

    fn kept_bytes(&self) -> u64 {
        let stored = self.pinned.get().map(|view| &view.stored).filter(|stored| stored.is_snapshot());
        let shared = self.handle.shared();
        // A reader of a replaced generation keeps its whole directory.
        let tables = if shared.is_replaced.load(Ordering::Relaxed) { shared.disk_bytes() } else { 0 };
        tables + stored.map_or(0, |stored| shared.totals().kept_since(stored.totals))
    }

    fn divide(&self, from: &[u8], to: &[u8]) -> Vec<Blob> {
        let shared = self.handle.shared();
        if from >= to {
            return Vec::new();
        }
        shared.view(&self.pinned).divide(from, to).unwrap_or_else(|error| self.unreadable(&error))
    }
}

impl FjallSnapshot {
    /// Returns the data format of the tables. It is 1 only if the disk had no room to convert them at startup.
    #[must_use]
    pub fn data_format(&self) -> u32 {
        match self.handle.shared().engine.format() {
            Format::Plain => 1,
            Format::Compressed => 2,
        }
    }

    /// Terminates the process. If the cause is damage, records it first, because the next process would fail in the
    /// same way.
    fn unreadable(&self, error: &fjall::Error) -> ! {
        damage::note_fatal(&self.handle.shared().folder.path, error);
        HAS_FAILED_READ.set(true);
        panic!("the backend cannot be read: {}: {error}", self.handle.shared().folder.path.display())
    }
}
