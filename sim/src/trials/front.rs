//! The front trials: check the timers, limits and retries of the proxy and of the clients' failover policy.
//!
//! A trial plays both the clients and the members, so it can place an answer exactly at a limit. Times are in ms.

use quorate_core::Instant;

use super::Body::Plain;
use super::{Outcome, Trial};
use crate::devices::time::MILLI;

mod balancer;
mod cache;
mod feeds;
mod proxy;
mod streams;

pub(super) const TRIALS: &[Trial] = &[
    ("front/feeds", 4, Plain(feeds::run)),
    ("front/streams", 4, Plain(streams::run)),
    ("front/cache", 4, Plain(cache::run)),
    ("front/balancer", 4, Plain(balancer::run)),
];

fn at(millis: u64) -> Instant {
    Instant(millis.saturating_mul(MILLI))
}

/// Returns the pause after this many earlier failures in a row.
fn pause(failures: u64) -> u64 {
    (0..failures).fold(10, |pause, _| 640.min(2 * pause))
}
