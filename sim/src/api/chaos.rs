//! Tests an application under seeded faults. Several copies of it run as madsim nodes, and reach a simulated cluster
//! through a gRPC [`Channel`](crate::cluster::Channel).
//!
//! ```no_run
//! # async fn worker(_: quorate_sim::cluster::Channel) -> Result<(), String> { Ok(()) }
//! # async fn check_results(_: quorate_sim::cluster::Channel) {}
//! quorate_sim::Chaos::new().seeds(0..20).test(|run| async move {
//!     run.copies(|node| worker(node.channel())).await;
//!     check_results(run.channel()).await;
//! });
//! ```
//!
//! Any panic fails the test, which then prints the seed, a shrunk list of faults and the path of an HTML timeline.

mod bridge;
mod copies;
mod failure;
mod faults;
mod ledger;
mod log;
mod process;
mod trial;
mod watchdog;

use std::io::{self, Write as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use self::bridge::with_tokio;
pub use self::copies::{Node, Run};
pub use self::failure::Failure;
pub use self::faults::{Disruption, FaultKind};
pub use self::ledger::Hits;
use self::trial::{Body, Trial};
use crate::{Scheduler, Totals};

/// The environment variable that replaces a test's seeds.
const SEEDS_VARIABLE: &str = "QUORATE_SIM_SEEDS";

/// The settings of a test.
#[derive(Clone, Debug)]
#[must_use]
#[non_exhaustive]
pub struct Chaos {
    seeds: Range<u64>,
    members: usize,
    copies: usize,
    duration: Duration,
    longest_fault: Duration,
    recovery: Duration,
    faults: Vec<FaultKind>,
    require_faults: bool,
    freeze_tasks: bool,
    scheduler: Scheduler,
    stall_timeout: Duration,
    report_directory: PathBuf,
}

/// The result of a seed that has passed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Passed {
    /// The seed.
    pub seed: u64,
    /// A hash over all events in the cluster, including the application's calls. Equal runs have equal hashes.
    pub hash: u64,
    /// The cluster's counters.
    pub totals: Totals,
    /// The effects on the application, for each kind of fault that was injected.
    pub hits: Vec<Hits>,
}

impl Default for Chaos {
    fn default() -> Self {
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or("target".into(), PathBuf::from);
        Self {
            seeds: 0..20,
            members: 3,
            copies: 3,
            duration: Duration::from_secs(30),
            longest_fault: Duration::from_secs(8),
            recovery: Duration::from_secs(10),
            faults: FaultKind::ALL.to_vec(),
            require_faults: false,
            freeze_tasks: false,
            scheduler: Scheduler::default(),
            stall_timeout: Duration::from_secs(30),
            report_directory: target.join("quorate-sim"),
        }
    }
}

