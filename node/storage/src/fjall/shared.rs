//! An open generation, shared by the backend, its snapshots and its background threads.
//!
//! Readers use an immutable [`View`]. A commit or a flush replaces the view, and holds its lock only to copy pointers.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, Weak};
use std::time::{Duration, Instant};

use quorate_core::LogIndex;
use quorate_core::rows::{DiskUsage, RowWrite};
use quorate_core::store::Tombstones;
use quorate_member::space::margin_bytes;
use quorate_system::fd_limits;
use quorate_system::memory::Memory;

use super::buffer::Buffer;
use super::cache::RowCache;
use super::damage::{self, failed};
use super::deleted::DeletedRows;
use super::engine::{Engine, LEVEL_0_TABLES};
use super::folder::{Folder, TableFiles, free_space};
use super::format::Format;
use super::progress::Progress;
use super::sizes::{TableSizes, Totals, other_generations_bytes};
use super::stored::Stored;
use super::view::{Frozen, View};
use super::{BackendError, Options, scrub};
use crate::file_system::Capacity;

/// A store is *growing* if fewer than one in this many of its writes since it was opened were deletes. It then gets write
/// buffers of the maximum size, which need the fewest merges. Otherwise the buffers are sized so that a full level 0 is
/// about as large as the other tables, because deleted rows stay on disk until level 0 is merged.
const ROWS_PER_DELETE: u64 = 64;
/// The disk is *tight* if its free space is below twice the size of the tables, plus this many write buffers.
const SPARE_BUFFERS: u64 = 40;
/// The memory is *tight* if the index leaves less than this many write buffers.
const SPARE_MEMORY_BUFFERS: u64 = 4;
/// The free space that fjall needs for its manifest.
const METADATA_BYTES: u64 = 1 << 20;
/// A write buffer is not flushed for its size before it reaches the maximum size divided by this number.
const BUFFER_PART_MIN: u64 = 4;
/// Requested flushes are one millisecond apart for this many bytes of tables, up to [`FLUSH_INTERVAL_MAX`]. fjall
/// starts a merge after a number of flushes, whatever their size, and a larger store makes that merge more expensive.
const BYTES_PER_FLUSH_MILLISECOND: u64 = 100_000;
const FLUSH_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// The view that snapshots keep. It is unset until the next commit, and the snapshots read the latest view until then.
/// The published state of an idle member therefore keeps no older buffers and no replaced tables.
pub(super) type Pinned = Arc<OnceLock<Arc<View>>>;

pub(super) struct Shared {
    view: RwLock<Arc<View>>,
    writer: Mutex<Writer>,
    pub(super) cache: RowCache,
    pub(super) deleted: DeletedRows,
    pub(super) progress: Arc<Progress>,
    /// Has one more reference for each open snapshot of fjall.
    snapshots: Arc<()>,
    /// The states of fjall that views have used, oldest first.
    history: Mutex<Vec<Weak<Stored>>>,
    pub(super) buffer_bytes_max: u64,
    /// The total size of the write buffers that stay in memory after their flush.
    flushed_bytes_max: u64,
    /// A further limit on that size, which follows the store and the write rate.
    flushed_bytes_wanted: AtomicU64,
    durable: AtomicU64,
    /// The result of [`Shared::measure`], and the size of the write buffers. The lock is never held during I/O.
    usage: Arc<Mutex<DiskUsage>>,
    /// The `usage` of the newest generation, if that is another one. A replaced generation is no longer measured.
    successor_usage: Mutex<Option<Arc<Mutex<DiskUsage>>>>,
    replaced_bytes: AtomicU64,
    /// Held during [`Shared::measure`], so that an older result cannot replace a newer one.
    measurement: Mutex<TableSizes>,
    /// Held during a defragmentation.
    pub(super) defragmentation: Mutex<()>,
    /// Held during a merge, and during an ingestion. A thread that needs both takes them in this order.
    pub(super) merge: Mutex<()>,
    pub(super) ingestion: Mutex<()>,
    /// Whether another generation has been opened since this one.
    pub(super) is_replaced: AtomicBool,
    pub(super) engine: Engine,
    /// The last field, because the directory may be removed only after fjall has closed it.
    pub(super) folder: Folder,
}

/// The write buffer that takes the next batch.
struct Writer {
    buffer: Buffer,
    /// The last batch in `buffer`.
    applied: LogIndex,
    /// The time at which the previous buffer was frozen.
    begun: Instant,
    /// The total size of the previous buffers.
    frozen_bytes: u64,
    /// The number of all writes since the generation was opened, and the number of deletes among them.
    written_rows: u64,
    deleted_rows: u64,
}

