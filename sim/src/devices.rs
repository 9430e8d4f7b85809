//! Simulated hardware and storage: time and clocks, the network, the disk of the log and the backend of the applied state.
//! All of them write to the trace.
//!
//! Each device can fail in the ways that a real one does. Devices do not depend on the rest of the simulator.

pub(crate) mod backend;
pub(crate) mod bucket;
pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod name;
pub(crate) mod network;
pub(crate) mod reseed;
pub(crate) mod time;
pub(crate) mod trace;
pub(crate) mod volume;
