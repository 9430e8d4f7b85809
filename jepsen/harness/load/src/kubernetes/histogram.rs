//! A compact histogram of durations that can be read at any time.

use std::time::Duration;

/// The number of buckets for each power of two, which gives a relative precision of 1/32.
const PER_POWER: u64 = 32;

/// Counts durations by their length.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram {
    buckets: Vec<u64>,
    count: u64,
    longest: Duration,
}

impl Histogram {
    pub(crate) fn record(&mut self, duration: Duration) {
        let bucket = bucket(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        if self.buckets.len() <= bucket {
            self.buckets.resize(bucket + 1, 0);
        }
        self.buckets[bucket] += 1;
        self.count += 1;
        self.longest = self.longest.max(duration);
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the duration that `share` percent of the samples do not exceed, or zero if there are none.
    pub(crate) fn percentile(&self, share: u64) -> Duration {
        let rank = (self.count * share).div_ceil(100).max(1);
        let mut counted = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            counted += count;
            if counted >= rank {
                return Duration::from_micros(longest_of(bucket as u64)).min(self.longest);
            }
        }
        Duration::ZERO
    }
}

/// The bucket of a duration: one each below 64 µs, then 32 for each power of two.
fn bucket(micros: u64) -> usize {
    let shift = u64::from(micros.max(1).ilog2().saturating_sub(PER_POWER.ilog2()));
    usize::try_from(shift * PER_POWER + (micros >> shift)).expect("there are fewer than 2000 buckets")
}

/// The longest duration of `bucket`, in microseconds.
fn longest_of(bucket: u64) -> u64 {
    let shift = (bucket / PER_POWER).saturating_sub(1);
    let above = u128::from(bucket - shift * PER_POWER + 1) << shift;
    u64::try_from(above - 1).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_duration_lies_in_a_bucket_that_is_close_to_it() {
        let mut last = 0;
        for micros in (0..5000).chain((13..64).flat_map(|power| [(1 << power) - 1, 1 << power, (1 << power) + 1])) {
            let bucket = bucket(micros);
            assert!(bucket >= last, "{micros}");
            last = bucket;
            let longest = longest_of(bucket as u64);
            assert!(longest >= micros && longest - micros <= micros / PER_POWER, "{micros}: {longest}");
        }
        assert_eq!(longest_of(bucket(u64::MAX) as u64), u64::MAX);
    }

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
