//! quoratectl's output, and what shells, scripts and etcdctl's users rely on.
//!
//! One program, since compiling and linking takes longer than most tests. `--test all scripts::` runs those of one file.

mod completion;
mod endpoints;
mod etcdctl;
mod offline;
mod print;
mod script_differential;
mod scripts;

#[path = "support/cluster.rs"]
mod cluster;
