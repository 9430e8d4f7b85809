//! The limits that decide whether a search has tested enough, and whether a suspicion recurs.

/// Ranges of at least this many seeds must contain each rare event [`RARE_EVENTS_MIN`] times.
const MANY_SEEDS: u64 = 1_000;
/// How often each rare event must occur in a range of at least [`MANY_SEEDS`] seeds.
const RARE_EVENTS_MIN: u64 = 100;

/// This many seeds must have each possible pair of features. Fewer may miss a pair by chance.
pub(super) const PAIR_SEEDS_MIN: u64 = 2_000;

/// Returns whether `count` occurrences of a rare event are too few for this many seeds.
pub(super) fn is_too_rare(count: u64, seeds: u64) -> bool {
    seeds >= MANY_SEEDS && count < RARE_EVENTS_MIN
}

/// Returns in how many of this many seeds each situation must occur. That is one in 20, less two standard deviations.
pub(super) fn situation_seeds_min(seeds: u64) -> u64 {
    let expected = seeds / 20;
    expected.saturating_sub((4 * expected).isqrt())
}

/// Returns how many histories of this many seeds may be undecided with `--strict`. A history is undecided if the checker gave up on
/// it, so its run has not been fully checked.
pub(super) fn undecided_max(seeds: u64) -> u64 {
    (seeds / 1_000).max(1)
}

/// Returns whether a suspicion that `runs` runs have had in this many seeds recurs far more often than on correct code.
///
/// On correct code, an oracle raises a suspicion in one of several thousand seeds. At one of 5,000, about one search in 8,000
/// reaches this limit, however long it is. A bug that shows in one of 200 seeds reaches it after about 1,000 seeds.
pub(super) fn recurs(runs: u64, seeds: u64) -> bool {
    runs >= 4 + seeds / 1_000
}

/// Returns how many of this many migrations may end in a stalemate. About one in 100 does. Many more would mean that members
/// no longer pass entries on.
pub(super) fn stalemates_max(migrations: u64) -> u64 {
    6 + migrations / 50
}

/// Returns in how many of this many repetitions of a side run a suspicion must recur. That is one in 20, but at least 3.
pub(super) fn repetitions_min(repetitions: usize) -> usize {
    (repetitions / 20).max(3)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the probability that a search of this many seeds fails, if each has a suspicion with the probability `rate`.
    fn failure_probability(rate: f64, seeds: u64) -> f64 {
        // The probability of each number of suspicions in a search that has not failed yet.
        let mut passing = vec![1.0];
        for seed in 1..=seeds {
            passing.push(0.0);
            for runs in (1..passing.len()).rev() {
                passing[runs] = passing[runs] * (1.0 - rate) + passing[runs - 1] * rate;
            }
            passing[0] *= 1.0 - rate;
            if recurs(passing.len() as u64 - 1, seed) {
                passing.pop();
            }
        }
        1.0 - passing.iter().sum::<f64>()
    }

    #[test]
    fn rare_suspicions_do_not_fail_a_long_search_but_frequent_ones_fail_a_short_one() {
        assert!(failure_probability(1.0 / 5_000.0, 100_000) < 1.0 / 5_000.0);
        assert!(failure_probability(1.0 / 200.0, 2_000) > 0.97);
    }

    #[test]
    fn a_situation_may_be_rarer_by_chance_in_a_short_range() {
        assert_eq!([1, 99, 100, 500, 5_000].map(situation_seeds_min), [0, 0, 1, 15, 219]);
    }

    #[test]
    fn one_history_in_a_thousand_may_stay_undecided() {
        assert_eq!([1, 50, 1_999, 2_000, 20_000].map(undecided_max), [1, 1, 1, 2, 20]);
    }
}
