//! The limits that decide whether a range of seeds has tested enough. `--seeds` and `campaign` share them.

/// Ranges of at least this many seeds must contain each rare event [`RARE_EVENTS_MIN`] times.
const MANY_SEEDS: u64 = 1_000;
/// How often each rare event must occur in a range of at least [`MANY_SEEDS`] seeds.
const RARE_EVENTS_MIN: u64 = 100;

/// Returns whether `count` occurrences of a rare event are too few for this many seeds.
pub(crate) fn is_too_rare(count: u64, seeds: u64) -> bool {
    seeds >= MANY_SEEDS && count < RARE_EVENTS_MIN
}

/// Returns in how many of this many seeds each situation must occur. That is one in 20, less two standard deviations.
pub(crate) fn situation_seeds_min(seeds: u64) -> u64 {
    let expected = seeds / 20;
    expected.saturating_sub((4 * expected).isqrt())
}

/// Returns how many histories of this many seeds may be undecided. A history is undecided if the checker gave up on
/// it, so its run has not been fully checked.
pub(crate) fn undecided_max(seeds: u64) -> u64 {
    (seeds / 1_000).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_situation_may_be_rarer_by_chance_in_a_short_range() {
        assert_eq!([1, 99, 100, 500, 5_000].map(situation_seeds_min), [0, 0, 1, 15, 219]);
    }

    #[test]
    fn one_history_in_a_thousand_may_stay_undecided() {
        assert_eq!([1, 50, 1_999, 2_000, 20_000].map(undecided_max), [1, 1, 1, 2, 20]);
    }
}
