//! Makes sure that a search names its seeds even if it does not finish, because it is canceled, crashes or hangs.

#![expect(clippy::disallowed_types, reason = "the wall time of a run is not part of the simulation")]

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{process, thread};

use super::directory::{self, Directory, HEADING};
use super::judge::Judge;
use crate::EXIT_FAILED;
use crate::range::{Batch, Failure, Outcome, Referee};
use crate::replay::Replay;
use crate::results::Results;
use crate::seeds::Seeds;

/// The longest wall time of a seed with its side runs. The slowest ones take about a minute in a debug build.
const SEED_TIME_MAX: Duration = Duration::from_secs(1_800);
/// The wall time that each simulated second of `--duration` adds to that limit.
const TIME_PER_SECOND: u64 = 5;
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs `batch`, and keeps a summary that names the running seeds. A thread cannot be stopped, so a seed that hangs, as with
/// an endless loop within one event, ends the process.
pub(super) fn run(batch: &Batch<'_>, results: &Results, judge: &Judge<'_>, directory: &Directory) -> Outcome {
    let watchdog = Watchdog { batch, results, judge, directory, running: Mutex::default() };
    while_checking(|| watchdog.check(), || batch.run(results, &watchdog))
}

/// Returns the result of `shrink`. If one of its runs hangs, this prints `explanation` and ends the process.
pub(super) fn shrink<T>(replay: &Replay<'_>, cpu_seconds: f64, explanation: &str, shrink: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let check = || {
        if began.elapsed().as_secs_f64() > seed_time_max(replay).as_secs_f64() + cpu_seconds {
            // The main thread holds the lock of standard output.
            eprint!("quorate-sim: warning: shrinking does not end\n{explanation}");
            process::exit(EXIT_FAILED.into());
        }
    };
    while_checking(check, shrink)
}

fn seed_time_max(replay: &Replay<'_>) -> Duration {
    SEED_TIME_MAX + Duration::from_secs(TIME_PER_SECOND * replay.duration.unwrap_or(0))
}

/// Returns the result of `work`, and calls `check` regularly until then.
fn while_checking<T>(check: impl Fn() + Send, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                check();
            }
        });
        work()
    })
}

/// Follows the running seeds, and leaves each decision to the judge.
struct Watchdog<'a> {
    batch: &'a Batch<'a>,
    results: &'a Results,
    judge: &'a Judge<'a>,
    directory: &'a Directory,
    /// When each running seed began.
    running: Mutex<BTreeMap<u64, Instant>>,
}

impl Watchdog<'_> {
    fn running(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.running.lock().expect("no holder panics")
    }

    fn command(&self, seed: u64) -> String {
        self.batch.replay.range_command(Seeds { from: seed, to: seed + 1 })
    }

    /// Ends the process if a seed has run for too long.
    fn check(&self) {
        let (running, limit) = (self.running(), seed_time_max(&self.batch.replay));
        let Some((&seed, _)) = running.iter().find(|(_, began)| began.elapsed() > limit) else { return };
        let message = format!("seed {seed} has not ended after {} minutes", limit.as_secs() / 60);
        let command = self.command(seed);
        // The main thread holds the lock of standard output.
        eprintln!("FAILED: {message}\nagain: {command}");
        let summary =
            self.directory.write(directory::SUMMARY, format!("{HEADING} failed: {message}\n\n    {command}\n"));
        self.results.fail("hang", &message, Some(command));
        if let Err(error) = self.results.finish(false).and(summary) {
            eprintln!("quorate-sim: {error:#}");
        }
        process::exit(EXIT_FAILED.into())
    }
}

impl Referee for Watchdog<'_> {
    fn begin(&self, seed: u64) {
        self.judge.begin(seed);
        let mut running = self.running();
        running.insert(seed, Instant::now());
        let commands = String::from_iter(running.keys().map(|seed| format!("    {}\n", self.command(*seed))));
        let first = self.batch.seeds.from;
        let summary = format!(
            "{HEADING} did not finish\n\nThe search from seed {first} was canceled, or it crashed. These seeds were running:\n\n{commands}"
        );
        // A full disk must not stop the search here. The final summary reports it.
        _ = self.directory.write(directory::SUMMARY, summary);
    }

    fn uphold(&self, failure: Failure) -> Option<Failure> {
        self.judge.uphold(failure)
    }

    fn end(&self, seed: u64) {
        self.running().remove(&seed);
        self.judge.end(seed);
    }
}
