//! The ways to run simulations, each behind a command of `quorate-sim`.

mod archive;
mod disasters;
pub mod failover;
pub mod liveness;
pub mod migrate;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod report;
pub mod run;
pub(crate) mod side_runs;
pub mod trials;
