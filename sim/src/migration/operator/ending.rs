//! The end of a run: all members run one program, serve, and have the same state. (Invariant 9)
//!
//! Exemption: a fault can cause an unplanned switch, even on the way back. With `--forbid-unplanned-switch`, the
//! cluster waits for the last etcd instead.

use super::{POLL, Progress};
use crate::actors::Actors;
use crate::devices::time::SECOND;
use crate::final_phase::FinalPhase;
use crate::migration::counts::Count;
use crate::migration::scene::Scene;
use crate::nemesis::Nemesis;
use crate::oracles::Verdict;
use crate::plan::migration::{Program, place};

impl Scene<'_> {
    pub(super) fn end_migration(&mut self) -> Progress {
        let is_switched = self.checks.switch.at.is_some();
        let is_back = self.plan.goes_back && !is_switched && !self.operator.is_stalemate;
        let members = self.members();
        if !is_back
            && let Some(&id) =
                members.iter().find(|id| self.member(**id).runs_etcd() || self.member(**id).program == Program::Etcd)
        {
            let is_left_behind = is_switched && self.member(id).program == Program::Etcd;
            self.checks.counts.add(Count::LeftBehind, u64::from(is_left_behind));
            self.replace(id, false);
            return Progress::After(self.operator.rng.below(3 * SECOND));
        }
        let is_rebuilt = self.checks.state.differing.is_none_or(|id| !members.contains(&id));
        let has_stranger = self.checks.state.members.iter().count() > members.len();
        if !self.is_settled() || has_stranger || !is_rebuilt || !(is_back || is_switched) {
            return Progress::After(POLL);
        }
        self.checks.counts.add(Count::WaysBack, u64::from(is_back));
        // A removed member may never learn of its removal.
        self.ids().filter(|id| !members.contains(id)).for_each(|id| self.env.retire(self.now(), place(id), id));
        Progress::Done
    }

    /// Takes a step of the final phase. If the run's duration is over before the operator has finished, ends the run.
    pub(crate) fn run_final_phase(
        &mut self,
        phase: &mut FinalPhase,
        nemesis: &mut Nemesis,
        actors: &mut Actors,
    ) -> Verdict {
        if !self.operator.is_done {
            self.note(|| "stops, because the duration is over".into());
            phase.cut_short();
            return Ok(());
        }
        let is_brief = self.checks.switch.at.is_none() || !self.plan.has_whole_final_phase;
        phase.step_after_migration(self.env, self.oracles, nemesis, actors, is_brief)?;
        if phase.is_over() {
            for id in self.members() {
                let Some(state) = self.member(id).process().map(|it| it.published()) else { continue };
                let (view, rows) = (state.view.clone(), state.rows.clone());
                self.checks.state.check_hash(id, phase.probe.last_read.unwrap_or(view.revision()), (&view, &rows))?;
            }
        }
        Ok(())
    }
}
