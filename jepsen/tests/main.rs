//! Checkers that must accept correct histories and refuse wrong ones.
//!
//! One program, since compiling and linking takes longer than most tests. `--test all witness::` runs those of one file.

mod auth;
mod checkpoint;
mod memory;
mod objects;
mod recorded;
mod search;
mod store;
mod support;
mod watch;
mod witness;
