//! The corpus: the seeds that reach rare branches, which a search keeps and varies.
//!
//! A *variant* repeats such a seed up to the rare branch, and continues with other faults and new random choices. Only a
//! build with `--features marks` sees the branches.

use std::collections::BTreeMap;

use quorate_core::reach::Mark;
use quorate_core::rng::Rng;

use crate::cli::arguments::Variant;
use crate::devices::time::Nanos;

/// A search runs one variant per this many seeds.
const SEEDS_PER_VARIANT: u64 = 5;
/// A mark is rare if at most one in this many seeds has reached it.
const RARE_ONE_IN: u64 = 50;

#[derive(Default)]
pub(super) struct Corpus {
    marks: BTreeMap<Mark, Kept>,
}

struct Kept {
    /// The number of seeds that have reached the mark.
    count: u64,
    /// The latest of those seeds.
    seed: u64,
    /// The simulated time at which that seed reached the mark.
    at: Nanos,
}

impl Corpus {
    pub(super) fn keep(&mut self, seed: u64, first_hits: &[(Mark, Nanos)]) {
        for &(mark, at) in first_hits {
            let count = self.marks.get(&mark).map_or(0, |kept| kept.count) + 1;
            self.marks.insert(mark, Kept { count, seed, at });
        }
    }

    /// Returns the kept seed and its variant that `seed` should also run, if `position` seeds have begun before it.
    pub(super) fn variant(&self, position: u64, seed: u64) -> Option<(u64, Variant)> {
        let rare = Vec::from_iter(self.marks.values().filter(|kept| kept.count <= position / RARE_ONE_IN));
        if rare.is_empty() || !position.is_multiple_of(SEEDS_PER_VARIANT) {
            return None;
        }
        let kept = rare[Rng::new(seed).below(rare.len() as u64) as usize];
        Some((kept.seed, Variant { number: seed, at: kept.at }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_seeds_vary_the_seed_that_reached_a_rare_mark() {
        let mut corpus = Corpus::default();
        (0..9).for_each(|seed| corpus.keep(seed, &[(Mark::AppendRefused, 5)]));
        assert_eq!(corpus.variant(50, 1_050), None);
        corpus.keep(17, &[(Mark::TornTail, 999)]);
        let variants = Vec::from_iter((0..60).filter_map(|position| corpus.variant(position, 1_000 + position)));
        assert_eq!(variants, [1_050, 1_055].map(|number| (17, Variant { number, at: 999 })));
    }
}
