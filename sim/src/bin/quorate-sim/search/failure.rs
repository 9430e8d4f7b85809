//! Shrinks and draws the run that has failed a search.

use quorate_sim::page::page;
use quorate_sim::report::{Recording, Report};
use quorate_sim::story::story;
use quorate_sim::swarm::Setup;
use quorate_sim::{Scheduler, SideRun, Violation, liveness};

use super::directory::{self, Directory};
use super::judge;
use crate::range::Failure;
use crate::replay::Replay;
use crate::shrink;

/// The most lines of a story. The whole explanation must fit into the last 25 lines of a job's log.
const STORY_LINES_MAX: usize = 13;

/// The parts of a summary that describe a failure.
#[derive(Debug)]
pub(super) struct Explanation {
    pub(super) seed: u64,
    /// The name under which the violation is counted, if it is a suspicion.
    pub(super) kind: String,
    pub(super) violation: Violation,
    /// The promise that the violation breaks.
    pub(super) promise: &'static str,
    /// The numbers of faults and requests before and after shrinking.
    pub(super) shrunk: Option<(usize, usize)>,
    pub(super) story: Vec<String>,
    /// The command that repeats the run without any file.
    pub(super) original: String,
    /// The command that repeats the shrunk run.
    pub(super) shortened: Option<String>,
}

impl Explanation {
    /// Returns the explanation that needs no further run.
    pub(super) fn brief(failure: &Failure, replay: &Replay<'_>) -> Self {
        let violation = failure.violation();
        let test = match failure.side_run {
            Some(SideRun::Test(name, _)) => quorate_sim::trials::catalogue().find(|trial| trial.name == name),
            _ => None,
        };
        Self {
            seed: failure.seed,
            kind: judge::kind(failure),
            promise: test
                .map(|test| test.about)
                .or(violation.kind().map(|oracle| oracle.promise()))
                .unwrap_or_default(),
            violation,
            shrunk: None,
            story: Vec::new(),
            original: failure.command(replay),
            shortened: None,
        }
    }

    /// Shrinks the run for at most `cpu_seconds`, and writes its schedule and its report. A side run has no schedule, and a
    /// component test has no timeline either.
    pub(super) fn full(
        failure: &Failure,
        replay: &Replay<'_>,
        directory: &Directory,
        cpu_seconds: f64,
    ) -> anyhow::Result<Self> {
        let mut explanation = Self::brief(failure, replay);
        let recording = Recording { timeline: true, frames: true, ..Recording::default() };
        match failure.side_run {
            None => {
                let (scheduler, path) = (replay.scheduler, directory.path(directory::SCHEDULE));
                let mut plan = replay.generate(failure.seed);
                let report = scheduler.run(plan.clone(), false);
                if let Some(shrunk) = shrink::to_file(scheduler, &plan, &report, &path, cpu_seconds)? {
                    explanation.shrunk = Some((shrunk.events_before, shrunk.setup.events()));
                    explanation.shortened = Some(replay.schedule_command(failure.seed, &path));
                    plan = shrunk.setup;
                }
                explanation.draw(scheduler, &plan, &scheduler.run_recorded(plan.clone(), recording), directory)?;
            }
            Some(SideRun::Liveness(seed)) => {
                let (report, setup, _) = liveness::run_recorded(seed, recording);
                explanation.draw(Scheduler::Queue, &setup, &report, directory)?;
            }
            Some(_) => {}
        }
        Ok(explanation)
    }

    /// Takes the violation and the story from a recorded run, and writes its report.
    fn draw(&mut self, scheduler: Scheduler, plan: &Setup, run: &Report, directory: &Directory) -> anyhow::Result<()> {
        let (Some(timeline), Some((violation, at))) = (&run.timeline, &run.violation) else {
            eprintln!(
                "quorate-sim: warning: seed {} has passed when it ran again, so it is not deterministic",
                self.seed
            );
            return Ok(());
        };
        self.violation = violation.clone();
        self.story = story(timeline, plan.duration, *at, STORY_LINES_MAX);
        directory.write(directory::REPORT, page(scheduler, plan, run, timeline))
    }
}
