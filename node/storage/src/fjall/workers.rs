//! The background work of an open generation: flushes, the upkeep that follows fjall's merges, and copies of snapshots.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::BackendError;
use super::damage::failed;
use super::folder::{HeldTables, TableFiles};
use super::merge::Merge;
use super::pacing::Pacer;
use super::progress::State;
use super::shared::Shared;
use super::stored::Stored;
use super::view::Frozen;

/// The interval of the upkeep while the tables are changing, and while they are not.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for readers of replaced tables. After it, the upkeep deletes the tables later.
const READERS_TIMEOUT: Duration = Duration::from_millis(100);
/// Replaced tables are left to the next merge if level 0 has this many runs, because fjall delays writes from 20 on.
const RELEASE_RUNS_MAX: usize = 16;
/// A snapshot is copied only if at least this many write buffers were flushed after it, and if the replaced tables are
/// at least as large as this many full buffers.
const OLD_SNAPSHOT_BUFFERS: u64 = 16;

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
            ("quorate-copy", copy_old_snapshots),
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
        let due = shared.progress.state().flush_due;
        let timeout = due.map_or(Duration::MAX, |due| due.saturating_duration_since(Instant::now()));
        if !shared.progress.wait_for(timeout, |state| state.frozen > state.flushed || state.flush_due != due) {
            return Ok(());
        }
        let oldest = shared.latest().frozen.last().cloned();
        if let Some(frozen) = oldest {
            // `frozen` is counted only after it is published.
            let is_ready = |state: &State| state.frozen > state.flushed && state.has_room();
            if !shared.progress.wait_for(Duration::MAX, is_ready) || !ingest(shared, &frozen).map_err(failed)? {
                return Ok(());
            }
            shared.measure()?;
            shared.finish_flush(&frozen);
        } else if shared.progress.state().flush_due.is_some_and(|due| due <= Instant::now()) {
            shared.freeze_now();
        }
    }
}

/// Writes `frozen` to synced tables, which fjall adds to its manifest in one step. Returns `false`, without adding
/// anything, if the generation is being closed.
fn ingest(shared: &Shared, frozen: &Frozen) -> fjall::Result<bool> {
    let mut pacer = Pacer::new(&shared.progress, TableFiles::of(shared.engine.rows.path()));
    let mut ingestion = shared.engine.rows.start_ingestion()?;
    for write in Merge::new(frozen.buffer.writes(&[], None)) {
        match write.value {
            Some(value) => ingestion.write(write.key, value.0.clone())?,
            None => ingestion.write_tombstone(write.key)?,
        }
        if pacer.row(write.key.len() + write.value.map_or(0, |value| value.len())).is_err() {
            return Ok(false);
        }
    }
    ingestion.finish()?;
    Ok(true)
}

/// Watches fjall, which reports nothing by itself. It notices failed merges, requests merges until the tables stop
/// changing, and frees the space of replaced tables.
fn upkeep(shared: &Shared) -> Result<(), BackendError> {
    let mut held = HeldTables::new(&shared.folder.path);
    let mut manifest = shared.measure()?;
    let mut changed = Instant::now();
    loop {
        let activity = |state: &State| (state.flushed, state.is_merging);
        let before = activity(&shared.progress.state());
        // fjall takes an unknown time to write its manifest after a merge, so look again soon, and then less often.
        let interval = changed.elapsed().clamp(BUSY_INTERVAL, IDLE_INTERVAL);
        if !shared.progress.wait_for(interval, |state| activity(state) != before) {
            return Ok(());
        }
        if shared.engine.check().is_err() {
            let why = "backend: merging tables has failed; the storage engine has logged the cause";
            return Err(BackendError::Failed(why.to_owned()));
        }
        let latest = shared.measure()?;
        let state = shared.progress.state();
        let (is_active, has_room) = (activity(&state) != before, state.has_room());
        let (is_merging, has_replaced_tables) = (state.is_merging || state.is_defragmenting, state.has_replaced_tables);
        drop(state);
        if is_active || latest != manifest {
            changed = Instant::now();
        }
        held.update();
        if is_merging {
            continue;
        }
        if latest != manifest || !has_room {
            manifest = latest;
            shared.renew_snapshot();
            shared.engine.request_merge().map_err(failed)?;
        } else if has_replaced_tables && changed.elapsed() >= IDLE_INTERVAL && !shared.has_old_readers() {
            release(shared).map_err(failed)?;
            // fjall now writes in the background, and may fail.
            changed = Instant::now();
        }
    }
}

/// Copies the oldest snapshot whenever the replaced tables that it keeps are larger than the live ones. See
/// [`super::stored`].
fn copy_old_snapshots(shared: &Shared) -> Result<(), BackendError> {
    let files = TableFiles::of(shared.engine.rows.path());
    let mut flushed = 0;
    while shared.progress.wait_for(Duration::MAX, |state| state.flushed > flushed && !state.is_defragmenting) {
        flushed = shared.progress.state().flushed;
        let is_old = |stored: &Arc<Stored>| stored.flushes + OLD_SNAPSHOT_BUFFERS <= flushed;
        let Some(oldest) = shared.oldest_snapshot().filter(is_old) else { continue };
        let sizes = files.list().into_iter().filter_map(|id| files.path(id).metadata().ok()).map(|file| file.len());
        let replaced_bytes = sizes.sum::<u64>().saturating_sub(shared.disk_bytes());
        if replaced_bytes > shared.disk_bytes().max(OLD_SNAPSHOT_BUFFERS * shared.buffer_bytes_max) {
            oldest.copy(&shared.engine.rows, &shared.folder.path, &shared.progress).map_err(failed)?;
        }
    }
    Ok(())
}

/// Lets fjall discard the tables and rows that have been replaced, as far as no reader needs them.
pub(super) fn release(shared: &Shared) -> fjall::Result<()> {
    let would_wait = || shared.progress.state().level_0_runs >= RELEASE_RUNS_MAX;
    if would_wait() {
        return Ok(());
    }
    shared.engine.advance()?;
    shared.renew_snapshot();
    let deadline = Instant::now() + READERS_TIMEOUT;
    while shared.has_old_readers() && Instant::now() < deadline && shared.progress.wait_for(BUSY_INTERVAL, |_| false) {}
    if would_wait() {
        return Ok(());
    }
    if !shared.has_old_readers() {
        shared.progress.change(|state| state.has_replaced_tables = false);
    }
    shared.engine.delete_replaced_tables()
}
