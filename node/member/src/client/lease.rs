//! When the holder of a lease renews it, and when it must stop relying on it.
//!
//! ```text
//! sent     due                          stop_at   lost_at  expires
//!  0%      10%                            80%       95%     100% of the TTL
//! ```
//!
//! At worst an outage begins just as a renewal is due. Work then continues if the outage is shorter than 70% of the TTL.

use std::time::Duration;

use quorate_core::Instant;

use super::backoff;

/// The longest pause between two renewals, which bounds the time until a holder notices a revocation.
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The least time between [`Lease::lost_at`] and the expiry.
const LOST_MARGIN_MIN: Duration = Duration::from_millis(200);

/// A lease, as its holder sees it between two successful renewals.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    sent: Instant,
    ttl: Duration,
    due: Instant,
    failures: u32,
}

impl Lease {
    /// Starts the schedule after a grant or a renewal that was `sent` at this time, and returned this TTL.
    #[must_use]
    pub fn new(sent: Instant, ttl_seconds: i64) -> Self {
        let ttl = Duration::from_secs(u64::try_from(ttl_seconds).unwrap_or(0));
        Self { sent, ttl, due: sent + INTERVAL_MAX.min(ttl / 10), failures: 0 }
    }

    /// When the next renewal must be sent.
    #[must_use]
    pub fn due(&self) -> Instant {
        self.due
    }

    /// When work that needs time to clean up must begin to stop. This is never after [`Lease::lost_at`].
    #[must_use]
    pub fn stop_at(&self) -> Instant {
        self.lost_at().min(self.sent + self.ttl / 5 * 4)
    }

    /// When the holder must have ended. The margin before the expiry covers a leader whose clock is up to 5% fast.
    #[must_use]
    pub fn lost_at(&self) -> Instant {
        self.sent + self.ttl.saturating_sub(LOST_MARGIN_MIN.max(self.ttl / 20))
    }

    /// The earliest time at which the lease can expire. The leader counts the TTL from when it receives a request, which
    /// is never before the client has sent it.
    #[must_use]
    pub fn expires(&self) -> Instant {
        self.sent + self.ttl
    }

    /// Schedules another renewal after a failed one.
    pub fn failed(&mut self, now: Instant) {
        self.due = now + backoff(self.failures);
        self.failures = self.failures.saturating_add(1);
    }
}
