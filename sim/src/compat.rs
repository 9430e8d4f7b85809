//! Released interfaces that the simulator itself does not use.

pub mod world;
