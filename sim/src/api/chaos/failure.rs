//! Explains a failed seed: it shrinks the list of faults, and writes the timeline.

use std::path::PathBuf;
use std::{fmt, fs};

use super::faults::{Planned, TICK};
use super::trial::{Outcome, Trial};
use super::{SEEDS_VARIABLE, print_now, test_name};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::explain::page::page;
use crate::explain::shrink::signature;
use crate::explain::view::View;
use crate::oracles::{Class, Oracle, Violation};
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

/// Shrinking stops after this many runs. A limit on real time would make its result depend on the machine.
const RUNS_MAX: usize = 100;

/// Removing a fault shifts the timing of all later events, so a list of faults is tried with up to this many timings.
const VARIATIONS: u64 = 3;

/// A shorter list of faults must fail at most this much later.
const DELAY_MAX: Nanos = 10 * SECOND;

/// Parts of the panic messages of code that cannot run in the simulator, each with the advice for it.
const HINTS: [(&str, &str); 3] = [
    (
        "context of a Tokio 1.x runtime",
        "this code calls the real tokio. If it is Client::connect, use Client::from_channel with node.channel() \
         instead. Otherwise, run it inside quorate_sim::chaos::with_tokio, or build it with madsim-tokio.",
    ),
    (
        "IO is disabled",
        "the simulator has no real sockets. Replace Client::connect by Client::from_channel with node.channel(), and \
         replace other services by fakes.",
    ),
    (
        // The standard library fails this assertion when madsim refuses to start a thread.
        "left: -1\n right: 0 (/rustc/",
        "the simulator has no threads, which tokio also needs for spawn_blocking, files and host names. If this is \
         Client::connect, use Client::from_channel with node.channel() instead.",
    ),
];

/// A seed that has failed. Its `Display` form is the complete report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The scheduler of the cluster's members.
    pub scheduler: Scheduler,
    /// The message and location of the panic, or another reason for the failure.
    pub message: String,
    /// The faults that remain after shrinking, each with its simulated time.
    pub faults: Vec<String>,
    /// The number of faults before shrinking.
    pub faults_drawn: usize,
    /// Whether a second run of the seed was identical. If not, the faults were not shrunk.
    pub is_deterministic: bool,
    /// The path of the shrunk run's HTML timeline, or the reason why it could not be written.
    pub timeline: Result<PathBuf, String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} failed: {}", self.seed, self.message)?;
        writeln!(f, "faults ({} of {}):", self.faults.len(), self.faults_drawn)?;
        self.faults.iter().try_for_each(|fault| writeln!(f, "  {fault}"))?;
        match &self.timeline {
            Ok(path) => writeln!(f, "timeline: {}", path.display())?,
            Err(error) => writeln!(f, "no timeline: {error}")?,
        }
        writeln!(f, "scheduler: {}", self.scheduler)?;
        if self.is_deterministic {
            write!(f, "to run only this seed, set {SEEDS_VARIABLE}={}", self.seed)
        } else {
            f.write_str(
                "The test is not deterministic, so the timeline shows a different run of this seed. Look for state that \
                 outlives a run, real I/O, a tokio::sync::watch with several receivers, or a select! without `biased`.",
            )
        }
    }
}

impl std::error::Error for Failure {}

/// Builds the report for `trial`, which has failed with `outcome`.
pub(super) fn explain(trial: Trial, outcome: Outcome) -> Failure {
    let (seed, faults_drawn) = (trial.seed, trial.faults.len());
    let mut search = Search { trial, outcome, runs_left: 0 };
    let (violation, at) = search.violation().clone();
    print_now(&format!(
        "{}: seed {seed} failed: {}\nPreparing the report. To run only this seed, set {SEEDS_VARIABLE}={seed}",
        test_name(),
        violation.description().lines().next().unwrap_or_default()
    ));
    let is_deterministic = if search.outcome.is_abandoned {
        // Each repetition of the failure would leave another thread behind, so later runs stop just before it.
        search.trial.passes_at = at - TICK;
        let first = search.trial.run(false);
        !first.is_abandoned && first.report.hash == search.trial.run(false).report.hash
    } else {
        let again = search.trial.run(false).report;
        again.hash == search.outcome.report.hash && again.violation.is_some()
    };
    if is_deterministic && !search.outcome.is_abandoned && violation.kind() != Some(Oracle::Usage) {
        search.runs_left = RUNS_MAX;
    }
    search.shrink(1);
    search.shrink(VARIATIONS);
    let message = message(&search.violation().0);
    let describe = |Planned { at, fault }: &Planned| {
        let at = search.outcome.started.unwrap_or(0) + at;
        format!("at {}.{:03}s: {fault}", at / SECOND, at % SECOND / MILLI)
    };
    let faults = search.trial.faults.iter().map(describe).collect();
    let scheduler = search.trial.settings.scheduler;
    Failure { seed, scheduler, message, faults, faults_drawn, is_deterministic, timeline: write_timeline(&search) }
}

