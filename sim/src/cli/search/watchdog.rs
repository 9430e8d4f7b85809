//! Makes sure that a search reports its results even if it is interrupted or hangs.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io, process, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::workers::Search;
use crate::cli::EXIT_FAILED;
use crate::cli::output::IgnoreBrokenPipe;
use crate::cli::results::Problem;

/// The signals after which the results so far are written.
const INTERRUPTS: [i32; 3] = [SIGHUP, SIGINT, SIGTERM];
/// The longest wall time of a run. The slowest ones take about a minute in a debug build.
const RUN_TIME_MAX: Duration = Duration::from_secs(1_800);
/// The wall time that each simulated second of `--duration` adds to that limit.
const TIME_PER_SECOND: u64 = 5;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the result of `work`, which runs the seeds of `search` and then shrinks a failure for `shrink_seconds`.
///
/// A thread cannot be stopped, so a signal or a run that hangs ends the process, after the results have been written.
pub(super) fn guard<T>(search: &Search<'_>, shrink_seconds: f64, work: impl FnOnce() -> T) -> io::Result<T> {
    let mut signals = Signals::new(INTERRUPTS.into_iter().filter(|signal| !is_ignored(*signal)))?;
    Ok(thread::scope(|scope| {
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Some(signal) = signals.pending().next() {
                    stop(
                        search,
                        Problem::new("interrupted", format!("signal {signal} stopped the search")),
                        Some(signal),
                    );
                }
                if let Some(problem) = hang(search, shrink_seconds) {
                    eprintln!("quorate-sim: {}", problem.message);
                    stop(search, problem, None);
                }
            }
        });
        work()
    }))
}

/// Returns the problem of a run that has taken too long, as with an endless loop within one event.
fn hang(search: &Search<'_>, shrink_seconds: f64) -> Option<Problem> {
    let limit = RUN_TIME_MAX + Duration::from_secs(TIME_PER_SECOND * search.plan.arguments.shape.duration.unwrap_or(0));
    let state = search.state();
    if state.ended.is_some_and(|ended| ended.elapsed().as_secs_f64() > limit.as_secs_f64() + shrink_seconds) {
        return Some(Problem::new("hang", "shrinking does not end"));
    }
    let (seed, (run, _)) = state.running.iter().find(|(_, (_, began))| began.elapsed() > limit)?;
    let problem = Problem::new("hang", format!("seed {seed} has not ended after {} minutes", limit.as_secs() / 60));
    Some(Problem { command: Some(run.command()), ..problem })
}

/// Reports the results so far, and ends the process, by `signal` if there is one.
fn stop(search: &Search<'_>, problem: Problem, signal: Option<i32>) -> ! {
    // The lock is held until the end, so that no other thread replaces the files.
    let state = search.conclude_with(Some(problem));
    if let Err(error) = super::publish(&state.results, search.directory, false, &mut IgnoreBrokenPipe(io::stdout())) {
        eprintln!("quorate-sim: {error:#}");
    }
    let Some(signal) = signal else { process::exit(EXIT_FAILED.into()) };
    // The first process of a container survives its own signals.
    if process::id() != 1 {
        _ = signal_hook::low_level::emulate_default_handler(signal);
    }
    process::exit(128 + signal)
}

/// Whether the caller has made this process ignore `signal`, as `nohup` does. Without `/proc` that is unknown, so a
/// hangup keeps the effect that the caller has chosen.
fn is_ignored(signal: i32) -> bool {
    let Ok(status) = fs::read_to_string("/proc/self/status") else { return signal == SIGHUP };
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}
