//! Tests of whole runs that need the simulator's internals. `sim/tests` has those of the program and the public API.

mod migration;
mod trials;
