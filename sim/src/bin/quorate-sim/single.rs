//! `--seed`: runs one seed, and explains a failure with `--shrink` and `--report`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use quorate_sim::page::page;
use quorate_sim::report::{Recording, Report};
use quorate_sim::swarm::{Choices, Setup};
use quorate_sim::time::{MILLI, SECOND};
use quorate_sim::{Scheduler, schedule, text_file};

use crate::arguments::Arguments;
use crate::output::check_writable;
use crate::replay::Replay;
use crate::results::Results;
use crate::verdict::{self, Detail};
use crate::{determinism, marks, shrink};

/// Runs `seed`, and returns whether all checks passed.
pub(crate) fn run(arguments: &Arguments, seed: u64, out: &mut impl Write) -> anyhow::Result<bool> {
    let replay = Replay::new(arguments);
    let (mut setup, scheduler) = match &arguments.schedule {
        Some(path) => read_schedule(arguments.shape.scheduler, seed, replay.choices(), path)?,
        None => (replay.generate(seed), replay.scheduler),
    };
    let replay = Replay { scheduler, ..replay };
    if arguments.print_schedule {
        write!(out, "{}", setup.to_text(Some(scheduler)))?;
        return Ok(true);
    }
    // A run can take a long time, so report an unwritable output file before it starts.
    arguments.shrink.iter().chain(&arguments.report).try_for_each(|path| check_writable(path))?;
    let results = Results::start(arguments.results.clone(), scheduler, 1)?;

    let detail = Detail::of_stdout(arguments.verbose);
    let (report, took) = run_and_print(arguments, scheduler, &setup, detail, out)?;
    verdict::print_scheduler(scheduler, out)?;
    let mut passed = marks::print(arguments.require_marks, detail, out)?;
    if let Some((violation, at)) = &report.violation {
        writeln!(out, "FAILED at {} ms\n{}", at / MILLI, verdict::with_class(violation))?;
        passed = false;
    }
    let is_nondeterministic =
        arguments.check && !determinism::compare(&report, &scheduler.run(setup.clone(), true), out)?;
    if is_nondeterministic {
        writeln!(out, "FAILED: the run is not deterministic")?;
        passed = false;
    }
    if passed {
        verdict::print_passed(report.totals.undecided, out)?;
    } else {
        writeln!(out, "again: {}", replay.seed_command(seed))?;
    }
    results.add(&replay, &report, took, is_nondeterministic);
    results.finish(passed)?;

    if let Some(path) = &arguments.shrink
        && let Some(shrunk) = shrink::and_print(scheduler, &setup, &report, path, arguments.shrink_cpu, out)?
    {
        writeln!(out, "again: {}", Replay { schedule: Some(path), ..replay }.seed_command(shrunk.setup.seed))?;
        setup = shrunk.setup;
    }
    if let Some(path) = &arguments.report {
        write_page(scheduler, &setup, path)?;
        writeln!(out, "report: {}", path.display())?;
    }
    Ok(passed)
}

/// Runs `setup` again to record its timeline, and writes the HTML report.
pub(crate) fn write_page(scheduler: Scheduler, setup: &Setup, path: &Path) -> anyhow::Result<()> {
    let report =
        scheduler.run_recorded(setup.clone(), Recording { timeline: true, frames: true, ..Recording::default() });
    let timeline = report.timeline.as_ref().context("the run recorded no timeline")?;
    fs::write(path, page(scheduler, setup, &report, timeline)).with_context(|| format!("writing {}", path.display()))
}

/// Returns the setup and the scheduler of the schedule file at `path`. `chosen` overrides that scheduler.
pub(crate) fn read_schedule(
    chosen: Option<Scheduler>,
    seed: u64,
    choices: Choices,
    path: &Path,
) -> anyhow::Result<(Setup, Scheduler)> {
    let text = File::open(path).and_then(|file| text_file::read(file, schedule::FILE_BYTES_MAX));
    let text = text.with_context(|| format!("reading {}", path.display()))?;
    let setup = Setup::from_text(chosen, seed, choices, &text).map_err(anyhow::Error::msg);
    let (setup, scheduler) = setup.with_context(|| format!("in {}", path.display()))?;
    let warn = |text: &str| eprintln!("quorate-sim: warning: {}: {text}", path.display());
    if let Some(line) = setup.contradicted_comments(&text).first() {
        warn(&format!("the comment in line {line} no longer matches the run, which follows the `set` lines"));
    }
    if choices.duration.is_some_and(|duration| duration != setup.duration) {
        warn("`set duration` overrides --duration");
    }
    Ok((setup, scheduler))
}

/// Runs `setup`, and prints its statistics. With `--log`, prints its events first.
fn run_and_print(
    arguments: &Arguments,
    scheduler: Scheduler,
    setup: &Setup,
    detail: Detail,
    out: &mut impl Write,
) -> io::Result<(Report, Duration)> {
    #[expect(clippy::disallowed_types, reason = "the wall time of a run is not part of the simulation")]
    let began = std::time::Instant::now();
    let report = scheduler.run(setup.clone(), arguments.log || arguments.check);
    let took = began.elapsed();
    if arguments.log {
        for line in report.log.iter().flatten() {
            writeln!(out, "{line}")?;
        }
    }
    if detail == Detail::Short {
        let (seed, hash, simulated) = (setup.seed, report.hash, report.totals.simulated_nanos / SECOND);
        writeln!(
            out,
            "seed {seed}: trace hash {hash:016x}, {simulated} simulated seconds in {:.1} s",
            took.as_secs_f64()
        )?;
        verdict::print_headline(report.totals.labelled(), out)?;
        return Ok((report, took));
    }
    writeln!(out, "seed {}\n  trace hash      {:016x}\n  events          {}", setup.seed, report.hash, report.events)?;
    write!(out, "{}", report.totals)?;
    writeln!(out, "  wall seconds    {:.3}", took.as_secs_f64())?;
    Ok((report, took))
}
