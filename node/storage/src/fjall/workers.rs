//! The background work of an open generation: flushes, and the upkeep that follows fjall's merges.
//!
//! Maintenance must delay requests as little as possible:
//!
//! - Commits wait only when three buffers are waiting to be flushed, which means that the disk is about 100 MB behind.
//!   Flushes slow down once 32 flushed buffers are waiting to be merged, to one per second, and wait at 128.
//! - While clients are writing, flushes and table merges sync in small pieces, and pause between them unless commits
//!   would soon have to wait.
//! - The space of deleted tables and log segments is freed in small steps. Freeing a large file at once would stall the
//!   file system's journal, and with it the log's syncs. For tables, this needs ext4, XFS or btrfs and an open-file
//!   limit of at least 7,200, and covers up to 900 of them.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_core::Blob;
use quorate_system::heap;

use super::damage::failed;
use super::folder::HeldTables;
use super::progress::State;
use super::shared::Shared;
use super::shrink::Shrinker;
use super::sizes::Estimate;
use super::steps::{each_row, ingest, release};
use super::view::Frozen;
use super::{BackendError, defragment, deleted, merger};

/// The interval of the upkeep while the tables are changing, and while they are not.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a postponed flush checks the free space. It doubles with each failed attempt.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);
const SPACE_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// The member is short of space once a flush has been postponed for this long. A merge may cause a shorter wait.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);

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
    let mut tried_tombstones = 0;
    loop {
        heap::collect_if_due();
        let due = shared.progress.state().flush_due;
        let timeout = due.map_or(heap::INTERVAL, |due| due.saturating_duration_since(Instant::now()));
        if !shared.progress.wait_for(timeout, |state| state.frozen > state.flushed || state.flush_due != due) {
            return Ok(());
        }
        let oldest = shared.latest().frozen.last().cloned();
        if let Some(frozen) = oldest {
            defragment::before_flush(shared, frozen.buffer.bytes(), &mut tried_tombstones)?;
            let delay = shared.progress.state().flush_delay();
            shared.progress.wait_for(delay, |state| state.flush_delay().is_zero());
            // `frozen` is counted only after it is published.
            let is_ready = |state: &State| state.frozen > state.flushed && state.has_room();
            if !shared.progress.wait_for(Duration::MAX, is_ready) || !ingest_when_it_fits(shared, &frozen)? {
                return Ok(());
            }
            shared.progress.change(|state| state.is_flush_blocked = false);
            shared.measure()?;
            shared.finish_flush(&frozen);
        } else if shared.progress.state().flush_due.is_some_and(|due| due <= Instant::now()) {
            shared.freeze_now();
        }
    }
}

/// Calls [`ingest`] once the disk has room, and again if it fills meanwhile, or has no inodes or quota left.
fn ingest_when_it_fits(shared: &Shared, frozen: &Frozen) -> Result<bool, BackendError> {
    let (mut bytes, mut pause, mut postponed) = (frozen.buffer.bytes(), SPACE_INTERVAL, None);
    if !shared.has_room_for(bytes) {
        // Tombstones in particular take much less space in a table than in memory.
        let mut estimate = Estimate::new(shared.engine.format());
        let add = |key: &[u8], value: Option<Blob>| {
            estimate.add(key, value.as_deref().unwrap_or_default());
            Ok(true)
        };
        each_row(frozen, add).map_err(failed)?;
        bytes = bytes.min(estimate.bytes());
    }
    loop {
        if shared.has_room_for(bytes) {
            let _only = shared.ingestion.lock().expect("no holder panics");
            if shared.progress.state().is_stopped() {
                return Ok(false);
            }
            match ingest(shared, shared.engine.rows(), frozen) {
                Err(error) if error.is_out_of_space() => pause = SPACE_INTERVAL_MAX.min(2 * pause),
                result => return result,
            }
        }
        if postponed.is_none() {
            tracing::warn!("postponed a flush of the write buffer because the disk has no space left");
        }
        if postponed.get_or_insert_with(Instant::now).elapsed() >= BLOCKED_AFTER {
            shared.progress.change(|state| state.is_flush_blocked = true);
        }
        if !shared.progress.wait_for(pause, |_| false) {
            return Ok(false);
        }
    }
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
