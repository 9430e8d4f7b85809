//! Configures and names tokio's threads.

use std::cell::Cell;
use std::sync::OnceLock;

use quorate_system::platform;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// Returns a builder for a runtime whose workers have their own name, by which `ci/lint/network_threads.py` finds them.
pub(crate) fn builder() -> Builder {
    let mut builder = Builder::new_multi_thread();
    // Workers and blocking tasks share one pool of threads, but only workers park.
    builder.thread_name("quorate-task").on_thread_unpark(name_network_thread).enable_all();
    builder
}

/// One thread for blocking work that recurs while the member is idle.
///
/// Such work must stay out of tokio's blocking pool. The pool's threads take it in turn, so none of them would be idle for
/// long enough to exit and return its memory.
pub(crate) struct SideThread(OnceLock<Runtime>);

impl SideThread {
    pub(crate) const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Runs `work` after the work of earlier calls.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
        let build = || Builder::new_current_thread().thread_name("quorate-side").max_blocking_threads(1).build();
        self.0.get_or_init(|| build().expect("it has no I/O driver")).spawn_blocking(work)
    }
}

fn name_network_thread() {
    thread_local!(static IS_NAMED: Cell<bool> = const { Cell::new(false) });
    if !IS_NAMED.replace(true) {
        // Outside the main thread, this names only the calling thread.
        platform::set_process_name(c"quorate-network");
    }
}
