//! Checks a search as a whole. A search and the merged results of its shards get the same checks.

use std::collections::BTreeMap;

use quorate_core::reach::{self, Mark};

use super::limits;
use crate::cli::results::{Problem, Results, Tally};
use crate::cli::shard::Shard;
use crate::env::totals::Totals;
use crate::migration::Count;
use crate::modes::kinds;

/// Sets `results.passed`. If no seed has failed, also sets the problem of the whole search, if it has one.
pub(super) fn decide(results: &mut Results) {
    let has_failed_seed = !results.failures().is_empty();
    // A search that has stopped early is expected to have covered little.
    if !has_failed_seed && results.failure.is_none() {
        let mut gaps = unchecked_runs(results);
        // Other shards may have what this shard lacks, so only their merged results are checked.
        if results.shard == Shard::WHOLE {
            gaps.extend(missed_faults(results).chain(unmet_requirements(results)));
        }
        let coverage = (!gaps.is_empty()).then(|| format!("the search has tested too little\n{}", gaps.join("\n")));
        results.failure = recurring_suspicion(results).or(coverage.map(|message| Problem::new("coverage", message)));
    }
    results.passed = !has_failed_seed && results.failure.is_none();
}

/// Returns a suspicion that recurs in all seeds together, although it may be rare enough in each shard.
fn recurring_suspicion(results: &Results) -> Option<Problem> {
    let (mut counts, seeds) = (BTreeMap::new(), results.seeds.len() as u64);
    results.suspicions().for_each(|finding| *counts.entry(finding.source()).or_default() += 1);
    let finding = results.suspicions().find(|finding| limits::recurs(counts[&finding.source()], seeds))?;
    let (source, runs) = (finding.source(), counts[&finding.source()]);
    let message = format!(
        "a suspicion of {source} has recurred in {runs} of {seeds} seeds, which is far more often than on correct code\n{}",
        finding.description().lines().next().unwrap_or_default()
    );
    Some(Problem { command: Some(finding.command.clone()), ..Problem::new("recurrence", message) })
}

/// Describes the kinds of which too many runs have ended without a full check.
fn unchecked_runs(results: &Results) -> Vec<String> {
    let mut gaps = Vec::new();
    for (label, tally @ Tally { runs, migrations, .. }) in &results.coverage.kinds {
        let undecided = tally.counter("histories undecided");
        if limits::recurs(undecided, *runs) || (results.requirements.strict && undecided > limits::undecided_max(*runs))
        {
            gaps.push(format!("{label}: the checker gave up on {undecided} of {runs} histories"));
        }
        let stalemates = tally.counter(Count::Stalemates.label());
        if stalemates > limits::stalemates_max(*migrations) {
            gaps.push(format!("{label}: {stalemates} of {migrations} runs ended in a stalemate"));
        }
    }
    gaps
}

/// Describes the faults of schedule files that have happened in no run.
fn missed_faults(results: &Results) -> impl Iterator<Item = String> {
    results.coverage.kinds.iter().flat_map(|(file, Tally { runs, missed_faults, .. })| {
        let never = missed_faults.iter().filter(move |(_, missed)| *missed >= runs);
        never.map(move |(fault, _)| format!("{file}: this fault happened in none of {runs} runs: {fault}"))
    })
}

