//! Runs fjall's merges, and postpones those for which the disk has no room.
//!
//! fjall's own worker makes the database unusable after any failed write. No check of the free space can prevent that,
//! because another program can fill the disk at any moment.

use std::time::Duration;

use super::pieces::{self, Selection};
use super::shared::Shared;
use super::steps::{attempt, lacked_space, release};
use super::{BackendError, defragment};

/// The pause after a merge that ran out of space. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// While merges are postponed, small tables are combined in pieces once level 0 has gained twice this many runs.
const RUNS_STEP: usize = 16;
/// The tables of a store with more pieces than this are not combined, because each piece becomes a run of level 0.
const PIECES_MAX: usize = 64;

/// Runs one step of fjall's merge strategy at the start, and one per request, until the generation stops.
pub(super) fn run(shared: &Shared) -> Result<(), BackendError> {
    let mut backoff = BACKOFF_MIN;
    loop {
        shared.progress.change(|state| state.is_merge_wanted = false);
        if shared.progress.state().is_release_urgent() {
            release(shared)?;
        }
        let is_postponed = lacked_space(merge(shared))?;
        shared.progress.change(|state| state.is_merge_postponed = is_postponed);
        quorate_system::heap::collect();
        if is_postponed {
            tracing::warn!(retry_in = ?backoff, "postponed a merge of tables because the disk has no room for it");
        }
        let is_running = if is_postponed || shared.progress.state().is_flush_blocked {
            lacked_space(make_room_for_flushes(shared))?;
            let pause = backoff;
            backoff = (2 * backoff).min(BACKOFF_MAX);
            wait_for_change(shared, pause)?
        } else {
            backoff = BACKOFF_MIN;
            shared.progress.wait_for(Duration::MAX, |state| state.is_merge_wanted || state.is_flush_blocked)
        };
        if !is_running {
            return Ok(());
        }
    }
}

/// Frees disk space or runs of level 0, if flushes need them. The applier cannot ask for that while it waits for a flush.
fn make_room_for_flushes(shared: &Shared) -> Result<(), BackendError> {
    let runs = || shared.progress.state().level_0_runs;
    let pieces = usize::try_from(shared.disk_bytes() / pieces::piece_bytes(shared).max(1)).unwrap_or(usize::MAX);
    if pieces <= PIECES_MAX {
        let runs_min = RUNS_STEP + pieces + pieces / 2;
        if runs() > runs_min + 2 * RUNS_STEP {
            pieces::sweep(shared, Selection::All, || runs() <= runs_min)?;
        }
    }
    if shared.progress.state().is_blocked() { defragment::tables(shared, u64::MAX) } else { Ok(()) }
}

/// Waits for `pause`, or until the free space or level 0 has changed much. Returns `false` if the generation has stopped.
fn wait_for_change(shared: &Shared, pause: Duration) -> Result<bool, BackendError> {
    shared.measure()?;
    let free = || shared.usage().free_bytes.unwrap_or(0);
    let enough = free().saturating_add(free() / 4 + shared.usage().margin_bytes / 4);
    let state = shared.progress.state();
    let (runs, was_blocked) = (state.level_0_runs..state.level_0_runs + RUNS_STEP, state.is_blocked());
    drop(state);
    Ok(shared.progress.wait_for(pause, |state| {
        free() > enough || !runs.contains(&state.level_0_runs) || state.is_blocked() != was_blocked
    }))
}

/// Runs one step of the merge strategy, unless a defragmentation is running.
fn merge(shared: &Shared) -> Result<(), BackendError> {
    attempt(shared, shared.engine.rows(), |rows| {
        if shared.progress.state().is_defragmenting { Ok(()) } else { shared.engine.merge_once(rows) }
    })
}
