//! The final phase of a run whose members do not sync. It ends the faults, and reads all keys once.
//!
//! There is no final power cut, so the run loses a write only if a fault of its schedule does that.

use super::{FinalPhase, Phase, note_end_of_faults};
use crate::actors::Actors;
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::nemesis::faults::heal_all;
use crate::oracles::{Oracles, Verdict};

/// The step of the probes that reads.
const READ: usize = 1;

impl FinalPhase {
    /// Replaces [`FinalPhase::advance`] in such a run.
    pub(super) fn advance_without_fsync(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        actors: &Actors,
        now: Nanos,
    ) -> Verdict {
        match self.phase {
            Phase::Before => {
                note_end_of_faults(env, now);
                heal_all(env, now);
                self.phase = Phase::Draining;
            }
            Phase::Draining if actors.are_idle() => self.phase = Phase::Probing { after_power_cut: false, step: READ },
            Phase::Probing { step: READ, .. } => {
                let serves = |member: &usize| {
                    env.machines[*member].process.as_ref().is_some_and(|process| process.gate().is_healthy())
                };
                if let Some(leader) = env.leader().filter(serves).filter(|_| !self.probe.is_probing()) {
                    self.probe.send_step(env, oracles, now, leader, READ);
                }
                if self.probe.is_late(now) {
                    return Err(oracles.no_progress(env, env.leader(), "healing"));
                }
            }
            Phase::Probing { .. } => self.phase = Phase::Over,
            _ => {}
        }
        Ok(())
    }
}
