//! The checkers must accept correct histories and reject incorrect histories.
//!
//! The tests form one binary, because compiling and linking take longer than most tests. To run the tests of one file,
//! pass its module name, for example `--test all witness::`.

mod auth;
mod checkpoint;
mod direct;
mod memory;
mod objects;
mod recorded;
mod restore;
mod search;
mod store;
mod support;
mod watch;
mod witness;