fn message(violation: &Violation) -> String {
    let Violation { oracle, class, text, .. } = violation;
    let text = if *class == Class::Suspicion { format!("{text} ({class})") } else { text.clone() };
    match (violation.kind(), HINTS.iter().find(|(symptom, _)| text.contains(symptom))) {
        (_, Some((_, hint))) => format!("{text}\nhint: {hint}"),
        (None | Some(Oracle::Assertion | Oracle::TimeLimit | Oracle::Usage), None) => text,
        (Some(_), None) => format!("the oracle `{oracle}` reports a bug in Quorate: {text}"),
    }
}

/// The smallest trial that is known to fail, and its outcome.
struct Search {
    trial: Trial,
    outcome: Outcome,
    runs_left: usize,
}

impl Search {
    fn violation(&self) -> &(Violation, Nanos) {
        self.outcome.report.violation.as_ref().expect("the trial has failed")
    }

    /// Removes ever smaller groups of faults. Each shorter list is tried with this many timings.
    fn shrink(&mut self, variations: u64) {
        self.drop_later_faults();
        let mut size = self.trial.faults.len();
        while size > 0 {
            let mut from = 0;
            while from < self.trial.faults.len() {
                let mut faults = self.trial.faults.clone();
                faults.drain(from..faults.len().min(from + size));
                if !self.adopt(&faults, variations) {
                    from += size;
                }
            }
            size = size.min(self.trial.faults.len());
            size = if size > 1 { size.div_ceil(2) } else { 0 };
        }
    }

    /// Continues with `faults` if they cause the same failure. Returns whether they do.
    fn adopt(&mut self, faults: &[Planned], variations: u64) -> bool {
        let (expected, at) = (signature(&self.violation().0), self.violation().1);
        for variation in (self.trial.variation..self.trial.variation + variations).take(self.runs_left) {
            self.runs_left -= 1;
            let mut trial = self.trial.clone();
            (trial.faults, trial.variation, trial.passes_at) = (faults.to_vec(), variation, at + DELAY_MAX);
            let outcome = trial.run(false);
            if outcome.is_abandoned {
                self.runs_left = 0;
                return false;
            }
            if outcome.report.violation.as_ref().is_some_and(|(violation, _)| signature(violation) == expected) {
                (self.trial, self.outcome) = (trial, outcome);
                self.drop_later_faults();
                return true;
            }
        }
        false
    }

    /// Removes the faults that had not begun at the time of the failure.
    fn drop_later_faults(&mut self) {
        let (started, failed) = (self.outcome.started, self.violation().1);
        self.trial.faults.retain(|fault| started.is_some_and(|started| started + fault.at <= failed));
    }
}

fn write_timeline(Search { trial, outcome, .. }: &Search) -> Result<PathBuf, String> {
    let Outcome { mut report, log, .. } = trial.run(true);
    let mut timeline = report.timeline.take().ok_or("the application blocked the run that records it")?;
    if outcome.is_abandoned {
        report.violation.clone_from(&outcome.report.violation);
    }
    timeline.events.sort_by_key(|event| event.at);
    let setup = Setup { clients: trial.settings.copies, ..trial.setup() };
    let view = View::new(&setup, &report, &timeline, &log).ok_or("the run has recorded no states")?;
    let test = test_name().replace(|it: char| !it.is_alphanumeric(), "_");
    let directory = &trial.settings.report_directory;
    let path = directory.join(format!("{test}-{}.html", trial.seed));
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(&path, page(trial.settings.scheduler, &setup, &report, &view, None)))
        .and_then(|()| std::path::absolute(&path))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))
}
