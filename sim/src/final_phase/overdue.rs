//! What the final phase does when a step misses its deadline, and when it concludes that a cluster never recovers.

use std::mem::discriminant;

use super::{FinalPhase, Phase, note_healing};
use crate::actors::Actors;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::nemesis::faults::heal_all;
use crate::oracles::{Class, Oracle, Oracles, Verdict, Violation};

/// A cluster without faults and load has never recovered if it has missed the deadline of a step by this much.
const OVERDUE_TIME_MAX: Nanos = 300 * SECOND;
/// The time that any step may take. Most steps have tighter deadlines, but those move, for example while a member
/// catches up.
const STEP_TIME_MAX: Nanos = 1_800 * SECOND;

impl FinalPhase {
    /// Lets the run continue after `violation` in the current step, if that is a suspicion.
    pub(super) fn continue_after(
        &mut self,
        violation: Violation,
        env: &mut Env,
        oracles: &mut Oracles,
        actors: &mut Actors,
        now: Nanos,
    ) -> Verdict {
        oracles.suspicions.raise(violation.clone())?;
        match self.phase {
            // The recovery's only deadline is that of an awaited restore, and a cluster that awaits one serves no load.
            phase if phase.is_calm() || matches!(phase, Phase::Recovering { .. }) => {
                if now > *self.overdue_since.get_or_insert(now) + OVERDUE_TIME_MAX && !is_catching_up(oracles, now) {
                    let late = OVERDUE_TIME_MAX / SECOND;
                    let describe =
                        |text: &str| format!("the cluster has not recovered {late} s after a deadline: {text}");
                    return Err(violation.redescribed(describe).with_class(Class::Contradiction));
                }
            }
            Phase::Quiet | Phase::MajorityHealed { .. } => {
                note_healing(env, now, "the stragglers");
                heal_all(env, now);
                self.begin_recovery(env, actors, now);
            }
            Phase::Retrying => self.begin_recovery(env, actors, now),
            Phase::Outage { .. } => self.outage.abandon(env, oracles, &mut self.probe, now),
            Phase::Drills => self.drills.abandon(env),
            Phase::Resting => self.cut_power(env, oracles, now),
            Phase::Idle => {
                heal_all(env, now);
                self.probe.deadline = oracles.deadline(env, now);
                self.probe.targets = oracles.probe_targets(env);
                self.phase = Phase::Probing { after_power_cut: true, step: 0 };
            }
            _ => return Err(violation),
        }
        Ok(())
    }

    /// Fails a step that does not end, so that every run ends and names its seed.
    pub(super) fn check_bound(&mut self, oracles: &Oracles, now: Nanos, before: Phase) -> Verdict {
        if discriminant(&before) != discriminant(&self.phase) {
            self.began = now;
        }
        if now <= self.began + STEP_TIME_MAX {
            return Ok(());
        }
        let seconds = STEP_TIME_MAX / SECOND;
        let text = format!("the run does not end: its final phase has been at {:?} for {seconds} s", self.phase);
        let is_stuck = self.phase.is_calm() && !is_catching_up(oracles, now);
        Err(if is_stuck { Oracle::Liveness.violation(text) } else { Oracle::Liveness.suspicion(text) })
    }
}

/// Whether a member has lately worked off a part of a backlog, so that the cluster may be only slow.
fn is_catching_up(oracles: &Oracles, now: Nanos) -> bool {
    now <= oracles.catch_ups.latest_step() + OVERDUE_TIME_MAX
}
