//! Runs the seeds of a search on several threads, and collects their results.

#![expect(clippy::disallowed_types, reason = "the wall time of a run is not part of the simulation")]

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::Instant;

use super::corpus::Corpus;
use super::directory::{self, Directory, HEADING};
use super::judge::{self, Judge};
use super::plan::Plan;
use super::progress::Progress;
use super::verdict;
use crate::cli::determinism;
use crate::cli::results::{Coverage, Explanation, Finding, Problem, Results, SeedResult};
use crate::cli::run::Run;
use crate::cli::seeds::Seeds;
use crate::modes::report::Recording;
use crate::oracles::Violation;

/// A search in progress. All threads share one value.
pub(super) struct Search<'a> {
    pub(super) plan: &'a Plan<'a>,
    pub(super) directory: &'a Directory,
    progress: Progress,
    state: Mutex<State<'a>>,
}

pub(super) struct State<'a> {
    pub(super) results: Results,
    /// For each running seed, its latest run and the time at which that run began.
    pub(super) running: BTreeMap<u64, (Run<'a>, Instant)>,
    /// When the last seed finished, if it has.
    pub(super) ended: Option<Instant>,
    /// For each failed seed, the run that has failed.
    failures: BTreeMap<u64, (Run<'a>, Violation)>,
    judge: Judge,
    corpus: Corpus,
}

/// Why a seed has a run.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Requested,
    Side,
    Variant,
}

