//! Injects the faults of the schedule, and records which of them have happened.

use super::World;
use crate::actors::failover_clients::Counts;
use crate::devices::time::Nanos;
use crate::oracles::figures::Figures;
use crate::oracles::{Verdict, Violation};
use crate::plan::schedule::Fault;

impl World {
    /// Injects fault `number` of the schedule.
    pub(super) fn run_scheduled_fault(&mut self, now: Nanos, number: usize) -> Verdict {
        self.happened[number] = self.inject(now, number, self.env.setup.schedule[number].fault)?;
        Ok(())
    }

    /// Injects aimed fault `number`, if its roles are filled. It has happened if it has hit all of its members.
    pub(super) fn run_aimed_fault(&mut self, now: Nanos, number: usize) -> Verdict {
        let faults = self.nemesis.aim.take(&mut self.env, now, number);
        let line = self.env.setup.schedule.len() + number;
        let mut has_happened = !faults.is_empty();
        for fault in faults {
            has_happened &= self.inject(now, line, fault)?;
        }
        self.happened[line] = has_happened;
        Ok(())
    }

    /// Injects a fault of the line with this position in [`World::happened`]. Returns false if the fault is skipped.
    fn inject(&mut self, now: Nanos, line: usize, fault: Fault) -> Result<bool, Violation> {
        let Self { env, oracles, nemesis, actors, .. } = self;
        if matches!(fault, Fault::Bucket { .. }) {
            oracles.inspect_archive(env)?;
        }
        let has_happened = nemesis.inject_scheduled(env, oracles, now, fault);
        if let Some(proxy) = actors.proxy.as_mut().filter(|_| has_happened) {
            proxy.suffer(env, oracles, now, fault)?;
        }
        if let Some(restorer) = actors.restorer.as_mut().filter(|_| has_happened) {
            restorer.perform(env, oracles, now, fault)?;
        }
        if has_happened && fault.changes_membership() {
            actors.admins.plan_change(env, now, line, fault);
        }
        Ok(has_happened)
    }

    /// Returns the counters of all clients that run the failover policy, including the measuring ones.
    pub(crate) fn failover_counts(&self) -> Counts {
        let mut counts = self.actors.failover_clients.counts;
        if let Some(clients) = &self.actors.measuring_clients {
            counts += clients.counts;
        }
        counts
    }

    /// Returns what the measuring clients have seen, if the run is a what-if scenario.
    pub(crate) fn figures(&self) -> Option<&Figures> {
        self.actors.measuring_clients.as_ref().map(|clients| &clients.figures)
    }

    /// Returns the lines of the faults that have not happened.
    pub(crate) fn missed_faults(&self) -> Vec<String> {
        let has_happened = |(line, has_begun): (usize, &bool)| *has_begun && !self.actors.admins.lacks_change(line);
        let happened = Vec::from_iter(self.happened.iter().enumerate().map(has_happened));
        let (fixed, aimed) = happened.split_at(self.env.setup.schedule.len());
        let fixed = self.env.setup.schedule.iter().zip(fixed).filter(|(_, has_happened)| !**has_happened);
        let aimed = self.env.setup.aimed_faults.iter().zip(aimed).filter(|(_, has_happened)| !**has_happened);
        fixed.map(|(fault, _)| fault.to_string()).chain(aimed.map(|(fault, _)| fault.to_string())).collect()
    }
}
