//! The ways to run simulations. [`kinds`] lists them all.

mod archive;
mod disasters;
mod failover;
pub(crate) mod kinds;
mod liveness;
#[cfg(feature = "mutants")]
pub(crate) mod mutants;
pub(crate) mod report;
pub(crate) mod run;
pub(crate) mod side_runs;
