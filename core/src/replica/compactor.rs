//! Automatic compaction. (etcd: v3compactor)
//!
//! Every member records revisions as time passes, so that a new leader knows the past; only the leader compacts.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Output, Replica};
use crate::command::Command;
use crate::{Instant, Revision};

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// The revisions of this time; never 0.
    Periodic(Duration),
    /// A number of revisions.
    Revisions {
        /// How many; never 0.
        keep: i64,
        /// How often the leader checks whether there are more; never 0.
        interval: Duration,
    },
}

impl AutoCompaction {
    /// Keeps so many revisions (never 0), and checks as often as etcd does.
    #[must_use]
    pub fn revisions(keep: i64) -> Self {
        Self::Revisions { keep, interval: REVISIONS_INTERVAL }
    }
}

/// Periodic compactions follow each other after this time at the latest, however long the period is. (etcd)
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// How often the number of revisions is checked. (etcd)
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// The revision is recorded so many times between two periodic compactions...
const SAMPLES: u32 = 10;
/// ...but not more often than this.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Compactor {
    mode: Option<AutoCompaction>,
    /// The revision at each tick; once there are enough, the first is that of one period ago.
    samples: VecDeque<Revision>,
    /// When the next tick is due; `None` before the first.
    tick: Option<Instant>,
    /// The last compacted revision.
    last: Revision,
    /// When it was compacted; at first, when this member started.
    since: Instant,
    /// The first compaction was made. That takes a whole period, the next ones at most [`INTERVAL_MAX`].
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

    /// The revision to compact at, if it is time and this member `leads`; it is at `revision` now.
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

    fn done(&mut self, now: Instant, at: Revision) {
        (self.last, self.since, self.is_running) = (at, now, true);
    }
}

impl Replica {
    /// Proposes a compaction if one is due.
    pub(super) fn run_compactor(&mut self, out: &mut Vec<Output>) {
        let leads = self.leads();
        let Some(revision) = self.compactor.due(self.now, self.revision, leads) else { return };
        // It need not succeed: if it fails, somebody has compacted further already.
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

    /// Runs for so many minutes, one revision a minute from 100 on; when what was compacted.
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
        // Ticks each minute; the first compaction after one period, then one a period.
        let ten = AutoCompaction::Periodic(10 * MINUTE);
        assert_eq!(run(ten, 35, |_| true), [(10, 100), (20, 109), (30, 119)]);
        // Long periods: ticks each 6 minutes, then one compaction an hour.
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