impl<'a> Search<'a> {
    pub(super) fn new(plan: &'a Plan<'a>, directory: &'a Directory, results: Results) -> Self {
        let progress = if plan.is_bounded { Progress::new(plan.count()) } else { Progress::endless() };
        let (running, failures, judge) = (BTreeMap::new(), BTreeMap::new(), Judge::new(results.requirements.strict));
        let state = State { results, running, ended: None, failures, judge, corpus: Corpus::default() };
        Self { plan, directory, progress, state: Mutex::new(state) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<'a>> {
        self.state.lock().expect("no holder panics")
    }

    /// Runs seeds until they or the time are used up, or until one fails. Fails if a schedule file does not fit a seed.
    pub(super) fn run_seeds(&self) -> anyhow::Result<()> {
        let (flags, began, error) = (&self.plan.arguments.search, Instant::now(), OnceLock::new());
        let jobs = flags.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, NonZero::get));
        Seeds { from: 0, to: self.plan.count() }.run_in_parallel(jobs, |position| match self.run_seed(position) {
            Ok(passed) => (passed || flags.keep_going) && self.plan.time_limit.is_none_or(|it| began.elapsed() < it),
            Err(cause) => {
                _ = error.set(cause);
                false
            }
        });
        let (mut state, error) = (self.state(), error.into_inner());
        state.running.clear();
        state.ended = Some(Instant::now());
        state.results.failure = error.as_ref().map(|error| Problem::new("error", format!("{error:#}")));
        error.map_or(Ok(()), Err)
    }

    /// Performs the runs of one seed until one fails, and returns whether all passed. A missed expectation ends neither
    /// the seed nor the search, because the figures need all seeds.
    fn run_seed(&self, position: u64) -> anyhow::Result<bool> {
        let seed = self.plan.seed_at(position);
        let mut runs = Vec::from_iter(self.plan.runs(seed).map(|run| (run, Role::Requested)));
        runs.extend(self.plan.side_runs(position).into_iter().map(|run| (run, Role::Side)));
        let variant = self.state().corpus.variant(position, seed);
        runs.extend(
            variant.map(|(kept, variant)| (runs[0].0.with_seed(kept).with_variant(Some(variant)), Role::Variant)),
        );
        self.begin(seed, runs[0].0);

        let (mut result, mut coverage) = (SeedResult { seed, ..SeedResult::default() }, Coverage::default());
        for (run, role) in runs {
            self.perform(run, role, &mut result, &mut coverage)?;
            if let Some(failure) = result.failure.as_ref().filter(|it| !it.is_missed_expectation()) {
                self.progress.failed(seed, &failure.message);
                break;
            }
        }
        self.progress.done();
        let (mut state, passed) = (self.state(), result.failure.as_ref().is_none_or(Finding::is_missed_expectation));
        state.running.remove(&seed);
        state.results.seeds.push(result);
        state.results.coverage.merge(coverage);
        Ok(passed)
    }

    /// Counts `seed`, and keeps a summary that names the running seeds in case the process is killed or crashes.
    fn begin(&self, seed: u64, first: Run<'a>) {
        let mut state = self.state();
        state.judge.count_seed();
        state.running.insert(seed, (first, Instant::now()));
        let commands = state.running.keys().map(|seed| format!("    {}\n", self.plan.command(*seed, seed + 1)));
        let summary = format!(
            "{HEADING} did not finish\n\nThe search of commit {} from seed {} was killed, or it crashed. These seeds were \
             running:\n\n{}",
            state.results.commit,
            self.plan.seed_at(0),
            String::from_iter(commands)
        );
        // A full disk must not stop the search here. The final summary reports it.
        _ = self.directory.write(directory::SUMMARY, summary);
    }

    /// Performs one run of a seed, and adds its outcome to `result` and `coverage`.
    fn perform(
        &self,
        run: Run<'a>,
        role: Role,
        result: &mut SeedResult,
        coverage: &mut Coverage,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        self.state().running.insert(result.seed, (run, began));
        let mut report = run.perform(Recording::default())?;
        let took = began.elapsed();
        result.add(&run, &report, took);
        coverage.add(&run, &report, took, role == Role::Requested);
        if role == Role::Requested && run.kind.is_main() && run.schedule.is_none() {
            self.state().corpus.keep(run.seed, &report.first_hits);
        }
        if self.plan.checks_determinism(&run) && run.perform(Recording::default())?.hash != report.hash {
            report.violation = Some((determinism::violation(), report.totals.simulated_nanos));
        }

        let Some((violation, at)) = report.violation else { return Ok(()) };
        let mut finding = Finding::new(&run, &violation, at);
        let upheld = if self.state().judge.upholds(&mut finding) {
            Some((run, violation, finding))
        } else {
            result.suspicions.push(finding);
            if role == Role::Side { judge::repeat(run) } else { None }
        };
        // The seed may have missed an expectation in an earlier run, which only a worse failure replaces.
        if let Some((run, violation, finding)) = upheld
            && (result.failure.is_none() || !finding.is_missed_expectation())
        {
            self.state().failures.insert(result.seed, (run, violation));
            result.failure = Some(finding);
        }
        Ok(())
    }

    /// Ends the display of the progress, and completes the results of the seeds that have finished.
    pub(super) fn conclude(&self) -> MutexGuard<'_, State<'a>> {
        self.conclude_with(None)
    }

    /// Completes the results of a search that `problem` has stopped, if any.
    pub(super) fn conclude_with(&self, problem: Option<Problem>) -> MutexGuard<'_, State<'a>> {
        self.progress.finish();
        let (mut state, plan) = (self.state(), self.plan);
        let has_ended = state.ended.is_some();
        let results = &mut state.results;
        results.failure = results.failure.take().or(problem.filter(|_| !has_ended));
        results.seeds.sort_by_key(|result| result.seed);
        results.repeat = Vec::from_iter(results.seeds.last().map(|last| plan.command(plan.seed_at(0), last.seed + 1)));
        results.seeds_left = if plan.is_bounded { plan.count() - results.seeds.len() as u64 } else { 0 };
        if results.seeds_left > 0 {
            let finished = (0..).zip(&results.seeds).take_while(|(position, it)| it.seed == plan.seed_at(*position));
            results.remaining = vec![plan.remaining_command(finished.count() as u64)];
        }
        verdict::decide(results);
        state
    }

    /// Returns the failure that the summary shows: the seed, the run that has failed, and its violation.
    pub(super) fn first_failure(&self) -> Option<(u64, Run<'a>, Violation)> {
        let state = self.state();
        let (seed, _) = *state.results.failures().first()?;
        let (run, violation) = state.failures.get(&seed)?.clone();
        Some((seed, run, violation))
    }

    pub(super) fn add_explanation(&self, seed: u64, explanation: Option<Explanation>) {
        let seeds = &mut self.state().results.seeds;
        if let Some(failure) = seeds.iter_mut().find(|it| it.seed == seed).and_then(|it| it.failure.as_mut()) {
            failure.explanation = explanation;
        }
    }
}
