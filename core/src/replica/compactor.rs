//! Automatic compaction. (etcd: v3compactor)
//!
//! Only the leader proposes compactions. In periodic mode, every member samples the revision at regular intervals, so
//! that a new leader knows which revision was current one period ago.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::Replica;
use super::io::Output;
use crate::command::Command;
use crate::{Instant, Revision};

/// The amount of history that automatic compaction retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Retains the revisions written within this period. The period must not be zero.
    Periodic(Duration),
    /// Retains a fixed number of revisions.
    Revisions {
        /// The number of revisions to retain. It must not be zero.
        keep: i64,
        /// The interval at which the leader checks for revisions to compact. It must not be zero.
        interval: Duration,
    },
}

impl AutoCompaction {
    /// Returns a policy that retains `keep` revisions and checks every five minutes, as etcd does. `keep` must not be
    /// zero.
    #[must_use]
    pub fn revisions(keep: i64) -> Self {
        Self::Revisions { keep, interval: REVISIONS_INTERVAL }
    }
}

/// The maximum interval between two periodic compactions, even if the retention period is longer. (etcd)
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The default interval between checks in revision mode. (etcd)
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// The number of times that the revision is sampled between two periodic compactions.
const SAMPLES: u32 = 10;
/// The minimum interval between two samples of the revision.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Decides when to compact, and at which revision.
#[derive(Clone, Debug)]
pub(super) struct Compactor {
    mode: Option<AutoCompaction>,
    /// The revision at each tick, oldest first. Once the queue is full, the first sample is one period old.
    samples: VecDeque<Revision>,
    /// The time of the next tick, or `None` before the first tick.
    tick: Option<Instant>,
    /// The revision of the last compaction that this member proposed.
    last: Revision,
    /// The time of the last compaction that this member proposed. Until then, the time at which the member started.
    since: Instant,
    /// Whether this member has proposed a compaction. The first periodic compaction waits for a full period, and later
    /// ones wait for at most [`INTERVAL_MAX`].
    is_running: bool,
}

impl Compactor {
    pub(super) fn new(mode: Option<AutoCompaction>, now: Instant) -> Self {
        let samples = VecDeque::new();
        Self { mode, samples, tick: None, last: Revision(0), since: now, is_running: false }
    }

    pub(super) fn deadline(&self) -> Instant {
        match self.mode {
            Some(_) => self.tick.unwrap_or(Instant(0)),
            None => Instant::FAR,
        }
    }

    /// Runs a tick if one is due, and returns the revision to compact at, if any. `revision` is the current revision.
    /// Always returns `None` unless this member `leads`.
    fn due(&mut self, now: Instant, revision: Revision, leads: bool) -> Option<Revision> {
        let mode = self.mode.filter(|_| now >= self.deadline())?;
        let is_first = self.tick.is_none();
        let due = match mode {
            AutoCompaction::Periodic(period) => {
                let (at_most, oldest) = (period.min(INTERVAL_MAX), self.samples.front().copied());
                let interval = (at_most / SAMPLES).max(SAMPLE_INTERVAL_MIN);
                self.tick = Some(now + interval);
                let kept = 1 + usize::try_from(period.as_nanos() / interval.as_nanos()).unwrap_or(usize::MAX - 1);
                self.samples.push_back(revision);
                if self.samples.len() > kept {
                    self.samples.pop_front();
                }
                let wait = if self.is_running { at_most } else { period };
                oldest.filter(|oldest| now.since(self.since) >= wait && *oldest != self.last)
            }
            AutoCompaction::Revisions { keep, interval } => {
                self.tick = Some(now + interval);
                Some(Revision(revision.0.saturating_sub(keep))).filter(|at| at.0 > 0 && *at != self.last)
            }
        };
        due.filter(|_| leads && !is_first)
    }

    /// Records that a compaction at revision `at` was proposed.
    fn done(&mut self, now: Instant, at: Revision) {
        (self.last, self.since, self.is_running) = (at, now, true);
    }
}

impl Replica {
    /// Proposes a compaction if one is due.
    pub(super) fn run_compactor(&mut self, out: &mut Vec<Output>) {
        let leads = self.leads();
        let Some(revision) = self.compactor.due(self.now, self.revision, leads) else { return };
        // The result is ignored. If the compaction fails, the store has already been compacted further.
        if self.propose_here(Command::Compact { revision }, out) {
            self.compactor.done(self.now, revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Simulates `minutes` minutes with one revision per minute, starting at revision 100. Returns the minute and the
    /// revision of each compaction.
    fn run(mode: AutoCompaction, minutes: u64, leads: impl Fn(u64) -> bool) -> Vec<(u64, i64)> {
        let mut compactor = Compactor::new(Some(mode), Instant(0));
        let mut compactions = vec![];
        for minute in 0..minutes {
            let now = Instant(0) + u32::try_from(minute).unwrap() * MINUTE;
            let revision = Revision(100 + i64::try_from(minute).unwrap());
            while compactor.deadline() <= now {
                if let Some(at) = compactor.due(now, revision, leads(minute)) {
                    compactor.done(now, at);
                    compactions.push((minute, at.0));
                }
            }
        }
        compactions
    }

    #[test]
    fn a_period_of_history_is_kept() {
        // The compactor ticks every minute. It compacts after the first period, and then once per period.
        let ten = AutoCompaction::Periodic(10 * MINUTE);
        assert_eq!(run(ten, 35, |_| true), [(10, 100), (20, 109), (30, 119)]);
        // With a long period, it ticks every 6 minutes and compacts once per hour after the first period.
        let day = AutoCompaction::Periodic(24 * 60 * MINUTE);
        let found = run(day, 24 * 60 + 130, |_| true);
        assert_eq!(found, [(1440, 100), (1500, 154), (1560, 214)]);
    }

    #[test]
    fn only_the_leader_compacts_and_a_new_one_knows_the_past() {
        let ten = AutoCompaction::Periodic(10 * MINUTE);
        assert_eq!(run(ten, 35, |minute| minute > 22), [(23, 112), (33, 122)]);
        assert_eq!(run(ten, 35, |_| false), []);
    }

    #[test]
    fn a_number_of_revisions_is_kept() {
        let mode = AutoCompaction::revisions(102);
        assert_eq!(run(mode, 12, |_| true), [(5, 3), (10, 8)]);
        let mode = AutoCompaction::revisions(1000);
        assert_eq!(run(mode, 100, |_| true), []);
    }

    #[test]
    fn what_did_not_change_is_not_compacted_again() {
        let mut compactor = Compactor::new(Some(AutoCompaction::revisions(10)), Instant(0));
        let mut found = vec![];
        for tick in 0..5 {
            let now = Instant(0) + tick * REVISIONS_INTERVAL;
            if let Some(at) = compactor.due(now, Revision(50), true) {
                compactor.done(now, at);
                found.push((tick, at.0));
            }
        }
        assert_eq!(found, [(1, 40)]);
        assert_eq!(Compactor::new(None, Instant(0)).deadline(), Instant::FAR);
    }
}
