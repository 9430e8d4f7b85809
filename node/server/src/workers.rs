//! The thread pool for the work of calls that may read the disk or take long. Such work must not run on a network
//! thread. [`Turns`] decides which job runs next.
//!
//! The threads come from tokio's blocking pool, so they exit when they are idle and return their memory.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

use quorate_member::budget::{Client, Cost, Turns};
use quorate_system::heap;
use tokio::sync::{Notify, oneshot};

type Job = Box<dyn FnOnce() + Send>;

/// A thread pool in which connections take turns. Clones are the same pool.
#[derive(Clone)]
pub(crate) struct Workers {
    turns: Arc<Mutex<Turns<Job>>>,
    /// Whether a task is about to call [`Workers::start_threads`].
    is_starting: Arc<AtomicBool>,
}

impl Default for Workers {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from).min(16);
        // One client can use every core, and still leaves a thread to the others. Short jobs mostly wait for the disk.
        Self { turns: Arc::new(Mutex::new(Turns::new(cores + 2, cores + 1))), is_starting: Arc::default() }
    }
}

impl Workers {
    /// Runs `work` in a turn of `client`. The work is skipped if the future is dropped before it starts.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        client: &Client,
        cost: Cost,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (sender, result) = oneshot::channel();
        let job = move || {
            if !sender.is_closed() {
                let _ = sender.send(work()); // The client may have gone.
            }
        };
        self.submit(client, cost, Box::new(job));
        match result.await {
            Ok(result) => result,
            Err(_) => std::future::pending().await, // The runtime is shutting down.
        }
    }

    /// Runs `future` by polling it on the pool. This suits library code that decodes or compresses while it is polled.
    pub(crate) async fn drive<T: Send + 'static>(
        &self,
        client: &Client,
        cost: Cost,
        mut future: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> T {
        struct Woken(Notify);
        impl Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.notify_one();
            }
        }
        let woken = Arc::new(Woken(Notify::new()));
        loop {
            let waker = Waker::from(Arc::clone(&woken));
            let poll = move || (future.as_mut().poll(&mut Context::from_waker(&waker)), future);
            future = match self.run(client, cost, poll).await {
                (Poll::Ready(output), _) => return output,
                (Poll::Pending, future) => future,
            };
            woken.0.notified().await;
        }
    }

    /// Returns the number of jobs that wait for a thread.
    pub(crate) fn waiting(&self) -> usize {
        self.turns().waiting()
    }

    /// Queues a job. Threads are woken only once the caller's task yields, because a connection often has more jobs by
    /// then, and waking a thread costs as much as reading a row.
    fn submit(&self, client: &Client, cost: Cost, job: Job) {
        self.turns().push(client, cost, job);
        if !self.is_starting.swap(true, Ordering::AcqRel) {
            let this = self.clone();
            tokio::spawn(async move { this.start_threads() });
        }
    }

    fn start_threads(&self) {
        self.is_starting.store(false, Ordering::Release);
        for first in std::iter::from_fn(|| self.turns().start()) {
            let (this, mut next) = (self.clone(), Some(first));
            tokio::task::spawn_blocking(move || {
                while let Some((client, cost, job)) = next {
                    job();
                    let mut turns = this.turns();
                    turns.finish(&client, cost);
                    next = turns.start();
                }
                // A few jobs per second keep all threads from exiting.
                heap::collect_if_due();
            });
        }
    }

    fn turns(&self) -> MutexGuard<'_, Turns<Job>> {
        self.turns.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_client_whose_jobs_never_end_does_not_delay_another() {
        let (workers, greedy, quiet) = (Workers::default(), Client::new(1), Client::new(2));
        let (mut releases, mut jobs) = (Vec::new(), Vec::new());
        for cost in [Cost::Short, Cost::Long].repeat(40) {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let mut job = Box::pin(workers.run(&greedy, cost, move || released.recv()));
            assert!(job.as_mut().now_or_never().is_none());
            releases.push(release);
            jobs.push(job);
        }
        assert_eq!(workers.run(&quiet, Cost::Short, || 1).await, 1);
        let sleeper = Box::pin(tokio::time::sleep(std::time::Duration::from_millis(1)));
        workers.drive(&quiet, Cost::Long, sleeper).await;
        drop(releases);
        futures_util::future::join_all(jobs).await;
    }
}
