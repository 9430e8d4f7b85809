//! Notes the [situations](super::situations) that last for a while, by looking at the members at each tick.

use quorate_core::request::AlarmKind;

use super::Env;
use super::situations::Situation;

impl Env {
    pub(crate) fn note_conditions(&mut self) {
        let leaders_priority = self.leader().map(|leader| self.machines[leader].priority);
        let has_quota = self.setup.policies.quota_bytes.is_some();
        for machine in &self.machines {
            let Some(process) = &machine.process else { continue };
            let space = process.replica().space_status();
            for (condition, situation) in [
                (self.measures_indexes && process.has_tight_memory(), Situation::TightMemory),
                (space.lacks_memory, Situation::MemoryShortage),
                (has_quota && process.published().view.is_alarmed(AlarmKind::NoSpace), Situation::QuotaAlarm),
                (space.is_short, Situation::DiskShortage),
                (process.has_waited_for_budget(), Situation::BudgetWait),
                (leaders_priority.is_some_and(|priority| priority < machine.priority), Situation::Volunteering),
                (self.serves_v2 && process.published().view.v2().bytes() > 0, Situation::V2Write),
            ] {
                self.situations.note_if(condition, situation);
            }
        }
        self.note_old_learners();
        self.situations.note_if(self.network.has_queued_on_uplink, Situation::ThinUplink);
    }
}
