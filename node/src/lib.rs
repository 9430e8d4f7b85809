//! The `quorate` binary.
//!
//! The code is in the packages below this directory. Each depends only on packages further down in the table.
//!
//! | package | contents |
//! |---|---|
//! | `quorate-server` | configuration, listeners, gRPC and HTTP, the peer transport, telemetry and the proxies |
//! | `quorate-storage` | the data directory, the fjall backend, restore, conversion and offline tools |
//! | `quorate-etcd` | etcd's file formats and flag syntax |
//! | `quorate-member` | the member logic that both the server and the simulator run |
//! | `quorate-api`, `quorate-system`, `quorate-tls` | protobuf types, operating-system services and TLS |
//!
//! This library only re-exports their items under the paths of earlier releases. New code should use the packages directly.

mod compat;

#[doc(hidden)]
pub use compat::*;
