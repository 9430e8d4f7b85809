//! The background work of an open generation: flushes, and the upkeep that follows fjall's merges.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fjall::Keyspace;
use quorate_system::heap;

use super::damage::failed;
use super::folder::{HeldTables, TableFiles};
use super::merge::Merge;
use super::pacing::Pacer;
use super::progress::State;
use super::shared::Shared;
use super::shrink::Shrinker;
use super::view::Frozen;
use super::{BackendError, compress, deleted, merger};

/// The interval of the upkeep while the tables are changing, and while they are not.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a postponed flush checks the free space. It doubles with each failed attempt.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);
/// A flush fails for good after this many retries on a disk that had seemed to have room.
const FLUSH_RETRIES_MAX: u32 = 6;
/// The longest wait for readers of replaced tables. After it, the upkeep deletes the tables later.
const READERS_TIMEOUT: Duration = Duration::from_millis(100);

/// The threads of an open generation. Dropping this value stops them, and interrupts a long merge.
pub(super) struct Workers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    pub(super) fn start(shared: &Arc<Shared>) -> Result<Self, BackendError> {
        let mut workers = Self { shared: Arc::clone(shared), threads: Vec::new() };
        for (name, work) in [
            ("quorate-flush", flush as fn(&Shared) -> _),
            ("quorate-upkeep", upkeep),
            ("quorate-merge", merger::run),
            ("quorate-convert", compress::run),
            ("quorate-sample", deleted::sample_tables),
        ] {
            let shared = Arc::clone(shared);
            let run = move || work(&shared).unwrap_or_else(|error| shared.fail(&error));
            workers.threads.push(thread::Builder::new().name(name.to_owned()).spawn(run).map_err(failed)?);
        }
        Ok(workers)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.shared.progress.change(|state| state.is_closing = true);
        for thread in self.threads.drain(..) {
            let _ = thread.join(); // A panic has ended the process.
        }
    }
}

/// Flushes the frozen buffers, oldest first, and freezes the write buffer when a requested flush is due.
fn flush(shared: &Shared) -> Result<(), BackendError> {
    loop {
        heap::collect_if_due();
        let due = shared.progress.state().flush_due;
        let timeout = due.map_or(heap::INTERVAL, |due| due.saturating_duration_since(Instant::now()));
        if !shared.progress.wait_for(timeout, |state| state.frozen > state.flushed || state.flush_due != due) {
            return Ok(());
        }
        let oldest = shared.latest().frozen.last().cloned();
        if let Some(frozen) = oldest {
            let delay = shared.progress.state().flush_delay();
            shared.progress.wait_for(delay, |state| state.flush_delay().is_zero());
            // `frozen` is counted only after it is published.
            let is_ready = |state: &State| state.frozen > state.flushed && state.has_room();
            if !shared.progress.wait_for(Duration::MAX, is_ready) || !ingest_when_it_fits(shared, &frozen)? {
                return Ok(());
            }
            shared.measure()?;
            shared.finish_flush(&frozen);
        } else if shared.progress.state().flush_due.is_some_and(|due| due <= Instant::now()) {
            shared.freeze_now();
        }
    }
}

/// Calls [`ingest`] once the disk has room, and again if it fills meanwhile. A failed ingestion changes no row, and the next
/// one writes new files. fjall removes the unfinished ones at the next start.
fn ingest_when_it_fits(shared: &Shared, frozen: &Frozen) -> Result<bool, BackendError> {
    let (mut failures, mut is_logged) = (0, false);
    loop {
        if shared.has_room_for(frozen.buffer.bytes()) {
            let mut cursor = shared.ingestion.lock().expect("no holder panics");
            if shared.progress.state().is_stopped() {
                return Ok(false);
            }
            match ingest(shared, shared.engine.rows(), frozen, None).map_err(failed) {
                Ok(true) => return cursor.update_copy(shared, frozen),
                Err(error) if error.is_out_of_space() && failures < FLUSH_RETRIES_MAX => failures += 1,
                result => return result,
            }
        }
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!("postponed a flush of the write buffer because the disk has no space left");
        }
        if !shared.progress.wait_for(SPACE_INTERVAL * (1 << failures), |_| false) {
            return Ok(false);
        }
    }
}

