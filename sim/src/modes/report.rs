//! The result of a run.

use quorate_core::reach::Mark;

use crate::actors::failover_clients;
use crate::devices::time::Nanos;
pub(crate) use crate::env::recorder::Recording;
use crate::env::situations::Situation;
use crate::env::timeline::Timeline;
pub(crate) use crate::env::totals::Totals;
use crate::migration::{Count, Counts};
use crate::oracles::Violation;
use crate::oracles::figures::Measurement;
use crate::plan::schedule::ScheduledFault;
use crate::plan::script::ClientAction;
use crate::plan::swarm::Setup;

/// The result of a run of any kind. A test without a cluster has only a seed and a violation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// The seed.
    pub seed: u64,
    /// The trace hash.
    pub hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// Counters of what happened.
    pub totals: Totals,
    /// The contradiction, or else a missed expectation, or else the first suspicion, and its time in simulated nanoseconds.
    pub violation: Option<(Violation, u64)>,
    /// The first suspicion of a run whose `violation` is a missed expectation.
    pub further_suspicion: Option<(Violation, u64)>,
    /// [`Recording::log`], if requested.
    pub log: Option<Vec<String>>,
    /// [`Recording::client_actions`], if requested.
    pub client_actions: Option<Vec<ClientAction>>,
    /// With the client actions, the faults that `DisruptLeaders` and `IsolateLeaders` injected.
    pub leader_faults: Vec<ScheduledFault>,
    /// [`Recording::timeline`], if requested.
    pub timeline: Option<Timeline>,
    /// The faults of the schedule that have not happened.
    pub(crate) missed_faults: Vec<String>,
    /// The figures of a what-if scenario.
    pub(crate) figures: Vec<Measurement>,
    /// With the timeline, the setup of the cluster.
    pub(crate) setup: Option<Setup>,
    /// The situations that the run has reached.
    pub(crate) situations: Vec<Situation>,
    /// The coverage marks that the run has reached, as in [`quorate_core::reach::reached_by_thread`].
    pub(crate) marks: u128,
    /// The simulated time of the first hit of each mark that an event has reached.
    pub(crate) first_hits: Vec<(Mark, Nanos)>,
    /// The counters of a migration.
    pub(crate) migration: Option<Counts>,
    /// The counters of the failover clients.
    pub(crate) failover: failover_clients::Counts,
    /// The descriptions of the faults that a run of `liveness` has arranged.
    pub(crate) lasting_faults: Vec<String>,
}

impl Report {
    /// Returns all counters, each with its label.
    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = vec![("events", self.events)];
        counters.extend(self.totals.labelled());
        counters.extend([
            ("failover: calls", self.failover.calls),
            ("failover: abandoned attempts", self.failover.abandoned),
            ("failover: unknown writes", self.failover.unknown_writes),
        ]);
        if let Some(counts) = &self.migration {
            counters.extend(Count::ALL.iter().map(|count| (count.label(), counts.get(*count))));
        }
        counters
    }
}
