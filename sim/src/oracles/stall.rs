//! `stall`: a member whose disk hangs turns its clients away if, and only if, the other voters have a healthy quorum.
//!
//! The oracle looks at the devices, and not at the members' own measurements. The final phase requires that the member
//! returns once its disk works again.

use std::collections::BTreeMap;

use quorate_core::LogIndex;
use quorate_core::entry::RecoveryState;
use quorate_core::replica::stall::LEVEL;
use quorate_member::lifecycle::Phase;

use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::member::Process;

/// Work hangs if it is not due within this time, which no run lasts.
const HANG_MIN: Nanos = 1_000 * SECOND;

/// What the other voters offer to the clients of a member that hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Others {
    Healthy,
    /// Too many of them hang or are down.
    Lost,
    /// The member may decide either way.
    Uncertain,
}

/// The members that have served in their current process.
#[derive(Debug, Default)]
pub(crate) struct Stalls(BTreeMap<usize, Member>);

#[derive(Debug)]
struct Member {
    /// The end of the sync in progress, and when it last changed or there was none.
    sync: (Option<Nanos>, Nanos),
    /// The applied index, and when it last changed or there was nothing to apply.
    applied: (LogIndex, Nanos),
    /// The longest time for which the log or the applier has made no progress.
    longest_wait: Nanos,
    is_away: bool,
    /// While the member hangs: the state of the others, and since when.
    others: Option<(Others, Nanos)>,
}

/// Returns the time in which a member must react to its disk and to the others. The manual gives 10 s for the default
/// election timeout.
pub(crate) fn reaction_time(env: &Env) -> Nanos {
    10 * env.setup.knobs.election.max(SECOND)
}

impl Member {
    fn new(now: Nanos) -> Self {
        Self { sync: (None, now), applied: (LogIndex(0), now), longest_wait: 0, is_away: false, others: None }
    }

    fn observe_progress(&mut self, now: Nanos, next_sync: Option<Nanos>, process: &Process) {
        self.longest_wait = self.longest_wait.max(now - self.sync.1.min(self.applied.1));
        if next_sync.is_none() || next_sync != self.sync.0 {
            self.sync = (next_sync, now);
        }
        let applied = process.replica().applied_index();
        if applied >= process.replica().raft().status().commit || applied != self.applied.0 {
            self.applied = (applied, now);
        }
    }

    /// Returns why the member, which has just begun to turn its clients away, should not have.
    fn objection_to_leaving(&self, env: &Env, now: Nanos) -> Option<&'static str> {
        // A member waits for half of the reaction time, by a clock that may be fast.
        let wait_min = reaction_time(env) / 10 * 3;
        if self.longest_wait < wait_min {
            return Some("leaves after a short delay");
        }
        let are_lost = self.others.is_some_and(|(others, since)| others == Others::Lost && now >= since + wait_min);
        are_lost.then_some("leaves although the others have no healthy quorum")
    }
}

impl Stalls {
    pub(crate) fn observe_start(&mut self, member: usize) {
        self.0.remove(&member);
    }

    /// Checks `member` after a turn of its driver.
    pub(crate) fn check_turn(&mut self, env: &Env, now: Nanos, member: usize, process: &Process) -> Verdict {
        let (gate, replica) = (process.gate(), process.replica());
        let is_stopping = env.machines[member].connections.stop.is_some();
        // A member that is out of service for another reason must catch up before it serves again.
        if replica.is_aside() || replica.is_diverged() || replica.is_removed() || is_stopping {
            self.0.remove(&member);
            return Ok(());
        }
        if gate.phase() == Phase::Serving {
            self.0.entry(member).or_insert_with(|| Member::new(now));
        }
        let Some(known) = self.0.get_mut(&member) else { return Ok(()) };
        let report =
            |broken: &str| Err(Oracle::Stall.suspicion(format!("{} {broken}: {:?}", Name(member), replica.stall())));
        known.observe_progress(now, env.machines[member].next_sync, process);
        let was_away = std::mem::replace(&mut known.is_away, gate.turns_clients_away());
        if known.is_away
            && !was_away
            && let Some(objection) = known.objection_to_leaving(env, now)
        {
            return report(objection);
        }
        if !hangs(env, now, member) {
            known.others = None;
            return Ok(());
        }
        let others = assess_others(env, now, member, process);
        known.others.take_if(|(earlier, _)| *earlier != others);
        let (_, since) = *known.others.get_or_insert((others, now));
        match others {
            _ if now < since + reaction_time(env) => Ok(()),
            Others::Healthy if !known.is_away => report("hangs, and keeps its clients beside a healthy quorum"),
            Others::Lost if gate.phase() != Phase::Serving => {
                report("stays away although the others have no healthy quorum")
            }
            _ => Ok(()),
        }
    }
}

/// Whether a sync of `member` hangs, or its applier with committed entries.
fn hangs(env: &Env, now: Nanos, member: usize) -> bool {
    let machine = &env.machines[member];
    let applier_hangs = machine.process.as_ref().is_some_and(|process| {
        process.long_turn.is_some_and(|turn| turn.until > now + HANG_MIN)
            && process.replica().applied_index() < process.replica().raft().status().commit
    });
    applier_hangs || machine.next_sync > Some(now + HANG_MIN)
}

fn assess_others(env: &Env, now: Nanos, member: usize, process: &Process) -> Others {
    let config = &process.replica().status().config;
    let voters = config.voters.keys().filter_map(|id| env.machine_of(*id));
    let others = Vec::from_iter(voters.filter(|voter| *voter != member));
    let running = |voter: usize| env.machines[voter].process.as_ref().map(Process::replica);
    let is_healthy = |voter: &usize| {
        env.is_well(now, *voter)
            && running(*voter).is_some_and(|it| {
                let status = it.status();
                status.leader.is_some()
                    && status.recovery_state == RecoveryState::Normal
                    && !it.is_aside()
                    && !it.is_diverged()
            })
    };
    let healthy = Vec::from_iter(others.iter().copied().filter(is_healthy));
    let is_linked = |one: &usize| healthy.iter().chain([&member]).all(|other| env.are_linked(now, *one, *other));
    let may_work = |voter: &&usize| running(**voter).is_some() && !hangs(env, now, **voter);
    let majority = config.voters.len() / 2 + 1;
    if !config.outgoing.is_empty() {
        Others::Uncertain
    } else if others.iter().filter(may_work).count() < majority {
        Others::Lost
    } else if healthy.len() >= majority
        && healthy.iter().all(is_linked)
        && process.published().view.feature_level() >= LEVEL
    {
        Others::Healthy
    } else {
        Others::Uncertain
    }
}
