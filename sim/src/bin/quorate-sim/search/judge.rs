//! Decides which violations fail a search: each contradiction, and a suspicion that [recurs](limits::recurs).

#![expect(clippy::disallowed_types, reason = "the wall time of a run is not part of the simulation")]

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_sim::{Class, SideRun, Violation};

use crate::limits;
use crate::progress::Progress;
use crate::range::{Failure, Referee};
use crate::replay::Replay;
use crate::results::Results;

/// The suspicions of a search. For each kind, it has the description of each run, by the command that repeats the run.
#[derive(Debug, Default)]
pub(super) struct Tally(pub(super) BTreeMap<String, BTreeMap<String, String>>);

impl Tally {
    /// Adds a suspicion, and returns the number of runs that have had its kind.
    fn add(&mut self, kind: String, command: String, violation: &Violation) -> u64 {
        let runs = self.0.entry(kind).or_default();
        runs.insert(command, violation.description().to_owned());
        runs.len() as u64
    }
}

/// Returns the name under which a suspicion is counted. Unrelated false alarms must not add up, so each oracle and each
/// component test has its own count.
pub(super) fn kind(failure: &Failure) -> String {
    let oracle = failure.violation().oracle;
    match failure.side_run {
        None => oracle.to_owned(),
        Some(SideRun::Test(name, _)) => format!("trial {name}"),
        Some(_) => format!("{oracle} in the liveness mode"),
    }
}

/// The referee of a search. All threads share one value.
pub(super) struct Judge<'a> {
    pub(super) replay: Replay<'a>,
    pub(super) results: &'a Results,
    progress: Progress,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tally: Tally,
    /// The number of seeds that have begun.
    seeds: u64,
    /// When each running seed began.
    running: BTreeMap<u64, Instant>,
}

impl<'a> Judge<'a> {
    pub(super) fn new(replay: Replay<'a>, results: &'a Results, progress: Progress) -> Self {
        Self { replay, results, progress, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Returns a seed that has been running for longer than `limit`.
    pub(super) fn running_longer_than(&self, limit: Duration) -> Option<u64> {
        self.lock().running.iter().find(|(_, began)| began.elapsed() > limit).map(|(seed, _)| *seed)
    }

    /// Ends the display of the progress, and returns the suspicions.
    pub(super) fn finish(&self) -> Tally {
        self.progress.finish();
        std::mem::take(&mut self.lock().tally)
    }

    /// Returns whether `failure` is a contradiction or recurs.
    fn is_decisive(&self, failure: &Failure) -> bool {
        let violation = failure.violation();
        if violation.class() == Class::Contradiction {
            return true;
        }
        let state = &mut *self.lock();
        limits::recurs(state.tally.add(kind(failure), failure.command(&self.replay), &violation), state.seeds)
    }

    /// Repeats a side run with other seeds, because each has only a small share of the search. Returns the first repetition
    /// that is decisive.
    fn repeat(&self, seed: u64, run: SideRun) -> Option<Failure> {
        let mut failures = run.repetitions().into_iter().filter_map(|run| Failure::of_side_run(seed, run));
        failures.find(|failure| self.is_decisive(failure))
    }
}

impl Referee for Judge<'_> {
    fn begin(&self, seed: u64) {
        let state = &mut *self.lock();
        state.seeds += 1;
        state.running.insert(seed, Instant::now());
    }

    fn uphold(&self, failure: Failure) -> Option<Failure> {
        if self.is_decisive(&failure) {
            return self.progress.uphold(failure);
        }
        self.results.tolerate(failure.seed);
        let repeated = self.repeat(failure.seed, failure.side_run?)?;
        self.results.add_side_failure(&repeated, &self.replay);
        self.progress.uphold(repeated)
    }

    fn end(&self, seed: u64) {
        self.lock().running.remove(&seed);
        self.progress.end(seed);
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::Oracle;

    use super::*;

    fn failure(seed: u64, oracle: Oracle, text: &str) -> Failure {
        Failure { seed, violation: Some(oracle.violation(text)), is_nondeterministic: false, side_run: None }
    }

    /// Returns the first of 100,000 seeds at which the search fails, if `failure_of` returns the failure of each seed.
    fn first_upheld(failure_of: impl Fn(u64) -> Option<Failure>) -> Option<u64> {
        let results = Results::default();
        let judge = Judge::new(Replay::default(), &results, Progress::endless());
        (1..=100_000).find(|seed| {
            judge.begin(*seed);
            failure_of(*seed).and_then(|failure| judge.uphold(failure)).is_some()
        })
    }

    #[test]
    fn a_contradiction_fails_at_once_and_a_suspicion_only_if_it_recurs() {
        let each = |period: u64, text: &'static str| {
            first_upheld(move |seed| seed.is_multiple_of(period).then(|| failure(seed, Oracle::Lease, text)))
        };
        assert_eq!(each(5_000, "it ended early"), Some(5_000));
        assert_eq!(each(100, "suspicion: it is late"), Some(400));
        assert_eq!(each(1_000, "suspicion: it is late"), None);
    }

    #[test]
    fn the_suspicions_of_different_oracles_do_not_add_up() {
        let oracle = |seed: u64| Oracle::ALL.get(usize::try_from(seed).unwrap()).copied();
        assert_eq!(first_upheld(|seed| Some(failure(seed, oracle(seed)?, "suspicion: it is late"))), None);
    }
}
