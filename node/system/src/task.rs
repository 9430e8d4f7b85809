//! Spawns tasks as boxed futures, because tokio generates thousands of lines of code for each type of future.

use std::future::Future;
use std::pin::Pin;

use tokio::task::JoinHandle;

/// A future of any type.
pub type Boxed = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs `future` in a task of its own.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let future: Boxed = Box::pin(future);
    tokio::spawn(future)
}
