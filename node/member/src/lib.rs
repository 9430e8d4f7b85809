//! The logic of a Quorate member, shared by the server and the simulator.
//!
//! This package connects the state machines of `quorate-core` to a log, a storage backend and etcd's API. It opens no files or
//! sockets and starts no threads. The caller supplies a [`disk::Disk`], a [`backend::Backend`] and the current time, and carries
//! out the effects that each step returns. `quorate-server` does this with real resources, and `quorate-sim` with simulated ones.
//!
//! A write passes through these modules in order:
//!
//! 1. [`service`] checks the request, and [`wire`] converts it from protobuf to a command.
//! 2. [`driver`] proposes the command to Raft.
//! 3. [`log_writer`] appends the entry to the write-ahead log ([`wal`]) and syncs it.
//! 4. [`applier`] applies the committed entry, publishes the new state and notifies watchers.
//!
//! [`boot`] recovers a member from its disk, and [`lifecycle`] decides when it starts and stops serving clients. [`proxy`] holds
//! the state machines of the gRPC proxy. [`budget`] bounds the memory that clients can occupy, and gives them fair turns.
//! `memory` limits the index, and the connections, streams, watchers and leases of clients. `sizing` derives all limits from the machine.
//! [`v2`] has the handlers of etcd's v2 API.

#[cfg(not(feature = "mutants"))]
pub mod applier;
#[cfg(not(feature = "mutants"))]
pub mod archive;
pub mod backend;
#[cfg(not(feature = "mutants"))]
pub mod boot;
#[cfg(not(feature = "mutants"))]
pub mod budget;
#[cfg(not(feature = "mutants"))]
pub mod client;
#[cfg(not(feature = "mutants"))]
#[cfg(not(feature = "mutants"))]
pub mod concurrency;
pub mod disk;
pub mod driver;
#[cfg(not(feature = "mutants"))]
pub mod lifecycle;
#[cfg(not(feature = "mutants"))]
pub mod log_writer;
#[cfg(not(feature = "mutants"))]
pub mod memory;
#[cfg(not(feature = "mutants"))]
pub mod peer;
#[cfg(not(feature = "mutants"))]
pub mod proxy;
#[cfg(not(feature = "mutants"))]
pub mod quorum_info;
#[cfg(not(feature = "mutants"))]
mod quota_alarm;
pub mod rpc;
#[cfg(not(feature = "mutants"))]
pub mod scrub;
#[cfg(not(feature = "mutants"))]
pub mod service;
pub mod signals;
#[cfg(not(feature = "mutants"))]
pub mod sizing;
#[cfg(not(feature = "mutants"))]
pub mod space;
pub mod status;
#[cfg(not(feature = "mutants"))]
pub mod survivor;
pub mod url;
#[cfg(not(feature = "mutants"))]
pub mod v2;
#[cfg(not(feature = "mutants"))]
pub mod wal;
#[cfg(not(feature = "mutants"))]
pub mod wire;

// Mutation tests compile an edited copy of the modules that are excluded above. See `sim/mutants/README.md`.
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/mutated.rs"));
