//! Tests of the memory budget, and of the turns on worker threads.

use super::Body::{OnStore, Plain};
use super::Test;

mod lanes;
mod leaks;
mod turns;
mod waits;

pub(super) const TESTS: &[Test] = tests! {
    /// A lane never exceeds its capacity, serves each connection in order, and lets no call wait without need.
    "exercise/budget": policy => Plain(lanes::compete),
    /// Stalled connections are evicted from the largest down, and only until the waiting call fits.
    "budget/eviction": policy => Plain(lanes::evict),
    /// A call that blocks its lane is refused, and paused streams and stalled requests are evicted, each after its timeout.
    "budget/waits": policy => Plain(waits::run),
    /// Connections take turns on the worker threads, and none gets all of them.
    "budget/turns": policy => Plain(turns::take_turns),
    /// A client that leaks is refused only near the end of the memory, never exhausts it, and does not affect the others.
    "budget/leaks": policy => Plain(leaks::holdings),
    /// A client that leaks leases is refused before the index is full, until its leases end.
    "budget/leases": policy => OnStore(leaks::leases),
    /// A watcher holds memory from its creation to its cancellation, and a refusal leaves its stream open.
    "budget/watchers": policy => Plain(leaks::watchers),
};
