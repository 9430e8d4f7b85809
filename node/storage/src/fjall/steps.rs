//! The steps that flushes, merges and sweeps share: adding tables, cleaning up after a full disk, and
//! deleting replaced tables.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use fjall::Keyspace;
use quorate_core::Blob;

use super::damage::failed;
use super::folder::TableFiles;
use super::merge::Merge;
use super::pacing::{self, Pacer};
use super::scrub::Manifest;
use super::shared::Shared;
use super::view::Frozen;
use super::{BackendError, engine};

/// The longest wait for readers of replaced tables. After it, the upkeep deletes the tables later.
const READERS_TIMEOUT: Duration = Duration::from_millis(100);
/// The interval at which [`release`] checks for readers of replaced tables.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Writes `frozen` to synced tables, which fjall adds to its manifest in one step. Returns `false`, without adding
/// anything, if the generation is being closed.
///
/// After an [out-of-space error](BackendError::is_out_of_space), the tables are unchanged. Any other error is fatal.
pub(super) fn ingest(shared: &Shared, rows: &Keyspace, frozen: &Frozen) -> Result<bool, BackendError> {
    let (files, table) = (TableFiles::of(rows.path()), engine::next_table(rows));
    let mut pacer = Pacer::new(&shared.progress, files.clone());
    let mut ingestion = rows.start_ingestion().map_err(failed)?;
    let is_own_table = engine::next_table(rows) == table + 1;
    // Near the margin, a sweep must reach the deleted rows without first moving the tables that record their deletion.
    let is_low = !shared.has_room_for(2 * shared.usage().margin_bytes);
    let avoids_sweep = is_low || shared.progress.state().is_surveying;
    let mut last_key = avoids_sweep.then(|| key_beyond_all(rows, table));
    let written = each_row(frozen, |key, value| {
        last_key.take_if(|last| key >= last.as_slice());
        let bytes = key.len() + value.as_ref().map_or(0, |value| value.len());
        match value {
            Some(value) => ingestion.write(key, value.0)?,
            None => ingestion.write_tombstone(key)?,
        }
        Ok(pacer.row(bytes, |_| 1).is_ok())
    });
    let finish = || {
        last_key.map_or(Ok(()), |key| ingestion.write_tombstone(key))?;
        ingestion.finish().map(|()| true)
    };
    let result = written.and_then(|is_complete| if is_complete { finish() } else { Ok(false) }).map_err(failed);
    if result.as_ref().is_err_and(BackendError::is_out_of_space) {
        manifest_after_failure(rows)?;
        // If a merge has begun a table at the same moment, ours is unknown, and the next start removes it.
        if is_own_table {
            files.discard(table);
        }
    }
    result
}

/// Visits the rows of `frozen` in order, while `visit` returns `true`. Returns whether it always did.
pub(super) fn each_row(
    frozen: &Frozen,
    mut visit: impl FnMut(&[u8], Option<Blob>) -> fjall::Result<bool>,
) -> fjall::Result<bool> {
    let tombstones = frozen.buffer.tombstone_rows(&[], None).map(Ok);
    let flow = Merge::new(frozen.buffer.writes(&[], None)).over(tombstones, |key, value| match visit(key, value) {
        Ok(true) => ControlFlow::Continue(()),
        result => ControlFlow::Break(result),
    })?;
    flow.break_value().unwrap_or(Ok(true))
}

/// Returns a key that is greater than all keys in the tables, and grows with the ID of the `table` that it ends.
pub(super) fn key_beyond_all(rows: &Keyspace, table: u64) -> Vec<u8> {
    let usual = [&[0xff][..], &table.to_be_bytes()].concat();
    engine::spans(rows).iter().map(|table| [&table.last[..], &[0]].concat()).fold(usual, Ord::max)
}

/// Runs `merge` as the only merge. After an [out-of-space error](BackendError::is_out_of_space), the rows are unchanged
/// and the merge's unfinished files are deleted. Any other error is fatal.
pub(super) fn attempt<T>(
    shared: &Shared,
    rows: &Keyspace,
    merge: impl FnOnce(&Keyspace) -> fjall::Result<T>,
) -> Result<T, BackendError> {
    let _only = shared.merge.lock().expect("no holder panics");
    let first_table = engine::next_table(rows);
    let result = merge(rows).map_err(failed);
    if result.as_ref().is_err_and(BackendError::is_out_of_space) {
        pacing::resume_logging();
        delete_unlisted(shared, rows, first_table)?;
    }
    result
}

/// Returns whether `result` is a lack of disk space. Other errors are passed on.
pub(super) fn lacked_space(result: Result<(), BackendError>) -> Result<bool, BackendError> {
    result.map(|()| false).or_else(|error| if error.is_out_of_space() { Ok(true) } else { Err(error) })
}

/// Deletes the tables from the ID `first` on that are not in the manifest. Older ones may belong to a snapshot.
fn delete_unlisted(shared: &Shared, rows: &Keyspace, first: u64) -> Result<(), BackendError> {
    // The tables of a running flush are not in the manifest yet.
    let _no_flush = shared.ingestion.lock().expect("no holder panics");
    let manifest = manifest_after_failure(rows)?;
    let (files, listed) = (TableFiles::of(rows.path()), manifest.tables().collect::<BTreeSet<u64>>());
    // An empty file may belong to `Engine::note_closed_snapshots`.
    for &id in files.list().range(first..).filter(|id| !listed.contains(id) && files.bytes(**id) > 0) {
        files.discard(id);
    }
    Ok(())
}

/// Reads the manifest after a failed flush or merge. Fails if only the last sync has failed, so that the disk has a manifest
/// that fjall does not know. A second attempt would overwrite that manifest in place, which a crash could interrupt.
fn manifest_after_failure(rows: &Keyspace) -> Result<Manifest, BackendError> {
    let manifest = Manifest::read(rows.path())?;
    if manifest.number > engine::manifest_number(rows) {
        return Err(BackendError::Failed("backend: a new manifest could not be synced".to_owned()));
    }
    Ok(manifest)
}

/// Lets fjall discard the tables and rows that have been replaced, as far as no reader needs them.
pub(super) fn release(shared: &Shared) -> Result<(), BackendError> {
    shared.engine.advance();
    shared.renew_snapshot();
    let deadline = Instant::now() + READERS_TIMEOUT;
    while shared.has_old_readers() && Instant::now() < deadline && shared.progress.wait_for(POLL_INTERVAL, |_| false) {}
    if !shared.has_old_readers() {
        shared.progress.change(|state| state.has_replaced_tables = false);
    }
    shared.engine.delete_replaced_tables()
}
