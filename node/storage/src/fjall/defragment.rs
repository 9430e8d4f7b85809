//! Defragmentation: one merge of all tables. If the disk has no room for its result, [`pieces`] free the space first.

use std::ops::Bound;
use std::thread;
use std::time::Duration;

use super::damage::failed;
use super::folder::TableFiles;
use super::pacing::{Pacer, spared_bytes};
use super::pieces::{self, Selection};
use super::shared::Shared;
use super::sizes::Estimate;
use super::steps::{self, release};
use super::{BackendError, engine};

/// Pieces make reads slower. They are used only to free at least these parts of the free space and of the tables.
const FREE_SPACE_PART: u64 = 4;
const TABLES_PART: u64 = 64;

/// Waits for the first `frozen` buffers to be flushed, and then frees the space of all deleted rows. Returns early if the
/// generation is being closed. A lack of disk space is an error that leaves the backend usable.
pub(super) fn run(shared: &Shared, frozen: u64) -> Result<(), BackendError> {
    // The durable index cannot show this, because a compaction commits batches at an index that may be durable already.
    if shared.progress.wait_for(Duration::MAX, |state| state.flushed >= frozen) {
        match tables(shared, u64::MAX) {
            Err(error) if error.is_out_of_space() => return Err(error),
            result => result.unwrap_or_else(|error| shared.fail(&error)),
        }
    }
    shared.check()
}

/// Defragments before a flush of `bytes` takes the room for a piece. The tombstones of a large compaction would otherwise fill the
/// disk before they free anything. `tried` is the number of tombstones that the previous attempt has left.
pub(super) fn before_flush(shared: &Shared, bytes: u64, tried: &mut u64) -> Result<(), BackendError> {
    let tombstones = || engine::tombstones(shared.engine.rows()).iter().map(|table| table.count).sum::<u64>();
    let room = shared.free_bytes().map_or(u64::MAX, |free| free.saturating_add(shared.usage().transient_bytes));
    if room >= bytes + pieces::piece_bytes(shared) {
        *tried = 0;
    } else if tombstones() > *tried + *tried / 4 {
        // Commits may be waiting, and later tombstones make the remaining tables cheaper to rewrite.
        steps::lacked_space(tables(shared, bytes + shared.usage().margin_bytes))?;
        *tried = tombstones();
    }
    Ok(())
}

/// Defragments the rows that have been flushed. Pieces stop once `enough_bytes` are free. Any error other than a lack of
/// space is fatal.
pub(super) fn tables(shared: &Shared, enough_bytes: u64) -> Result<(), BackendError> {
    let _only = shared.defragmentation.lock().expect("no holder panics");
    shared.progress.change(|state| state.is_defragmenting = true);
    // The files of a running merge would make the disk seem fuller than it is.
    drop(shared.merge.lock().expect("no holder panics"));
    // A merge permanently lowers the priority of its thread.
    let result = thread::scope(|scope| {
        let thread = thread::Builder::new()
            .name("quorate-defrag".to_owned())
            .spawn_scoped(scope, || reclaim(shared, enough_bytes));
        thread.map_err(failed)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    shared.progress.change(|state| {
        (state.is_defragmenting, state.is_merge_wanted, state.backlog_runs) = (false, true, state.level_0_runs);
    });
    result
}

fn reclaim(shared: &Shared, enough_bytes: u64) -> Result<(), BackendError> {
    release(shared)?;
    shared.measure()?;
    let (before, free) = (shared.disk_bytes(), || shared.free_bytes().unwrap_or(u64::MAX));
    // The eighth is for the writes during the merge, and for an inexact estimate.
    let needed = |bytes: u64| bytes + bytes / 8 + spared_bytes(free());
    if free() >= needed(before) {
        return merge_all(shared);
    }
    let kept = kept_bytes(shared).map_err(failed)?.min(before);
    let is_worthwhile = || before - kept > (free() / FREE_SPACE_PART).max(before / TABLES_PART);
    let fits = || free() >= needed(kept);
    if !fits() && is_worthwhile() {
        let is_done = || fits() || free() >= enough_bytes;
        pieces::sweep(shared, Selection::MostlyDeleted, is_done)?;
        pieces::sweep(shared, Selection::All, || is_done() || shared.disk_bytes() <= kept + before / TABLES_PART)?;
    }
    if fits() {
        match merge_all(shared) {
            // Clients have taken the space meanwhile.
            Err(error) if error.is_out_of_space() && is_worthwhile() => pieces::sweep(shared, Selection::All, || false),
            result => result,
        }
    } else if shared.disk_bytes() < before {
        Ok(())
    } else {
        let (path, free, needed) = (shared.folder.path.display(), free(), needed(kept));
        let why = format!("not enough disk space to defragment: {path} has {free} bytes free and needs {needed}");
        Err(BackendError::OutOfSpace(why))
    }
}

/// Merges all tables, so that each row is stored once. fjall writes all new tables before it deletes any old one.
fn merge_all(shared: &Shared) -> Result<(), BackendError> {
    if shared.progress.state().is_stopped() {
        return Ok(());
    }
    steps::attempt(shared, shared.engine.rows(), |rows| shared.engine.merge_all(rows))?;
    shared.measure()?;
    release(shared)
}

/// Estimates the size of the rows that a merge would keep: those of the oldest snapshot, and all that were flushed
/// after it. It reads all tables, and stops early if the generation is being closed.
fn kept_bytes(shared: &Shared) -> fjall::Result<u64> {
    let Some(oldest) = shared.oldest_snapshot() else { return Ok(0) };
    let later_bytes = (shared.latest().stored.flushes - oldest.flushes) * shared.buffer_bytes_max;
    let mut pacer = Pacer::new(&shared.progress, TableFiles::of(shared.engine.rows().path()));
    let mut estimate = Estimate::new(shared.engine.format());
    for row in oldest.range((Bound::Unbounded, Bound::Unbounded)).into_iter().flatten() {
        let (key, value) = row.into_inner()?;
        estimate.add(&key, &value);
        if pacer.row(key.len() + value.len(), |_| 1).is_err() {
            break;
        }
    }
    Ok(estimate.bytes() + later_bytes)
}
