//! The one definition of "healthy" for the oracles that require progress.
//!
//! Each fault records whom it disturbs, and until when. Its effects can last longer, such as a sync that began during a
//! slowdown, so the queries also look at the devices.

use quorate_core::NodeId;

use super::Env;
use crate::devices::network::LinkSelector;
use crate::devices::time::{MILLI, Nanos};

/// A member is not well while its log or its applier stays busy for longer than this.
const BUSY_TIME_MAX: Nanos = 200 * MILLI;

/// The end of a disturbance that lasts until the cluster is healed.
pub(crate) const UNTIL_HEALED: Nanos = Nanos::MAX;

/// What a fault disturbs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Disturbed {
    /// No member is slowed down or cut off, but the leader or its decisions may change.
    Leadership,
    Member(usize),
    Links(LinkSelector),
    /// The links between the machines in this bit mask and the others.
    Crossing(u64),
}

/// The end of the latest disturbance of each machine and each link.
#[derive(Debug)]
pub(crate) struct Disturbances {
    /// Indexed by the sender and the receiver of a link. The diagonal is for the machines themselves.
    until: Vec<Vec<Nanos>>,
    /// When the latest fault began.
    latest_fault: Nanos,
}

impl Disturbances {
    pub(super) fn new(machines: usize) -> Self {
        Self { until: vec![vec![0; machines]; machines], latest_fault: 0 }
    }

    /// Records a fault that begins now.
    pub(crate) fn record(&mut self, now: Nanos, disturbed: Disturbed, until: Nanos) {
        self.latest_fault = now;
        for (from, row) in self.until.iter_mut().enumerate() {
            for (to, end) in row.iter_mut().enumerate() {
                let is_hit = match disturbed {
                    Disturbed::Leadership => false,
                    Disturbed::Member(member) => from == member && to == member,
                    Disturbed::Links(links) => from != to && links.contains(from, to),
                    Disturbed::Crossing(side) => side >> from & 1 != side >> to & 1,
                };
                if is_hit {
                    *end = until.max(*end);
                }
            }
        }
    }

    /// Records that an earlier fault keeps `member` disturbed until this time.
    pub(crate) fn prolong(&mut self, member: usize, until: Nanos) {
        self.until[member][member] = until.max(self.until[member][member]);
    }

    /// Ends all disturbances.
    pub(crate) fn heal(&mut self, now: Nanos) {
        self.until.iter_mut().flatten().for_each(|end| *end = now.min(*end));
    }

    /// Whether a fault has begun at or after this time.
    pub(crate) fn has_fault_since(&self, since: Nanos) -> bool {
        self.latest_fault >= since
    }

    /// Returns the end of the latest disturbance of these machines and of the links between them.
    pub(crate) fn end_among(&self, machines: &[usize]) -> Nanos {
        machines.iter().flat_map(|from| machines.iter().map(|to| self.until[*from][*to])).max().unwrap_or(0)
    }
}

impl Env {
    /// Whether the member's process has run at full speed since the time `since`.
    pub(crate) fn is_well(&self, since: Nanos, member: usize) -> bool {
        let machine = &self.machines[member];
        let Some(process) = &machine.process else { return false };
        let next_apply = machine.next_apply.filter(|_| process.can_apply() && !process.only_compacts());
        since >= self.disturbances.end_among(&[member])
            && !machine.paused
            && machine.connections.stop.is_none()
            && machine.next_sync.max(next_apply) < Some(self.events.now() + BUSY_TIME_MAX)
    }

    /// Whether both links between two machines have been good since the time `since`.
    pub(crate) fn are_linked(&self, since: Nanos, one: usize, other: usize) -> bool {
        let is_good = |from: usize, to: usize| {
            since >= self.disturbances.until[from][to] && self.network.is_good(self.events.now(), from, to)
        };
        one == other || (is_good(one, other) && is_good(other, one))
    }

    /// Whether the member on `machine` has good links with `peer`, and has replaced the connections that a fault has stalled.
    pub(crate) fn is_connected(&self, now: Nanos, machine: usize, peer: NodeId) -> bool {
        self.machine_of(peer).is_some_and(|other| self.are_linked(now, machine, other))
            && self.transports.link(machine, peer).is_none_or(|link| !link.streams().is_stalled)
    }

    /// Whether the process on `from` has its own connection to the machine `to`, or needs none.
    pub(crate) fn has_dialled(&self, from: usize, to: usize) -> bool {
        let link = self.machines[to].id.and_then(|peer| self.transports.link(from, peer));
        link.is_none_or(|link| link.streams().has_dialled)
    }

    /// Whether there is a leader, and all members have been well and linked since the time `since`.
    pub(crate) fn is_undisturbed(&self, since: Nanos) -> bool {
        let members = self.members();
        let is_calm =
            |one: &usize| self.is_well(since, *one) && members.iter().all(|other| self.are_linked(since, *one, *other));
        self.leader().is_some() && members.iter().all(is_calm)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_disturbs_neither_side_and_healing_ends_it() {
        let mut record = Disturbances::new(5);
        record.record(10, Disturbed::Crossing(0b00111), 50);
        record.record(20, Disturbed::Member(4), UNTIL_HEALED);
        let ends = |it: &Disturbances| [&[0, 1, 2][..], &[2, 3], &[3, 4]].map(|group| it.end_among(group));
        assert_eq!(ends(&record), [0, 50, UNTIL_HEALED]);
        record.heal(30);
        assert_eq!(ends(&record), [0, 30, 30]);
    }
}
