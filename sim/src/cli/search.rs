//! `search`: runs many seeds on all cores, and gives one verdict.
//!
//! [`plan`] turns the arguments into seeds and runs, which [`workers`] perform under the eyes of a [`watchdog`]. [`judge`]
//! decides whether a violation fails the search, and [`verdict`] checks the search as a whole. [`failure`] explains a failed
//! run, and [`summary`] reports the result. All files go to one [`directory`], and [`merge`] combines those of several shards.

mod corpus;
mod directory;
mod failure;
mod judge;
mod limits;
pub(super) mod merge;
mod plan;
mod progress;
mod summary;
mod verdict;
mod watchdog;
mod workers;

use std::io::Write;

use super::arguments::RunArguments;
use super::commit;
use super::results::{Problem, Results};
use super::schedule_file::ScheduleFile;
use crate::modes::kinds::Kind;
use directory::Directory;
use plan::Plan;
use summary::Summary;
use workers::Search;

const SHRINK_CPU_SECONDS: f64 = 60.0;

/// Runs the search, and returns whether it has passed.
pub(super) fn run(
    arguments: &RunArguments,
    kinds: &[&'static Kind],
    commit: Option<&str>,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    let files = arguments.schedule.as_deref().map(ScheduleFile::read_all).transpose()?.unwrap_or_default();
    let plan = Plan::new(arguments, kinds, &files)?;
    let directory = Directory::create(arguments)?;
    let results = Results {
        commit: commit::describe(commit),
        settings: plan.settings(),
        requirements: arguments.requirements,
        shard: arguments.search.shard,
        scheduler: plan.scheduler.to_string(),
        // These results stay if the process is killed.
        failure: Some(Problem::unfinished()),
        ..Results::default()
    };
    directory.write_results(&results)?;
    writeln!(out, "searching {plan}")?;
    out.flush()?;

    let search = Search::new(&plan, &directory, Results { failure: None, ..results });
    let cpu_seconds = arguments.shrink_cpu.unwrap_or(SHRINK_CPU_SECONDS);
    watchdog::guard(&search, cpu_seconds, || {
        let outcome = search.run_seeds();
        // A job that is canceled while it shrinks the run must still have its results.
        save(&search.conclude().results, &directory)?;
        outcome?;
        if let Some((seed, run, violation)) = search.first_failure() {
            search.add_explanation(seed, failure::explain(&run, &violation, &directory, cpu_seconds)?);
        }
        anyhow::Ok(())
    })??;
    publish(&search.conclude().results, &directory, arguments.verbose, out)
}

fn save(results: &Results, directory: &Directory) -> anyhow::Result<()> {
    directory.write_results(results)?;
    directory.write(directory::SUMMARY, Summary { results, directory }.markdown())
}

/// Saves and prints the final results, and returns whether the search has passed.
fn publish(results: &Results, directory: &Directory, is_verbose: bool, out: &mut impl Write) -> anyhow::Result<bool> {
    // A full disk must not hide the verdict.
    let saved = save(results, directory);
    if is_verbose {
        write!(out, "{}", results.coverage)?;
    }
    write!(out, "{}", Summary { results, directory }.text())?;
    saved.map(|()| results.passed)
}
