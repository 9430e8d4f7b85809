//! Automatic compaction. (etcd: v3compactor)
//!
//! Only the leader proposes compactions. In periodic mode, every member samples the revision at regular intervals, so
//! that a new leader knows which revision was current one period ago.
//!
//! A member saves the [ages of its samples](RevisionAges), and continues with them after a restart. Otherwise a member that
//! restarts more often than its retention would never compact. Only the time in which it runs counts, because a wall clock may
//! jump.
//!
//! Without a retention, history [gives way](give_way) when a member nears one of its [limits](limit).

mod give_way;
mod limit;
mod reports;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

pub use self::give_way::Discard;
use self::give_way::DiskWatch;
pub use self::limit::{Capacity, HistoryLimit, LimitedResource};
pub use self::reports::HistoryMessage;
pub(super) use self::reports::HistoryReports;
use super::Replica;
use super::io::Output;
use crate::command::Command;
use crate::knob::Knob;
use crate::overrides::{Overrides, Retention};
use crate::store::Footprint;
use crate::{Incarnation, Instant, NodeId, Revision};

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

    /// Returns the policy that keeps `retention`, if it is a fixed amount.
    fn of(retention: Retention) -> Option<Self> {
        match retention {
            Retention::WhileRoom => None,
            Retention::Milliseconds(count) => Some(Self::Periodic(Duration::from_millis(count.get()))),
            Retention::Revisions(count) => Some(Self::revisions(count.get().try_into().unwrap_or(i64::MAX))),
        }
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

/// Without a retention, the history of this period never gives way.
const RECENT: Duration = Duration::from_mins(1);
/// The number of times that the revision is sampled within [`RECENT`].
const RECENT_SAMPLES: u32 = 60;

/// The maximum interval between two ticks. A restart loses the time since the last tick.
const TICK_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A member's knowledge of how old some revisions are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionAges {
    /// The incarnation that has sampled the revisions. Another one may belong to a cluster with a different history.
    pub incarnation: Incarnation,
    /// Revisions with a lower bound for their age, oldest first.
    pub samples: Vec<(Revision, Duration)>,
}

/// The intervals that follow from an [`AutoCompaction`].
struct Schedule {
    /// The age of the oldest sample that allows a compaction.
    retention: Duration,
    /// The time between two compactions.
    pause: Duration,
    /// The time between two samples.
    sampling: Duration,
}

impl Schedule {
    fn of(mode: Option<AutoCompaction>) -> Self {
        match mode {
            None => {
                let retention = Knob::RecentHistoryMicros.or(RECENT);
                Self { retention, pause: retention / RECENT_SAMPLES, sampling: retention / RECENT_SAMPLES }
            }
            Some(AutoCompaction::Periodic(retention)) => {
                let pause = retention.min(INTERVAL_MAX);
                Self { retention, pause, sampling: (pause / SAMPLES).max(SAMPLE_INTERVAL_MIN) }
            }
            // The samples only delay the first compaction.
            Some(AutoCompaction::Revisions { interval, .. }) => {
                Self { retention: interval, pause: interval, sampling: interval }
            }
        }
    }
}

/// Decides when to compact, and at which revision.
#[derive(Clone, Debug)]
pub(super) struct Compactor {
    /// The policy in effect, which follows from the flags and `footprint`.
    mode: Option<AutoCompaction>,
    footprint: Footprint,
    /// The lowest limit that the history exceeded at the last tick, and its member.
    shortage: Option<(HistoryLimit, NodeId)>,
    disk: DiskWatch,
    /// When this member last told its leader that it has a retention.
    retention_reported: Option<Instant>,
    /// The sampled revisions and their ages at the last tick, oldest first. Only the first is older than the retention.
    samples: VecDeque<(Revision, Duration)>,
    /// Whether the saved ages have yet to be replaced. After a recovery, they may name revisions that were lost.
    has_old_ages: bool,
    last_tick: Instant,
    next_tick: Instant,
    /// The revision and the time of the last compaction that this process has proposed.
    last: Option<(Revision, Instant)>,
}

impl Compactor {
    pub(super) fn new(mode: Option<AutoCompaction>, now: Instant) -> Self {
        Self {
            mode,
            footprint: Footprint::default(),
            shortage: None,
            disk: DiskWatch::default(),
            retention_reported: None,
            samples: VecDeque::new(),
            has_old_ages: false,
            last_tick: now,
            next_tick: now,
            last: None,
        }
    }

    /// Returns the newest revision that was current one retention ago, as of the last tick.
    fn newest_expired(&self) -> Option<Revision> {
        let retention = Schedule::of(self.mode).retention;
        self.samples.front().filter(|(_, age)| *age >= retention).map(|(revision, _)| *revision)
    }

