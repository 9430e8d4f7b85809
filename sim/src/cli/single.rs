//! `--seed`: runs one seed, and explains a failure with `--shrink`, `--report` and `--at`.

#![expect(clippy::disallowed_types, reason = "the wall time of a run is not part of the simulation")]

use std::fs;
use std::io::{self, IsTerminal as _, Write};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_core::reach::{self, Mark};

use super::arguments::{RunArguments, SeedArguments};
use super::output::{self, check_writable};
use super::results::{Finding, Problem, Results, SeedResult};
use super::run::Run;
use super::schedule_file::ScheduleFile;
use super::{commit, determinism, shrink};
use crate::devices::time::{MILLI, SECOND};
use crate::explain::page::page;
use crate::explain::view::View;
use crate::modes::kinds::Kind;
use crate::modes::report::{Recording, Report};
use crate::oracles::figures::Measurement;
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

const SHRINK_CPU_SECONDS: f64 = 120.0;

/// Runs `seed`, and returns whether all checks passed.
pub(super) fn run(
    arguments: &RunArguments,
    kind: &'static Kind,
    seed: u64,
    commit: Option<&str>,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    let flags = &arguments.single;
    let file = arguments.schedule.as_deref().map(ScheduleFile::read).transpose()?;
    let run = Run::new(arguments, kind, seed).with_variant(flags.variant);
    let run = file.as_ref().map_or(Ok(run), |file| run.with_schedule(file))?;
    if flags.print_schedule {
        let (setup, scheduler) = run.required_plan("--print-schedule")?;
        write!(out, "{}", setup.to_text(Some(scheduler)))?;
        return Ok(true);
    }
    check_flags(arguments, &run)?;
    let (scheduler, files) = (run.scheduler()?, &arguments.files);
    let mut results = Results { scheduler: scheduler.to_string(), ..Results::default() };
    if files.json.is_some() || files.junit.is_some() {
        results.commit = commit::describe(commit);
    }
    // These results stay if the process is killed.
    results.failure = Some(Problem::unfinished());
    results.write(files)?;

    let log = arguments.check || (flags.log && arguments.verbose);
    let recording = Recording { log, timeline: flags.log && !arguments.verbose, ..Recording::default() };
    let began = Instant::now();
    let report = run.perform(recording)?;
    let took = began.elapsed();
    print_run(arguments, &run, &report, took, out)?;
    writeln!(out, "scheduler: {scheduler}")?;
    if let Some((suspicion, at)) = &report.further_suspicion {
        writeln!(out, "a suspicion at {} ms: {suspicion}", at / MILLI)?;
    }
    let mut failure = None;
    if let Some((violation, at)) = &report.violation {
        writeln!(out, "FAILED at {} ms\n{}", at / MILLI, output::with_class(violation))?;
        failure = Some(Finding::new(&run, violation, *at));
    }
    if arguments.check && !determinism::compare(&report, &run.perform(recording)?, out)? {
        writeln!(out, "FAILED: the run is not deterministic")?;
        failure.get_or_insert(Finding::new(&run, &determinism::violation(), 0));
    }
    match &failure {
        Some(failure) => writeln!(out, "again: {}", failure.command)?,
        None if report.totals.undecided > 0 => {
            writeln!(out, "{}, but the checker gave up on 1 history", output::PASSED)?
        }
        None => writeln!(out, "{}", output::PASSED)?,
    }
    (results.passed, results.failure) = (failure.is_none(), None);
    let mut result = SeedResult { seed, failure, ..SeedResult::default() };
    result.add(&run, &report, took);
    results.coverage.add(&run, &report, took, true);
    results.seeds.push(result);
    results.write(files)?;
    explain(arguments, &run, &report, out)?;
    Ok(results.passed)
}

/// Fails if a flag does not fit the kind or names an unwritable file. A run can take long, so this comes first.
fn check_flags(arguments: &RunArguments, run: &Run<'_>) -> anyhow::Result<()> {
    let SeedArguments { log, report, at, shrink, variant, .. } = &arguments.single;
    for (flag, is_given) in [("--shrink", shrink.is_some()), ("--variant", variant.is_some())] {
        if is_given {
            run.required_plan(flag)?;
        }
    }
    for (flag, is_given) in
        [("--log", *log), ("--report", report.is_some()), ("--at", at.is_some()), ("--check", arguments.check)]
    {
        anyhow::ensure!(
            !is_given || run.kind.has_trace(),
            "the test `{}` has no events, which {flag} needs",
            run.kind.name
        );
    }
    anyhow::ensure!(arguments.shrink_cpu.is_none() || shrink.is_some(), "--shrink-cpu needs --shrink FILE");
    shrink.iter().chain(report).try_for_each(|path| check_writable(path))
}

