//! Checks the history, and the clients' notifications against it, during the run and at its end.

use quorate_jepsen::watch::Truth;
use quorate_jepsen::witness::Witness;

use super::World;
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::oracles::class::Tolerance;
use crate::oracles::panics::catch_panic;
use crate::oracles::{Class, Verdict, Violation};

impl World {
    /// Checks and prunes the history, if it has grown enough since the last check.
    pub(super) fn check_history_so_far(&mut self, now: Nanos) -> Verdict {
        // The history has had its last check, and lacks the writes that follow the final phase.
        if self.final_phase.is_over() {
            return Ok(());
        }
        // A member that is rolled back to an old image returns to a state that no disk has now.
        if !self.oracles.checked.is_due(&self.oracles.history.recorded) || self.final_phase.old_images.are_taken() {
            return Ok(());
        }
        let is_pruned = match self.check_what_clients_saw()? {
            Some(witness) => {
                self.oracles.prune_history(&mut self.env, now, witness, self.actors.oldest_awaited_revision())
            }
            // Later events may make the history decidable.
            None => false,
        };
        let (history, totals) = (&self.oracles.history.recorded, &mut self.env.totals);
        totals.retained_operations_max = totals.retained_operations_max.max(history.operations().count() as u64);
        self.oracles.checked.schedule_next(history.events().len(), is_pruned);
        Ok(())
    }

    /// Completes the totals, and runs the checks that need the end of the history.
    pub(crate) fn check_whole_run(&mut self) -> Verdict {
        self.oracles.collect_totals(&mut self.env);
        let Some(witness) = self.check_what_clients_saw()? else {
            self.env.totals.undecided += 1;
            return Ok(());
        };
        let truth = self.truth(&witness);
        self.actors.check_complete(&mut self.env, &mut self.oracles, truth, self.final_phase.probe.last_read)
    }

    /// Returns the violation that the run reports after it has ended with `verdict`, and its time. It also completes
    /// the totals, and shows the members by their names.
    pub(crate) fn conclude(&mut self, mut verdict: Verdict) -> Option<(Violation, Nanos)> {
        let may_hide_contradiction = |violation: &Violation| match self.oracles.suspicions.tolerance {
            Tolerance::None => false,
            Tolerance::Suspicions => violation.class() == Class::Suspicion,
            Tolerance::Internals => true,
        };
        // The run has stopped early, but what its clients have seen so far must still be possible.
        if verdict.as_ref().is_err_and(may_hide_contradiction) && !self.final_phase.is_over() {
            verdict = catch_panic(|| self.check_what_clients_saw().map(drop)).and(verdict);
        }
        // The step that found the violation has not recorded its states. If it panicked, they may be unreadable.
        _ = catch_panic(|| {
            self.env.note_states(self.env.events.now());
            Ok(())
        });
        let at = self.contradicted_at.unwrap_or(self.now());
        // Drills may have followed the final phase, or the run may have stopped before it.
        self.oracles.collect_totals(&mut self.env);
        let Env { roster, trace, recorder, .. } = &mut self.env;
        trace.rename_members(roster);
        recorder.timeline.iter_mut().for_each(|timeline| timeline.rename_members(roster));
        let (violation, at) = self.oracles.suspicions.conclude(verdict, at)?;
        Some((violation.redescribed(|text| roster.rename(text)), at))
    }

    /// Checks the history and the notifications so far. Returns the history's witness, if the checker has found one.
    fn check_what_clients_saw(&mut self) -> Result<Option<Witness>, Violation> {
        let Some(witness) = self.check_history()? else { return Ok(None) };
        self.check_notifications(self.truth(&witness))?;
        Ok(Some(witness))
    }

    /// Returns an order of operations that explains the history so far, or `None` if the checker reached its limits.
    fn check_history(&mut self) -> Result<Option<Witness>, Violation> {
        self.oracles.checked.check_history(&self.oracles.history).map_err(|(violation, at)| {
            self.contradicted_at = at;
            violation
        })
    }

    fn truth<'a>(&self, witness: &'a Witness) -> Truth<'a> {
        Truth { kv: &witness.kv, compacted: self.oracles.history.compacted_revision }
    }

    /// Compares the notifications and the lease keys that clients have received with the history.
    fn check_notifications(&mut self, truth: Truth<'_>) -> Verdict {
        self.actors.check_notifications(&mut self.env, &mut self.oracles, truth)?;
        self.env.totals.leases_asked += self.oracles.leases.check_attached_keys(truth.kv)?;
        Ok(())
    }
}
