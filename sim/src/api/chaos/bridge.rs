//! Runs code that calls the real tokio inside the simulation.

use std::time::Duration;

use super::watchdog;

/// Runs `future` in a tokio runtime of its own, so that it can use the tasks and timers of the real tokio crate.
///
/// The runtime is part of the calling task. It follows the simulated clock, and is paused and killed with its copy. It
/// has no sockets and no threads, and its tasks are dropped when `future` completes.
///
/// # Panics
/// Panics if it is called inside another `with_tokio`. Under [`Chaos`](super::Chaos), it also panics after any panic in
/// the runtime, which tokio would otherwise hide.
pub fn with_tokio<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    async move {
        // madsim replaces the system's clock, so tokio's timers read the simulated time.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("it needs no I/O");
        loop {
            let panics = watchdog::panics();
            let output = runtime.block_on(async {
                // This runs the tasks that are ready, and fires the timers that are due.
                tokio::task::yield_now().await;
                tokio::select! {
                    biased;
                    output = &mut future => Some(output),
                    () = tokio::task::yield_now() => None,
                }
            });
            if watchdog::panics() > panics {
                // The panic hook has kept the original message for the report.
                std::panic::resume_unwind(Box::new("a tokio task has panicked"));
            }
            match output {
                Some(output) => return output,
                None => madsim::time::sleep(Duration::from_millis(1)).await,
            }
        }
    }
}