/// Prints the statistics of a run. With `--log`, prints its events first.
fn print_run(
    arguments: &RunArguments,
    run: &Run<'_>,
    report: &Report,
    took: Duration,
    out: &mut impl Write,
) -> io::Result<()> {
    let (seed, hash, totals, seconds) = (run.seed, report.hash, &report.totals, took.as_secs_f64());
    if !run.kind.has_trace() {
        return writeln!(out, "seed {seed} of {}: {}", run.kind.name, run.kind.about);
    }
    let events = match (&report.timeline, &report.log) {
        (Some(timeline), _) => &timeline.lines(totals.simulated_nanos),
        (None, Some(log)) if arguments.single.log => log,
        _ => &report.lasting_faults,
    };
    events.iter().try_for_each(|line| writeln!(out, "{line}"))?;
    for fault in report.missed_faults.iter().filter(|_| run.schedule.is_some()) {
        writeln!(out, "this fault did not happen: {fault}")?;
    }
    if !report.figures.is_empty() {
        writeln!(out, "figures of the measuring clients, until the faults end:")?;
        for Measurement { figure, value, .. } in &report.figures {
            writeln!(out, "  {figure}: {}", figure.format(*value))?;
        }
        writeln!(out, "the counters below cover all clients, and include the faults of the final checks")?;
    }
    // A pipe or a file always gets all counters, because scripts parse them.
    if !arguments.verbose && io::stdout().is_terminal() {
        let simulated = totals.simulated_nanos / SECOND;
        writeln!(out, "seed {seed}: trace hash {hash:016x}, {simulated} simulated seconds in {seconds:.1} s")?;
        return writeln!(
            out,
            "{} operations, {} leader changes, {} faults (--verbose shows all counters)",
            totals.operations, totals.leader_changes, totals.faults
        );
    }
    writeln!(out, "seed {seed}\n  trace hash      {hash:016x}")?;
    for (label, count) in report.counters() {
        writeln!(out, "  {label:<34}{count:>12}")?;
    }
    writeln!(out, "  {:<34}{:>12}", "most operations kept", totals.retained_operations_max)?;
    writeln!(out, "  wall seconds    {seconds:.3}")?;
    for mark in Mark::ALL.iter().filter(|_| reach::COUNTED) {
        writeln!(out, "  {:<34}{:>12}  {}", mark.name(), mark.count(), mark.text())?;
    }
    Ok(())
}

/// Carries out `--shrink`, `--at` and `--report`. The last two show the shrunk run if there is one.
fn explain(arguments: &RunArguments, run: &Run<'_>, report: &Report, out: &mut impl Write) -> anyhow::Result<()> {
    let (flags, mut plan, cpu_seconds) =
        (&arguments.single, run.plan()?, arguments.shrink_cpu.unwrap_or(SHRINK_CPU_SECONDS));
    if let Some((path, (setup, scheduler))) = flags.shrink.as_ref().zip(plan.as_mut())
        && let Some(shrunk) = shrink::and_print(*scheduler, setup, report, path, cpu_seconds, out)?
    {
        writeln!(out, "again: {}", run.shrunk_command(path))?;
        *setup = shrunk.setup;
    }
    if flags.at.is_none() && flags.report.is_none() {
        return Ok(());
    }
    let (replayed, scheduler) = replay(run, plan)?;
    let (setup, view) = view(&replayed)?;
    if let Some(at) = flags.at {
        writeln!(out, "\n{}", view.text_at(at))?;
    }
    if let Some(path) = &flags.report {
        let html = page(scheduler, setup, &replayed, &view, flags.at);
        fs::write(path, html).with_context(|| format!("writing {}", path.display()))?;
        writeln!(out, "report: {}", path.display())?;
    }
    Ok(())
}

/// Repeats `run` to record its timeline, and returns its report and its HTML page. `plan` replaces the run's own.
pub(super) fn draw(run: &Run<'_>, plan: Option<(Setup, Scheduler)>) -> anyhow::Result<(Report, String)> {
    let (report, scheduler) = replay(run, plan)?;
    let (setup, view) = view(&report)?;
    let html = page(scheduler, setup, &report, &view, None);
    Ok((report, html))
}

/// Repeats `run`, or `plan` if there is one, and records everything that a view needs.
fn replay(run: &Run<'_>, plan: Option<(Setup, Scheduler)>) -> anyhow::Result<(Report, Scheduler)> {
    Ok(match plan {
        Some((setup, scheduler)) => (scheduler.run_recorded(setup, Recording::FOR_VIEW), scheduler),
        None => (run.perform(Recording::FOR_VIEW)?, run.scheduler()?),
    })
}

fn view(report: &Report) -> anyhow::Result<(&Setup, View<'_>)> {
    let recorded = report.setup.as_ref().zip(report.timeline.as_ref());
    let view = recorded.and_then(|(setup, timeline)| Some((setup, View::new(setup, report, timeline, &[])?)));
    view.context("the run has no timeline")
}
