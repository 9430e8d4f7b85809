//! Replaces the random streams from a given time on, to sample other futures of the same run. Scheduled faults, and the
//! requests of a script, stay as they are.

use quorate_core::rng::Rng;

use super::World;
use crate::time::Nanos;

/// Separates these streams from all others.
const FUTURE: u64 = 0xF07;

/// The stream that replaces `rng` in future number `sample`.
pub(crate) fn reseeded(rng: &Rng, sample: u64) -> Rng {
    rng.split(FUTURE).split(sample)
}

impl World {
    /// Replaces the random streams, once the configured time has come.
    pub(super) fn reseed_when_due(&mut self, now: Nanos) {
        let Some((_, sample)) = self.setup.future.filter(|(from, _)| now >= *from && !self.is_reseeded) else { return };
        self.is_reseeded = true;
        for machine in &mut self.machines {
            machine.rng = reseeded(&machine.rng, sample);
            machine.backends.reseed(sample);
            machine.process.iter_mut().for_each(|process| process.reseed(sample));
        }
        for link in &mut self.client_links {
            link.rng = reseeded(&link.rng, sample);
        }
        self.network.reseed(sample);
        self.proxy.iter_mut().for_each(|proxy| proxy.reseed(sample));
        self.leader_disruption.reseed(sample);
        self.leader_isolation.reseed(sample);
        self.transitions.reseed(sample);
        self.corrupt_alarms.reseed(sample);
        self.extremes.reseed(sample);
        self.idle_restarts.reseed(sample);
        self.clients.iter_mut().for_each(|client| client.reseed(sample));
        self.watch_clients.iter_mut().for_each(|client| client.reseed(sample));
        self.credentials.iter_mut().for_each(|credentials| credentials.reseed(sample));
        self.admins.iter_mut().for_each(|admin| admin.reseed(sample));
        self.contenders.iter_mut().for_each(|contender| contender.reseed(sample));
        self.observers.iter_mut().for_each(|observer| observer.reseed(sample));
        self.controllers.iter_mut().for_each(|controller| controller.reseed(sample));
        self.compactors.iter_mut().for_each(|compactor| compactor.reseed(sample));
        self.operators.iter_mut().for_each(|operator| operator.reseed(sample));
    }
}
