//! At the end of a run leadership is transferred again and again. Each new leader continues a lease from its last
//! checkpoint, so leases that nobody renews must expire all the same.

use super::World;
use crate::plan::workload;
use crate::time::{Nanos, SECOND};
use crate::trace::Kind;

/// The longest TTL that clients ask for.
const TTL_MAX: Nanos = workload::TTL_MAX.0.unsigned_abs() * SECOND;
/// What elections and slow disks may add to all terms together.
const SLACK: Nanos = 10 * SECOND;

/// The transfers of leadership at the end of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderRotation {
    /// When to transfer leadership next; `None` if there are no leases left, or nobody checks them.
    next: Option<Nanos>,
}

impl World {
    /// What a lease gains at most by a change of leaders: the time since its last checkpoint, rounded up to a second,
    /// and an election timeout.
    fn lease_gain_max(&self) -> Nanos {
        self.setup.knobs.lease_checkpoint + SECOND + self.setup.knobs.election
    }

    /// Whether there are leases, as far as a checker follows them.
    pub(super) fn has_leases(&self) -> bool {
        self.reference.as_ref().is_some_and(|reference| reference.has_leases())
    }

    /// Begins to transfer leadership, if a checker follows the leases: each leader leads for twice as long as a lease
    /// gains by the change. Returns the time until all leases have expired.
    pub(super) fn begin_leader_rotation(&mut self, now: Nanos) -> Nanos {
        let term_span = 2 * self.lease_gain_max();
        if !self.has_leases() {
            return 0;
        }
        if term_span >= TTL_MAX || self.probe_targets().len() < 2 {
            return TTL_MAX + SLACK;
        }
        self.final_phase.leader_rotation().next = Some(now);
        2 * TTL_MAX + term_span + SLACK
    }

    /// Transfers leadership, when it is time.
    pub(super) fn rotate_leader(&mut self, now: Nanos) {
        if self.final_phase.leader_rotation().next.is_none_or(|next| now < next) {
            return;
        }
        let has_leases = self.has_leases();
        let next = now + 2 * self.lease_gain_max();
        self.final_phase.leader_rotation().next = has_leases.then_some(next);
        let voters = self.probe_targets();
        if let Some(leader) = self.leader().filter(|_| has_leases)
            && let Some(place) = voters.iter().position(|voter| *voter == leader)
            && let Some(to) = self.machines[voters[(place + 1) % voters.len()]].id
            && let Some(process) = &mut self.machines[leader].process
        {
            process.transfer(to);
            self.trace.event(now, Kind::Fault, leader, to.0, &[], || format!("transfers leadership to {to}"));
            self.schedule_turns(now, leader);
        }
    }
}
