//! Runs the failover policy of `quorate_member::client` on tokio, for `quoratectl` and the proxies. This package is internal
//! to Quorate, and its interface may change in any release.

pub mod grpc;
mod lease;
mod pool;

use std::pin::Pin;
use std::sync::LazyLock;

use quorate_core::Instant;

pub use self::lease::renew_when_due;
pub use self::pool::{Attempt, Pool, Transport};

/// A future of any type.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Returns the current time on the policy's clock.
#[must_use]
pub fn now() -> Instant {
    static EPOCH: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    Instant(0) + EPOCH.elapsed()
}

async fn sleep_until(time: Instant) {
    if time == Instant::FAR { std::future::pending().await } else { tokio::time::sleep(time.since(now())).await }
}
