//! Releases freed memory to the operating system.
//!
//! The server's allocator does that only while a thread allocates, and only for that thread's pages. Threads that may stay idle
//! after a burst therefore call [`collect_if_due`].

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

/// The interval at which a long-lived thread should call [`collect_if_due`], even if it has no work.
pub const INTERVAL: Duration = Duration::from_secs(5);

static COLLECTOR: OnceLock<fn(bool)> = OnceLock::new();

/// Sets the allocator's function that releases memory. Its argument is whether to include recently freed memory. Without this
/// call, the other functions do nothing.
pub fn set_collector(collector: fn(bool)) {
    COLLECTOR.get_or_init(|| collector);
}

/// Releases the memory that has been free for about a second.
pub fn collect() {
    COLLECTOR.get().inspect(|collect| collect(false));
}

/// Calls [`collect`], at most twice per [`INTERVAL`] on each thread.
pub fn collect_if_due() {
    thread_local!(static DUE: Cell<Option<Instant>> = const { Cell::new(None) });
    let now = Instant::now();
    if DUE.get() <= Some(now) {
        DUE.set(Some(now + INTERVAL / 2));
        collect();
    }
}

/// Releases all free memory. Call it after freeing much memory that will not be needed again soon.
pub fn collect_all() {
    COLLECTOR.get().inspect(|collect| collect(true));
}

/// Makes the workers of a runtime call [`collect_if_due`] before they sleep, and builds it. It wakes idle workers with empty
/// tasks, which is likely but not certain to reach each of them.
///
/// # Errors
/// The runtime cannot be built.
pub fn collecting_runtime(builder: &mut Builder) -> io::Result<Runtime> {
    let runtime = builder.on_thread_park(collect_if_due).build()?;
    let workers = runtime.metrics().num_workers();
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            (0..4 * workers).for_each(|_| drop(tokio::spawn(tokio::task::yield_now())));
        }
    });
    Ok(runtime)
}
