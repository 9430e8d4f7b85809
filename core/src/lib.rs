//! The logic of a Quorate member, as deterministic state machines. Quorate is an etcd-compatible key-value store.
//!
//! This crate performs no I/O, reads no clock, uses no entropy and starts no threads. It is `no_std`, so that the
//! compiler enforces this. A *driver* passes inputs and the current time to the state machines, and performs the
//! actions that they return. The server drives them with real disks and sockets, and the simulator drives the same code
//! under simulated faults.
//!
//! | State machine | Responsibility |
//! |---|---|
//! | [`replica::Replica`] | Consensus ([`raft`]), request routing, linearizable reads, lease expiry and snapshots. |
//! | [`store::Store`] | The replicated state. It applies committed entries and serves reads at any retained revision. |
//! | [`watch::WatchHub`] | Delivers the store's events to watchers, exactly once, in order and with bounded memory. |
//! | [`v2::State`] | The data of etcd's v2 API, which is a part of the store. |
//!
//! [`operation`], [`command`] and [`request`] define the operations, [`rows`] is the interface to the storage engine,
//! and [`format`](mod@format) contains the write-ahead log format and the codec for stored and sent values.
//!
//! # Example: the driver loop
//!
//! This driver runs a one-member cluster in memory. The member elects itself, commits a put and serves a linearizable
//! read. Each [`Output`](replica::io::Output) asks the driver to do something, and the driver reports completion with an
//! [`Input`](replica::io::Input). A put takes three steps:
//!
//! | Input | Resulting output | What the driver does |
//! |---|---|---|
//! | `Requests` | `Persist` | Appends the entry to the write-ahead log and syncs it. |
//! | `Persisted` | `Apply` | Applies the committed entry to the store and writes the rows. |
//! | `Applied` | `Respond` | Sends the result to the client. |
//!
//! ```
//! use std::collections::{BTreeMap, VecDeque};
//!
//! use quorate_core::command::{Command, Outcome};
//! use quorate_core::entry::{Configuration, Identity, Record, Recovered, RecoveryState};
//! use quorate_core::error::Error;
//! use quorate_core::operation::OperationResult;
//! use quorate_core::raft::{self, Role};
//! use quorate_core::replica::io::{Input, Output, Request, Response};
//! use quorate_core::replica::{Config, Replica};
//! use quorate_core::request::{KeyRange, PutRequest, PutResult, RangeRequest};
//! use quorate_core::rows::MemRows;
//! use quorate_core::store::Store;
//! use quorate_core::{BootId, ClusterId, Incarnation, Instant, NodeId, RequestId, Revision, Term};
//!
//! struct Driver {
//!     replica: Replica,
//!     store: Store,
//!     wal: Vec<Record>, // Stands in for the write-ahead log on disk.
//!     rows: MemRows,    // Stands in for the storage engine.
//!     responses: BTreeMap<RequestId, Result<Response, Error>>,
//! }
//!
//! impl Driver {
//!     /// Handles `input` and all the inputs that follow from it.
//!     fn run(&mut self, now: Instant, input: Input) {
//!         let mut inputs = VecDeque::from([input]);
//!         let mut outputs = Vec::new();
//!         while let Some(input) = inputs.pop_front() {
//!             self.replica.handle(now, input, &mut outputs);
//!             for output in outputs.drain(..) {
//!                 match output {
//!                     Output::Persist { write, records } => {
//!                         self.wal.extend(records); // A real driver calls fsync here.
//!                         inputs.push_back(Input::Persisted { write });
//!                     }
//!                     Output::Apply { entries } => {
//!                         let batch = self.store.execute(&entries, &self.rows);
//!                         self.rows.write(&batch.writes);
//!                         let durable = batch.applied.index;
//!                         inputs.push_back(Input::Applied { applied: batch.applied, durable });
//!                     }
//!                     Output::Respond { id, result } => _ = self.responses.insert(id, result),
//!                     Output::Changed(_) | Output::Members(_) => {}
//!                     // A larger cluster also needs `Output::Send` and the snapshot outputs.
//!                     other => unreachable!("unexpected in a one-member cluster: {other:?}"),
//!                 }
//!             }
//!         }
//!     }
//! }
//!
//! // Start with an empty log whose configuration has this member as its only voter.
//! let (member, incarnation) = (NodeId(1), Incarnation(1));
//! let identity = Identity { cluster: ClusterId(1), member, incarnation, recovery_state: RecoveryState::Normal };
//! let log = Recovered::new(identity, Configuration { voters: [(member, incarnation)].into(), ..Configuration::default() });
//! // A real driver picks a random seed and boot ID at every start.
//! let config = Config::new(raft::Config::new(42), BootId(7));
//! let mut now = Instant(0);
//! let rows = MemRows::default();
//! let store = Store::load(member, &rows)?;
//! let replica = Replica::new(config, log, store.applied().0, &store.leases(), store.members(), now);
//! let mut driver = Driver { replica, store, wal: Vec::new(), rows, responses: BTreeMap::new() };
//!
//! // Advance the clock from deadline to deadline until the member has elected itself.
//! while driver.replica.status().role != Role::Leader {
//!     now = now.max(driver.replica.deadline());
//!     driver.run(now, Input::Wake);
//! }
//! assert_eq!(driver.replica.status().term, Term(1));
//!
//! // Put a key. The response arrives after the entry has been persisted, committed and applied.
//! let put = PutRequest::new("greeting", "hello");
//! driver.run(now, Input::Requests(vec![(RequestId(1), Request::Command(Command::Put(put).into()))]));
//! let result = PutResult { revision: Revision(2), prev_kv: None };
//! assert_eq!(driver.responses[&RequestId(1)], Ok(Response::Outcome(OperationResult::V3(Outcome::Put(result)))));
//! let (applied, _) = driver.store.applied();
//! assert!(driver.wal.iter().any(|record| matches!(record, Record::Entry(entry) if entry.index == applied)));
//!
//! // For a linearizable read, wait until the replica confirms that the store is up to date. Then read from a view.
//! driver.run(now, Input::Requests(vec![(RequestId(2), Request::ReadIndex)]));
//! assert_eq!(driver.responses[&RequestId(2)], Ok(Response::Readable));
//! let range = driver.store.view().range(&driver.rows, &RangeRequest::new(KeyRange::Key("greeting".into())))?;
//! assert_eq!(&range.kvs[0].value[..], b"hello");
//! assert_eq!(range.kvs[0].mod_revision, Revision(2));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![no_std]
#![warn(missing_docs)]

