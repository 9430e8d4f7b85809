//! Defragmentation: one merge of all tables, if the disk has room for its result.

use std::ops::Bound;
use std::thread;
use std::time::Duration;

use super::damage::failed;
use super::engine::COMPRESSED_BLOCK_BYTES;
use super::folder::TableFiles;
use super::format::Format;
use super::pacing::Pacer;
use super::shared::Shared;
use super::workers::release;
use super::{BackendError, engine, merger};

/// An estimate of the bytes that a table needs for a row, besides its key and value.
const ROW_OVERHEAD_BYTES: u64 = 16;
/// This many bytes, and a quarter of the merged tables' size, must stay free for the writes during the merge.
const RESERVE_BYTES: u64 = 64 << 20;
/// A merge whose result is below 1 MiB is short and needs less, so that deleting all keys helps even on a very full disk.
const RESERVE_BYTES_MIN: u64 = 8 << 20;

/// Waits for the first `frozen` buffers to be flushed, and then merges all tables so that each row is stored once.
/// Returns early if the generation is being closed. A lack of disk space is an error that leaves the backend usable.
pub(super) fn run(shared: &Shared, frozen: u64) -> Result<(), BackendError> {
    let _only = shared.defragmentation.lock().expect("no holder panics");
    shared.set_reclaiming(true);
    let result = flush_and_merge(shared, frozen);
    shared.set_reclaiming(false);
    result
}

fn flush_and_merge(shared: &Shared, frozen: u64) -> Result<(), BackendError> {
    // The durable index cannot show this, because a compaction commits batches at an index that may be durable already.
    if shared.progress.wait_for(Duration::MAX, |state| state.flushed >= frozen) {
        match shortage(shared) {
            Ok(Some(why)) => return Err(BackendError::Failed(why)),
            Ok(None) => match merge_all(shared) {
                Err(error) if error.is_out_of_space() => return Err(error),
                result => result.unwrap_or_else(|error| shared.fail(&error)),
            },
            Err(error) => shared.fail(&failed(error)),
        }
    }
    shared.check()
}

fn merge_all(shared: &Shared) -> Result<(), BackendError> {
    if shared.progress.state().is_stopped() {
        return Ok(());
    }
    shared.progress.change(|state| state.is_defragmenting = true);
    let merge = || {
        release(shared)?;
        let attempt = || merger::attempt(shared, shared.engine.rows(), engine::merge_all);
        let (format, result) = (shared.engine.format(), attempt());
        // The end of a conversion cancels the merge, or makes it useless.
        let is_repeated =
            format != shared.engine.format() && result.as_ref().err().is_none_or(BackendError::is_out_of_space);
        if is_repeated { attempt() } else { result }?;
        shared.measure()?;
        release(shared)
    };
    // A merge permanently lowers the priority of its thread.
    let result = thread::scope(|scope| {
        let thread = thread::Builder::new().name("quorate-defrag".to_owned()).spawn_scoped(scope, merge);
        thread.map_err(failed)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    shared.progress.change(|state| (state.is_defragmenting, state.backlog_runs) = (false, state.level_0_runs));
    result
}

/// Returns an error message if the disk has no room for the merged tables. fjall writes all of them before it deletes
/// any table.
fn shortage(shared: &Shared) -> fjall::Result<Option<String>> {
    let needed = |merged_bytes: u64| {
        merged_bytes + merged_bytes / 4 + (64 * merged_bytes).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES)
    };
    if shared.free_bytes().is_none_or(|free| free >= needed(shared.disk_bytes())) {
        return Ok(None);
    }
    let needed = needed(kept_bytes(shared)?.min(shared.disk_bytes()));
    Ok(shared.free_bytes().filter(|free| *free < needed).map(|free| {
        let path = shared.folder.path.display();
        format!("not enough disk space to defragment: {path} has {free} bytes free and needs {needed}")
    }))
}

/// Estimates the size of the rows that a merge would keep: those of the oldest snapshot, and all that were flushed
/// after it. It reads all tables, and stops early if the generation is being closed.
fn kept_bytes(shared: &Shared) -> fjall::Result<u64> {
    let Some(oldest) = shared.oldest_snapshot() else { return Ok(0) };
    let mut pacer = Pacer::new(&shared.progress, TableFiles::of(shared.engine.rows().path()));
    let (mut bytes, mut block) = (0, Vec::new());
    for row in oldest.range((Bound::Unbounded, Bound::Unbounded)).into_iter().flatten() {
        let (key, value) = row.into_inner()?;
        bytes += (key.len() + value.len()) as u64 + ROW_OVERHEAD_BYTES;
        // The tables' average would mislead, because the deleted rows may compress differently.
        if shared.engine.format() == Format::Compressed {
            block.extend_from_slice(&key);
            block.extend_from_slice(&value);
            if block.len() >= COMPRESSED_BLOCK_BYTES as usize {
                bytes = bytes - block.len() as u64 + lz4_flex::block::compress(&block).len() as u64;
                block.clear();
            }
        }
        if pacer.row(key.len() + value.len(), |_| 1).is_err() {
            break;
        }
    }
    Ok(bytes + (shared.latest().stored.flushes - oldest.flushes) * shared.buffer_bytes_max)
}
