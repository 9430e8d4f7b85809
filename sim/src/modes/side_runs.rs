//! The *side runs* of a seed: the component tests and the run of the liveness mode that `--seeds` adds to its main run.
//!
//! They find bugs that main runs rarely reach, and take about a quarter of the time. Consecutive seeds take turns, so that a short
//! range runs every test.

use super::{liveness, trials};
use crate::oracles::Verdict;

/// Each component test runs with one seed in this many. Both periods are prime, so that each shard gets its share.
const TEST_PERIOD: u64 = 19;
/// One seed in this many has a run of the liveness mode.
const LIVENESS_PERIOD: u64 = 11;

/// A run beside the main run of a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SideRun {
    /// The component test with this name and this seed.
    Test(&'static str, u64),
    /// This seed of the liveness mode.
    Liveness(u64),
}

impl SideRun {
    /// Returns the side runs of `seed`.
    pub fn of(seed: u64) -> impl Iterator<Item = Self> {
        let tests = (0..TEST_PERIOD).cycle().zip(trials::catalogue().filter(|trial| trial.is_component_test()));
        let tests = tests.filter(move |(turn, _)| *turn == seed % TEST_PERIOD);
        let liveness = seed.is_multiple_of(LIVENESS_PERIOD).then_some(Self::Liveness(seed / LIVENESS_PERIOD));
        tests.map(move |(_, test)| Self::Test(test.name, seed)).chain(liveness)
    }

    /// Returns the same test or scenario with other seeds, to find out whether a suspicion recurs. A run of the liveness mode
    /// takes far longer than a test, so it has fewer repetitions.
    pub fn repetitions(self) -> Vec<Self> {
        match self {
            Self::Test(name, seed) => (1..=200).map(|n| Self::Test(name, seed.wrapping_add(n) % u64::MAX)).collect(),
            Self::Liveness(seed) => (1..=30).map(|n| Self::Liveness(seed + n * liveness::SCENARIO_PERIOD)).collect(),
        }
    }

    /// Performs the run.
    ///
    /// # Errors
    /// It has found a violation.
    pub fn run(self) -> Verdict {
        match self {
            Self::Test(name, seed) => trials::run_alone(name, seed),
            Self::Liveness(seed) => {
                liveness::run(seed, false).violation.map_or(Ok(()), |(violation, _)| Err(violation))
            }
        }
    }

    /// Returns the arguments with which `quorate-sim` repeats the run.
    #[must_use]
    pub fn arguments(self) -> String {
        match self {
            Self::Test(name, seed) => format!("trial {name} {seed}..{}", seed + 1),
            Self::Liveness(seed) => format!("liveness --seed {seed}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_20_seeds_run_every_component_test_and_the_liveness_mode() {
        for from in [0, 1, 81_700_349] {
            let runs = Vec::from_iter((from..from + 20).flat_map(SideRun::of));
            assert!(runs.iter().any(|run| matches!(run, SideRun::Liveness(_))));
            for test in trials::catalogue().filter(|trial| trial.is_component_test()) {
                assert!(runs.iter().any(|run| matches!(run, SideRun::Test(name, _) if *name == test.name)), "{test:?}");
            }
        }
    }
}