/// Writes `frozen` to synced tables, which fjall adds to its manifest in one step. Returns `false`, without adding
/// anything, if the generation is being closed. Rows from the key `end` on are left out.
pub(super) fn ingest(shared: &Shared, rows: &Keyspace, frozen: &Frozen, end: Option<&[u8]>) -> fjall::Result<bool> {
    let mut pacer = Pacer::new(&shared.progress, TableFiles::of(rows.path()));
    let mut ingestion = rows.start_ingestion()?;
    let tombstones = frozen.buffer.tombstone_rows(&[], end).map(Ok);
    let end = Merge::new(frozen.buffer.writes(&[], end)).over(tombstones, |key, value| {
        let bytes = key.len() + value.as_ref().map_or(0, |value| value.len());
        let written = match value {
            Some(value) => ingestion.write(key, value.0),
            None => ingestion.write_tombstone(key),
        };
        if written.is_ok() && pacer.row(bytes, |_| 1).is_ok() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(written)
        }
    })?;
    if let ControlFlow::Break(written) = end {
        return written.map(|()| false);
    }
    ingestion.finish()?;
    Ok(true)
}

/// Watches fjall, which reports nothing by itself. It requests merges until the tables stop changing, and frees
/// the space of replaced tables and the memory of idle buffers.
fn upkeep(shared: &Shared) -> Result<(), BackendError> {
    let mut held = HeldTables::new(&shared.folder.path);
    let mut manifest = shared.measure()?;
    let mut changed = Instant::now();
    let mut shrinker = Shrinker::new(changed);
    loop {
        // Unit tests run their own shrinker, so that its effects do not depend on their speed.
        if cfg!(not(test)) {
            shrinker.run_if_due(shared, Instant::now());
        }
        let activity = |state: &State| (state.flushed, state.is_merging);
        let before = activity(&shared.progress.state());
        // fjall takes an unknown time to write its manifest after a merge, so look again soon, and then less often.
        let interval = changed.elapsed().clamp(BUSY_INTERVAL, IDLE_INTERVAL);
        if !shared.progress.wait_for(interval, |state| activity(state) != before) {
            return Ok(());
        }
        let latest = shared.measure()?;
        let state = shared.progress.state();
        let (is_active, has_room) = (activity(&state) != before, state.has_room());
        let (is_merging, has_replaced_tables) = (state.is_merging || state.is_defragmenting, state.has_replaced_tables);
        drop(state);
        if is_active || latest != manifest {
            changed = Instant::now();
        }
        let usage = shared.usage();
        held.update(usage.table_bytes + usage.transient_bytes);
        if is_merging {
            release_for_postponed_merge(shared)?;
            continue;
        }
        if latest != manifest || !has_room {
            manifest = latest;
            shared.renew_snapshot();
            shared.engine.note_closed_snapshots()?;
            shared.progress.change(|state| state.is_merge_wanted = true);
        } else if has_replaced_tables && changed.elapsed() >= IDLE_INTERVAL && !shared.has_old_readers() {
            release(shared)?;
            // Measure the freed space soon.
            changed = Instant::now();
        }
    }
}

/// Deletes the tables that earlier merges have replaced, if the running merge is waiting for disk space.
fn release_for_postponed_merge(shared: &Shared) -> Result<(), BackendError> {
    if !shared.progress.state().is_release_wanted || shared.has_old_readers() {
        return Ok(());
    }
    shared.progress.change(|state| state.is_release_wanted = false);
    release(shared)?;
    // The merge may have ended meanwhile.
    shared.progress.change(|state| state.has_replaced_tables = true);
    Ok(())
}

/// Lets fjall discard the tables and rows that have been replaced, as far as no reader needs them.
pub(super) fn release(shared: &Shared) -> Result<(), BackendError> {
    shared.engine.advance();
    shared.renew_snapshot();
    let deadline = Instant::now() + READERS_TIMEOUT;
    while shared.has_old_readers() && Instant::now() < deadline && shared.progress.wait_for(BUSY_INTERVAL, |_| false) {}
    if !shared.has_old_readers() {
        shared.progress.change(|state| state.has_replaced_tables = false);
    }
    shared.engine.delete_replaced_tables()
}