    /// Runs a tick, and returns the revision to compact at, if any. `revision` is the current revision. Always returns
    /// `None` unless this member `leads` and has a retention.
    fn tick(&mut self, now: Instant, revision: Revision, leads: bool) -> Option<Revision> {
        let Schedule { retention, pause, sampling } = Schedule::of(self.mode);
        let elapsed = now.since(core::mem::replace(&mut self.last_tick, now));
        self.samples.iter_mut().for_each(|(_, age)| *age = age.saturating_add(elapsed));
        let (newest, mut newest_age) = self.samples.back().copied().unwrap_or((revision, sampling));
        if newest_age >= sampling {
            // After a crash, the state is older than the samples until the member has applied its log again.
            self.samples.push_back((revision.max(newest), Duration::ZERO));
            newest_age = Duration::ZERO;
        }
        self.next_tick = now + (sampling - newest_age).min(TICK_INTERVAL_MAX);
        while self.samples.get(1).is_some_and(|(_, age)| *age >= retention) {
            self.samples.pop_front();
        }
        let oldest = self.newest_expired()?;
        let at = match self.mode? {
            AutoCompaction::Periodic(_) => oldest,
            AutoCompaction::Revisions { keep, .. } => Revision(revision.0.saturating_sub(keep)),
        };
        let is_new = self.last.is_none_or(|(last, since)| at != last && now.since(since) >= pause);
        (leads && is_new && at.0 > 0).then_some(at)
    }

    /// Records that a compaction at revision `at` was proposed.
    fn done(&mut self, now: Instant, at: Revision) {
        self.last = Some((at, now));
    }
}

impl Replica {
    /// Continues with the `ages` of the last [`Output::SaveAges`] before the restart, if they belong to this incarnation.
    #[must_use]
    pub fn with_ages(mut self, ages: Option<RevisionAges>) -> Self {
        if let Some(ages) = ages.filter(|ages| ages.incarnation == self.raft.identity().incarnation) {
            self.compactor.samples = ages.samples.into();
            self.compactor.has_old_ages = true;
        }
        self
    }

    /// Sets the footprint of the applied state with which the replica starts.
    #[must_use]
    pub fn with_footprint(mut self, footprint: Footprint) -> Self {
        self.footprint_changed(footprint);
        self
    }

    /// Returns the footprint of the applied state.
    #[must_use]
    pub fn footprint(&self) -> Footprint {
        self.compactor.footprint
    }

    /// Returns the quota in effect, or `None` for no limit.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        self.compactor.footprint.overrides.quota_bytes(self.config.quota_bytes)
    }

    /// Records the footprint of a new applied state.
    pub(super) fn footprint_changed(&mut self, footprint: Footprint) {
        let Overrides { retention, .. } = footprint.overrides;
        let mode = retention.map_or(self.config.auto_compaction, AutoCompaction::of);
        let compactor = &mut self.compactor;
        let before = core::mem::replace(&mut compactor.footprint, footprint);
        if before.overrides != footprint.overrides {
            // Forget the shortage, so that a compaction planned under the old settings is not proposed.
            compactor.shortage = None;
            compactor.next_tick = self.now;
        }
        if core::mem::replace(&mut compactor.mode, mode) != mode {
            compactor.last = None;
        }
    }

    /// Without a retention or a shortage, ticks run only in steps that happen anyway, so an idle member stays idle.
    pub(super) fn compactor_deadline(&self) -> Instant {
        let Compactor { mode, shortage, next_tick, .. } = &self.compactor;
        if mode.is_some() || shortage.is_some() { *next_tick } else { Instant::FAR }
    }

    /// Samples the revision and proposes a compaction, if they are due.
    pub(super) fn run_compactor(&mut self, out: &mut Vec<Output>) {
        self.report_retention(out);
        if self.now < self.compactor.next_tick {
            return;
        }
        // A new leader may not have applied the latest retention yet.
        let leads = self.has_applied_own_term();
        // The result is ignored. If the compaction fails, the store has already been compacted further.
        if let Some(revision) = self.compactor.tick(self.now, self.revision, leads)
            && self.propose_here(Command::Compact { revision }, out)
        {
            self.compactor.done(self.now, revision);
        }
        self.give_way(out);
        let had_old_ages = core::mem::take(&mut self.compactor.has_old_ages);
        if had_old_ages || self.compactor.mode.is_some() || self.waits_for_history_to_age() {
            let (incarnation, samples) = (self.raft.identity().incarnation, self.compactor.samples.clone().into());
            out.push(Output::SaveAges(RevisionAges { incarnation, samples }));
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
            while compactor.next_tick <= now {
                if let Some(at) = compactor.tick(now, revision, leads(minute)) {
                    compactor.done(now, at);
                    compactions.push((minute, at.0));
                }
            }
        }
        compactions
    }

    #[test]
    fn a_period_of_history_is_kept() {
        // The compactor samples every minute. It compacts after the first period, and then once per period.
        let ten = AutoCompaction::Periodic(10 * MINUTE);
        assert_eq!(run(ten, 35, |_| true), [(10, 100), (20, 110), (30, 120)]);
        // With a long period, it samples every 6 minutes and compacts once per hour after the first period.
        let day = AutoCompaction::Periodic(24 * 60 * MINUTE);
        let found = run(day, 24 * 60 + 130, |_| true);
        assert_eq!(found, [(1440, 100), (1500, 160), (1560, 220)]);
    }

    #[test]
    fn only_the_leader_compacts_and_a_new_one_knows_the_past() {
        let ten = AutoCompaction::Periodic(10 * MINUTE);
        assert_eq!(run(ten, 35, |minute| minute > 22), [(23, 113), (33, 123)]);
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
            if let Some(at) = compactor.tick(now, Revision(50), true) {
                compactor.done(now, at);
                found.push((tick, at.0));
            }
        }
        assert_eq!(found, [(1, 40)]);
    }
}
