//! Fails a search if one of its seeds never ends, as with an endless loop within one event. Otherwise the job would run
//! until CI cancels it, and nothing would name the seed.

use std::process;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::Scope;
use std::time::Duration;

use super::directory::{self, Directory};
use super::judge::Judge;
use crate::EXIT_FAILED;

/// The longest wall time of a seed with its side runs. The slowest ones take about a minute in a debug build.
const SEED_TIME_MAX: Duration = Duration::from_secs(1_800);
/// The wall time that each simulated second of `--duration` adds to that limit.
const TIME_PER_SECOND: u64 = 5;
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Watches the seeds until the returned value is dropped. A thread cannot be stopped, so a seed that hangs ends the process.
pub(super) fn start<'a>(scope: &'a Scope<'a, '_>, judge: &'a Judge<'_>, directory: &'a Directory) -> Sender<()> {
    let (guard, dropped) = mpsc::channel();
    let limit = SEED_TIME_MAX + Duration::from_secs(TIME_PER_SECOND * judge.replay.duration.unwrap_or(0));
    scope.spawn(move || {
        while dropped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if let Some(seed) = judge.running_longer_than(limit) {
                fail(seed, limit, judge, directory);
            }
        }
    });
    guard
}

fn fail(seed: u64, limit: Duration, judge: &Judge<'_>, directory: &Directory) -> ! {
    let message = format!("seed {seed} has not ended after {} minutes", limit.as_secs() / 60);
    let command = judge.replay.range_command(crate::seeds::Seeds { from: seed, to: seed + 1 });
    // The main thread holds the lock of standard output.
    eprintln!("FAILED: {message}\nagain: {command}");
    let summary = directory.write(directory::SUMMARY, format!("## Simulation failed: {message}\n\n    {command}\n"));
    judge.results.fail("hang", &message, Some(command));
    if let Err(error) = judge.results.finish(false).and(summary) {
        eprintln!("quorate-sim: {error:#}");
    }
    process::exit(EXIT_FAILED.into())
}