impl Shared {
    /// Opens the prepared generation at `path`.
    pub(super) fn open(
        path: &Path,
        format: Format,
        options: Options,
        row_cache_bytes: u64,
    ) -> Result<Self, BackendError> {
        let progress = Arc::new(Progress::default());
        let engine = Engine::open(path, format, options, fd_limits::budget().tables, Some(Arc::clone(&progress)))
            .map_err(failed)?;
        let snapshots = Arc::new(());
        let has_rows = engine.rows().approximate_len() > 0;
        let totals = Totals { live_bytes: engine.rows().disk_space(), replaced_bytes: 0 };
        let stored = Arc::new(if has_rows { Stored::of(&engine, 0, totals, &snapshots) } else { Stored::empty() });
        let shared = Self {
            history: Mutex::new(vec![Arc::downgrade(&stored)]),
            view: RwLock::new(Arc::new(View::of(stored))),
            writer: Mutex::new(Writer {
                buffer: Buffer::default(),
                applied: LogIndex(0),
                begun: Instant::now(),
                frozen_bytes: 0,
                written_rows: 0,
                deleted_rows: 0,
            }),
            cache: RowCache::new(row_cache_bytes),
            deleted: DeletedRows::default(),
            progress,
            snapshots,
            buffer_bytes_max: options.memtable_bytes,
            flushed_bytes_max: options.cache_bytes.saturating_mul(2),
            flushed_bytes_wanted: AtomicU64::new(u64::MAX),
            durable: AtomicU64::new(0),
            usage: Arc::default(),
            successor_usage: Mutex::default(),
            replaced_bytes: AtomicU64::new(0),
            measurement: Mutex::default(),
            defragmentation: Mutex::default(),
            merge: Mutex::default(),
            ingestion: Mutex::default(),
            is_replaced: AtomicBool::new(false),
            engine,
            folder: Folder { path: path.to_owned(), doomed: AtomicBool::new(false) },
        };
        shared.measure()?;
        Ok(shared)
    }

    /// Returns the view in `pinned`, or the latest view if there is none.
    pub(super) fn view(&self, pinned: &OnceLock<Arc<View>>) -> Arc<View> {
        if let Some(view) = pinned.get() {
            return Arc::clone(view);
        }
        let latest = self.view.read().expect("no holder panics");
        // A commit may have pinned the view meanwhile. It does so under this lock.
        Arc::clone(pinned.get().unwrap_or(&latest))
    }

    pub(super) fn latest(&self) -> Arc<View> {
        Arc::clone(&self.view.read().expect("no holder panics"))
    }

    fn publish(&self, next: impl FnOnce(&Arc<View>) -> View) {
        let mut view = self.view.write().expect("no holder panics");
        let next = Arc::new(next(&view));
        self.usage.lock().expect("no holder panics").unflushed_bytes = next.unflushed_bytes();
        let old = std::mem::replace(&mut *view, next);
        drop(view);
        drop(old);
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().expect("no holder panics")
    }

    /// Adds a batch to the write buffer, and pins the previous view in `earlier`. Returns whether the buffer is full.
    pub(super) fn write(
        &self,
        applied: LogIndex,
        writes: &[RowWrite],
        tombstones: Option<&Tombstones>,
        earlier: &Pinned,
    ) -> bool {
        let mut writer = self.writer();
        writer.buffer.write(writes);
        writer.buffer.tombstones.extend(tombstones.cloned());
        writer.applied = applied;
        self.progress.count_commit();
        self.publish(|view| {
            earlier.get_or_init(|| Arc::clone(view));
            view.with_buffer(writer.buffer.clone())
        });
        writer.written_rows += writes.len() as u64;
        writer.deleted_rows += writes.iter().filter(|write| write.value.is_none()).count() as u64;
        let is_growing = writer.deleted_rows * ROWS_PER_DELETE < writer.written_rows;
        let state = self.progress.state();
        let is_large = is_growing && !state.is_disk_tight;
        let usual_bytes = self.full_buffer_bytes();
        let bytes_max = usual_bytes / if state.is_memory_tight { 2 } else { 1 };
        drop(state);
        let enough = if is_large { u64::MAX } else { self.uncompressed_bytes() / u64::from(LEVEL_0_TABLES) };
        writer.buffer.bytes() >= enough.clamp(usual_bytes / BUFFER_PART_MIN, bytes_max)
    }

    /// Returns the size of a full write buffer, with the memory that the process has now.
    fn full_buffer_bytes(&self) -> u64 {
        Memory::of_process().shrink(self.buffer_bytes_max)
    }

    /// See [`Backend::set_spare_memory`](quorate_member::backend::Backend::set_spare_memory).
    pub(super) fn set_spare_memory(&self, bytes: Option<u64>) {
        let is_tight = bytes.is_some_and(|bytes| bytes / SPARE_MEMORY_BUFFERS < self.full_buffer_bytes());
        if self.progress.state().is_memory_tight != is_tight {
            self.progress.change(|state| state.is_memory_tight = is_tight);
        }
    }

