//! Tests complete runs, and the simulator as a command and as a library.
//!
//! The tests form one binary, because compiling and linking take longer than most tests. To run the tests of one file,
//! pass its module name, for example `--test all seeds::`.

mod cli;
mod library;
mod nodes;
mod results;
mod scenarios;
mod search;
