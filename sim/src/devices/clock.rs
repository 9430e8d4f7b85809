//! Simulated clocks. A member's monotonic clock starts at an arbitrary value and drifts. Its machine's wall clock may
//! be wrong by any amount.

use quorate_core::Instant;

use crate::devices::time::{Nanos, SECOND};

/// Maximum drift of a monotonic clock, in parts per million: more than we assume of real machines.
pub(crate) const DRIFT_PPM_MAX: i64 = 50_000;

const MILLION: u64 = 1_000_000;

/// A clock that never runs backwards, with a rate that may change.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    since: Nanos,
    shown: u64,
    ppm: i64,
}

impl Clock {
    /// A clock that shows `offset` at true time `now` and runs `ppm` parts per million too fast.
    ///
    /// # Panics
    /// If `ppm` is beyond [`DRIFT_PPM_MAX`].
    #[must_use]
    pub(crate) fn new(now: Nanos, offset: u64, ppm: i64) -> Self {
        assert!(ppm.abs() <= DRIFT_PPM_MAX, "a rate of {ppm} ppm is beyond the declared drift");
        Self { since: now, shown: offset, ppm }
    }

    /// What the clock shows at true time `now`.
    #[must_use]
    pub(crate) fn read(&self, now: Nanos) -> Instant {
        // Two steps keep the products within 64 bits. Every event calls this, and 128 bits would be slower.
        let passed = now.saturating_sub(self.since);
        Instant(self.shown + passed / MILLION * self.rate() + passed % MILLION * self.rate() / MILLION)
    }

    /// The first true time at which the clock shows at least `shown`; `None` for [`Instant::FAR`] and the like.
    #[must_use]
    pub(crate) fn when(&self, shown: Instant) -> Option<Nanos> {
        let Some(ahead) = shown.0.checked_sub(self.shown) else { return Some(self.since) };
        let rest = (ahead % self.rate() * MILLION).div_ceil(self.rate());
        let passed = (ahead / self.rate()).checked_mul(MILLION)?.checked_add(rest)?;
        self.since.checked_add(passed).filter(|&at| at < u64::MAX / 4)
    }

    /// How far it advances in a million units of true time.
    fn rate(&self) -> u64 {
        MILLION.checked_add_signed(self.ppm).expect("drift is below 100 %")
    }

    /// Its drift in parts per million; positive if it runs fast.
    #[must_use]
    pub(crate) fn ppm(&self) -> i64 {
        self.ppm
    }

    /// Changes the rate from `now` on; what it shows stays continuous.
    pub(crate) fn set_rate(&mut self, now: Nanos, ppm: i64) {
        *self = Self::new(now, self.read(now).0, ppm);
    }
}

/// The true wall-clock time at which a run begins, in Unix seconds.
const BEGINNING: i64 = 1_700_000_000;

/// A machine's wall clock. It has an offset from the true time, and jumps when somebody sets it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WallClock {
    ahead: i64,
}

impl WallClock {
    /// A clock that is `ahead` seconds ahead of the true time.
    #[must_use]
    pub(crate) fn new(ahead: i64) -> Self {
        Self { ahead }
    }

    /// The Unix seconds that it shows at simulated time `now`.
    #[must_use]
    pub(crate) fn read(&self, now: Nanos) -> u64 {
        u64::try_from(BEGINNING.saturating_add(self.ahead)).unwrap_or(0) + now / SECOND
    }

    /// Returns the Unix nanoseconds that it shows at simulated time `now`. They end in the year 2255.
    pub(crate) fn read_nanos(&self, now: Nanos) -> i64 {
        (self.read(now).min(9_000_000_000) * SECOND + now % SECOND).cast_signed()
    }

    /// Sets it forward by `by` seconds, or back if `by` is negative.
    pub(crate) fn jump(&mut self, by: i64) {
        self.ahead = self.ahead.saturating_add(by);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wall_clock_jumps_forward_and_back_and_never_below_zero() {
        let mut clock = WallClock::new(-10);
        let before = clock.read(5 * SECOND);
        clock.jump(-7);
        assert_eq!(clock.read(12 * SECOND), before);
        clock.jump(i64::MIN);
        assert_eq!(clock.read(SECOND), 1);
        clock.jump(i64::MAX);
        clock.jump(i64::MAX);
        assert!(clock.read(SECOND) > 0);
    }

    #[test]
    fn when_returns_the_first_time_at_which_the_clock_shows_a_value() {
        for ppm in [-50_000, -1, 0, 3, 50_000] {
            let clock = Clock::new(17, 1_000, ppm);
            for shown in [1_000, 1_001, 77_777, 5 * SECOND] {
                let at = clock.when(Instant(shown)).unwrap();
                assert!(clock.read(at).0 >= shown, "{ppm} {shown}");
                assert!(at == 17 || clock.read(at - 1).0 < shown, "{ppm} {shown}");
            }
        }
        assert_eq!(Clock::new(0, 0, 0).when(Instant::FAR), None);
    }

    #[test]
    fn changing_the_rate_does_not_make_the_clock_jump() {
        let mut clock = Clock::new(0, 5, 40_000);
        let before = clock.read(3 * SECOND);
        clock.set_rate(3 * SECOND, -40_000);
        assert_eq!(clock.read(3 * SECOND), before);
        assert_eq!(clock.read(4 * SECOND).0 - before.0, 960_000_000);
    }
}
