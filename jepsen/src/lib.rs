//! Client histories, a sequential model of etcd's API, and linearizability checkers.
//!
//! The library is pure: it uses no clocks, threads, files or randomness. The programs that run it against real servers
//! are in `jepsen/harness`.
//!
//! - [`history`] records the requests of clients, their responses, and the times of both.
//! - [`witness`] checks linearizability by using the revisions in the responses.
//! - [`watch`] checks that watchers received every event once and in order.
//! - [`model`] is a sequential model of the store, which other tests also use.
//! - [`auth`] is a reference monitor against which a store's authorization decisions are compared.
//! - `wire` converts operations to and from protobuf messages. It needs the cargo feature `wire`.
//! - [`linearize`] checks linearizability of objects whose responses have no revisions, such as locks and registers.
//!
//! In this example, one client's put is acknowledged, but a later read by another client does not find the key:
//!
//! ```
//! use quorate_core::request::{KeyRange, PutRequest, PutResult, RangeRequest, RangeResult};
//! use quorate_core::{Blob, Revision};
//! use quorate_jepsen::history::{History, Op, Response};
//! use quorate_jepsen::witness::{self, Rule};
//!
//! let put = PutRequest::new("motto", "calm");
//! let mut history = History::new();
//! let write = history.invoke(1, 1_000, Op::Put(put));
//! history.complete(write, 2_000, Response::Put(PutResult { revision: Revision(2), prev_kv: None }));
//! assert!(witness::check(&history).is_ok());
//!
//! let read = history.invoke(2, 3_000, Op::Range(RangeRequest::new(KeyRange::Key(Blob::from("motto")))));
//! let nothing = RangeResult { revision: Revision(1), kvs: vec![], more: false, count: 0 };
//! history.complete(read, 4_000, Response::Range(nothing));
//! let failure = witness::check(&history).unwrap_err();
//! assert_eq!(failure.violation().rule, Rule::RealTime);
//! assert_eq!(
//!     failure.to_string(),
//!     "RealTime: revision 2 was known before #1 was invoked, yet its answer is of revision 1\n  \
//!      #0 client 1: put b\"motto\" = b\"calm\" -> revision 2 (1.000 us .. 2.000 us)\n  \
//!      #1 client 2: range b\"motto\" -> revision 1, count 0 (3.000 us .. 4.000 us)"
//! );
//! ```

#[cfg(not(feature = "mutants"))]
pub mod auth;
pub mod history;
#[cfg(not(feature = "mutants"))]
pub mod linearize;
#[cfg(not(feature = "mutants"))]
pub mod model;
#[cfg(not(feature = "mutants"))]
pub mod watch;
#[cfg(feature = "wire")]
pub mod wire;
#[cfg(not(feature = "mutants"))]
pub mod witness;

// Mutation tests compile an edited copy of the modules that are excluded above. See `sim/mutants/README.md`.
#[cfg(feature = "mutants")]
include!(concat!(env!("OUT_DIR"), "/mutated.rs"));