impl Chaos {
    /// Returns the default settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the seeds. The default is `0..20`. The variable `QUORATE_SIM_SEEDS`, such as `7` or `0..500`, overrides them.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Self { seeds, ..self }
    }

    /// Sets the number of the cluster's members, from 1 to 7. The default is 3.
    pub fn members(self, members: usize) -> Self {
        Self { members, ..self }
    }

    /// Sets the number of the application's copies, from 1 to 64. The default is 3.
    pub fn copies(self, copies: usize) -> Self {
        Self { copies, ..self }
    }

    /// Sets the simulated time during which faults are active. The default is 30 s.
    pub fn duration(self, duration: Duration) -> Self {
        Self { duration, ..self }
    }

    /// Sets the maximum length of one fault. The default is 8 s. A fault must outlast a lease's TTL to make it expire.
    pub fn longest_fault(self, longest_fault: Duration) -> Self {
        Self { longest_fault, ..self }
    }

    /// Sets how long the copies keep running after the faults have ended. The default is 10 s.
    pub fn recovery(self, recovery: Duration) -> Self {
        Self { recovery, ..self }
    }

    /// Sets the kinds of faults that seeds choose from. The default is [`FaultKind::ALL`].
    pub fn faults(self, faults: &[FaultKind]) -> Self {
        Self { faults: faults.to_vec(), ..self }
    }

    /// Sets whether a seed fails if no copy has connected to the cluster, or if no fault was [felt](Hits::felt). The
    /// default is `false`.
    pub fn require_faults(self, require_faults: bool) -> Self {
        Self { require_faults, ..self }
    }

    /// Sets whether a kill also skips the destructors of the madsim tasks that a copy has spawned. The copy then restarts on
    /// a new madsim node, without its files in `madsim::fs`. The default is `false`, which skips only the destructors of the
    /// main task and of the tasks in its [`with_tokio`].
    pub fn freeze_tasks(self, freeze_tasks: bool) -> Self {
        Self { freeze_tasks, ..self }
    }

    /// Sets the scheduler of the cluster's members. The default is [`Scheduler::Madsim`].
    pub fn scheduler(self, scheduler: Scheduler) -> Self {
        Self { scheduler, ..self }
    }

    /// Sets the real time for which a task may block the simulation before its seed fails. The default is 30 s, and the
    /// minimum is 1 s.
    pub fn stall_timeout(self, stall_timeout: Duration) -> Self {
        Self { stall_timeout, ..self }
    }

    /// Sets the directory for the timelines of failed seeds. The default is `target/quorate-sim`.
    pub fn report_directory(self, directory: impl Into<PathBuf>) -> Self {
        Self { report_directory: directory.into(), ..self }
    }

    /// Runs `body` once for each seed, on a new and healthy cluster. The body must call [`Run::copies`].
    ///
    /// # Panics
    /// Panics with the [`Failure`] of the first seed that fails, or if a setting is invalid.
    #[track_caller]
    pub fn test<F: Future<Output = ()> + 'static>(&self, body: impl Fn(Run) -> F + Send + Sync + 'static) {
        if let Err(failure) = self.try_test(body) {
            panic!("{failure}");
        }
    }

    /// Runs `body` as [`Chaos::test`] does, and returns the result of each seed.
    ///
    /// # Errors
    /// Returns the first seed that fails, after shrinking its faults and writing its timeline.
    ///
    /// # Panics
    /// Panics if a setting is invalid.
    #[track_caller]
    pub fn try_test<F: Future<Output = ()> + 'static>(
        &self,
        body: impl Fn(Run) -> F + Send + Sync + 'static,
    ) -> Result<Vec<Passed>, Failure> {
        let seeds = match self.check().and_then(|()| self.chosen_seeds()) {
            Ok(seeds) => seeds,
            Err(text) => panic!("{text}"),
        };
        let body: Body = Arc::new(move |run| Box::pin(body(run)));
        let run_seed = |seed| {
            let trial = Trial::new(self, seed, &body);
            let outcome = trial.run(false);
            match outcome.report.violation {
                None => {
                    Ok(Passed { seed, hash: outcome.report.hash, totals: outcome.report.totals, hits: outcome.hits })
                }
                Some(_) => Err(failure::explain(trial, outcome)),
            }
        };
        let passed: Vec<_> = seeds.map(run_seed).collect::<Result<_, _>>()?;
        self.print_summary(&passed);
        Ok(passed)
    }

    fn print_summary(&self, passed: &[Passed]) {
        let (seeds, hits): (_, Vec<Hits>) = (passed.len(), passed.iter().flat_map(|seed| seed.hits.clone()).collect());
        if !hits.is_empty() {
            let plural = if seeds == 1 { "" } else { "s" };
            print_now(&format!(
                "{}: {seeds} seed{plural} passed on the scheduler {}\n{}",
                test_name(),
                self.scheduler,
                ledger::table(&hits)
            ));
        }
        let missed = passed.iter().filter(|seed| seed.hits.iter().all(|hits| hits.felt == 0)).count();
        if 2 * missed > seeds && !self.faults.is_empty() {
            print_now(&format!(
                "warning: in {missed} of {seeds} seeds, the copies finished before the first fault, or felt no fault"
            ));
        }
    }

    fn check(&self) -> Result<(), String> {
        if self.stall_timeout < Duration::from_secs(1) {
            return Err(format!("stall_timeout must be at least a second, not {:?}", self.stall_timeout));
        }
        for (name, count, max) in [("members", self.members, 7), ("copies", self.copies, 64)] {
            if !(1..=max).contains(&count) {
                return Err(format!("a test must have 1 to {max} {name}, not {count}"));
            }
        }
        let spans = [("duration", self.duration), ("longest_fault", self.longest_fault), ("recovery", self.recovery)];
        match spans.into_iter().find(|(_, span)| *span > Duration::from_secs(3_600)) {
            Some((name, span)) => Err(format!("{name} must be at most an hour, not {span:?}")),
            None => Ok(()),
        }
    }

    fn chosen_seeds(&self) -> Result<Range<u64>, String> {
        let text = std::env::var_os(SEEDS_VARIABLE).unwrap_or_default();
        let seeds = if text.is_empty() { Some(self.seeds.clone()) } else { text.to_str().and_then(parse_seeds) };
        match seeds {
            None => Err(format!("{SEEDS_VARIABLE} must be a seed such as 7 or a range such as 0..100, not {text:?}")),
            Some(seeds) if seeds.is_empty() => Err(format!("the range {seeds:?} contains no seed")),
            Some(seeds) => Ok(seeds),
        }
    }
}

/// Prints to standard error. The test harness would hold back an `eprintln!`, and discard it if the test passes.
fn print_now(text: &str) {
    let _ = io::stderr().write_all(format!("{text}\n").as_bytes());
}

/// Returns the name of the running test, which the test harness gives to its thread.
fn test_name() -> String {
    std::thread::current().name().unwrap_or("test").into()
}

fn parse_seeds(text: &str) -> Option<Range<u64>> {
    match text.split_once("..") {
        Some((from, to)) => Some(from.parse().ok()?..to.parse().ok()?),
        None => text.parse().ok().and_then(|seed: u64| Some(seed..seed.checked_add(1)?)),
    }
}
