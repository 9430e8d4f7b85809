//! Decides which endpoint a backup tries next, and when a failed backup is retried. It does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use crate::download::Pace;

const RETRY_FIRST: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The attempts for one backup, which run one at a time. Each endpoint is tried at [`Pace::FAST`]. Those that were too
/// slow are then tried at [`Pace::ANY`], so a slow link is used only if there is no better one.
#[derive(Debug)]
pub(super) struct Attempts(VecDeque<(usize, Pace)>);

impl Attempts {
    /// Starts with the endpoint at index `first`.
    pub(super) fn new(endpoints: usize, first: usize) -> Self {
        Self((0..endpoints).map(|offset| ((first + offset) % endpoints, Pace::FAST)).collect())
    }

    /// Returns the index of the next endpoint, and the pace that its download must keep.
    pub(super) fn next(&mut self) -> Option<(usize, Pace)> {
        self.0.pop_front()
    }

    /// Records that the download from `endpoint` did not keep `pace`.
    pub(super) fn stalled(&mut self, endpoint: usize, pace: Pace) {
        if pace != Pace::ANY {
            self.0.push_back((endpoint, Pace::ANY));
        }
    }
}

/// The delays after consecutive failed backups.
pub(super) fn retry_delays() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(RETRY_FIRST), |delay| Some((*delay * 2).min(RETRY_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    enum Health {
        Good,
        Slow,
        Stalls,
        Down,
    }

    #[test]
    fn every_combination_of_faults_ends_with_the_best_endpoint() {
        use Health::{Down, Good, Slow, Stalls};
        for (combination, first) in (0..64).flat_map(|combination| (0..3).map(move |first| (combination, first))) {
            let health = [0, 2, 4].map(|shift| [Good, Slow, Stalls, Down][combination >> shift & 3]);
            let (mut attempts, mut count, mut used) = (Attempts::new(3, first), 0, None);
            while let (None, Some((endpoint, pace))) = (used, attempts.next()) {
                count += 1;
                assert!(count <= 6, "{health:?}");
                match (health[endpoint], pace) {
                    (Good, _) | (Slow, Pace::ANY) => used = Some(health[endpoint]),
                    (Slow | Stalls, _) => attempts.stalled(endpoint, pace),
                    (Down, _) => {}
                }
            }
            assert_eq!(used, health.into_iter().min().filter(|best| *best <= Slow), "{health:?}");
        }
    }
}
