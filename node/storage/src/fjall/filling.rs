//! Fills a new generation with rows that arrive in key order. One table is written while the next is collected.

use std::fs;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use fjall::Keyspace;
use quorate_core::rows::ROW_KEY_BYTES_MAX;
use quorate_member::backend::{BackendError, Filling};

use super::Options;
use super::damage::failed;
use super::engine::Engine;
use super::folder::sync_generation;
use crate::file_disk::sync_dir;

/// A table has at least this many bytes of rows, even if write buffers are smaller.
const TABLE_BYTES_MIN: usize = 2 << 20;
/// The size of the first tables, unless write buffers are smaller.
const FIRST_TABLE_BYTES: usize = 8 << 20;

/// A generation that is being filled, under another name until it is complete.
pub struct FjallFilling {
    /// The first field, because the thread must end before the database is closed.
    writing: Writing,
    engine: Engine,
    path: PathBuf,
    target: PathBuf,
    table: Table,
    table_bytes_max: usize,
    /// The size of the rows in the earlier tables.
    written_bytes: usize,
}

/// The rows of one table.
#[derive(Default)]
struct Table {
    /// The keys and values, one after another.
    bytes: Vec<u8>,
    /// The sizes of each row's key and value.
    rows: Vec<(usize, usize)>,
}

/// The thread that writes the previous table, if any. Dropping this value waits for it.
struct Writing(Option<JoinHandle<fjall::Result<()>>>);

impl std::fmt::Debug for FjallFilling {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FjallFilling").field(&self.path).finish()
    }
}

impl FjallFilling {
    /// Fills `engine`, which is at `path`, and finally moves it to `target`.
    pub(super) fn new(engine: Engine, options: Options, path: PathBuf, target: PathBuf) -> Self {
        let table_bytes_max = usize::try_from(options.memtable_bytes).unwrap_or(usize::MAX).max(TABLE_BYTES_MIN);
        Self {
            writing: Writing(None),
            engine,
            path,
            target,
            table: Table::default(),
            table_bytes_max,
            written_bytes: 0,
        }
    }

    /// Returns the size of the next table. Tables grow with the state, so that a small one is also compressed and written while
    /// its later rows arrive.
    fn table_bytes(&self) -> usize {
        (self.written_bytes / 8).max(FIRST_TABLE_BYTES).min(self.table_bytes_max)
    }

    /// Starts to write the collected rows, once the previous table has been written.
    fn write_table(&mut self) -> Result<(), BackendError> {
        self.writing.wait()?;
        self.written_bytes = self.written_bytes.saturating_add(self.table.bytes.len());
        let (table, rows) = (std::mem::take(&mut self.table), self.engine.rows().clone());
        let thread = thread::Builder::new().name("quorate-fill".to_owned()).spawn(move || table.ingest(&rows));
        self.writing.0 = Some(thread.map_err(failed)?);
        Ok(())
    }
}

impl Filling for FjallFilling {
    fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BackendError> {
        assert!(key.len() <= ROW_KEY_BYTES_MAX, "row key of {} bytes", key.len());
        let Table { bytes, rows } = &self.table;
        if !rows.is_empty() && bytes.len() + key.len() + value.len() > self.table_bytes() {
            self.write_table()?;
            self.table.bytes.reserve_exact(self.table_bytes());
        }
        self.table.bytes.extend_from_slice(key);
        self.table.bytes.extend_from_slice(value);
        self.table.rows.push((key.len(), value.len()));
        Ok(())
    }

    fn finish(mut self) -> Result<(), BackendError> {
        self.writing.wait()?;
        let Self { engine, path, target, table, .. } = self;
        table.ingest(engine.rows()).map_err(failed)?;
        drop(engine);
        sync_generation(&path).map_err(failed)?;
        fs::rename(&path, &target).map_err(failed)?;
        sync_dir(target.parent().expect("generations are in a folder")).map_err(failed)
    }
}

impl Table {
    /// Writes the rows to a table. fjall moves it to the last level without a merge, because it overlaps no other table.
    fn ingest(self, rows: &Keyspace) -> fjall::Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let (mut bytes, mut ingestion) = (Bytes::from(self.bytes), rows.start_ingestion()?);
        for (key_bytes, value_bytes) in self.rows {
            ingestion.write(bytes.split_to(key_bytes), bytes.split_to(value_bytes))?;
        }
        ingestion.finish()
    }
}

impl Writing {
    fn wait(&mut self) -> Result<(), BackendError> {
        let Some(thread) = self.0.take() else { return Ok(()) };
        thread.join().unwrap_or_else(|panic| resume_unwind(panic)).map_err(failed)
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        // The generation has been abandoned, so its errors do not matter.
        let _ = self.0.take().map(JoinHandle::join);
    }
}
