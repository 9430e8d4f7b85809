//! The record of recent handovers, and the back-off that follows from it.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::replica::bottleneck::period;
use crate::{Instant, NodeId, Term};

/// The purpose that a series of attempts shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    /// This member tries to end its leadership of this term. Each attempt blocks writes for up to an election timeout.
    Leave(Term),
    /// Choked leaders look for a voter with faster links.
    FindFasterLink,
    /// Leaders hand over to this member for its priority.
    Prefer(NodeId),
}

impl Goal {
    /// Returns the pause that each attempt doubles, and its limit.
    fn pauses(self, election_timeout: Duration) -> (Duration, Duration) {
        match self {
            Self::Leave(_) => (election_timeout, election_timeout.saturating_mul(16)),
            Self::FindFasterLink => (period(election_timeout) * 150, period(election_timeout) * 4_800),
            Self::Prefer(_) => (Duration::from_secs(20), Duration::from_secs(3_600)),
        }
    }
}

/// Attempts that have not turned out well yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Series {
    pub(super) count: u32,
    pub(super) last: Instant,
}

#[derive(Clone, Debug)]
pub(super) struct Attempts {
    election_timeout: Duration,
    series: BTreeMap<Goal, Series>,
    /// When this member last tried to leave to each voter. It outlasts a term, because two faulty members could otherwise
    /// hand over to each other forever.
    targets: BTreeMap<NodeId, Instant>,
}

impl Attempts {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self { election_timeout, series: BTreeMap::new(), targets: BTreeMap::new() }
    }

    pub(super) fn series(&self, goal: Goal) -> Option<Series> {
        self.series.get(&goal).copied()
    }

    pub(super) fn count(&self, goal: Goal) -> u32 {
        self.series(goal).map_or(0, |series| series.count)
    }

    /// Returns the pause before the next attempt.
    pub(super) fn pause(&self, goal: Goal) -> Duration {
        let (base, limit) = goal.pauses(self.election_timeout);
        base.saturating_mul(2_u32.saturating_pow(self.count(goal))).min(limit)
    }

    /// Returns the rest of the pause after the last attempt.
    pub(super) fn remaining_pause(&self, goal: Goal, now: Instant) -> Duration {
        self.series(goal).map_or(Duration::ZERO, |series| self.pause(goal).saturating_sub(now.since(series.last)))
    }

    pub(super) fn last_tried(&self, target: NodeId) -> Option<Instant> {
        self.targets.get(&target).copied()
    }

    pub(super) fn record(&mut self, goal: Goal, count: u32, now: Instant) {
        self.series.insert(goal, Series { count, last: now });
    }

    /// Records that this member tries to leave to `target`.
    pub(super) fn record_leaving(&mut self, term: Term, target: NodeId, now: Instant) {
        self.record(Goal::Leave(term), self.count(Goal::Leave(term)).saturating_add(1), now);
        self.targets.insert(target, now);
    }

    pub(super) fn forgive(&mut self, goal: Goal) {
        self.series.remove(&goal);
    }

    /// Forgets each series after twice its longest pause.
    pub(super) fn expire(&mut self, now: Instant) {
        self.series.retain(|goal, series| now < series.last + goal.pauses(self.election_timeout).1.saturating_mul(2));
        if !self.series.keys().any(|goal| matches!(goal, Goal::Leave(_))) {
            self.targets.clear();
        }
    }
}
