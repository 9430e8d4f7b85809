//! The `migration` subcommand: simulates migrations from a running etcd cluster.

use std::io::{self, Write};
use std::sync::Mutex;

use quorate_sim::migration::{self, Count, Counts, Report};
use quorate_sim::time::MILLI;

use crate::arguments::SeedArguments;
use crate::progress::Progress;
use crate::seeds::Seeds;
use crate::{limits, mutants, verdict};

/// Runs the seed or the seeds, and returns whether all checks passed.
pub(crate) fn run(arguments: &SeedArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    if let Some(name) = &arguments.mutant {
        mutants::plant(name)?;
    }
    let (counts, failures) = match (arguments.seed, arguments.seeds) {
        (Some(seed), _) => run_single(arguments, seed, out)?,
        (None, Some(seeds)) => run_range(arguments, seeds, out)?,
        (None, None) => unreachable!("clap requires --seed or --seeds"),
    };
    write!(out, "{counts}")?;
    let mutant = arguments.mutant.as_ref().map(|name| format!(" --mutant {name}")).unwrap_or_default();
    for (seed, text) in &failures {
        writeln!(out, "seed {seed} FAILED: {text}\nagain: quorate-sim migration --seed {seed}{mutant}")?;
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

fn run_single(arguments: &SeedArguments, seed: u64, out: &mut impl Write) -> io::Result<Outcome> {
    let report = migration::run(seed, arguments.log);
    report.log.iter().flatten().try_for_each(|line| writeln!(out, "{line}"))?;
    writeln!(out, "seed {seed}: trace hash {:016x}", report.hash)?;
    Ok((report.counts, failure(arguments, seed, &report).map(|text| (seed, text)).into_iter().collect()))
}

fn run_range(arguments: &SeedArguments, seeds: Seeds, out: &mut impl Write) -> io::Result<Outcome> {
    let (progress, outcome) = (Progress::new(seeds.count()), Mutex::new(Outcome::default()));
    seeds.run_in_parallel(arguments.jobs, |seed| {
        let report = migration::run(seed, false);
        let failure = failure(arguments, seed, &report).inspect(|text| progress.failed(seed, text));
        progress.done();
        let (counts, failures) = &mut *outcome.lock().expect("no thread panics while it holds the lock");
        counts.merge(&report.counts);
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
fn failure(arguments: &SeedArguments, seed: u64, report: &Report) -> Option<String> {
    match &report.violation {
        Some((violation, at)) => Some(format!("at {} ms, {violation}", at / MILLI)),
        None => {
            (arguments.check && migration::run(seed, false).hash != report.hash).then(|| "two runs of it differ".into())
        }
    }
}
