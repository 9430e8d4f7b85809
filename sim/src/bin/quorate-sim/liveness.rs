//! The `liveness` subcommand: requires progress while faults stay.

use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_sim::Scheduler;
use quorate_sim::liveness::{self, Report};
use quorate_sim::time::MILLI;

use crate::arguments::SeedArguments;
use crate::progress::Progress;
use crate::seeds::Seeds;
use crate::{limits, mutants, replay, verdict};

/// Runs the seed or the seeds, and returns whether all checks passed.
pub(crate) fn run(arguments: &SeedArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    arguments.mutant.as_deref().map(mutants::plant).transpose()?;
    let (failures, undecided) = (Mutex::new(Vec::new()), AtomicU64::new(0));
    let record = |seed: u64, report: &Report| {
        undecided.fetch_add(report.is_undecided.into(), Ordering::Relaxed);
        let text = match &report.violation {
            Some((violation, at)) => format!("at {} ms, {}", at / MILLI, verdict::with_class(violation)),
            None if arguments.check && liveness::run(seed, false).hash != report.hash => "two runs of it differ".into(),
            None => return None,
        };
        failures.lock().expect("no holder panics").push((seed, text.clone()));
        Some(text)
    };
    if let Some(seed) = arguments.seed {
        let report = liveness::run(seed, arguments.log);
        report.log.as_ref().unwrap_or(&report.faults).iter().try_for_each(|line| writeln!(out, "{line}"))?;
        writeln!(out, "seed {seed}: trace hash {:016x}", report.hash)?;
        record(seed, &report);
    }
    if let Some(seeds) = arguments.seeds {
        let progress = Progress::new(seeds.count());
        seeds.run_in_parallel(arguments.jobs, |seed| {
            let failure = record(seed, &liveness::run(seed, false)).inspect(|text| progress.failed(seed, text));
            progress.done();
            failure.is_none() || arguments.keep_going
        });
        progress.finish();
        writeln!(out, "seeds {seeds}")?;
    }
    let (mut failures, undecided) = (failures.into_inner().expect("no holder panics"), undecided.into_inner());
    failures.sort();
    verdict::print_scheduler(Scheduler::Queue, out)?;

    for (seed, text) in &failures {
        let command = replay::subcommand(&format!("liveness --seed {seed}"), arguments.mutant.as_deref());
        writeln!(out, "seed {seed} FAILED: {text}\nagain: {command}")?;
    }
    let is_decided = undecided <= limits::undecided_max(arguments.seeds.map_or(1, Seeds::count));
    if !is_decided {
        writeln!(out, "FAILED: {undecided} histories could not be checked")?;
    } else if failures.is_empty() {
        verdict::print_passed(undecided, out)?;
    }
    Ok(is_decided && failures.is_empty())
}