    /// Waits while flushes lag behind commits. It returns early if they may need the space of tables that an older state keeps,
    /// because the applier releases its states only at the end of its turn. The write buffer can thus grow to twice its size.
    pub(super) fn wait_for_flushes(&self) -> Result<(), BackendError> {
        let may_grow = self.writer().buffer.bytes() / 2 < self.full_buffer_bytes();
        self.progress.wait_for(Duration::MAX, |state| {
            let needs_space = state.is_release_urgent() && (state.is_flush_blocked || state.is_defragmenting);
            !state.is_flush_queue_full() || (may_grow && needs_space && self.has_old_readers())
        });
        self.check()
    }

    /// Queues the write buffer for flushing and returns `true`, unless flushes lag behind commits.
    pub(super) fn try_freeze(&self) -> bool {
        let may_freeze = !self.progress.state().is_flush_queue_full();
        if may_freeze {
            self.freeze_now();
        }
        may_freeze
    }

    /// Queues the write buffer for flushing, however many are queued already.
    pub(super) fn freeze_now(&self) {
        let mut writer = self.writer();
        let has_rows = !writer.buffer.is_empty();
        if has_rows {
            let frozen = Arc::new(Frozen { buffer: std::mem::take(&mut writer.buffer), applied: writer.applied });
            writer.begun = Instant::now();
            writer.frozen_bytes += frozen.buffer.bytes();
            self.publish(|view| {
                let mut next = view.with_buffer(Buffer::default());
                next.frozen.insert(0, frozen);
                next
            });
        }
        self.progress.change(|state| (state.frozen, state.flush_due) = (state.frozen + u64::from(has_rows), None));
    }

    /// Makes the flush thread freeze the write buffer as soon as the interval between flushes allows.
    pub(super) fn request_flush(&self) {
        let interval =
            Duration::from_millis(self.uncompressed_bytes() / BYTES_PER_FLUSH_MILLISECOND).min(FLUSH_INTERVAL_MAX);
        let due = self.writer().begun + interval;
        self.progress.change(|state| state.flush_due = state.flush_due.or(Some(due)));
    }

    /// Returns the total size of all write buffers so far, and the time at which the last one was frozen.
    pub(super) fn written(&self) -> (u64, Instant) {
        let writer = self.writer();
        (writer.frozen_bytes + writer.buffer.bytes(), writer.begun)
    }

    /// Requests a flush if the write buffer exceeds `bytes`, and limits the flushed buffers in memory to the same size.
    pub(super) fn shrink_buffers(&self, bytes: u64) {
        self.flushed_bytes_wanted.store(bytes, Ordering::Relaxed);
        self.publish(|view| view.keeping(bytes));
        let view = self.latest();
        if view.buffer.bytes() > bytes && view.frozen.is_empty() && self.has_room_for(view.buffer.bytes()) {
            self.request_flush();
        }
    }

    /// Replaces the oldest frozen buffer, which fjall has ingested, with a new snapshot of fjall.
    pub(super) fn finish_flush(&self, frozen: &Frozen) {
        self.cache.invalidate(&frozen.buffer);
        let bytes_max = Memory::of_process().shrink(self.flushed_bytes_max);
        let kept_bytes = bytes_max.min(self.flushed_bytes_wanted.load(Ordering::Relaxed));
        let kept_bytes = if self.progress.state().is_memory_tight { 0 } else { kept_bytes };
        self.publish(|view| view.after_flush(self.stored(view.stored.flushes + 1), kept_bytes));
        self.set_durable(frozen.applied);
        self.progress.change(|state| state.flushed += 1);
    }

    /// Renews the latest view's snapshot of fjall, so that it no longer keeps replaced tables.
    pub(super) fn renew_snapshot(&self) {
        self.publish(|view| View { stored: self.stored(view.stored.flushes), ..View::clone(view) });
    }

    /// Takes a snapshot of fjall, which never waits for the disk. The caller holds the view's lock, because a snapshot
    /// from before a flush must not replace one from after it.
    fn stored(&self, flushes: u64) -> Arc<Stored> {
        let stored = Arc::new(Stored::of(&self.engine, flushes, self.totals(), &self.snapshots));
        let mut history = self.history.lock().expect("no holder panics");
        history.retain(|stored| stored.strong_count() > 0);
        history.push(Arc::downgrade(&stored));
        stored
    }

    /// Returns the oldest state that still holds a snapshot of fjall.
    pub(super) fn oldest_snapshot(&self) -> Option<Arc<Stored>> {
        self.history
            .lock()
            .expect("no holder panics")
            .iter()
            .filter_map(Weak::upgrade)
            .find(|stored| stored.is_snapshot())
    }

