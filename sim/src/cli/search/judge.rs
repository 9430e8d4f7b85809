//! Decides which violations fail a search: each contradiction, each missed expectation, and a suspicion that [recurs](limits::recurs).

use std::collections::BTreeMap;

use super::limits;
use crate::cli::results::Finding;
use crate::cli::run::Run;
use crate::modes::report::Recording;
use crate::modes::side_runs;
use crate::oracles::Violation;

pub(super) struct Judge {
    /// Whether each suspicion fails the search.
    is_strict: bool,
    /// The number of seeds that have begun.
    seeds: u64,
    /// The number of suspicions from each [source](Finding::source).
    suspicions: BTreeMap<String, u64>,
}

impl Judge {
    pub(super) fn new(is_strict: bool) -> Self {
        Self { is_strict, seeds: 0, suspicions: BTreeMap::new() }
    }

    pub(super) fn count_seed(&mut self) {
        self.seeds += 1;
    }

    /// Returns whether `finding` fails the search. If it does because it recurs, records in it how often.
    pub(super) fn upholds(&mut self, finding: &mut Finding) -> bool {
        if finding.is_contradiction() || finding.is_missed_expectation() || self.is_strict {
            return true;
        }
        let runs = self.suspicions.entry(finding.source()).or_default();
        *runs += 1;
        finding.recurrence = limits::recurs(*runs, self.seeds).then(|| format!("{runs} of {} seeds", self.seeds));
        finding.recurrence.is_some()
    }
}

/// Repeats a side run that has had a suspicion with other seeds, because each side run has only a small share of the search.
/// Returns a repetition that has a contradiction, or with which the suspicion recurs.
pub(super) fn repeat(run: Run<'_>) -> Option<(Run<'_>, Violation, Finding)> {
    let (seeds, mut failed) = (side_runs::repetitions((run.kind, run.seed)), 0);
    for (tried, seed) in (1..).zip(&seeds) {
        let Some((violation, at)) = run.kind.run(*seed, Recording::default()).violation else { continue };
        failed += 1;
        let run = run.with_seed(*seed);
        let finding = Finding::new(&run, &violation, at);
        if finding.is_contradiction() {
            return Some((run, violation, finding));
        }
        if failed >= limits::repetitions_min(seeds.len()) {
            let recurrence = Some(format!("{failed} of {tried} repetitions of a side run"));
            return Some((run, violation, Finding { recurrence, ..finding }));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::Class;

    fn finding(oracle: &str, class: Class) -> Finding {
        Finding { oracle: oracle.into(), class: class.to_string(), ..Finding::default() }
    }

    /// Returns the first of 100,000 seeds at which the search fails, if `finding_of` returns the finding of each seed.
    fn first_upheld(is_strict: bool, finding_of: impl Fn(u64) -> Option<Finding>) -> Option<u64> {
        let mut judge = Judge::new(is_strict);
        (1..=100_000).find(|seed| {
            judge.count_seed();
            finding_of(*seed).is_some_and(|mut finding| judge.upholds(&mut finding))
        })
    }

    #[test]
    fn a_contradiction_fails_at_once_and_a_suspicion_only_if_it_recurs_or_the_search_is_strict() {
        let each = |period: u64, class: Class, is_strict: bool| {
            first_upheld(is_strict, move |seed| seed.is_multiple_of(period).then(|| finding("lease", class)))
        };
        assert_eq!(each(5_000, Class::Contradiction, false), Some(5_000));
        assert_eq!(each(100, Class::Suspicion, false), Some(400));
        assert_eq!(each(1_000, Class::Suspicion, false), None);
        assert_eq!(each(1_000, Class::Suspicion, true), Some(1_000));
    }

    #[test]
    fn the_suspicions_of_different_oracles_do_not_add_up() {
        assert_eq!(first_upheld(false, |seed| Some(finding(&seed.to_string(), Class::Suspicion))), None);
    }
}
