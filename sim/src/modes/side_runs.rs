//! The *side runs* of a search: the component tests and the runs of `liveness` that it adds to its main runs.
//!
//! They find bugs that main runs rarely reach, and find them early. A search is therefore divided into *rounds* of
//! [`PERIOD`] seeds. A round with side runs has every test and every scenario. After the first rounds, few have them.

use super::kinds::{self, Kind};
use super::liveness;

/// Each component test and each scenario has a turn in this many seeds. It is prime, so that each shard gets its share.
const PERIOD: u64 = 19;
/// All of this many first rounds have side runs. Those take about as long as 80 main runs.
const FULL_ROUNDS: u64 = 3;
/// After those, one in this many rounds has side runs, so that a long search keeps trying new seeds of each test.
const LATER_ONE_IN: u64 = 100;
/// A test runs with as many seeds in one turn as take this many microseconds, but at least once.
const TURN_MICROS: u64 = 16_000;
/// These tests keep reaching new situations with further seeds, so their turns take this many microseconds instead.
const LONG_TURNS: [(&str, u64); 6] = [
    ("protocol/storm", 900_000),
    ("protocol/small-runs", 250_000),
    ("member/archive-storm", 400_000),
    ("exercise/keys", 100_000),
    ("exercise/long-keys", 150_000),
    ("exercise/restores", 50_000),
];

/// A kind, and a seed for it.
pub(crate) type SideRun = (&'static Kind, u64);

/// Returns the side runs of `seed`, if a search has begun `position` seeds before it.
pub(crate) fn of(seed: u64, position: u64) -> Vec<SideRun> {
    if !has_side_runs(position / PERIOD) {
        return Vec::new();
    }
    // The limit leaves room for the multiplications below.
    let (cycle, turn) = (seed / PERIOD % (1 << 48), seed % PERIOD);
    let tests = (0..PERIOD).cycle().zip(kinds::all().filter(|kind| kind.is_component_test()));
    let tests = tests.filter(|(own_turn, _)| *own_turn == turn).flat_map(|(_, test)| {
        let turn_micros =
            LONG_TURNS.iter().find(|(name, _)| *name == test.name).map_or(TURN_MICROS, |(_, micros)| *micros);
        let runs = test.cost_micros.map_or(1, |micros| (turn_micros / micros.max(1)).max(1));
        (cycle * runs..(cycle + 1) * runs).map(move |seed| (test, seed))
    });
    let scenario = liveness::SCENARIO_SEEDS.get(turn as usize).map(|first| first + cycle * liveness::SCENARIO_PERIOD);
    tests.chain(scenario.map(|seed| (kinds::named("liveness"), seed))).collect()
}

fn has_side_runs(round: u64) -> bool {
    round < FULL_ROUNDS || round.is_multiple_of(LATER_ONE_IN)
}

/// Returns other seeds for the same test or scenario, to find out whether a suspicion recurs. A run of `liveness` takes far
/// longer than a test, so it has fewer repetitions.
pub(crate) fn repetitions((kind, seed): SideRun) -> Vec<u64> {
    let (count, step) = if kind.is_component_test() { (200, 1) } else { (30, liveness::SCENARIO_PERIOD) };
    (1..=count).map(|number| seed + number * step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_component_test_has_a_cost() {
        for test in kinds::all().filter(|kind| kind.is_component_test()) {
            assert!(test.cost_micros.is_some(), "add {} to side_runs/costs.txt", test.name);
        }
    }

    #[test]
    fn the_first_round_of_any_shard_runs_every_component_test_and_every_scenario() {
        for (from, shards) in [(0, 1), (1, 4), (81_700_349, 8)] {
            let runs = Vec::from_iter((0..PERIOD).flat_map(|position| of(from + position * shards, position)));
            for first in liveness::SCENARIO_SEEDS {
                let is_it = |(kind, seed): &SideRun| kind.has_trace() && seed % liveness::SCENARIO_PERIOD == first;
                assert!(runs.iter().any(is_it), "{first}");
            }
            for test in kinds::all().filter(|kind| kind.is_component_test()) {
                assert!(runs.iter().any(|(kind, _)| *kind == test), "{}", test.name);
            }
        }
    }

    #[test]
    fn ten_minutes_on_two_cores_spend_less_than_a_twentieth_on_side_runs() {
        let (mut main, mut side) = (0, 0);
        for position in 0.. {
            main += kinds::main().cost_micros.unwrap();
            side += of(position, position).iter().map(|(kind, _)| kind.cost_micros.unwrap()).sum::<u64>();
            if main + side >= 1_200_000_000 {
                break;
            }
        }
        assert!((1..5).contains(&(100 * side / (main + side))), "{main} and {side}");
    }
}
