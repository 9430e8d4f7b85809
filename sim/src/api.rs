//! The public interface for testing other projects against a simulated cluster.

#[cfg(feature = "grpc")]
pub mod chaos;
pub mod cluster;
#[cfg(feature = "grpc")]
mod observer;