extern crate alloc;
#[cfg(test)]
extern crate std;

#[macro_use]
mod macros;

#[cfg(not(feature = "mutants"))]
pub mod archive;
#[cfg(not(feature = "mutants"))]
pub mod auth;
pub mod blob;
pub mod bump;
pub mod command;
pub mod compaction_record;
pub mod entry;
pub mod error;
#[cfg(not(feature = "mutants"))]
pub mod format;
pub mod knob;
mod load;
pub mod operation;
pub mod overrides;
pub mod parallel;
pub mod quota;
#[cfg(not(feature = "mutants"))]
pub mod raft;
pub mod reach;
#[cfg(not(feature = "mutants"))]
pub mod replica;
pub mod request;
mod reserved;
pub mod rest;
pub mod restore;
pub mod rng;
pub mod rows;
#[cfg(not(feature = "mutants"))]
pub mod store;
pub mod time;
mod tree;
pub mod types;
#[cfg(not(feature = "mutants"))]
pub mod v2;
#[cfg(not(feature = "mutants"))]
pub mod watch;

// Mutation tests compile an edited copy of the modules that are excluded above. See `sim/mutants/README.md`.
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/mutated.rs"));

pub use blob::Blob;
pub use time::Instant;
pub use types::*;

/// Whether this build contains the deliberate bugs of the `mutants` feature. The server refuses to compile if it does.
pub const HAS_MUTANTS: bool = cfg!(feature = "mutants");
