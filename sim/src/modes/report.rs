//! The result of a run.

pub use crate::env::recorder::Recording;
use crate::env::timeline::Timeline;
pub use crate::env::totals::Totals;
use crate::oracles::Violation;
use crate::plan::schedule::ScheduledFault;
use crate::plan::script::ClientAction;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The trace hash.
    pub hash: u64,
    /// The number of events in the trace.
    pub events: u64,
    /// Counters of what happened.
    pub totals: Totals,
    /// The contradiction, or else the first suspicion, and its time in simulated nanoseconds.
    pub violation: Option<(Violation, u64)>,
    /// [`Recording::log`], if requested.
    pub log: Option<Vec<String>>,
    /// [`Recording::client_actions`], if requested.
    pub client_actions: Option<Vec<ClientAction>>,
    /// With the client actions, the faults that `DisruptLeaders` and `IsolateLeaders` injected.
    pub leader_faults: Vec<ScheduledFault>,
    /// [`Recording::timeline`], if requested.
    pub timeline: Option<Timeline>,
}
