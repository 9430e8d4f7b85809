//! Decides which runs have failover clients, and which have an outage of a minority.

use super::{Setup, Stream, is_crowded_with, stream};
use crate::devices::time::SECOND;
use crate::plan::schedule::Fault;

/// The number of the stream that selects the runs with failover clients.
const STREAM: usize = 5_700;

impl Setup {
    /// Whether a minority gets lasting faults after healing (`final_phase/outage.rs`). The runs with a straggler do.
    pub(crate) fn has_outage(&self) -> bool {
        self.schedule.iter().any(|it| matches!(it.fault, Fault::Straggler { .. }))
    }

    /// Whether the seed gives this run failover clients.
    pub(super) fn draws_failover_clients(&self) -> bool {
        let is_drawn =
            stream(self.seed, Stream::Workload, STREAM).chance(1, 6) || is_crowded_with(self.seed, "failover");
        is_drawn || self.draws_required_failover()
    }

    /// Whether the seed requires failover clients to keep working during the outage. Their timeouts assume at most the
    /// default election timeout, and a tiny memory budget would give healthy members a reason to refuse calls.
    pub(super) fn draws_required_failover(&self) -> bool {
        let is_drawn = stream(self.seed, Stream::Workload, STREAM + 1).chance(3, 5);
        is_drawn && self.classes.straggler && self.knobs.election <= SECOND && self.budget.is_none()
    }
}
