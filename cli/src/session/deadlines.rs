//! When the holder of a lease must stop relying on it.

use std::time::Duration;

use quorate_member::client::Lease;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A clock that is the same in all processes, and that keeps running while the machine is suspended.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The longest sleep between two readings of the clock. Tokio's timers do not count a suspension.
const SLEEP_MAX: Duration = Duration::from_millis(250);
/// The least time that is left for killing a program before its lease can expire.
const KILL_MARGIN_MIN: Duration = Duration::from_millis(200);

/// Two times on the clock of [`now`], with `terminate <= kill`. Both precede the earliest expiry of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Deadlines {
    /// When a program gets SIGTERM.
    pub(super) terminate: Duration,
    /// When a program gets SIGKILL, and the session counts as lost.
    pub(super) kill: Duration,
}

impl Deadlines {
    /// Returns the deadlines at 80% and 95% of the TTL. A renewal is due at a third, so at the default TTL of 10 s it may
    /// take 4.6 s, which covers a leader election.
    pub(super) fn of(lease: &Lease, ttl_seconds: i64) -> Self {
        let ttl = Duration::from_secs(ttl_seconds.try_into().unwrap_or(0));
        // In this order, a pause between the two readings makes the deadlines earlier, and never later.
        let expires = now() + lease.expires().since(quorate_client::now());
        let kill = expires.saturating_sub(KILL_MARGIN_MIN.max(ttl / 20));
        Self { terminate: kill.min(expires.saturating_sub(ttl / 5)), kill }
    }

    /// Returns deadlines that terminate a program at once, and kill it after `grace` at the latest.
    pub(super) fn stopping_within(self, grace: Duration) -> Self {
        Self { terminate: Duration::ZERO, kill: self.kill.min(now() + grace) }
    }
}

/// Returns the time since the machine has booted.
pub(super) fn now() -> Duration {
    clock_gettime(CLOCK).try_into().expect("the clock is not negative")
}

/// Waits until [`now`] has reached `time`.
pub(super) async fn sleep_until(time: Duration) {
    while let Some(left) = time.checked_sub(now()) {
        tokio::time::sleep(left.min(SLEEP_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_killed_before_its_lease_can_expire() {
        for (ttl, margins_ms) in [(1, (200, 200)), (2, (400, 200)), (10, (2000, 500))] {
            let lease = Lease::new(quorate_client::now(), ttl);
            let Deadlines { terminate, kill } = Deadlines::of(&lease, ttl);
            let expires = now() + Duration::from_secs(ttl.unsigned_abs());
            assert!(kill + Duration::from_millis(margins_ms.1) <= expires);
            assert_eq!(kill - terminate, Duration::from_millis(margins_ms.0 - margins_ms.1));
        }
    }
}
