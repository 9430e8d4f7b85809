//! Deterministic simulation of whole Quorate clusters: seeded faults, oracles, reproducible traces.
//!
//! Tests of other services can have a cluster in their own simulation: [`cluster`].
//!
//! How to add
//! - a **fault**: a variant of [`schedule::Fault`]; `swarm/faults.rs` lists the other steps;
//! - a **workload** on keys: [`workload::Generator::operation`], and `Op` of `quorate_jepsen`, whose model predicts
//!   every field of the response. A call that the model does not know: `workload::client::ClientRequest` (the request),
//!   [`call::Rpc`] (the handler), [`wire`] (its protobuf), `world/clients.rs` (what the client learns from the
//!   response);
//! - an **oracle**: a file in [`check`] that begins with the promise it checks. It is called from `world/actions.rs`
//!   (after what members do), `world/machine.rs` (between two turns of a member) or `world/final_phase.rs` (at the end
//!   of a run);
//! - a **mutant**, a planted mistake that shows that the oracle works: `quorate_core::mutant`.
//!
//! Draw random numbers from a [`swarm::Stream`] that nothing else draws from: then old seeds stay the same in all other
//! respects.

#[cfg(not(madsim))]
compile_error!(
    "quorate-sim needs `--cfg madsim`, which .cargo/config.toml sets for every target; a RUSTFLAGS variable in the \
     environment (or another `build.rustflags`) replaces that setting: unset it"
);

pub mod cluster;
mod devices;
mod env;
mod explain;
#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod oracles;
mod plan;
pub mod report;
pub mod run;
pub mod text_file;
pub mod time;
pub mod trace;
#[cfg(not(feature = "mutants"))]
pub mod world;

// Mutation tests compile an edited copy of the modules that are excluded above. See `sim/mutants/README.md`.
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/mutated.rs"));

/// The released path of the oracles.
pub mod check {
    pub use crate::oracles::*;
}

pub use cluster::Cluster;
pub use devices::{backend, clock, disk, network};
pub use env::{member, timeline};
pub use explain::{causality, page, shrink};
pub use plan::{call, schedule, script, swarm, wire, workload};
