//! The state that the threads of an open generation share. Its lock is never held during I/O.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_member::backend::must_wait_for_flush;

use super::folder::TableFiles;

/// Flushes wait for a running merge while level 0 has this many runs, because every read must check each run.
const RUNS_WHILE_MERGING_MAX: usize = 128;
/// Flushes slow down during a merge, and the merge no longer pauses, once level 0 has more runs than this.
const RUNS_BEHIND: usize = 32;
/// Flushes wait during a defragmentation, or while no merge is running, once level 0 has this many runs. A backlog of
/// write buffers raises the limit to [`RUNS_WITH_BACKLOG_MAX`].
const RUNS_MAX: usize = 200;
/// Flushes always wait while level 0 has this many runs, because fjall's manifest cannot store more than 255.
pub(super) const RUNS_WITH_BACKLOG_MAX: usize = 250;
/// The store must stop growing if level 0 has this many runs and cannot be merged. The remaining runs are for deletes.
const RUNS_BLOCKED: usize = 160;

#[derive(Default)]
pub(super) struct Progress {
    state: Mutex<State>,
    changed: Condvar,
    commits: AtomicU64,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct State {
    pub(super) is_closing: bool,
    /// The error that stopped a background thread.
    pub(super) failure: Option<String>,
    /// The number of write buffers that were frozen, and the number that were flushed.
    pub(super) frozen: u64,
    pub(super) flushed: u64,
    /// The time at which the write buffer is frozen even if it is not full.
    pub(super) flush_due: Option<Instant>,
    pub(super) level_0_runs: usize,
    /// The runs that accumulated in level 0 during a defragmentation, until they are merged. They do not count towards
    /// [`RUNS_WHILE_MERGING_MAX`], because writes would otherwise stop for the whole of that long merge.
    pub(super) backlog_runs: usize,
    /// Whether the tables have changed since fjall last looked for a merge.
    pub(super) is_merge_wanted: bool,
    pub(super) is_merging: bool,
    pub(super) is_defragmenting: bool,
    /// Whether a [sweep](super::pieces) is choosing the rows of a piece.
    pub(super) is_surveying: bool,
    /// Whether the disk lacks the room for large write buffers and for slow merges.
    pub(super) is_disk_tight: bool,
    /// Whether the index is nearly full. Write buffers then have half their size, only one waits for its flush, and none stays
    /// in memory afterwards.
    pub(super) is_memory_tight: bool,
    /// Whether a merge has replaced tables that may still be on disk.
    pub(super) has_replaced_tables: bool,
    /// Whether the latest merge did not fit on the disk.
    pub(super) is_merge_postponed: bool,
    /// Whether a flush has been waiting for disk space for a while.
    pub(super) is_flush_blocked: bool,
    /// Whether merges pause at their next row.
    #[cfg(test)]
    pub(super) are_merges_held: bool,
    /// Whether a defragmentation continues although merges are held.
    #[cfg(test)]
    pub(super) is_defragmentation_released: bool,
    /// The number of rows after which a merge finds the disk full, once.
    #[cfg(test)]
    pub(super) rows_until_full: Option<u64>,
    /// The free disk space to report instead of the real one.
    #[cfg(test)]
    pub(super) free_bytes: Option<u64>,
    /// The size of a disk that holds only the tables, to report instead of the real one.
    #[cfg(test)]
    pub(super) disk_bytes: Option<u64>,
}

impl State {
    pub(super) fn is_stopped(&self) -> bool {
        self.is_closing || self.failure.is_some()
    }

    /// Whether a lack of disk space stops flushes, or soon will.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_flush_blocked || (self.is_merge_postponed && self.level_0_runs >= RUNS_BLOCKED)
    }

    /// Whether replaced tables take space that the next flush or merge may need.
    pub(super) fn is_release_urgent(&self) -> bool {
        self.is_disk_tight && self.has_replaced_tables
    }

    /// Whether a full write buffer must wait until an earlier one has been flushed.
    pub(super) fn is_flush_queue_full(&self) -> bool {
        let queued = self.frozen - self.flushed;
        if self.is_memory_tight { queued > 0 } else { must_wait_for_flush(queued) }
    }

    /// Whether commits will soon have to wait for flushes or merges.
    pub(super) fn is_behind(&self) -> bool {
        self.frozen - self.flushed > 1 || self.is_flush_queue_full() || self.level_0_runs > RUNS_BEHIND
    }

