//! Tests quoratectl's output, and the behaviour that shells, scripts and etcdctl users rely on.
//!
//! The tests form one binary, because compiling and linking take longer than most tests. To run the tests of one file,
//! pass its module name, for example `--test all scripts::`.

#![allow(clippy::disallowed_methods, reason = "tests open plain sockets")]

mod cluster;
mod completion;
mod endpoints;
mod errors;
mod etcdctl;
mod help;
mod mistakes;
mod offline;
mod print;
mod processes;
mod reclaim_etcd;
mod script_differential;
mod scripts;
mod v2_backup;

use std::ops::Range;

/// The seeds of a generated test: those in `QUORATE_SEEDS`, or else `default`.
fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("QUORATE_SEEDS") else { return default };
    let (first, end) = text.split_once("..").expect("QUORATE_SEEDS has the form 0..100");
    first.parse().unwrap()..end.parse().unwrap()
}
