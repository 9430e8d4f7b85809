//! The parts of HTTP/2 and gRPC that the server and the relay of `quorate dev` parse themselves. This module does no I/O.

pub mod frame;
pub mod grpc_message;
pub mod grpc_timeout;
pub mod hpack;
