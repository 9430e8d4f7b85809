//! The schedule on which a client renews a lease.

use std::time::Duration;

use quorate_core::Instant;

use super::backoff;

/// A lease, as its holder sees it between two successful renewals.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    due: Instant,
    expires: Instant,
    failures: u32,
}

impl Lease {
    /// Starts the schedule after a grant or a renewal that was `sent` at this time, and returned this TTL.
    #[must_use]
    pub fn new(sent: Instant, ttl_seconds: i64) -> Self {
        let ttl = Duration::from_secs(u64::try_from(ttl_seconds).unwrap_or(0));
        Self { due: sent + ttl / 3, expires: sent + ttl, failures: 0 }
    }

    /// When the next renewal must be sent.
    #[must_use]
    pub fn due(&self) -> Instant {
        self.due
    }

    /// The earliest time at which the lease can expire. The leader counts the TTL from when it receives a request, which
    /// is never before the client has sent it.
    #[must_use]
    pub fn expires(&self) -> Instant {
        self.expires
    }

    /// Schedules another renewal after a failed one.
    pub fn failed(&mut self, now: Instant) {
        self.due = now + backoff(self.failures);
        self.failures = self.failures.saturating_add(1);
    }
}
