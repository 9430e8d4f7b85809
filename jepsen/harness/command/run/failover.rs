//! Checks how quickly a cluster accepts writes again after a member is killed.
//!
//! Election timeouts are random and a vote can split, so the bound is statistical: 48 of 50 failovers must take at most three
//! election timeouts, and every failover at most six.

use std::fmt;
use std::time::Duration;

/// Statistics of the times from killing a member until another member acknowledged a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failovers {
    count: usize,
    median: Duration,
    longest: Duration,
    within_three_timeouts: usize,
    within_six_timeouts: usize,
}

impl Failovers {
    /// Summarises the failover `times` of a cluster with this election timeout.
    pub(crate) fn new(times: &[Duration], election_timeout: Duration) -> Self {
        let mut times = times.to_vec();
        times.sort_unstable();
        let within = |timeouts: u32| times.partition_point(|&time| time <= election_timeout * timeouts);
        Self {
            count: times.len(),
            median: times.get(times.len() / 2).copied().unwrap_or_default(),
            longest: times.last().copied().unwrap_or_default(),
            within_three_timeouts: within(3),
            within_six_timeouts: within(6),
        }
    }

    /// Returns whether the failovers meet the [bound](self).
    pub(crate) fn are_within_bound(&self) -> bool {
        self.within_six_timeouts == self.count && self.within_three_timeouts * 50 >= self.count * 48
    }
}

impl fmt::Display for Failovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a leader answered after p50 {} ms, max {} ms; {} within 3 election timeouts, {} within 6",
            self.median.as_millis(),
            self.longest.as_millis(),
            self.within_three_timeouts,
            self.within_six_timeouts,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether 50 failovers meet the bound, if all but the `slow` ones take 900 ms.
    fn are_within_bound(slow: &[u64]) -> bool {
        let millis = slow.iter().copied().chain(std::iter::repeat(900)).take(50);
        Failovers::new(&Vec::from_iter(millis.map(Duration::from_millis)), Duration::from_secs(1)).are_within_bound()
    }

    #[test]
    fn two_slow_elections_of_fifty_are_tolerated_and_three_are_not() {
        assert!(are_within_bound(&[5_900, 5_900]));
        assert!(!are_within_bound(&[3_100, 3_100, 3_100]));
        assert!(!are_within_bound(&[6_100]));
    }
}