    /// Returns the length of a merge's pauses while clients are writing, as a multiple of its working time. A merge that takes
    /// longer lets more runs collect in level 0, so the next merge rewrites the level below for more new rows. The pauses
    /// shrink as the runs approach the number at which the store [is behind](State::is_behind).
    pub(super) fn merge_rest(&self) -> u32 {
        const RUNS_PER_REST: usize = 6;
        const REST_MAX: usize = 3;
        let spare_runs = RUNS_BEHIND.saturating_sub(self.level_0_runs);
        let is_urgent = self.is_defragmenting || self.is_disk_tight;
        let rest = if is_urgent { 1 } else { (spare_runs / RUNS_PER_REST).clamp(1, REST_MAX) };
        u32::try_from(rest).expect("it is small")
    }

    /// Whether level 0 has room for another write buffer.
    pub(super) fn has_room(&self) -> bool {
        self.level_0_runs < self.runs_max()
    }

    /// Returns the pause before a flush, which grows as level 0 fills during a merge. Clients that write faster than a merge
    /// or a sweep then meet many short delays, instead of one that lasts until its end.
    pub(super) fn flush_delay(&self) -> Duration {
        const DELAY_PER_RUN: Duration = Duration::from_millis(25);
        const DELAY_MAX: Duration = Duration::from_secs(1);
        const SLOWED_RUNS: usize = RUNS_WHILE_MERGING_MAX - RUNS_BEHIND;
        #[cfg(test)]
        if self.are_merges_held {
            return Duration::ZERO;
        }
        if self.is_surveying {
            return DELAY_MAX;
        }
        let runs = SLOWED_RUNS.saturating_sub(self.runs_max().saturating_sub(self.level_0_runs));
        let delay = DELAY_PER_RUN * u32::try_from(runs).expect("it is small");
        if self.is_merging || self.is_defragmenting { delay.min(DELAY_MAX) } else { Duration::ZERO }
    }

    fn runs_max(&self) -> usize {
        let is_shrinking_soon = self.is_merging && !self.is_defragmenting;
        let while_merging = (RUNS_WHILE_MERGING_MAX + self.backlog_runs).min(RUNS_WITH_BACKLOG_MAX);
        if is_shrinking_soon { while_merging } else { while_merging.max(RUNS_MAX) }
    }

    /// Records the number of runs in level 0. A smaller number means that the backlog has been merged, because a merge
    /// of level 0 takes all of its runs.
    pub(super) fn set_level_0_runs(&mut self, runs: usize) {
        if runs < self.level_0_runs {
            self.backlog_runs = 0;
        }
        self.level_0_runs = runs;
    }
}

impl Progress {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Waits until `is_ready` holds, `timeout` has passed, or the generation has stopped. Returns `false` if it has
    /// stopped.
    pub(super) fn wait_for(&self, timeout: Duration, mut is_ready: impl FnMut(&State) -> bool) -> bool {
        let is_waiting = |state: &mut State| !state.is_stopped() && !is_ready(state);
        let (state, _) = self.changed.wait_timeout_while(self.state(), timeout, is_waiting).expect("no holder panics");
        !state.is_stopped()
    }

    /// Returns the free space on the file system of `files`, if it is known.
    #[cfg_attr(not(test), expect(clippy::unused_self, reason = "tests replace the disk"))]
    pub(super) fn free_bytes(&self, files: &TableFiles) -> Option<u64> {
        #[cfg(test)]
        {
            let State { free_bytes, disk_bytes, .. } = *self.state();
            if let Some(bytes) = free_bytes.or(disk_bytes.map(|bytes| bytes.saturating_sub(files.total_bytes()))) {
                return Some(bytes);
            }
        }
        files.free_bytes()
    }

    /// Returns the number of batches that were committed.
    pub(super) fn commits(&self) -> u64 {
        self.commits.load(Ordering::Relaxed)
    }

    pub(super) fn count_commit(&self) {
        self.commits.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_slow_down_in_small_steps_before_they_stop() {
        let states = (0..).map(|level_0_runs| State { level_0_runs, is_merging: true, ..State::default() });
        let delays: Vec<_> = states.take_while(State::has_room).map(|state| state.flush_delay()).collect();
        assert!(delays[..=32].iter().all(Duration::is_zero), "a store that keeps up is not slowed");
        assert!(delays.iter().all(|delay| *delay < Duration::from_millis(1500)));
        assert!(delays.iter().sum::<Duration>() > Duration::from_secs(60), "the merge gains time");
    }
}
