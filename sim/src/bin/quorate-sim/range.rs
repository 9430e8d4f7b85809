//! `--seeds`: runs a range of seeds on several threads. `search` and the pieces of a campaign use the same code.

#![expect(clippy::disallowed_types, reason = "the wall time of a run is not part of the simulation")]

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_core::reach::Mark;
use quorate_sim::SideRun;
use quorate_sim::check::Violation;
use quorate_sim::report::Totals;
use quorate_sim::run::Situation;
use quorate_sim::time::{Nanos, SECOND};

use crate::arguments::Arguments;
use crate::progress::{Progress, print_failure};
use crate::replay::Replay;
use crate::results::{self, Results};
use crate::seeds::Seeds;
use crate::shard::Shard;
use crate::verdict::{self, Detail};
use crate::{determinism, limits, marks, situations};

/// Runs `seeds`, and returns whether all of them passed and the range tested enough.
pub(crate) fn run(arguments: &Arguments, seeds: Seeds, out: &mut impl Write) -> anyhow::Result<bool> {
    let &Arguments { shard, minutes, jobs, keep_going, .. } = arguments;
    let (replay, planned) = (Replay::new(arguments), shard.count_in(seeds));
    anyhow::ensure!(planned > 0, "shard {shard} has none of the seeds {seeds}");
    let results = Results::start(arguments.results.clone(), replay.scheduler, planned)?;
    // Side runs would reach marks that main runs must reach.
    let has_side_runs = !arguments.no_side_runs && arguments.shape.allows_side_runs() && !arguments.require_marks;
    let batch = Batch { seeds, shard, time_limit: minutes, replay, jobs, keep_going, has_side_runs };
    let progress = Progress::new(planned);
    let outcome = batch.run(&results, &progress);
    let count = outcome.count;
    progress.finish();
    let detail = Detail::of_stdout(arguments.verbose);
    batch.print_totals(&outcome, detail, out)?;

    let mut passed = marks::print(arguments.require_marks, detail, out)? && outcome.failures.is_empty();
    let require = arguments.require_situations && outcome.failures.is_empty();
    passed &= situations::print(&outcome.situations, count, require, detail, out)?;
    passed &= outcome.pairs.print(count, require, detail, out)?;
    batch.print_failures(&outcome, out)?;
    if outcome.undecided.len() as u64 > arguments.undecided_max.unwrap_or_else(|| limits::undecided_max(count)) {
        let (undecided, first) = (outcome.undecided.len(), outcome.undecided[0]);
        writeln!(out, "FAILED: of {count} histories {undecided} could not be checked, that of seed {first} first")?;
        passed = false;
    }
    // A range that stopped at a failure is expected to have few rare events.
    if passed {
        for (label, events) in outcome.totals.rare() {
            if limits::is_too_rare(events, count) {
                writeln!(out, "FAILED: only {events} {label} in {count} seeds: the simulation no longer tests them")?;
                passed = false;
            }
        }
    }
    if count < planned && (keep_going || outcome.failures.is_empty()) {
        writeln!(out, "{} seeds left: the time was up", planned - count)?;
    }
    if passed {
        verdict::print_passed(outcome.totals.undecided, out)?;
    }
    results.finish(passed)
}

/// A range of seeds, and how to run it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batch<'a> {
    pub(crate) seeds: Seeds,
    pub(crate) shard: Shard,
    /// The wall time after which no further seed starts.
    pub(crate) time_limit: Option<Duration>,
    pub(crate) replay: Replay<'a>,
    /// The number of threads. 0 is treated as 1.
    pub(crate) jobs: usize,
    /// Whether to start more seeds after one has failed.
    pub(crate) keep_going: bool,
    /// Whether a seed whose main run has passed continues with its [`SideRun`]s.
    pub(crate) has_side_runs: bool,
}

/// The combined results of a [`Batch`].
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) totals: Totals,
    /// The seeds that failed, in ascending order.
    pub(crate) failures: Vec<Failure>,
    /// The seeds whose history the checker gave up on, in ascending order.
    pub(crate) undecided: Vec<u64>,
    /// The number of seeds that have run.
    pub(crate) count: u64,
    /// The highest of those seeds.
    pub(crate) last_seed: u64,
    /// For each coverage mark, the number of seeds that reached it, and the highest of them with the time of its hit.
    pub(crate) marks: BTreeMap<Mark, (u64, (u64, Nanos))>,
    /// For each situation, the number of seeds in which it occurred.
    pub(crate) situations: BTreeMap<Situation, u64>,
    pub(crate) pairs: situations::Pairs,
}

/// A seed that violated a guarantee, was nondeterministic, or both.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) seed: u64,
    pub(crate) violation: Option<Violation>,
    pub(crate) is_nondeterministic: bool,
    /// The run that has found the violation, unless it is the main run.
    pub(crate) side_run: Option<SideRun>,
}

impl Failure {
    /// Performs a side run of `seed`, and returns its failure.
    pub(crate) fn of_side_run(seed: u64, run: SideRun) -> Option<Self> {
        Some(Self { seed, violation: Some(run.run().err()?), is_nondeterministic: false, side_run: Some(run) })
    }

    /// Returns the violation, which may be the lack of determinism.
    pub(crate) fn violation(&self) -> Violation {
        self.violation.clone().unwrap_or_else(results::nondeterminism)
    }

    /// Returns the command that repeats the failed run.
    pub(crate) fn command(&self, replay: &Replay<'_>) -> String {
        self.side_run.map_or_else(|| replay.seed_command(self.seed), |run| replay.side_command(run))
    }
}

