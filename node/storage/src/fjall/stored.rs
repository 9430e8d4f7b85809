//! The rows that fjall had at one moment.
//!
//! Readers normally use a snapshot of fjall. But fjall deletes no table while an older snapshot is open, including the
//! tables that were written after it, so a stalled backup would fill the disk. The rows of such a snapshot are therefore
//! copied to a database of their own, and its readers continue there.

use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use fjall::{Keyspace, Readable as _, Slice, Snapshot};

use super::Options;
use super::dropper::drop_later;
use super::engine::Engine;
use super::folder::{COPIES, Folder, TableFiles};
use super::pacing::Pacer;
use super::progress::Progress;

/// A copy has few readers, which read it in order. It therefore needs only a small cache and few open files.
const COPY_CACHE_BYTES: u64 = 1 << 20;
const COPY_OPEN_TABLES: usize = 10;

/// The rows in fjall. They may already include those of the oldest frozen buffer.
pub(super) struct Stored {
    source: Mutex<Arc<Source>>,
    /// The number of write buffers that were flushed since the generation was opened.
    pub(super) flushes: u64,
}

enum Source {
    Empty,
    /// The reference counts the open snapshots.
    Snapshot(Snapshot, #[expect(dead_code, reason = "it is only counted")] Arc<()>),
    /// `None` only while it is being dropped.
    Copy(Option<(Engine, Folder)>),
}

impl Drop for Source {
    fn drop(&mut self) {
        if let Self::Copy(copy) = self {
            drop_later(copy.take());
        }
    }
}

impl Stored {
    /// Returns the rows of an empty database. Do not take a snapshot of one: its sequence number may be 0, and an open
    /// snapshot with that number can make fjall discard the tables of other snapshots.
    pub(super) fn empty() -> Self {
        Self { source: Mutex::new(Arc::new(Source::Empty)), flushes: 0 }
    }

    /// Takes a snapshot of `engine`, which never waits for the disk. It holds a reference to `counter` while it is open.
    pub(super) fn of(engine: &Engine, flushes: u64, counter: &Arc<()>) -> Self {
        Self {
            source: Mutex::new(Arc::new(Source::Snapshot(engine.database.snapshot(), Arc::clone(counter)))),
            flushes,
        }
    }

    fn source(&self) -> Arc<Source> {
        Arc::clone(&self.source.lock().expect("no holder panics"))
    }

    pub(super) fn is_snapshot(&self) -> bool {
        matches!(*self.source(), Source::Snapshot(..))
    }

    /// Reads the value of `key`. `rows` is the keyspace of the generation.
    pub(super) fn get(&self, rows: &Keyspace, key: &[u8]) -> fjall::Result<Option<Slice>> {
        match &*self.source() {
            Source::Snapshot(snapshot, _) => snapshot.get(rows, key),
            Source::Copy(Some((engine, _))) => engine.rows.get(key),
            Source::Empty | Source::Copy(None) => Ok(None),
        }
    }

    /// Returns the rows in `range`, or `None` if there are no rows at all. `rows` is the keyspace of the generation.
    pub(super) fn range(&self, rows: &Keyspace, range: (Bound<&[u8]>, Bound<&[u8]>)) -> Option<fjall::Iter> {
        match &*self.source() {
            Source::Snapshot(snapshot, _) => Some(snapshot.range::<&[u8], _>(rows, range)),
            Source::Copy(Some((engine, _))) => Some(engine.rows.range::<&[u8], _>(range)),
            Source::Empty | Source::Copy(None) => None,
        }
    }

    /// Copies the rows to a temporary database in the directory `generation`, and closes the snapshot. Gives up if the
    /// last reader finishes, or if the generation is being closed.
    pub(super) fn copy(
        self: &Arc<Self>,
        rows: &Keyspace,
        generation: &Path,
        progress: &Arc<Progress>,
    ) -> fjall::Result<()> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let path = generation.join(COPIES).join(NEXT.fetch_add(1, Ordering::Relaxed).to_string());
        let folder = Folder { path, doomed: AtomicBool::new(true) };
        let options = Options { cache_bytes: COPY_CACHE_BYTES, ..Options::default() };
        let engine = Engine::open(&folder.path, options, COPY_OPEN_TABLES, None)?;
        let mut pacer = Pacer::new(progress, TableFiles::of(engine.rows.path()));
        let mut ingestion = engine.rows.start_ingestion()?;
        for row in self.range(rows, (Bound::Unbounded, Bound::Unbounded)).into_iter().flatten() {
            let (key, value) = row.into_inner()?;
            if Arc::strong_count(self) == 1 || pacer.row(key.len() + value.len()).is_err() {
                return Ok(());
            }
            // The writer keeps the last key of each block, and a shared key would keep that whole block in memory.
            ingestion.write(&*key, value)?;
        }
        ingestion.finish()?;
        *self.source.lock().expect("no holder panics") = Arc::new(Source::Copy(Some((engine, folder))));
        Ok(())
    }
}
