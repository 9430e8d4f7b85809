//! Shrinks a failed run, and writes its schedule to a file.

use std::fs;
use std::io::Write;
use std::path::Path;

use anyhow::Context as _;

use crate::devices::time::SECOND;
use crate::env::timeline;
use crate::explain::shrink::{Shrunk, shrink};
use crate::modes::report::{Recording, Report};
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

/// The CPU seconds between two lines of progress.
const PROGRESS_INTERVAL: f64 = 15.0;

/// Searches for the smallest schedule that violates the same guarantee, and writes it to `path`. Returns `None` if the run did
/// not fail.
pub(crate) fn to_file(
    scheduler: Scheduler,
    setup: &Setup,
    report: &Report,
    path: &Path,
    cpu_seconds_max: f64,
) -> anyhow::Result<Option<Shrunk>> {
    let write = |shrunk: &Shrunk| fs::write(path, shrunk.to_text(scheduler));
    let mut next_line = PROGRESS_INTERVAL;
    let mut report_progress = |shrunk: &Shrunk| {
        let Shrunk { setup, runs, cpu_seconds, .. } = shrunk;
        if *cpu_seconds >= next_line {
            next_line = cpu_seconds + PROGRESS_INTERVAL;
            let (events, seconds) = (setup.events(), setup.duration / SECOND);
            eprintln!("{events} events in {seconds} s, after {runs} runs and {cpu_seconds:.1} CPU s");
        }
        // Save the best result so far in case the search is interrupted. The final write reports any error.
        let _ = write(shrunk);
    };
    let result = shrink(scheduler, setup.clone(), report, cpu_seconds_max, &mut report_progress);
    if let Some(shrunk) = &result {
        write(shrunk).with_context(|| format!("writing {}", path.display()))?;
    }
    Ok(result)
}

/// Does the work of [`to_file`], and prints the timeline of the shrunk run.
pub(crate) fn and_print(
    scheduler: Scheduler,
    setup: &Setup,
    report: &Report,
    path: &Path,
    cpu_seconds_max: f64,
    out: &mut impl Write,
) -> anyhow::Result<Option<Shrunk>> {
    let Some(shrunk) = to_file(scheduler, setup, report, path, cpu_seconds_max)? else {
        writeln!(out, "nothing to shrink: every promise was kept")?;
        return Ok(None);
    };
    let Shrunk { setup: small, violation: (violation, at), events_before, runs, cpu_seconds, .. } = &shrunk;
    let timeline = scheduler
        .run_recorded(small.clone(), Recording { timeline: true, ..Recording::default() })
        .timeline
        .unwrap_or_default();
    for line in timeline.lines(*at) {
        writeln!(out, "{line}")?;
    }
    writeln!(out, "{:>12}  BROKEN     {violation}", timeline::seconds(*at))?;
    let events = small.events();
    writeln!(out, "{events_before} events came down to {events}, in {runs} runs and {cpu_seconds:.1} CPU s")?;
    if let Some((failed, tried)) = shrunk.recurrence {
        writeln!(out, "{failed} of {tried} other seeds fail with {}", path.display())?;
    }
    Ok(Some(shrunk))
}
