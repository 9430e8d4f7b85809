//! Tests complete runs, and the simulator as a command and as a library.
//!
//! The tests form one binary, because compiling and linking take longer than most tests. To run the tests of one file,
//! pass its module name, for example `--test all seeds::`.

mod cli;
mod crash_loop;
mod determinism;
mod discarded_log;
mod flat;
mod library;
mod nodes;
mod page;
mod proxy;
mod results;
mod scenarios;
mod schedules;
mod script;
mod search;
mod seeds;
