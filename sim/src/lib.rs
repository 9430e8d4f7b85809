//! Deterministic simulation of Quorate clusters. The simulator runs the server's own consensus, store, write-ahead log
//! and request handlers on virtual time, injects faults, and checks every answer. The same seed gives the same run.
//!
//! # Test your own service
//!
//! A [`Cluster`] replaces a mock of etcd in your [madsim](https://docs.rs/madsim) tests. Your tasks call it through a
//! [`cluster::Client`], and you inject a [`Fault`] whenever you like. [`Cluster::finish`] returns the [`Totals`] of the
//! run, or a [`Violation`] if the cluster broke the promise of an [`Oracle`]. The [`cluster`] module has an example.
//!
//! With the feature `grpc`, an application can use its usual client, such as the etcd-client crate. `Chaos` then runs
//! copies of the application over many seeds, with faults in both the cluster and the copies.
//!
//! # Build with `--cfg madsim`
//!
//! madsim simulates time and tasks only if it is compiled with `--cfg madsim`, so [`Cluster`] exists only with that
//! flag. Cargo does not pass the flag on from a dependency, so set it for your own build:
//!
//! ```sh
//! RUSTFLAGS="--cfg madsim" cargo test
//! ```
//!
//! Or set it permanently in your workspace's `.cargo/config.toml`, as Quorate's repository does:
//!
//! ```toml
//! [build]
//! rustflags = ["--cfg", "madsim"]
//! rustdocflags = ["--cfg", "madsim"]
//! ```
//!
//! A `RUSTFLAGS` environment variable overrides `rustflags` in that file. If you set the variable, include the flag in
//! it.
//!
//! The `quorate-sim` program also builds without the flag, and then uses [`Scheduler::Queue`].

// The layers, from the bottom. Each one imports only from those before it.
//
//   devices      time, clocks, network, disk and backend, and the trace
//   plan         what a seed or a schedule file decides: settings, faults and requests
//   env          the state that all parts share: event queue, machines, processes and links
//   oracles      the checks
//   nemesis      the faults
//   actors       the clients
//   final_phase  healing, probes and drills at the end of a run
//   migration    the model etcd members and the operator of a run that migrates from etcd
//   host         runs members' processes, and reports to the layers before it
//   components   tests of single components, without a cluster
//   simulation   the event loop, and the madsim nodes that drive it
//   modes        the ways to run simulations, and the table of their kinds
//   explain      shrinks and displays failed runs
//   api          `Cluster` and `Chaos`, for testing other projects
//   cli          the command line of `quorate-sim`
//
// How to add:
// - a fault: follow the steps in `plan/planned.rs`.
// - a kind of client: implement `Actor` in a new file in `actors/`, and add it to `Actors`.
// - an operation on keys: extend `Generator::operation`, and `Op` in `quorate_jepsen`, whose model predicts every field
//   of the response. A call that the model does not know needs a `ClientRequest`, an `Rpc`, its protobuf in
//   `plan/wire.rs`, and the handling of its response in `actors/key_clients.rs`.
// - an oracle: add a file to `oracles/` that begins with its promise, a variant to `Oracle`, and a field to `Oracles`
//   if it keeps state. Call it where its events happen, usually in `oracles/members.rs` or `oracles/requests.rs`.
// - a test of one component: see `components.rs`.
// - a mutant that shows that the oracle works: see `sim/mutants/README.md`.
//
// Draw random numbers from a `Stream` that nothing else uses, so that existing seeds stay the same in other respects.

#[cfg(all(test, not(madsim)))]
compile_error!(
    "the tests of quorate-sim need `--cfg madsim`. A RUSTFLAGS variable overrides that flag in .cargo/config.toml, so \
     unset the variable, or run: RUSTFLAGS=\"$RUSTFLAGS --cfg madsim\" cargo test"
);

mod actors;
#[cfg(madsim)]
mod api;
mod cli;
#[macro_use]
mod components;
mod devices;
mod env;
mod explain;
mod final_phase;
#[cfg(not(feature = "mutants"))]
mod host;
mod migration;
mod modes;
mod nemesis;
#[cfg(not(feature = "mutants"))]
mod oracles;
mod plan;
mod simulation;
#[cfg(test)]
mod tests;

// Mutation tests compile an edited copy of the modules that are excluded above. See `sim/mutants/README.md`.
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/mutated.rs"));

// The compiler quotes each of these conditions, with its comment, to anyone who imports the item without the flag.
#[cfg(all(madsim, feature = "grpc"))] // This needs the feature "grpc", and RUSTFLAGS="--cfg madsim"
pub use api::{chaos, chaos::Chaos};
#[cfg(madsim)] // To use this item, run: RUSTFLAGS="--cfg madsim" cargo test
pub use api::{cluster, cluster::Cluster};
pub use cli::main;
pub use devices::disk::DiskOperation;
pub use devices::network::LinkSelector;
pub use env::totals::Totals;
#[cfg(madsim)]
pub use madsim;
pub use oracles::{Class, Oracle, Violation};
pub use plan::schedule::{
    Ailment, Fate, Fault, FlagEdit, Impairment, Mishap, ParseError, ScheduledFault, Standing, Storage, Topic, Users,
};
pub use plan::scheduler::Scheduler;
