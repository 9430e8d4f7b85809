//! Converts a generation to compressed tables while it is in use. The member decides when, through [`direct`].
//!
//! The rows are copied to the compressed keyspace in key order, one piece at a time. Pieces alternate with flushes, and a
//! flush also writes to the part that has been copied. Both keyspaces therefore have the same rows below the [`Cursor`],
//! and the conversion needs neither a long snapshot nor a backlog of writes. After the last piece, a marker file makes
//! the copy the generation's state. Until then, the next start deletes the copy.

use std::fs::File;
use std::ops::Bound;
use std::time::Duration;

use fjall::Keyspace;
use quorate_core::rows::ConversionStep;
use tracing::{info, warn};

use super::damage::{self, failed};
use super::engine::LEVEL_0_TABLES;
use super::folder::TableFiles;
use super::format::Format;
use super::pacing::Pacer;
use super::progress::State;
use super::shared::Shared;
use super::steps::{self, ingest, release};
use super::view::Frozen;
use super::{BackendError, engine};
use crate::file_disk::sync_dir;
use crate::format_file;

/// The pause after a write that has found the disk full. The member notices the shortage meanwhile.
const FULL_PAUSE: Duration = Duration::from_secs(5);
/// A piece has the size of a write buffer. If a flush is waiting, it ends at that size divided by this number.
const PIECE_PART_MIN: u64 = 4;

/// The contents of the compressed keyspace during a conversion.
#[derive(Default, PartialEq, Eq)]
pub(super) enum Cursor {
    /// No copy exists.
    #[default]
    Start,
    /// The copy has exactly the rows below this key.
    At(Vec<u8>),
    /// The copy is unusable, and must be emptied.
    Abandoned,
}

impl Cursor {
    /// Writes a flushed buffer to the copy, if there is one. Returns `false` if the generation is being closed.
    pub(super) fn update_copy(&mut self, shared: &Shared, frozen: &Frozen) -> Result<bool, BackendError> {
        let (Self::At(end), Some(copy)) = (&*self, shared.engine.keyspace(Format::Compressed)) else { return Ok(true) };
        let result = ingest(shared, copy, frozen, Some(end));
        if result != Ok(true) {
            *self = Self::Abandoned;
        }
        result.or_else(|error| if error.is_out_of_space() { Ok(true) } else { Err(error) })
    }
}

/// Sets the step that [`run`] carries out.
pub(super) fn direct(shared: &Shared, step: ConversionStep) {
    shared.change_conversion(|conversion| conversion.step = step);
    shared.progress.change(|_| {});
}

fn step(shared: &Shared) -> ConversionStep {
    shared.usage().conversion.unwrap_or_default().step
}

/// Follows the member's steps until the tables are compressed, or the generation is closed.
pub(super) fn run(shared: &Shared) -> Result<(), BackendError> {
    if shared.engine.format() == Format::Compressed {
        return Ok(());
    }
    let mut is_discarded = false;
    loop {
        let (frozen, mut next) = (shared.progress.state().frozen, ConversionStep::Pause);
        let is_due = |state: &State| {
            next = step(shared);
            // Flushes and merges go first.
            let may_copy = state.flushed >= frozen && state.level_0_runs <= 2 * usize::from(LEVEL_0_TABLES);
            (next == ConversionStep::Copy && may_copy) || (next == ConversionStep::Discard && !is_discarded)
        };
        if !shared.progress.wait_for(Duration::MAX, is_due) {
            return Ok(());
        }
        is_discarded = next == ConversionStep::Discard;
        if is_discarded {
            warn!("the conversion to data format 2 is waiting for disk space");
        }
        let is_abandoned = *shared.ingestion.lock().expect("no holder panics") == Cursor::Abandoned;
        match if is_discarded || is_abandoned { discard(shared) } else { advance(shared) } {
            Err(error) if error.is_out_of_space() => _ = shared.progress.wait_for(FULL_PAUSE, |_| false),
            result => result?,
        }
        shared.measure()?;
        if shared.engine.format() == Format::Compressed {
            info!(bytes = shared.disk_bytes(), "finished the conversion to data format 2");
            return free_tables(shared, Format::Plain, engine::drop_all).map(drop);
        }
    }
}

/// Copies one piece, and switches to the copy if that was the last one.
pub(super) fn advance(shared: &Shared) -> Result<(), BackendError> {
    let (path, copy) = (&shared.folder.path, open_copy(shared)?);
    let mut cursor = shared.ingestion.lock().expect("no holder panics");
    let from = match std::mem::replace(&mut *cursor, Cursor::Abandoned) {
        Cursor::Start => {
            info!(bytes = shared.disk_bytes(), "started the conversion to data format 2");
            Bound::Unbounded
        }
        Cursor::At(key) => Bound::Included(key),
        Cursor::Abandoned => return Ok(()),
    };
    let next = copy_piece(shared, copy, from.as_ref().map(Vec::as_slice)).map_err(failed);
    if let Err(BackendError::Damaged(why)) = &next {
        damage::suspect(path, why);
    }
    if let Some(key) = next? {
        *cursor = Cursor::At(key);
        return Ok(());
    }
    Format::Compressed.mark(path).map_err(failed)?;
    if let Err(error) = sync_dir(path) {
        // Either marker may survive a crash, so neither keyspace may take another flush.
        let error = fatal(error);
        shared.fail(&error);
        return Err(error);
    }
    shared.engine.use_compressed();
    shared.renew_snapshot();
    Ok(())
}

