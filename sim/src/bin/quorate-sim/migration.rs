//! The `migration` subcommand: simulates migrations from a running etcd cluster.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Mutex;

use quorate_sim::Scheduler;
use quorate_sim::migrate::{self, Count, Counts};
use quorate_sim::report::Report;
use quorate_sim::swarm::{Choices, Setup};
use quorate_sim::time::MILLI;

use crate::arguments::{MigrationArguments, SeedArguments};
use crate::progress::Progress;
use crate::seeds::Seeds;
use crate::{limits, mutants, output, replay, shrink, single, verdict};

/// Runs the seed or the seeds, and returns whether all checks passed.
pub(crate) fn run(arguments: &MigrationArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    let run = &arguments.run;
    if let Some(name) = &run.mutant {
        mutants::plant(name)?;
    }
    match (run.seed, run.seeds) {
        (Some(seed), _) => run_single(arguments, seed, out),
        (None, Some(seeds)) => print_outcome(run, None, run_range(run, seeds, out)?, out),
        (None, None) => unreachable!("clap requires --seed or --seeds"),
    }
}

/// Returns the command that runs `seed` again.
fn command(arguments: &SeedArguments, seed: u64, schedule: Option<&Path>) -> String {
    let schedule = schedule.map(|path| format!(" --schedule {}", replay::quote(path))).unwrap_or_default();
    replay::subcommand(&format!("migration --seed {seed}"), arguments.mutant.as_deref()) + &schedule
}

/// Prints the summary and the verdict, and returns whether all checks passed.
fn print_outcome(
    arguments: &SeedArguments,
    schedule: Option<&Path>,
    (counts, failures): Outcome,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    write!(out, "{counts}")?;
    verdict::print_scheduler(Scheduler::Queue, out)?;
    for (seed, text) in &failures {
        writeln!(out, "seed {seed} FAILED: {text}\nagain: {}", command(arguments, *seed, schedule))?;
    }
    let (undecided, count) = (counts.get(Count::Undecided), arguments.seeds.map_or(1, Seeds::count));
    if undecided > limits::undecided_max(count) {
        writeln!(out, "FAILED: of {count} histories {undecided} could not be checked")?;
        return Ok(false);
    }
    // About one run in 100 ends in a stalemate. Many more would mean that members no longer pass entries on.
    let stalemates = counts.get(Count::Stalemates);
    if stalemates > 6 + count / 50 {
        writeln!(out, "FAILED: {stalemates} of {count} runs ended in a stalemate")?;
        return Ok(false);
    }
    if failures.is_empty() {
        verdict::print_passed(undecided, out)?;
    }
    Ok(failures.is_empty())
}

/// The sum of the counts, and the seeds that failed with their reasons.
type Outcome = (Counts, Vec<(u64, String)>);

fn run_single(arguments: &MigrationArguments, seed: u64, out: &mut impl Write) -> anyhow::Result<bool> {
    let MigrationArguments { run, print_schedule, schedule, shrink, shrink_cpu, report: page } = arguments;
    let mut setup = match schedule {
        Some(path) => single::read_schedule(None, seed, Choices::migration(), path)?.0,
        None => Setup::draw_migration(seed),
    };
    if *print_schedule {
        write!(out, "{}", setup.to_text(None))?;
        return Ok(true);
    }
    shrink.iter().chain(page).try_for_each(|path| output::check_writable(path))?;
    let (report, counts) = migrate::run(setup.clone(), run.log);
    report.log.iter().flatten().try_for_each(|line| writeln!(out, "{line}"))?;
    writeln!(out, "seed {seed}: trace hash {:016x}", report.hash)?;
    let failures = failure(run, &setup, &report).map(|text| (seed, text)).into_iter().collect();
    let passed = print_outcome(run, schedule.as_deref(), (counts, failures), out)?;
    if let Some(path) = shrink
        && let Some(shrunk) = shrink::and_print(Scheduler::Queue, &setup, &report, path, *shrink_cpu, out)?
    {
        writeln!(out, "again: {}", command(run, seed, Some(path)))?;
        setup = shrunk.setup;
    }
    if let Some(path) = page {
        single::write_page(Scheduler::Queue, &setup, path)?;
        writeln!(out, "report: {}", path.display())?;
    }
    Ok(passed)
}

fn run_range(arguments: &SeedArguments, seeds: Seeds, out: &mut impl Write) -> io::Result<Outcome> {
    let (progress, outcome) = (Progress::new(seeds.count()), Mutex::new(Outcome::default()));
    seeds.run_in_parallel(arguments.jobs, |seed| {
        let setup = Setup::draw_migration(seed);
        let (report, own_counts) = migrate::run(setup.clone(), false);
        let failure = failure(arguments, &setup, &report).inspect(|text| progress.failed(seed, text));
        progress.done();
        let (counts, failures) = &mut *outcome.lock().expect("no thread panics while it holds the lock");
        counts.merge(&own_counts);
        failures.extend(failure.map(|text| (seed, text)));
        failures.is_empty() || arguments.keep_going
    });
    progress.finish();
    writeln!(out, "seeds {seeds}")?;
    let mut outcome = outcome.into_inner().expect("no thread panics while it holds the lock");
    outcome.1.sort();
    Ok(outcome)
}

/// Returns why the run has failed, if it has. With `--check`, runs the seed again to compare the traces.
fn failure(arguments: &SeedArguments, setup: &Setup, report: &Report) -> Option<String> {
    match &report.violation {
        Some((violation, at)) => Some(format!("at {} ms, {}", at / MILLI, verdict::with_class(violation))),
        None => (arguments.check && migrate::run(setup.clone(), false).0.hash != report.hash)
            .then(|| "two runs of it differ".into()),
    }
}
