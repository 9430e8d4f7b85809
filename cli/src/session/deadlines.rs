//! The deadlines of a lease, on a clock that `lock` shares with its guard.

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

/// Two times on the clock of [`now`], with `terminate <= kill`. Both precede the earliest expiry of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Deadlines {
    /// When a program gets SIGTERM.
    pub(super) terminate: Duration,
    /// When a program gets SIGKILL, and the session counts as lost.
    pub(super) kill: Duration,
}

impl Deadlines {
    /// Converts the deadlines of `lease` to the clock of [`now`].
    pub(super) fn of(lease: &Lease) -> Self {
        // In this order, a pause between the two readings makes the deadlines earlier, and never later.
        let shared_now = now();
        let own_now = quorate_client::now();
        Self {
            terminate: shared_now + lease.stop_at().since(own_now),
            kill: shared_now + lease.lost_at().since(own_now),
        }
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
        let Deadlines { terminate, kill } = Deadlines::of(&Lease::new(quorate_client::now(), 100));
        assert!(kill <= now() + Duration::from_secs(95));
        assert_eq!(kill - terminate, Duration::from_secs(15));
    }
}
