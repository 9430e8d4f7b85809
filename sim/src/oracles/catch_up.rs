//! Observes whether members are working off a backlog.
//!
//! The time of a recovery depends on the load, the limits and the latencies that a seed draws. Oracles therefore do not compute
//! it. Their time limits count from the latest step of a catch-up.

use std::ops::Range;

use quorate_core::LogIndex;

use crate::devices::time::{MILLI, Nanos};

/// An entry becomes part of a backlog one or two of these periods after the leader has appended it.
const PERIOD: Nanos = 250 * MILLI;

/// Only this many snapshots of a member count after the faults and the load, so that endless transfers are not progress. A fault
/// may have outdated the first, the second may rebuild the member, and a new leader may interrupt the third. The fourth must succeed.
/// `repeated_snapshots.rs` counts the snapshots under load.
const SNAPSHOTS_MAX: u32 = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// When the member last stored or applied a part of its backlog.
    stepped_at: Nanos,
    /// The number of snapshots that have begun since the faults and the load have ended.
    snapshots: u32,
    snapshot_began: Nanos,
    /// When the member last read past events for its watchers while it was in touch with the leader.
    read_events_at: Nanos,
}

/// The catch-ups of all machines.
#[derive(Debug)]
pub(crate) struct CatchUps {
    members: Vec<Member>,
    period_began: Nanos,
    /// The leader's last index when the current period began.
    recent: LogIndex,
    /// The leader's last index when the previous period began.
    backlog_end: LogIndex,
}

impl CatchUps {
    pub(crate) fn new(machines: usize) -> Self {
        Self {
            members: vec![Member::default(); machines],
            period_began: 0,
            recent: LogIndex(0),
            backlog_end: LogIndex(0),
        }
    }

    /// Records that the durable log or the applied state of `member` has `moved` between two indexes. `leaders_last` returns
    /// the last index of the leader, if there is one.
    pub(crate) fn observe_entries(
        &mut self,
        now: Nanos,
        member: usize,
        moved: Range<LogIndex>,
        leaders_last: impl FnOnce() -> Option<LogIndex>,
    ) {
        if now >= self.period_began + PERIOD {
            self.period_began = now;
            self.backlog_end = self.recent;
            self.recent = leaders_last().unwrap_or(self.recent);
        }
        if moved.start < moved.end.min(self.backlog_end) {
            self.members[member].stepped_at = now;
        }
    }

    /// Records that `member` has stored chunk number `sequence` of a snapshot. `is_disturbed_since` returns whether there have been
    /// faults or load since a time.
    pub(crate) fn observe_chunk(
        &mut self,
        now: Nanos,
        member: usize,
        sequence: u64,
        is_disturbed_since: impl Fn(Nanos) -> bool,
    ) {
        let member = &mut self.members[member];
        if sequence == 0 {
            member.snapshots = if is_disturbed_since(member.snapshot_began) { 1 } else { member.snapshots + 1 };
            member.snapshot_began = now;
        }
        if member.snapshots <= SNAPSHOTS_MAX {
            member.stepped_at = now;
        }
    }

    /// Records that `member`, which is in touch with the leader, has read past events for watchers that are behind.
    pub(crate) fn observe_past_events(&mut self, now: Nanos, member: usize) {
        self.members[member].read_events_at = now;
    }

    /// Returns the time of the latest step of the watchers on `member`. They take turns, so each may wait for many steps.
    pub(crate) fn latest_step_of_watchers(&self, member: usize) -> Nanos {
        self.members[member].read_events_at
    }

    /// Returns the time of the latest step on any of these machines.
    pub(crate) fn latest_step_of(&self, machines: &[usize]) -> Nanos {
        machines.iter().map(|machine| self.members[*machine].stepped_at).max().unwrap_or(0)
    }

    /// Returns the time of the latest step on any machine.
    pub(crate) fn latest_step(&self) -> Nanos {
        self.members.iter().map(|member| member.stepped_at).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_writes_are_no_step_but_old_entries_are() {
        let mut catch_ups = CatchUps::new(2);
        (0..10).for_each(|n| {
            catch_ups.observe_entries(n * PERIOD, 0, LogIndex(n)..LogIndex(n + 1), || Some(LogIndex(n + 1)))
        });
        catch_ups.observe_entries(10 * PERIOD, 1, LogIndex(2)..LogIndex(2), || None);
        assert_eq!(catch_ups.latest_step(), 0);
        catch_ups.observe_entries(11 * PERIOD, 1, LogIndex(2)..LogIndex(3), || None);
        assert_eq!((catch_ups.latest_step_of(&[0]), catch_ups.latest_step()), (0, 11 * PERIOD));
    }

    #[test]
    fn endless_snapshots_are_no_step_until_the_next_fault() {
        let mut catch_ups = CatchUps::new(1);
        (1..10).for_each(|now| catch_ups.observe_chunk(now, 0, 0, |_| false));
        assert_eq!(catch_ups.latest_step(), 4);
        catch_ups.observe_chunk(10, 0, 0, |_| true);
        assert_eq!(catch_ups.latest_step(), 10);
    }
}