/// Returns the compressed keyspace. Earlier releases are locked out before it is created.
fn open_copy(shared: &Shared) -> Result<&Keyspace, BackendError> {
    if let Some(copy) = shared.engine.keyspace(Format::Compressed) {
        return Ok(copy);
    }
    let path = &shared.folder.path;
    format_file::allow_compression(path.parent().expect("generations are in a directory")).map_err(failed)?;
    Format::Plain.mark(path).and_then(|()| sync_dir(path)).map_err(failed)?;
    let copy = shared.engine.open_keyspace(Format::Compressed).map_err(failed).inspect_err(|error| {
        if error.is_out_of_space() {
            // fjall cannot repeat this step while the database is open.
            warn!("the disk filled as the conversion to data format 2 began; restart the member to convert it");
            shared.progress.wait_for(Duration::MAX, |_| false);
        }
    })?;
    sync_dir(&path.join("keyspaces")).map_err(fatal)?;
    Ok(copy)
}

/// Returns an error that is not retried, even if its cause is a full disk.
fn fatal(error: impl std::error::Error) -> BackendError {
    BackendError::Failed(format!("backend: cannot convert to data format 2: {error}"))
}

/// Writes the rows that begin at `from` to synced tables of `copy`. Returns the key of the first row that is left.
fn copy_piece(shared: &Shared, copy: &Keyspace, from: Bound<&[u8]>) -> fjall::Result<Option<Vec<u8>>> {
    shared.renew_snapshot(); // The latest flush may not have published its rows yet.
    let stored = shared.latest().stored.clone();
    let mut rows = stored.range((from, Bound::Unbounded)).into_iter().flatten().peekable();
    if rows.peek().is_none() {
        return Ok(None); // An empty ingestion would leave an empty file.
    }
    let mut pacer = Pacer::new(&shared.progress, TableFiles::of(copy.path()));
    let (mut ingestion, mut bytes, mut next) = (copy.start_ingestion()?, 0, None);
    let is_wanted_elsewhere = || {
        let state = shared.progress.state();
        state.frozen > state.flushed || step(shared) != ConversionStep::Copy
    };
    for row in rows {
        let (key, value) = row.into_inner()?;
        let (row_bytes, bytes_max) = (key.len() + value.len(), shared.buffer_bytes_max);
        let is_enough = bytes > bytes_max || (bytes > bytes_max / PIECE_PART_MIN && is_wanted_elsewhere());
        if is_enough || pacer.row(row_bytes, |_| 1).is_err() {
            next = Some(key.to_vec());
            break;
        }
        bytes += row_bytes as u64;
        ingestion.write(key, value)?;
    }
    ingestion.finish()?;
    shared.change_conversion(|conversion| conversion.copied_bytes += bytes);
    Ok(next)
}

/// Empties the copy. Flushes continue meanwhile.
fn discard(shared: &Shared) -> Result<(), BackendError> {
    let replace = |next| std::mem::replace(&mut *shared.ingestion.lock().expect("no holder panics"), next);
    // Nothing reads the copy. Truncating its files works on a full disk, and includes those of failed writes.
    let truncate_and_drop = |copy: &Keyspace| {
        let files = TableFiles::of(copy.path());
        files.list().into_iter().for_each(|id| _ = File::options().write(true).truncate(true).open(files.path(id)));
        engine::drop_all(copy)
    };
    if replace(Cursor::Abandoned) == Cursor::Start || free_tables(shared, Format::Compressed, truncate_and_drop)? {
        replace(Cursor::Start);
        shared.change_conversion(|conversion| conversion.copied_bytes = 0);
    }
    Ok(())
}

/// Empties the keyspace of `format` with `empty`, and deletes its files. Returns `false` if the generation is being closed.
fn free_tables(
    shared: &Shared,
    format: Format,
    empty: fn(&Keyspace) -> fjall::Result<()>,
) -> Result<bool, BackendError> {
    let rows = shared.engine.keyspace(format).expect("a conversion has opened both");
    shared.progress.change(|state| state.unwanted = Some(format));
    while let Err(error) = steps::attempt(shared, rows, empty) {
        if !error.is_out_of_space() {
            return Err(error);
        }
        if !shared.progress.wait_for(FULL_PAUSE, |_| false) {
            return Ok(false);
        }
    }
    shared.measure()?;
    shared.progress.change(|state| (state.unwanted, state.has_replaced_tables) = (None, true));
    release(shared).map(|()| true)
}