/// Describes how the main runs fall short of `--require-marks` and `--require-situations`.
fn unmet_requirements(results: &Results) -> Vec<String> {
    let mut gaps = Vec::new();
    let Some(main @ Tally { runs, .. }) = results.coverage.kinds.get(kinds::main().name) else { return gaps };
    // While seeds are left, they may still reach the missing marks.
    if results.requirements.require_marks && results.seeds_left == 0 {
        let required = Mark::ALL.iter().filter(|mark| !reach::RARE.contains(mark));
        let missed = required.filter(|mark| main.marks.get(mark.name()) == Some(&0));
        gaps.extend(missed.map(|mark| format!("mark {} was never reached: {}", mark.name(), mark.text())));
    }
    if results.requirements.require_situations {
        let least = limits::situation_seeds_min(*runs);
        for (label, count) in main.situations.iter().filter(|(_, count)| **count < least) {
            gaps.push(format!("\"{label}\" occurred in {count} of {runs} seeds, but must occur in at least {least}"));
        }
        for (pair, _) in main.pairs.iter().filter(|(_, count)| *runs >= limits::PAIR_SEEDS_MIN && **count == 0) {
            gaps.push(format!("no run of {runs} seeds had both {pair}"));
        }
        for (label, _) in Totals::default().rare() {
            if limits::is_too_rare(main.counter(label), *runs) {
                gaps.push(format!("{runs} seeds had only {} {label}", main.counter(label)));
            }
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::arguments::Requirements;
    use crate::cli::results::{Finding, SeedResult};

    const NONE: Requirements = Requirements { strict: false, require_marks: false, require_situations: false };

    fn sums(name: &str, count: u64) -> BTreeMap<String, u64> {
        [(name.to_owned(), count)].into()
    }

    fn results(requirements: Requirements, tally: Tally) -> Results {
        let mut results = Results { requirements, ..Results::default() };
        results.coverage.kinds.insert("main".into(), tally);
        results
    }

    /// Returns the lines of the problem after its headline.
    fn gaps(mut results: Results) -> Vec<String> {
        decide(&mut results);
        assert_eq!(results.passed, results.failure.is_none());
        results.failure.iter().flat_map(|problem| problem.message.lines().skip(1)).map(str::to_owned).collect()
    }

    #[test]
    fn too_many_undecided_histories_or_stalemates_fail() {
        let with = |requirements, label, count| {
            gaps(results(
                requirements,
                Tally { runs: 100, migrations: 100, counters: sums(label, count), ..Tally::default() },
            ))
        };
        let undecided = Totals { undecided: 1, ..Totals::default() }.labelled().iter().find(|it| it.1 == 1).unwrap().0;
        assert!(with(NONE, undecided, 3).is_empty() && with(NONE, "stalemates", 8).is_empty());
        assert_eq!(with(NONE, undecided, 4), ["main: the checker gave up on 4 of 100 histories"]);
        assert_eq!(with(Requirements { strict: true, ..NONE }, undecided, 2).len(), 1);
        assert_eq!(with(NONE, "stalemates", 9), ["main: 9 of 100 runs ended in a stalemate"]);
    }

    #[test]
    fn a_fault_must_happen_in_one_run_of_any_shard() {
        let missed = |runs| results(NONE, Tally { runs: 5, missed_faults: sums("line 2", runs), ..Tally::default() });
        assert_eq!(gaps(missed(5)), ["main: this fault happened in none of 5 runs: line 2"]);
        assert!(gaps(missed(4)).is_empty());
        assert!(gaps(Results { shard: Shard { index: 0, count: 2 }, ..missed(5) }).is_empty());
    }

    #[test]
    fn rare_situations_pairs_and_events_fail_only_if_they_are_required() {
        let tally = |runs| {
            let labels = Totals::default().labelled().into_iter().map(|(label, _)| (label.to_owned(), 100));
            let mut counters = BTreeMap::from_iter(labels.filter(|(label, _)| !label.contains("undecided")));
            counters.extend(sums("snapshot installs", 99));
            Tally { runs, counters, situations: sums("a", 79), pairs: sums("b and c", 0), ..Tally::default() }
        };
        let required = Requirements { require_situations: true, ..NONE };
        assert!(gaps(results(NONE, tally(2_000))).is_empty() && gaps(results(required, tally(999))).is_empty());
        assert_eq!(
            gaps(results(required, tally(2_000))),
            [
                "\"a\" occurred in 79 of 2000 seeds, but must occur in at least 80",
                "no run of 2000 seeds had both b and c",
                "2000 seeds had only 99 snapshot installs"
            ]
        );
    }

    #[test]
    fn a_missed_mark_fails_only_a_complete_search_that_requires_it() {
        let required = Requirements { require_marks: true, ..NONE };
        let missing = |it, mark: Mark| results(it, Tally { runs: 5, marks: sums(mark.name(), 0), ..Tally::default() });
        assert!(gaps(missing(required, Mark::WindowFull))[0].starts_with("mark WindowFull was never reached"));
        assert!(gaps(missing(NONE, Mark::WindowFull)).is_empty() && gaps(missing(required, reach::RARE[0])).is_empty());
        assert!(gaps(Results { seeds_left: 1, ..missing(required, Mark::WindowFull) }).is_empty());
    }

    #[test]
    fn suspicions_that_no_shard_has_upheld_can_recur_together() {
        let with = |count| {
            let suspicions = vec![Finding { message: "late".into(), ..Finding::default() }];
            let seeds =
                (0..count).map(|seed| SeedResult { seed, suspicions: suspicions.clone(), ..SeedResult::default() });
            gaps(Results { seeds: seeds.collect(), ..Results::default() })
        };
        assert!(with(3).is_empty());
        assert_eq!(with(4), ["late"]);
    }
}
