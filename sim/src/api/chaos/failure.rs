//! Explains a failed seed: it shrinks the list of faults, and writes the timeline.

use std::path::PathBuf;
use std::{fmt, fs};

use super::SEEDS_VARIABLE;
use super::faults::Planned;
use super::trial::{Outcome, Trial};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::explain::page::page;
use crate::explain::shrink::signature;
use crate::oracles::{Oracle, Violation};
use crate::plan::swarm::Setup;

/// Shrinking stops after this many runs. A limit on real time would make its result depend on the machine.
const RUNS_MAX: usize = 100;

/// Removing a fault shifts the timing of all later events, so a list of faults is tried with up to this many timings.
const VARIATIONS: u64 = 3;

/// A shorter list of faults must fail at most this much later.
const DELAY_MAX: Nanos = 10 * SECOND;

/// A seed that has failed. Its `Display` form is the complete report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The seed.
    pub seed: u64,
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
        if self.is_deterministic {
            write!(f, "to run only this seed, set {SEEDS_VARIABLE}={}", self.seed)
        } else {
            f.write_str(
                "The test is not deterministic, so the timeline shows a different run of this seed. Look for state that \
                 outlives a run, real I/O, or a select! without `biased`.",
            )
        }
    }
}

impl std::error::Error for Failure {}

/// Builds the report for `trial`, which has failed with `outcome`.
pub(super) fn explain(trial: Trial, outcome: Outcome) -> Failure {
    let (seed, faults_drawn, again) = (trial.seed, trial.faults.len(), trial.run(false).report);
    let is_deterministic = again.hash == outcome.report.hash && again.violation.is_some();
    let mut search = Search { trial, outcome, runs_left: if is_deterministic { RUNS_MAX } else { 0 } };
    search.shrink(1);
    search.shrink(VARIATIONS);
    let violation = &search.violation().0;
    let message = match violation.kind() {
        None | Some(Oracle::Assertion | Oracle::TimeLimit | Oracle::Usage) => violation.text.clone(),
        Some(_) => format!("the oracle `{}` reports a bug in Quorate: {}", violation.oracle, violation.text),
    };
    let describe = |fault: &Planned| {
        let at = search.outcome.started.unwrap_or(0) + fault.at;
        format!("at {}.{:03}s: {fault}", at / SECOND, at % SECOND / MILLI)
    };
    let faults = search.trial.faults.iter().map(describe).collect();
    Failure { seed, message, faults, faults_drawn, is_deterministic, timeline: write_timeline(&search.trial) }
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

fn write_timeline(trial: &Trial) -> Result<PathBuf, String> {
    let mut report = trial.run(true).report;
    let mut timeline = report.timeline.take().expect("it was requested");
    timeline.events.sort_by_key(|event| event.at);
    let setup = Setup { clients: trial.settings.copies, ..trial.setup() };
    // Cargo names each test's thread after the test.
    let test = std::thread::current().name().unwrap_or("test").replace(|it: char| !it.is_alphanumeric(), "_");
    let directory = &trial.settings.report_directory;
    let path = directory.join(format!("{test}-{}.html", trial.seed));
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(&path, page(&setup, &report, &timeline, &[])))
        .and_then(|()| std::path::absolute(&path))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))
}
