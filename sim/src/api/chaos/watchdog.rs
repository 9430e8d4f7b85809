//! Detects an application that blocks the simulation's thread, spins, or is about to abort the process.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Once, OnceLock};
use std::time::Duration;
use std::{panic, thread};

use super::trial::now;
use super::{SEEDS_VARIABLE, print_now};
use crate::api::cluster::STACK_BYTES;
use crate::devices::time::{MILLI, Nanos};
use crate::oracles::panics::{enter_simulation, last_panic, resume_with};
use crate::oracles::{Oracle, Verdict, Violation};

/// The real time between two checks of a run's progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// madsim advances its clock by at least half of this time, and by less than all of it, each time it polls a task.
const POLL_TIME_MAX: Nanos = 100;

/// Tasks spin if they keep the runtime busy for this simulated time, which is over 500,000 polls.
const BUSY_TIME_MAX: Nanos = 50 * MILLI;

thread_local! {
    /// The seed of this thread's run, until an abort has been reported.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
    /// The messages of all panics in this thread's run, including those that were caught.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// The state of a run that other threads can read.
#[derive(Default)]
pub(super) struct Progress {
    /// The simulated time of the latest tick.
    pub(super) reached: AtomicU64,
    /// The time at which the copies were started.
    pub(super) started: OnceLock<Nanos>,
    /// The application has stopped, and only the oracles still run.
    pub(super) is_over: AtomicBool,
}

/// Runs `simulation` on a new thread. If that thread cannot continue, abandons it and returns the reason.
pub(super) fn guard<T: Send + 'static>(
    seed: u64,
    progress: &Progress,
    timeout: Duration,
    simulation: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Violation> {
    let (sender, receiver) = mpsc::channel();
    let body = move || {
        enter_simulation();
        report_aborts(seed);
        let _ = sender.send(simulation());
    };
    // The message of a stack overflow contains the thread's name.
    let builder = thread::Builder::new().name(format!("seed {seed}")).stack_size(STACK_BYTES);
    builder.spawn(body).expect("Chaos needs to start a thread, so call it from a plain #[test]");
    // Counting intervals, instead of reading a clock, leaves out the time for which a debugger stops the process.
    let (mut last, mut stalled) = (0, Duration::ZERO);
    while stalled < timeout {
        match receiver.recv_timeout(CHECK_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            result => return Ok(result.expect("panics are caught inside")),
        }
        let reached = progress.reached.load(Ordering::Relaxed);
        let is_stalled = reached == last && !progress.is_over.load(Ordering::Relaxed);
        (last, stalled) = (reached, if is_stalled { stalled + CHECK_INTERVAL } else { Duration::ZERO });
    }
    Err(Oracle::TimeLimit.violation(format!(
        "a task has blocked the simulation for {timeout:?} of real time. Look for a blocking call, a std::sync lock that \
         is held across an await, or a loop whose awaits are always ready, such as reads from a closed stream. If the \
         task is only slow, raise Chaos::stall_timeout."
    )))
}

/// Prints the seed and the last panics before this thread aborts the process, which loses the captured output. Rust aborts
/// if a destructor panics during another panic, and madsim does so if a destructor of a canceled task panics.
fn report_aborts(seed: u64) {
    static HOOK: Once = Once::new();
    SEED.set(Some(seed));
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            previous(info);
            let Some(seed) = SEED.get() else { return };
            let message = last_panic().unwrap_or_default();
            // Stable Rust reveals only through the message that a panic cannot unwind.
            if !["panic in a destructor during cleanup", "aborting the process"]
                .iter()
                .any(|it| message.starts_with(it))
            {
                return PANICS.with_borrow_mut(|panics| panics.push(message));
            }
            SEED.set(None);
            let panics = PANICS.with_borrow(|all| all[all.len().saturating_sub(2)..].join("\n"));
            print_now(&format!(
                "seed {seed} failed: a destructor panicked, so the process aborts. The last panics were:\n{panics}\n\
                 hint: if a kill has dropped the task, set Chaos::freeze_tasks(true)\n\
                 to run only this seed, set {SEEDS_VARIABLE}={seed}"
            ));
        }));
    });
}

/// Returns the number of panics in this thread's run, including those that were caught.
pub(super) fn panics() -> usize {
    PANICS.with_borrow(Vec::len)
}

/// Unwinds with the message of the run's panic that has this number, if there has been one.
pub(super) fn resume_panic(number: usize) {
    if let Some(message) = PANICS.with_borrow(|panics| panics.get(number).cloned()) {
        resume_with(message);
    }
}

/// Yields until no other task is ready to run. Fails if other tasks stay ready without ever waiting.
pub(super) async fn until_idle() -> Verdict {
    // madsim picks a ready task at random, so a few undisturbed turns may be luck. The next tick then tries again.
    let (mut turns_left, mut busy) = (4, 0);
    while turns_left > 0 {
        let before = now();
        madsim::task::yield_now().await;
        let took = now() - before;
        turns_left = if took < POLL_TIME_MAX { turns_left - 1 } else { 32 };
        // A long turn is a call of `madsim::time::advance`.
        busy += took.min(MILLI);
        if busy > BUSY_TIME_MAX {
            return Err(Oracle::TimeLimit.violation(
                "a task spins without waiting for a timer or the network. Look for a loop around yield_now, or for tasks \
                 that keep waking each other, and add a sleep.",
            ));
        }
    }
    Ok(())
}

/// Unwinds out of a runtime whose main task has returned. madsim keeps running until no task is ready, so the timer
/// fires only if a task spins.
pub(super) async fn stop_busy_runtime() {
    madsim::time::sleep(Duration::from_millis(1)).await;
    panic::resume_unwind(Box::new("the run is over"));
}
