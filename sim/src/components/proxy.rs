//! Tests of the timers, limits and retries of the proxy and of the clients' failover policy.
//!
//! A test plays both the clients and the members, so it can place an answer exactly at a limit. Times are in ms.

use quorate_core::Instant;

use super::Body::Plain;
use super::{Outcome, Test};
use crate::devices::time::MILLI;

mod balancer;
mod bench;
mod cache;
mod feeds;
mod streams;

pub(super) const TESTS: &[Test] = tests! {
    /// The proxy's streams to members: when they are shared, retried and abandoned.
    "front/feeds" => Plain(feeds::run),
    /// The proxy's streams to clients: progress requests, progress notifications, and the limit on unread replies.
    "front/streams" => Plain(streams::run),
    /// The replies that the proxy's cache must keep, and those that it must drop.
    "front/cache" => Plain(cache::run),
    /// Gives a balancer random reports and calls, and checks its decisions against the history of each endpoint.
    "front/balancer" => Plain(balancer::run),
};

fn at(millis: u64) -> Instant {
    Instant(millis.saturating_mul(MILLI))
}

/// Returns the pause after this many earlier failures in a row.
fn pause(failures: u64) -> u64 {
    (0..failures).fold(10, |pause, _| 640.min(2 * pause))
}
