//! The failover policy of Quorate's own clients, as state machines without I/O. `quoratectl` and both proxies run it
//! through `quorate-client`, and the simulator runs it in front of simulated members.
//!
//! - [`Balancer`] chooses an endpoint for each attempt, and finds the endpoints that are behind the others.
//! - [`Call`] decides when an attempt is abandoned, and whether it is repeated.
//! - [`Lease`] decides when a lease is renewed, and when its holder must stop.
//! - [`restore`] makes the calls of an online restore.
//!
//! The policy relies only on behavior that Quorate and etcd have in common.

mod balancer;
mod call;
mod lease;
pub mod restore;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use self::balancer::{Action, Balancer, Link, Mode, PROBE_TIMEOUT, Report, probe_request};
pub use self::call::{Call, Kind, Outcome, is_not_executed, may_pass};
pub use self::lease::Lease;
pub use crate::status::UNREACHABLE;

/// The pause after this many earlier failures in a row. It doubles from 10 ms to 640 ms.
#[must_use]
pub fn backoff(failures: u32) -> Duration {
    Duration::from_millis(10 << failures.min(6))
}
