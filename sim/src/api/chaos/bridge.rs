//! Runs code that calls the real tokio inside the simulation.

use std::mem::{self, ManuallyDrop};
use std::panic::{self, AssertUnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

use super::watchdog;

/// Runs `future` in a tokio runtime of its own, so that it can use the tasks and timers of the real tokio crate.
///
/// The runtime is part of the calling task. It follows the simulated clock, and is paused and killed with its copy. It
/// has no sockets and no threads. When `future` completes, the other tasks stop without being dropped.
///
/// # Panics
/// Panics if it is called inside another `with_tokio`. Under [`Chaos`](super::Chaos), it also panics after any panic in
/// the runtime, which tokio would otherwise hide.
pub fn with_tokio<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let future = Box::pin(future);
    async move {
        let mut bridge = Bridge::new(future);
        loop {
            let panics = watchdog::panics();
            let result = panic::catch_unwind(AssertUnwindSafe(|| bridge.run_until_idle()));
            watchdog::resume_panic(panics);
            match result.unwrap_or_else(|panic| panic::resume_unwind(panic)) {
                Some(output) => return output,
                None => madsim::time::sleep(Duration::from_millis(1)).await,
            }
        }
    }
}

/// A future and its tokio runtime.
struct Bridge<F> {
    future: Option<Pin<Box<F>>>,
    /// The runtime is leaked, because it would drop its tasks in an order that depends on earlier runs.
    runtime: ManuallyDrop<Runtime>,
    idle: Arc<Notify>,
}

impl<F: Future> Bridge<F> {
    fn new(future: Pin<Box<F>>) -> Self {
        let idle = Arc::new(Notify::new());
        let notify = idle.clone();
        // madsim replaces the system's clock, so tokio's timers read the simulated time.
        let runtime =
            Builder::new_current_thread().enable_time().on_thread_park(move || notify.notify_waiters()).build();
        Self { future: Some(future), runtime: ManuallyDrop::new(runtime.expect("it needs no I/O")), idle }
    }

    /// Runs the tasks until all of them wait. If one spins, this blocks, and the watchdog reports it.
    fn run_until_idle(&mut self) -> Option<F::Output> {
        let future = self.future.as_mut()?;
        self.runtime.block_on(async {
            // This fires the timers that are due.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                output = future => Some(output),
                () = self.idle.notified() => None,
            }
        })
    }
}

impl<F> Drop for Bridge<F> {
    /// Drops the future inside the runtime, because its destructors may spawn. During a panic, a second one would abort.
    fn drop(&mut self) {
        let _context = self.runtime.enter();
        if std::thread::panicking() { mem::forget(self.future.take()) } else { self.future = None }
    }
}
