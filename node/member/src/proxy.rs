//! The decisions of the gRPC proxy, as state machines without I/O. `quorate_server::proxy` connects them to sockets, and the
//! simulator puts them in front of simulated members.

pub mod cache;
pub mod confinement;
pub mod namespace;
pub mod share;
pub mod watch;
pub mod wide;

/// A client's authentication token. The proxy passes it on to members and never interprets it.
pub type Token = std::sync::Arc<str>;
