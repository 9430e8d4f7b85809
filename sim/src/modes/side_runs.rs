//! The *side runs* of a seed: the component tests and the run of the liveness mode that `--seeds` adds to its main run.
//!
//! They find bugs that main runs rarely reach, and take about half of the time. Consecutive seeds take turns, so that a short
//! range runs every test and every scenario.

use super::{liveness, trials};
use crate::oracles::Verdict;

/// Each component test and each scenario has a turn in this many seeds. It is prime, so that each shard gets its share.
const PERIOD: u64 = 19;
/// A test runs with as many seeds in one turn as take this many microseconds, but at least once.
const TURN_MICROS: u64 = 16_000;
/// The mean CPU time of each test in microseconds. A table keeps the side runs of a seed the same on every machine. To renew it,
/// save the output of `quorate-sim trial components 0..20 --costs` from a release build.
const COSTS: &str = include_str!("side_runs/costs.txt");

/// Returns how many seeds the test `name` gets in one turn.
fn runs_per_turn(name: &str) -> Option<u64> {
    let micros: u64 = COSTS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())?;
    Some((TURN_MICROS / micros.max(1)).max(1))
}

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
        // The limit leaves room for the multiplications below.
        let (round, turn) = (seed / PERIOD % (1 << 48), seed % PERIOD);
        let tests = (0..PERIOD).cycle().zip(trials::catalogue().filter(|trial| trial.is_component_test()));
        let tests = tests.filter(move |(own_turn, _)| *own_turn == turn).flat_map(move |(_, test)| {
            let runs = runs_per_turn(test.name).unwrap_or(1);
            (round * runs..(round + 1) * runs).map(move |seed| Self::Test(test.name, seed))
        });
        let scenario = liveness::SCENARIO_SEEDS.get(turn as usize);
        tests.chain(scenario.map(|first| Self::Liveness(first + round * liveness::SCENARIO_PERIOD)))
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
    fn each_component_test_has_a_cost() {
        for test in trials::catalogue().filter(|trial| trial.is_component_test()) {
            assert!(runs_per_turn(test.name).is_some(), "add {} to side_runs/costs.txt", test.name);
        }
    }

    #[test]
    fn any_20_seeds_run_every_component_test_and_every_scenario() {
        for from in [0, 1, 81_700_349] {
            let runs = Vec::from_iter((from..from + 20).flat_map(SideRun::of));
            for first in liveness::SCENARIO_SEEDS {
                let is_it =
                    |run: &SideRun| matches!(run, SideRun::Liveness(seed) if seed % liveness::SCENARIO_PERIOD == first);
                assert!(runs.iter().any(is_it), "{first}");
            }
            for test in trials::catalogue().filter(|trial| trial.is_component_test()) {
                assert!(runs.iter().any(|run| matches!(run, SideRun::Test(name, _) if *name == test.name)), "{test:?}");
            }
        }
    }
}
