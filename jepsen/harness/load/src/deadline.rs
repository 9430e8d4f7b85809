//! Ends a benchmark with an error if a server hangs.

use std::io;
use std::time::Duration;

/// Longer than any single step takes on an overloaded server.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs `work` for at most [`HANG_TIMEOUT`].
pub(crate) async fn bounded<T, E: From<io::Error>>(work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    within(HANG_TIMEOUT, work).await
}

/// Runs `work` for at most `limit`.
pub(crate) async fn within<T, E: From<io::Error>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {} s", limit.as_secs()));
    tokio::time::timeout(limit, work).await.map_err(timed_out)?
}
