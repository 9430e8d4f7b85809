//! Limits the share of its time that etcd spends on this member's hash requests. etcd reads its whole database for a hash,
//! and applies nothing meanwhile.

use std::time::Duration;

use quorate_core::Instant;

/// The pause after a round is this many times the time that etcd has spent on it, so etcd's share is 0.02%.
const FACTOR: u32 = 5000;
/// The longest pause. A request to a stalled etcd could otherwise suspend the comparisons for weeks.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The factors for the first pauses of a process in which the states are not known to be equal, because the operator waits.
const FIRST_FACTORS: [u32; 6] = [20, 20, 20, 100, 100, 1000];
/// etcd is assumed to hash at least 10 MB per second. The rest of a request's duration is spent on the network or in queues.
const NANOS_PER_BYTE_MAX: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct HashBudget {
    /// The size of the history, if the caller has reported it.
    pub(super) history_bytes: Option<u64>,
    /// The time that etcd has spent on the last round.
    spent: Duration,
    /// The end of the last request.
    ended: Instant,
    /// The number of [`FIRST_FACTORS`] that are used up.
    early_rounds: usize,
}

impl HashBudget {
    /// Charges a request that was sent at `sent`, whether or not it has succeeded.
    pub(super) fn charge(&mut self, sent: Instant, now: Instant) {
        let limit = self.history_bytes.unwrap_or(u64::MAX).saturating_mul(NANOS_PER_BYTE_MAX);
        (self.spent, self.ended) = (self.spent + now.since(sent).min(Duration::from_nanos(limit)), now);
    }

    /// Returns whether a round may begin, and if so starts to count its time.
    pub(super) fn begin_round(&mut self, is_equal: bool, now: Instant) -> bool {
        let has_paused = |factor: u32| now.since(self.ended) >= self.spent.saturating_mul(factor).min(PAUSE_MAX);
        if !has_paused(FACTOR) {
            if is_equal || !FIRST_FACTORS.get(self.early_rounds).copied().is_some_and(has_paused) {
                return false;
            }
            self.early_rounds += 1;
        }
        self.spent = Duration::ZERO;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of rounds in 50,000 seconds, if each request takes a second.
    fn rounds(history_bytes: u64, is_equal: bool) -> usize {
        let mut budget = HashBudget { history_bytes: Some(history_bytes), ..HashBudget::default() };
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let round = |now| budget.begin_round(is_equal, at(now)).then(|| budget.charge(at(now), at(now + 1)));
        (0..50_000).step_by(10).filter_map(round).count()
    }

    #[test]
    fn the_share_is_bounded_even_if_no_round_has_a_result() {
        assert_eq!([rounds(1 << 30, true), rounds(1 << 30, false)], [10, 10 + FIRST_FACTORS.len()]);
    }

    #[test]
    fn a_slow_network_does_not_delay_the_rounds_of_a_small_store() {
        assert_eq!(rounds(10_000, true), 5000);
    }
}
