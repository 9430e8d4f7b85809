//! Observes whether members are working off a backlog.
//!
//! The time of a recovery depends on the load, the limits and the latencies that a seed draws. Oracles therefore do not compute
//! it. Their time limits count from the latest step of a catch-up.

use std::ops::Range;

use quorate_core::LogIndex;

use crate::devices::time::{MILLI, Nanos};

/// An entry becomes part of a backlog one or two of these periods after the leader has appended it.
const PERIOD: Nanos = 250 * MILLI;

/// Only this many snapshots of a member count after the latest fault, so that endless transfers are not progress. The fault may
/// have outdated the first, the second may rebuild the member, and a new leader may interrupt the third. The fourth must succeed.
/// A snapshot that follows an [outrun](CatchUps::is_outrun) one is not among them, even if the leader replaces it before its first row.
const SNAPSHOTS_MAX: u32 = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// When the member last stored or applied a part of its backlog.
    stepped_at: Nanos,
    /// The number of snapshots that have begun since the latest fault.
    snapshots: u32,
    snapshot_began: Nanos,
    /// Whether the member has stored rows of the latest snapshot.
    has_rows: bool,
    /// The leader's last index when the latest snapshot began.
    leaders_last: Option<LogIndex>,
    /// When the member last began a snapshot because the clients had outrun the previous one.
    outrun_at: Option<Nanos>,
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

    /// Records that `member` has stored chunk number `sequence` of a snapshot. `leaders_log` is the range from the start of the
    /// leader's log to its last index.
    pub(crate) fn observe_chunk(
        &mut self,
        now: Nanos,
        member: usize,
        sequence: u64,
        leaders_log: Option<Range<LogIndex>>,
        has_fault_since: impl Fn(Nanos) -> bool,
    ) {
        let member = &mut self.members[member];
        if sequence == 0 {
            if has_fault_since(member.snapshot_began) {
                member.snapshots = 1;
            } else if leaders_log.as_ref().zip(member.leaders_last).is_some_and(|(log, last)| log.start > last) {
                member.outrun_at = Some(now);
            } else if member.has_rows || member.outrun_at != Some(member.snapshot_began) {
                member.snapshots += 1;
            }
            (member.snapshot_began, member.leaders_last) = (now, leaders_log.map(|log| log.end));
        }
        member.has_rows = sequence > 0;
        if member.snapshots <= SNAPSHOTS_MAX {
            member.stepped_at = now;
        }
    }

    /// Returns whether, since this time, the clients have written more during a snapshot for `member` than its leader has kept.
    /// The member may then not catch up until they write less. The snapshot drill checks that leaders keep enough.
    pub(crate) fn is_outrun(&self, member: usize, since: Nanos) -> bool {
        self.members[member].outrun_at >= Some(since)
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
        (1..10).for_each(|now| catch_ups.observe_chunk(now, 0, 0, Some(LogIndex(5)..LogIndex(5)), |_| false));
        assert_eq!(catch_ups.latest_step(), 4);
        catch_ups.observe_chunk(10, 0, 0, None, |_| true);
        assert_eq!((catch_ups.latest_step(), catch_ups.is_outrun(0, 0)), (10, false));
    }

    #[test]
    fn snapshots_that_the_clients_outrun_are_steps_until_the_writes_end() {
        let mut catch_ups = CatchUps::new(1);
        for now in 1..20 {
            let start = 100 * now.min(10);
            for sequence in [0, 1] {
                catch_ups.observe_chunk(now, 0, sequence, Some(LogIndex(start)..LogIndex(start + 5)), |_| false);
            }
        }
        assert_eq!(catch_ups.latest_step(), 13);
        assert_eq!([10, 11].map(|since| catch_ups.is_outrun(0, since)), [true, false]);
    }

    #[test]
    fn an_outrun_snapshot_may_be_replaced_once_before_its_first_row() {
        let mut catch_ups = CatchUps::new(1);
        let log = |round: u64| Some(LogIndex(100 * round)..LogIndex(100 * round + 5));
        for round in 1..10 {
            catch_ups.observe_chunk(10 * round, 0, 0, log(round), |_| false);
            catch_ups.observe_chunk(10 * round + 1, 0, 0, log(round), |_| false);
            catch_ups.observe_chunk(10 * round + 2, 0, 1, log(round), |_| false);
        }
        assert_eq!(catch_ups.latest_step(), 92);
        (100..110).for_each(|now| catch_ups.observe_chunk(now, 0, 0, log(10), |_| false));
        assert_eq!(catch_ups.latest_step(), 103);
    }
}
