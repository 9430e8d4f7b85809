//! Tasks, all of one type: tokio compiles thousands of lines for each type of future that it is given.

use std::future::Future;
use std::pin::Pin;

use tokio::task::JoinHandle;

/// A future of any type.
pub(crate) type Boxed = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs `future` in a task of its own.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let future: Boxed = Box::pin(future);
    tokio::spawn(future)
}

/// Lowers the priority of the calling thread for good: it gets a third of the processor time that others get. (Linux)
pub(crate) fn give_way_to_clients() {
    const NICENESS: i32 = 5;
    let _ = rustix::process::nice(NICENESS); // If the system refuses, nothing else changes.
}
