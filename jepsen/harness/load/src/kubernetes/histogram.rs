//! A histogram of durations that can be read at any time.

use std::time::Duration;

/// Counts durations in microseconds, with a relative precision of 0.1%.
#[derive(Clone, Debug)]
pub(crate) struct Histogram {
    micros: hdrhistogram::Histogram<u64>,
    /// This is exact, because verdicts compare it with a limit.
    longest: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        let micros = hdrhistogram::Histogram::new(3).expect("three significant digits are supported");
        Self { micros, longest: Duration::ZERO }
    }
}

impl Histogram {
    pub(crate) fn record(&mut self, duration: Duration) {
        self.micros.record(duration.as_micros() as u64).expect("the histogram grows as needed");
        self.longest = self.longest.max(duration);
    }

    pub(crate) fn count(&self) -> u64 {
        self.micros.len()
    }

    pub(crate) fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the duration that `share` percent of the samples do not exceed, or zero if there are none.
    pub(crate) fn percentile(&self, share: u8) -> Duration {
        Duration::from_micros(self.micros.value_at_percentile(share.into())).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_what_was_recorded() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(99), Duration::ZERO);
        (1..=60).for_each(|micros| histogram.record(Duration::from_micros(micros)));
        assert_eq!(histogram.percentile(50), Duration::from_micros(30));
        assert_eq!(histogram.percentile(100), Duration::from_micros(60));
        histogram.record(Duration::from_secs(9));
        assert_eq!((histogram.count(), histogram.longest()), (61, Duration::from_secs(9)));
        assert_eq!(histogram.percentile(99), Duration::from_secs(9));
    }
}
