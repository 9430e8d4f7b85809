//! Configures and names tokio's threads.

use std::cell::Cell;

use quorate_system::platform;
use tokio::runtime::Builder;

/// Returns a builder for a runtime whose workers have their own name, by which `ci/lint/network_threads.py` finds them.
pub(crate) fn builder() -> Builder {
    let mut builder = Builder::new_multi_thread();
    // Workers and blocking tasks share one pool of threads, but only workers park.
    builder.thread_name("quorate-task").on_thread_unpark(name_network_thread).enable_all();
    builder
}

fn name_network_thread() {
    thread_local!(static IS_NAMED: Cell<bool> = const { Cell::new(false) });
    if !IS_NAMED.replace(true) {
        // Outside the main thread, this names only the calling thread.
        platform::set_process_name(c"quorate-network");
    }
}
