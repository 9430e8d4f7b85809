//! The ways to run simulations. [`kinds`] lists them all.

mod archive;
mod disasters;
mod failover;
pub(crate) mod kinds;
mod liveness;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod report;
pub mod run;
pub(crate) mod side_runs;
