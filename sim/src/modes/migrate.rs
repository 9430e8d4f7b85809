//! Runs the simulation of a migration from etcd.

pub use crate::migration::{Count, Counts};
use crate::modes::report::{Recording, Report};
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

/// Runs a setup from `Setup::draw_migration`, which a schedule file may have changed.
#[must_use]
pub fn run(setup: Setup, has_log: bool) -> (Report, Counts) {
    let (report, _, counts, _) =
        Scheduler::Queue.run_counted(setup, Recording { log: has_log, ..Recording::default() });
    (report, counts)
}
