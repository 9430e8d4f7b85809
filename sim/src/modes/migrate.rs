//! Runs the simulation of a migration from etcd.

use crate::devices::time::Nanos;
pub use crate::migration::{Count, Counts};
use crate::modes::report::{self, Recording};
use crate::oracles::Violation;
use crate::plan::run_plan::RunPlan;
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

/// The result of one migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The trace hash.
    pub hash: u64,
    /// The situations that the run has reached.
    pub counts: Counts,
    /// The violation, if any, and the simulated time at which it was detected.
    pub violation: Option<(Violation, Nanos)>,
    /// One line per event, if that was requested.
    pub log: Option<Vec<String>>,
}

/// Runs the migration that `seed` draws. With `has_log`, the report includes one line per event.
#[must_use]
pub fn run(seed: u64, has_log: bool) -> Report {
    let (report::Report { hash, violation, log, .. }, counts) = run_setup(Setup::draw_migration(seed), has_log);
    Report { hash, counts, violation, log }
}

/// Runs a setup from [`Setup::draw_migration`], which a schedule file may have changed.
#[must_use]
pub fn run_setup(setup: impl Into<RunPlan>, has_log: bool) -> (report::Report, Counts) {
    let (report, _, counts, _) =
        Scheduler::Queue.run_counted(setup, Recording { log: has_log, ..Recording::default() });
    (report, counts)
}
