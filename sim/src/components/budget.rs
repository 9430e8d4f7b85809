//! Tests of the memory budget, and of the turns on worker threads.

use super::Body::{CoveredBy, Plain};
use super::Test;

mod lanes;
mod turns;

pub(super) const TESTS: &[Test] = tests! {
    /// A lane never exceeds its capacity, serves each connection in order, and lets no call wait without need.
    "exercise/budget" => Plain(lanes::compete),
    /// Stalled connections are evicted from the largest down, and only until the waiting call fits.
    "budget/eviction" => Plain(lanes::evict),
    /// Connections take turns on the worker threads, and none gets all of them.
    "budget/turns" => Plain(turns::take_turns),
    "exercise/pressure" => CoveredBy("budget/eviction"),
};
