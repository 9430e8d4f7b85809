//! Transfers leadership repeatedly at the end of a run. Each new leader continues a lease from its last checkpoint, so
//! leases that no client renews must still expire.

use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::oracles::Oracles;
use crate::plan::workload;

/// The longest TTL that clients ask for.
const TTL_MAX: Nanos = workload::TTL_MAX.0.unsigned_abs() * SECOND;

/// The total time that elections and slow disks may add to all terms.
const SLACK: Nanos = 10 * SECOND;

/// The transfers of leadership at the end of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderRotation {
    /// When to transfer leadership next; `None` if there are no leases left, or the run has no reference model.
    next: Option<Nanos>,
}

impl LeaderRotation {
    /// Starts the transfers if the reference model has leases. Each leader leads for twice as long as a lease gains
    /// from the change. Returns the time until all leases have expired.
    pub(crate) fn begin(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos) -> Nanos {
        let term_span = 2 * lease_gain_max(env);
        if !has_leases(oracles) {
            return 0;
        }
        // A member with a priority would take the leadership back, and so extend the leases more often.
        env.clear_priorities(now);
        if term_span >= TTL_MAX || oracles.probe_targets(env).len() < 2 {
            return TTL_MAX + SLACK;
        }
        self.next = Some(now);
        2 * TTL_MAX + term_span + SLACK
    }

    /// Transfers leadership to the next voter, if a transfer is due.
    pub(crate) fn step(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos) {
        if self.next.is_none_or(|next| now < next) {
            return;
        }
        let has_leases = has_leases(oracles);
        let next = now + 2 * lease_gain_max(env);
        self.next = has_leases.then_some(next);
        let voters = oracles.probe_targets(env);
        if let Some(leader) = env.leader().filter(|_| has_leases)
            && let Some(place) = voters.iter().position(|voter| *voter == leader)
            && let Some(to) = env.machines[voters[(place + 1) % voters.len()]].id
            && let Some(process) = &mut env.machines[leader].process
        {
            process.transfer(to);
            env.trace.event(now, Kind::Fault, leader, to.0, &[], || format!("transfers leadership to {to:?}"));
            env.schedule_turns(now, leader);
        }
    }
}

/// Returns the most time that a lease gains from a leader change: the time since its last checkpoint, rounded up to
/// a second, plus an election timeout.
fn lease_gain_max(env: &Env) -> Nanos {
    env.setup.knobs.lease_checkpoint + SECOND + env.setup.knobs.election
}

/// Whether the run has a reference model, and that model has leases.
pub(crate) fn has_leases(oracles: &Oracles) -> bool {
    oracles.reference.as_ref().is_some_and(|reference| reference.has_leases())
}
