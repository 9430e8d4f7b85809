//! Tests quoratectl's output, and the behaviour that shells, scripts and etcdctl users rely on.
//!
//! The tests form one binary, because compiling and linking take longer than most tests. To run the tests of one file,
//! pass its module name, for example `--test all scripts::`.

#![allow(clippy::disallowed_methods, reason = "tests open plain sockets")]

mod cluster;
mod completion;
mod endpoints;
mod etcdctl;
mod offline;
mod print;
mod processes;
mod script_differential;
mod scripts;
mod v2_backup;