/// Follows the seeds of a [`Batch`], and decides which of their violations count. All threads share one value.
pub(crate) trait Referee: Sync {
    fn begin(&self, _seed: u64) {}

    /// Returns the failure that the seed has because of `failure`, if any.
    fn uphold(&self, failure: Failure) -> Option<Failure>;

    fn end(&self, _seed: u64) {}
}

/// Counts and prints each violation, but shows no progress.
pub(crate) struct NoProgress;

impl Referee for NoProgress {
    fn uphold(&self, failure: Failure) -> Option<Failure> {
        print_failure(failure.seed, &failure.violation().to_string());
        Some(failure)
    }
}

/// Counts each violation.
impl Referee for Progress {
    fn uphold(&self, failure: Failure) -> Option<Failure> {
        self.failed(failure.seed, &failure.violation().to_string());
        Some(failure)
    }

    fn end(&self, _seed: u64) {
        self.done();
    }
}

impl<'a> Batch<'a> {
    /// Returns a batch that runs all `seeds` until one fails.
    pub(crate) fn new(seeds: Seeds, replay: Replay<'a>, jobs: usize) -> Self {
        Self { seeds, shard: Shard::WHOLE, time_limit: None, replay, jobs, keep_going: false, has_side_runs: false }
    }

    /// Runs the seeds, and reports each one to `results` and `referee` as it finishes.
    pub(crate) fn run(&self, results: &Results, referee: &impl Referee) -> Outcome {
        let (outcome, scheduler, batch_began) = (Mutex::new(Outcome::default()), self.replay.scheduler, Instant::now());
        self.seeds.run_in_parallel(self.jobs, |seed| {
            if !self.shard.has(seed) {
                return true;
            }
            referee.begin(seed);
            let (setup, began) = (self.replay.generate(seed), Instant::now());
            let (report, marks, situations) = scheduler.run_with_situations(setup.clone());
            let is_nondeterministic = self.replay.check && scheduler.run(setup, false).hash != report.hash;
            results.add(&self.replay, &report, began.elapsed(), is_nondeterministic);
            let (totals, violation) = (report.totals, report.violation.map(|(violation, _)| violation));
            let has_failed = is_nondeterministic || violation.is_some();
            let failure = has_failed.then_some(Failure { seed, violation, is_nondeterministic, side_run: None });
            let failure =
                failure.and_then(|it| referee.uphold(it)).or_else(|| self.run_side_runs(seed, results, referee));
            let has_time = self.time_limit.is_none_or(|limit| batch_began.elapsed() < limit);
            let continues = has_time && (failure.is_none() || self.keep_going);
            referee.end(seed);
            let mut outcome = outcome.lock().expect("no thread panics while it holds the lock");
            outcome.totals.add(&totals);
            outcome.failures.extend(failure);
            outcome.undecided.extend((totals.undecided > 0).then_some(seed));
            outcome.count += 1;
            outcome.last_seed = outcome.last_seed.max(seed);
            outcome.pairs.add(&situations);
            situations.into_iter().for_each(|situation| *outcome.situations.entry(situation).or_default() += 1);
            for (mark, at) in marks {
                let (seeds, latest) = outcome.marks.entry(mark).or_default();
                (*seeds, *latest) = (*seeds + 1, (seed, at).max(*latest));
            }
            continues
        });
        let mut outcome = outcome.into_inner().expect("no thread panics while it holds the lock");
        outcome.failures.sort_by_key(|failure| failure.seed);
        outcome.undecided.sort_unstable();
        outcome
    }

    /// Performs the side runs of `seed` if the batch has them, and returns the first failure.
    fn run_side_runs(&self, seed: u64, results: &Results, referee: &impl Referee) -> Option<Failure> {
        let runs = SideRun::of(seed).filter(|_| self.has_side_runs);
        runs.filter_map(|run| Failure::of_side_run(seed, run)).find_map(|failure| {
            results.add_side_failure(seed, &failure.violation(), failure.command(&self.replay));
            referee.uphold(failure)
        })
    }

    pub(crate) fn print_totals(&self, outcome: &Outcome, detail: Detail, out: &mut impl Write) -> io::Result<()> {
        match detail {
            Detail::Full => writeln!(out, "seeds {}\n{}", self.seeds, outcome.totals)?,
            Detail::Short => {
                writeln!(out, "seeds {}: {} simulated seconds", self.seeds, outcome.totals.simulated_nanos / SECOND)?;
                verdict::print_headline(outcome.totals.labelled(), out)?;
            }
        }
        verdict::print_scheduler(self.replay.scheduler, out)
    }

    /// Prints each failure with the command that reproduces it.
    pub(crate) fn print_failures(&self, outcome: &Outcome, out: &mut impl Write) -> io::Result<()> {
        for failure @ Failure { seed, violation, is_nondeterministic, .. } in &outcome.failures {
            if let Some(violation) = violation {
                writeln!(out, "seed {seed} FAILED: {}", verdict::with_class(violation))?;
            }
            if *is_nondeterministic {
                writeln!(out, "seed {seed} FAILED: two runs of it differ")?;
                let setup = self.replay.generate(*seed);
                determinism::compare_again(|| self.replay.scheduler.run(setup.clone(), true), out)?;
            }
            writeln!(out, "again: {}", failure.command(&self.replay))?;
        }
        Ok(())
    }
}
