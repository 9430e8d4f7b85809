//! Measures throughput and latency for each second of a run.

/// The clients' measurements for each second since the run began.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    seconds: Vec<Second>,
}

/// The operations that ended in one second.
#[derive(Clone, Debug)]
pub(crate) struct Second {
    pub(crate) answered: u32,
    /// The number of operations without a response.
    pub(crate) failed: u32,
    /// The number of responses in each latency [bucket](bucket).
    latencies: [u32; BUCKETS],
}

/// There are four buckets for each doubling of latency, from a microsecond to more than a minute.
const BUCKETS: usize = 4 * 27;

impl Default for Second {
    fn default() -> Self {
        Self { answered: 0, failed: 0, latencies: [0; BUCKETS] }
    }
}

impl Measurements {
    /// Records an operation that ended at `now` after `took`, both in nanoseconds.
    pub(crate) fn add(&mut self, now: u64, took: u64, is_answered: bool) {
        let second = usize::try_from(now / 1_000_000_000).unwrap_or(usize::MAX);
        if self.seconds.len() <= second {
            self.seconds.resize(second + 1, Second::default());
        }
        let second = &mut self.seconds[second];
        if is_answered {
            second.answered += 1;
            second.latencies[bucket(took)] += 1;
        } else {
            second.failed += 1;
        }
    }

    pub(crate) fn seconds(&self) -> &[Second] {
        &self.seconds
    }
}

impl Second {
    /// Returns the latency in milliseconds that `part` of the responses did not exceed, or `None` if there were none.
    pub(crate) fn latency(&self, part: f64) -> Option<f64> {
        let mut left = f64::from(self.answered) * part;
        let found = self.latencies.iter().position(|count| {
            left -= f64::from(*count);
            *count > 0 && left <= 0.0
        })?;
        Some(2f64.powf((found as f64 + 1.0) / 4.0) / 1000.0)
    }
}

fn bucket(nanos: u64) -> usize {
    let micros = (nanos as f64 / 1000.0).max(1.0);
    ((micros.log2() * 4.0) as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_right_within_a_fifth() {
        let mut measurements = Measurements::default();
        for took in 1..=1000 {
            measurements.add(3_500_000_000, took * 1_000_000, true);
        }
        measurements.add(3_600_000_000, 9, false);
        let second = &measurements.seconds()[3];
        assert_eq!((second.answered, second.failed), (1000, 1));
        for (part, expected) in [(0.5, 500.0), (0.99, 990.0)] {
            let latency = second.latency(part).expect("there are answers");
            assert!((expected..expected * 1.2).contains(&latency), "{part}: {latency}");
        }
        assert_eq!(measurements.seconds()[2].latency(0.5), None);
    }
}
