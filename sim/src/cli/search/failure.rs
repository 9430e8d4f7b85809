//! Shrinks and draws the run that has failed a search.

use super::directory::{self, Directory};
use crate::cli::results::Explanation;
use crate::cli::run::Run;
use crate::cli::{determinism, shrink, single};
use crate::env::timeline::TimelineEvent;
use crate::explain::story::story;
use crate::modes::report::Recording;
use crate::oracles::{Class, Oracle, Violation};

/// The most lines of a story. The whole explanation must fit into the last 25 lines of a job's log.
const STORY_LINES_MAX: usize = 12;

/// Shrinks `run` for at most `cpu_seconds` if it has a schedule, and writes that schedule and the report.
/// A test has no events, so there is nothing to explain.
pub(super) fn explain(
    run: &Run<'_>,
    violation: &Violation,
    directory: &Directory,
    cpu_seconds: f64,
) -> anyhow::Result<Option<Explanation>> {
    if !run.kind.has_trace() {
        return Ok(None);
    }
    if violation.kind() == Some(Oracle::Determinism) {
        let mut text = Vec::new();
        determinism::compare_again(|| run.perform(Recording { log: true, ..Recording::default() }), &mut text)?;
        let story = String::from_utf8_lossy(&text).lines().map(str::to_owned).collect();
        return Ok(Some(Explanation { description: violation.description().into(), story, ..Explanation::default() }));
    }

    let (mut explanation, mut plan) = (Explanation::default(), run.plan()?);
    if let Some((setup, scheduler)) = plan.as_mut().filter(|_| !directory.keeps_schedule) {
        let (report, path) = (scheduler.run(setup.clone(), false), directory.path(directory::SCHEDULE));
        if let Some(shrunk) = shrink::to_file(*scheduler, setup, &report, &path, cpu_seconds)? {
            explanation.shrunk = Some((shrunk.events_before, shrunk.setup.events()));
            explanation.other_seeds = shrunk.recurrence;
            explanation.command = Some(run.shrunk_command(&path));
            *setup = shrunk.setup;
        }
    }
    let (mut report, html) = single::draw(run, plan)?;
    if let Some(timeline) = report.timeline.as_mut().filter(|_| violation.class() == Class::MissedExpectation) {
        // The faults and the elections explain a figure, and the writer's many requests would crowd them out.
        timeline
            .events
            .retain(|it| !matches!(it.event, TimelineEvent::RequestSent { .. } | TimelineEvent::Watch { .. }));
    }
    let (Some(setup), Some(timeline), Some((violation, at))) = (&report.setup, &report.timeline, &report.violation)
    else {
        eprintln!("quorate-sim: warning: seed {} has passed when it ran again, so it is not deterministic", run.seed);
        return Ok(None);
    };
    directory.write(directory::REPORT, html)?;
    explanation.description = violation.description().into();
    explanation.story = story(timeline, setup.duration, *at, STORY_LINES_MAX);
    Ok(Some(explanation))
}