    /// Whether a reader uses an older snapshot of fjall than the latest view does.
    pub(super) fn has_old_readers(&self) -> bool {
        Arc::strong_count(&self.snapshots) > 2
    }

    /// Updates the disk usage and the number of runs in level 0. Returns a number that grows when a manifest changes.
    pub(super) fn measure(&self) -> Result<u64, BackendError> {
        let mut sizes = self.measurement.lock().expect("no holder panics");
        let rows = self.engine.rows();
        let (manifest, files) = (scrub::Manifest::read(rows.path())?, TableFiles::of(rows.path()));
        let table_bytes = rows.disk_space();
        self.replaced_bytes.fetch_add(sizes.update(&files, &manifest.tables().collect()), Ordering::Relaxed);
        let transient_bytes = sizes.transient_bytes(&files) + other_generations_bytes(&self.folder.path);
        let (free_bytes, disk) = (self.free_bytes(), Capacity::of(&self.folder.path));
        let (disk_bytes, inodes, free_inodes) =
            disk.map_or((u64::MAX, 0, 0), |it| (it.bytes, it.inodes, it.free_inodes));
        #[cfg(test)]
        let disk_bytes = self.progress.state().disk_bytes.unwrap_or(disk_bytes);
        let (margin_bytes, is_blocked) = (margin_bytes(disk_bytes), self.progress.state().is_blocked());
        let mut usage = self.usage.lock().expect("no holder panics");
        *usage = DiskUsage {
            free_bytes,
            margin_bytes,
            inodes,
            free_inodes,
            is_blocked,
            table_bytes,
            transient_bytes,
            saved_bytes: sizes.saved_bytes(),
            ..*usage
        };
        drop(usage);
        let ample_bytes = self.buffer_bytes_max.saturating_mul(SPARE_BUFFERS).saturating_add(2 * table_bytes);
        self.progress.change(|state| {
            state.set_level_0_runs(manifest.level_0_runs());
            state.is_disk_tight = free_bytes.is_some_and(|free| free < ample_bytes);
        });
        Ok(manifest.number)
    }

    /// Returns the approximate size of the tables, excluding those that have been replaced.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.usage().table_bytes
    }

    pub(super) fn usage(&self) -> DiskUsage {
        *self.usage.lock().expect("no holder panics")
    }

    /// Returns the size that the tables would have without compression. The work of a merge depends on it.
    pub(super) fn uncompressed_bytes(&self) -> u64 {
        let usage = self.usage();
        usage.table_bytes + usage.saved_bytes
    }

    /// Whether the disk has room for `bytes` of tables, and for fjall's manifest.
    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        self.free_bytes().is_none_or(|free| free >= bytes + METADATA_BYTES)
    }

    /// Returns the usage of the newest generation, for a reader that may have outlived this one.
    pub(super) fn latest_usage(&self) -> DiskUsage {
        let successor = self.successor_usage.lock().expect("no holder panics").clone();
        successor.map_or_else(|| self.usage(), |usage| *usage.lock().expect("no holder panics"))
    }

    /// Notes that `successor` has been opened after this generation.
    pub(super) fn replace_by(&self, successor: &Self) {
        *self.successor_usage.lock().expect("no holder panics") = Some(Arc::clone(&successor.usage));
        self.is_replaced.store(true, Ordering::Relaxed);
    }

    pub(super) fn totals(&self) -> Totals {
        Totals { live_bytes: self.disk_bytes(), replaced_bytes: self.replaced_bytes.load(Ordering::Relaxed) }
    }

    /// Returns the free space on the generation's file system, if it is known.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.progress.free_bytes(&TableFiles::of(self.engine.rows().path()))
    }

    /// Returns the last batch that is in synced tables.
    pub(super) fn durable(&self) -> LogIndex {
        LogIndex(self.durable.load(Ordering::Acquire))
    }

    pub(super) fn set_durable(&self, applied: LogIndex) {
        self.durable.store(applied.0, Ordering::Release);
    }

    /// Records the failure of background work, unless closing the generation has caused it.
    pub(super) fn fail(&self, error: &BackendError) {
        self.progress.change(|state| {
            if !state.is_stopped() {
                state.failure = Some(error.to_string());
            }
        });
    }

    /// Fails if background work has failed. The error is `Damaged` only if a scrub confirms it. The generation is then
    /// marked as suspect, because the next process would fail in the same way.
    pub(super) fn check(&self) -> Result<(), BackendError> {
        let Some(why) = self.progress.state().failure.clone() else { return Ok(()) };
        if let Err(BackendError::Damaged(why)) = scrub::check_all(&self.folder.path, Duration::ZERO) {
            damage::suspect(&self.folder.path, &why);
            return Err(BackendError::Damaged(why));
        }
        Err(BackendError::Failed(format!("{why}{}", free_space(&self.folder.path))))
    }
}
