//! Whole runs, and the simulator as a command and as a library.
//!
//! One program, since compiling and linking takes longer than most tests. `--test all seeds::` runs those of one file.

mod cli;
mod crash_loop;
mod determinism;
mod discarded_log;
mod flat;
mod library;
mod page;
mod proxy;
mod released;
mod restarts;
mod schedules;
mod script;
mod seeds;
