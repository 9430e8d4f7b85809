//! The `search` subcommand, which is meant for CI. It runs the batch of `--seeds` on fresh seeds and all cores.
//!
//! [`judge`] decides which violations fail the search, [`failure`] explains the one that does, and [`summary`] reports the
//! result. All files go to one [`directory`].

mod directory;
mod failure;
mod judge;
mod summary;
mod watchdog;

use std::io::Write;
use std::process;
use std::time::Duration;

use quorate_sim::trace::Digest;

use crate::arguments::SearchArguments;
use crate::progress::Progress;
use crate::range::{Batch, Outcome};
use crate::replay::Replay;
use crate::results::Results;
use crate::seeds::Seeds;
use crate::verdict::Detail;
use crate::{limits, marks, mutants, situations};
use directory::Directory;
use failure::Explanation;
use judge::Judge;
use summary::{Summary, Verdict};

/// The time limit of a search that has neither `--minutes` nor `--seeds`.
const DEFAULT_TIME: Duration = Duration::from_secs(600);
/// The number of seeds at which a search can start. More would make the seeds too long to read.
const STARTS: u64 = 999_999;
/// The distance between two of those seeds.
const START_DISTANCE: u64 = 1_000_000;
/// The seeds that a search may use. No machine can run them all.
const SEEDS_MAX: u64 = 1_000_000_000_000;

/// Runs the search, and returns whether it has passed.
pub(crate) fn run(arguments: &SearchArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    let &SearchArguments { shard, shape, .. } = arguments;
    arguments.mutant.as_deref().map(mutants::plant).transpose()?;
    let seeds = arguments.seeds.unwrap_or_else(|| seeds_from(arguments.commit.unwrap_or_else(fresh_number)));
    let planned = arguments.seeds.map(|seeds| shard.count_in(seeds));
    anyhow::ensure!(planned != Some(0), "shard {shard} has none of the seeds {seeds}");
    let batch = Batch {
        shard,
        time_limit: arguments.minutes.or(planned.is_none().then_some(DEFAULT_TIME)),
        has_side_runs: shape.allows_side_runs(),
        ..Batch::new(
            seeds,
            Replay { mutant: arguments.mutant.as_deref(), ..Replay::of_shape(shape) },
            arguments.jobs.get(),
        )
    };
    let directory = Directory::create(&arguments.out)?;
    let results = Results::start(directory.result_files(), batch.replay.scheduler, planned.unwrap_or(0))?;
    writeln!(out, "searching from seed {}", seeds.from)?;
    out.flush()?;

    let judge = Judge::new(batch.replay, &results, planned.map_or_else(Progress::endless, Progress::new));
    let outcome = watchdog::run(&batch, &results, &judge, &directory);
    let tally = judge.finish();
    directory.write(directory::COUNTERS, counters(&batch, &outcome)?)?;

    // A contradiction comes first, and then the lowest seed, whichever thread has finished first.
    let failure = outcome.failures.iter().min_by_key(|failure| failure.violation().class());
    let is_undecided = limits::recurs(outcome.undecided.len() as u64, outcome.count);
    let passed = results.finish(failure.is_none() && !is_undecided)?;
    let ran = Seeds { from: seeds.from, to: outcome.last_seed + 1 };
    let mut summary = Summary {
        outcome: &outcome,
        repeat: batch.replay.search_command(ran, shard),
        tally,
        verdict: if is_undecided { Verdict::Undecided } else { Verdict::Passed },
        directory: &directory,
    };
    if let Some(failure) = failure {
        // A job that is canceled while it shrinks the run must still have a summary.
        summary.verdict = Verdict::Failed(Explanation::brief(failure, &batch.replay));
        directory.write(directory::SUMMARY, summary.markdown())?;
        let explain = || Explanation::full(failure, &batch.replay, &directory, arguments.shrink_cpu);
        let explanation = watchdog::shrink(&batch.replay, arguments.shrink_cpu, &summary.text(), explain)?;
        summary.verdict = Verdict::Failed(explanation);
    }
    directory.write(directory::SUMMARY, summary.markdown())?;
    write!(out, "{}", summary.text())?;
    Ok(passed)
}

/// Returns the seeds that `number` selects.
fn seeds_from(number: u64) -> Seeds {
    let from = (1 + number % STARTS) * START_DISTANCE;
    Seeds { from, to: from + SEEDS_MAX }
}

/// Returns a number that differs between searches, also on machines that start at the same time.
#[expect(clippy::disallowed_types, reason = "the choice of the seeds is not part of the simulation")]
fn fresh_number() -> u64 {
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Digest::default().number(now.as_secs()).number(now.subsec_nanos().into()).number(process::id().into()).get()
}

/// Returns the counters that `--seeds` prints.
fn counters(batch: &Batch<'_>, outcome: &Outcome) -> std::io::Result<Vec<u8>> {
    let mut text = Vec::new();
    writeln!(text, "{} seeds from {}\n{}", outcome.count, batch.seeds.from, outcome.totals)?;
    marks::print(false, Detail::Full, &mut text)?;
    situations::print(&outcome.situations, outcome.count, false, Detail::Full, &mut text)?;
    outcome.pairs.print(outcome.count, false, Detail::Full, &mut text)?;
    Ok(text)
}
