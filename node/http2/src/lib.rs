//! The parts of HTTP/2 that the server's listener and the relay of `quorate dev` parse themselves. This package does no I/O.
//!
//! It is internal to Quorate, and can change in any release.

pub mod frame;
pub mod grpc_timeout;
pub mod hpack;
