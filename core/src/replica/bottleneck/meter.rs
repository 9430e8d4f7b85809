//! Measures the rate at which a busy leader commits.
//!
//! A large append commits all at once, possibly after several periods. Each sample therefore runs from one period with a commit
//! to the next.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::Instant;

/// Leaders compare only rates from at least this many samples.
const SAMPLES_MIN: usize = 4;
/// With more samples, the rate would be slow to follow a change of the link.
const SAMPLES_MAX: usize = 6;

#[derive(Clone, Debug, Default)]
pub(super) struct Meter {
    /// The bytes and the duration of the latest samples.
    samples: VecDeque<(u64, Duration)>,
    /// Since when the leader has been busy without a commit, and whether there was a commit at that time.
    waiting: Option<(Instant, bool)>,
}

impl Meter {
    /// Records the end of a period in which this many bytes have `committed`. After a stall of `timeout`, the earlier samples no
    /// longer describe the link.
    pub(super) fn observe(&mut self, now: Instant, committed: u64, is_busy: bool, timeout: Duration) {
        match self.waiting {
            _ if !is_busy => self.waiting = None,
            Some(_) if committed == 0 && self.waited(now) >= timeout => self.samples.clear(),
            Some(_) if committed == 0 => {}
            Some((since, true)) => {
                self.samples.truncate(SAMPLES_MAX - 1);
                self.samples.push_front((committed, now.since(since)));
                self.waiting = Some((now, true));
            }
            Some((_, false)) | None => self.waiting = Some((now, committed > 0)),
        }
    }

    /// Returns for how long the leader has been busy without a commit.
    pub(super) fn waited(&self, now: Instant) -> Duration {
        self.waiting.map_or(Duration::ZERO, |(since, _)| now.since(since))
    }

    /// Returns the bytes per second, if there is a sample.
    pub(super) fn rate(&self) -> Option<u64> {
        let bytes: u128 = self.samples.iter().map(|(bytes, _)| u128::from(*bytes)).sum();
        let millis: u128 = self.samples.iter().map(|(_, span)| span.as_millis()).sum();
        u64::try_from((bytes * 1_000).checked_div(millis)?).ok()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.waiting.is_some()
    }

    pub(super) fn is_reliable(&self) -> bool {
        self.samples.len() >= SAMPLES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn measure(commits: &[u64]) -> Option<u64> {
        let mut meter = Meter::default();
        (1..)
            .zip(commits)
            .for_each(|(second, bytes)| meter.observe(Instant(0) + second * SECOND, *bytes, true, 7 * SECOND));
        meter.rate()
    }

    #[test]
    fn large_appends_give_the_same_rate_as_small_ones() {
        assert_eq!(measure(&[100, 100, 100]), Some(100));
        assert_eq!(measure(&[0, 300, 0, 0, 300, 0, 0]), Some(100));
        assert_eq!(measure(&[0, 0, 900]), None, "nobody knows when the first append began");
        assert_eq!(measure(&[100, 100, 0, 0, 0, 0, 0, 0, 0]), None, "the link has changed");
    }
}
