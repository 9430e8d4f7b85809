//! Decides which violations fail a search: each contradiction, and a suspicion that [recurs](limits::recurs).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use quorate_sim::{Class, SideRun};

use crate::limits;
use crate::progress::Progress;
use crate::range::{Failure, Referee};
use crate::replay::Replay;
use crate::results::Results;

/// The suspicions of a search.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// For each kind, the description of each run, by the command that repeats the run.
    pub(super) runs: BTreeMap<String, BTreeMap<String, String>>,
    /// For each kind that has recurred, how often it has occurred, such as `4 of 90 seeds`.
    pub(super) recurrences: BTreeMap<String, String>,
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
    replay: Replay<'a>,
    results: &'a Results,
    progress: Progress,
    /// The number of seeds that have begun.
    seeds: AtomicU64,
    tally: Mutex<Tally>,
}

impl<'a> Judge<'a> {
    pub(super) fn new(replay: Replay<'a>, results: &'a Results, progress: Progress) -> Self {
        Self { replay, results, progress, seeds: AtomicU64::new(0), tally: Mutex::default() }
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("no holder panics")
    }

    /// Ends the display of the progress, and returns the suspicions.
    pub(super) fn finish(&self) -> Tally {
        self.progress.finish();
        std::mem::take(&mut self.tally())
    }

    /// Counts a suspicion, and returns whether its kind recurs.
    fn recurs(&self, suspicion: &Failure) -> bool {
        let (tally, seeds) = (&mut *self.tally(), self.seeds.load(Ordering::Relaxed));
        let runs = tally.runs.entry(kind(suspicion)).or_default();
        runs.insert(suspicion.command(&self.replay), suspicion.violation().description().to_owned());
        let recurs = limits::recurs(runs.len() as u64, seeds);
        if recurs {
            tally.recurrences.entry(kind(suspicion)).or_insert(format!("{} of {seeds} seeds", runs.len()));
        }
        recurs
    }

    /// Repeats a side run that has had a suspicion with other seeds, because each side run has only a small share of the search.
    /// Returns a repetition that has a contradiction, or with which the suspicion recurs.
    fn repeat(&self, seed: u64, run: SideRun) -> Option<Failure> {
        let (repetitions, mut failed) = (run.repetitions(), 0);
        for (tried, repetition) in (1..).zip(&repetitions) {
            let Some(failure) = Failure::of_side_run(seed, *repetition) else { continue };
            failed += 1;
            if failure.violation().class() == Class::Contradiction {
                return Some(failure);
            }
            if failed >= limits::repetitions_min(repetitions.len()) {
                self.tally()
                    .recurrences
                    .insert(kind(&failure), format!("{failed} of {tried} repetitions of a side run"));
                return Some(failure);
            }
        }
        None
    }
}

impl Referee for Judge<'_> {
    fn begin(&self, _seed: u64) {
        self.seeds.fetch_add(1, Ordering::Relaxed);
    }

    fn uphold(&self, failure: Failure) -> Option<Failure> {
        if failure.violation().class() == Class::Contradiction || self.recurs(&failure) {
            return self.progress.uphold(failure);
        }
        self.results.tolerate(failure.seed);
        let repeated = self.repeat(failure.seed, failure.side_run?)?;
        self.results.add_side_failure(repeated.seed, &repeated.violation(), repeated.command(&self.replay));
        self.progress.uphold(repeated)
    }

    fn end(&self, seed: u64) {
        self.progress.end(seed);
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::{Oracle, Violation};

    use super::*;

    fn failure(seed: u64, oracle: Oracle, class: Class) -> Failure {
        let violation = Violation { class, ..oracle.violation("it is late") };
        Failure { seed, violation: Some(violation), is_nondeterministic: false, side_run: None }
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
        let each = |period: u64, class: Class| {
            first_upheld(move |seed| seed.is_multiple_of(period).then(|| failure(seed, Oracle::Lease, class)))
        };
        assert_eq!(each(5_000, Class::Contradiction), Some(5_000));
        assert_eq!(each(100, Class::Suspicion), Some(400));
        assert_eq!(each(1_000, Class::Suspicion), None);
    }

    #[test]
    fn the_suspicions_of_different_oracles_do_not_add_up() {
        let oracle = |seed: u64| Oracle::ALL.get(usize::try_from(seed).unwrap()).copied();
        assert_eq!(first_upheld(|seed| Some(failure(seed, oracle(seed)?, Class::Suspicion))), None);
    }
}
