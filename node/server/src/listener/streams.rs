//! Runs the calls of a connection in the connection's own task. Calls that share a task are called *neighbours*.
//!
//! hyper passes each HTTP/2 stream to an executor. With one task per stream, committing a batch of writes would wake
//! one task per call, and each of those would wake the connection's task. Here it wakes only the connection's task,
//! which sends all replies together. Slow work runs on the [workers](crate::workers) instead.
//!
//! A busy connection works in bounded *turns*. After each, the runtime polls the sockets and runs the other tasks.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::rt::Executor;
use quorate_member::memory::Hold;
use tokio::task::coop::unconstrained;

use super::wakeup::Wakeup;
use crate::inline;

/// How many times a connection and its calls are polled before they yield to other tasks.
const ROUNDS_MAX: usize = 4;
/// How many calls of a connection begin in one turn. A keep-alive waits for the turns of all busy connections several
/// times, once for each socket that it and its heartbeat round pass.
const NEW_CALLS_MAX: usize = 64;
/// The number of calls is reported in steps of this size, because each report takes a lock that all connections share.
const REPORT_STEP: usize = 256;

type Answer = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// How many calls are in the connection's task that is being polled; 0 in any other task.
    static CALLS: Cell<usize> = const { Cell::new(0) };
    /// See [`end_turn`].
    static IS_TURN_OVER: Cell<bool> = const { Cell::new(false) };
    /// See [`after_neighbours`].
    static AFTERWARDS: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
    /// See [`spawn_neighbour`].
    static SPAWNED: RefCell<Vec<Answer>> = const { RefCell::new(Vec::new()) };
}

/// Runs `future` in the task of the caller's connection until the connection closes. If the caller is not running in a
/// connection's task, spawns a new task instead.
pub(crate) fn spawn_neighbour(future: Answer) {
    if CALLS.get() == 0 {
        tokio::spawn(future);
    } else {
        SPAWNED.with_borrow_mut(|spawned| spawned.push(future));
    }
}

/// Wakes `waker` once, after all calls that are ready together with the caller have run. The caller must [have
/// neighbours](has_neighbours).
pub(crate) fn after_neighbours(waker: &Waker) {
    AFTERWARDS.with_borrow_mut(|wakers| {
        if !wakers.iter().any(|other| other.data() == waker.data()) {
            wakers.push(waker.clone());
        }
    });
}

/// Returns whether other calls run in the caller's task.
pub(crate) fn has_neighbours() -> bool {
    CALLS.get() > 1
}

/// Reports that the connection that is being polled has done enough work for one turn.
pub(super) fn end_turn() {
    IS_TURN_OVER.set(true);
}

/// The new streams of one connection that have not been polled yet.
#[derive(Clone, Default)]
pub(super) struct Streams(Arc<Mutex<Vec<Answer>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, answer: F) {
        self.0.lock().expect("no holder panics").push(Box::pin(answer));
    }
}

impl Streams {
    /// Runs `connection` and its streams until the connection closes. Reports the number of its calls to `hold`.
    pub(super) async fn run<T>(self, hold: Option<&Hold>, connection: impl Future<Output = T>) -> T {
        let mut connection = pin!(connection);
        let (mut neighbours, wakeup) = (FuturesUnordered::new(), Arc::new(Wakeup::default()));
        let waker = Waker::from(Arc::clone(&wakeup));
        let (mut begun, mut reported) = (VecDeque::new(), 0);
        poll_fn(|task| {
            let context = &mut Context::from_waker(&waker);
            let mut new_calls = 0;
            IS_TURN_OVER.set(false);
            for _ in 0..ROUNDS_MAX {
                poll_calls(&mut neighbours, &wakeup, context);
                neighbours.extend(SPAWNED.take().into_iter().inspect(|_| waker.wake_by_ref()));
                if let Some(hold) = hold.filter(|_| neighbours.len().abs_diff(reported) >= REPORT_STEP) {
                    reported = neighbours.len() / REPORT_STEP * REPORT_STEP;
                    hold.report_tasks(reported);
                }
                // No more calls are read while some have not begun, so `begun` is bounded.
                if begun.is_empty() {
                    if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                        return Poll::Ready(ended);
                    }
                    begun.extend(self.0.lock().expect("no holder panics").drain(..));
                }
                if !begun.is_empty() {
                    let count = begun.len().min(NEW_CALLS_MAX - new_calls);
                    neighbours.extend(begun.drain(..count));
                    new_calls += count;
                    waker.wake_by_ref();
                }
                if IS_TURN_OVER.get() || new_calls == NEW_CALLS_MAX {
                    inline::leave_to_runtime();
                    // Unlike a plain wake-up, this makes the runtime poll the sockets before it resumes the task.
                    let _ = pin!(tokio::task::yield_now()).poll(task);
                    return Poll::Pending;
                }
                if !wakeup.is_due() {
                    break;
                }
            }
            wakeup.wait(task.waker());
            Poll::Pending
        })
        .await
    }
}

/// Polls every call that is ready, so that all they send leaves with the connection's next write.
fn poll_calls(calls: &mut FuturesUnordered<Answer>, wakeup: &Wakeup, context: &mut Context<'_>) {
    // The set stops after two calls that have woken themselves, which a call does when it sends.
    for left in (0..=calls.len()).rev() {
        wakeup.clear();
        CALLS.set(calls.len());
        // The calls do not consume the task's cooperative budget, because the connection needs it to make progress for
        // them.
        while let Poll::Ready(Some(())) = pin!(unconstrained(calls.next())).poll(context) {}
        CALLS.set(0);
        if !wakeup.is_due() || left == 0 {
            AFTERWARDS.take().into_iter().for_each(Waker::wake); // That may answer some.
        }
        if !wakeup.is_due() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_burst_of_calls_lets_other_tasks_run() {
        const BURST: usize = 4 * NEW_CALLS_MAX;
        let (streams, served) = (Streams::default(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..BURST {
            let served = Arc::clone(&served);
            streams.execute(async move { _ = served.fetch_add(1, Ordering::Relaxed) });
        }
        let count = || served.load(Ordering::Relaxed);
        let mut run =
            pin!(streams.run(None, poll_fn(|_| if count() == BURST { Poll::Ready(()) } else { Poll::Pending })));
        for turn in 1.. {
            if poll_fn(|context| Poll::Ready(run.as_mut().poll(context))).await.is_ready() {
                break;
            }
            assert!(count() <= turn * NEW_CALLS_MAX, "{} calls in {turn} turns", count());
        }
    }

    #[tokio::test]
    async fn calls_that_arrive_together_wake_once_after_the_last() {
        struct Events(Mutex<String>);
        impl std::task::Wake for Events {
            fn wake(self: Arc<Self>) {
                self.0.lock().unwrap().push_str("woken");
            }
        }
        let (streams, events) = (Streams::default(), Arc::new(Events(Mutex::default())));
        let waker = Waker::from(Arc::clone(&events));
        for _ in 0..3 {
            let (waker, events) = (waker.clone(), Arc::clone(&events));
            streams.execute(async move {
                after_neighbours(&waker);
                events.0.lock().unwrap().push_str("call ");
            });
        }
        streams.run(None, tokio::task::yield_now()).await;
        assert_eq!(*events.0.lock().unwrap(), "call call call woken");
    }

    #[tokio::test]
    async fn all_calls_that_are_ready_run_before_the_connection_even_if_they_wake_themselves() {
        let (streams, polled) = (Streams::default(), Arc::new(Mutex::new([false; 20])));
        for number in 0..20 {
            let polled = Arc::clone(&polled);
            streams.execute(poll_fn(move |context| {
                polled.lock().unwrap()[number] = true;
                context.waker().wake_by_ref();
                Poll::Pending
            }));
        }
        let connection = poll_fn(|_| match *polled.lock().unwrap() {
            [false, ..] => Poll::Pending,
            polled => Poll::Ready(polled),
        });
        assert_eq!(streams.run(None, connection).await, [true; 20]);
    }

    #[tokio::test]
    async fn what_a_call_spawns_stays_in_its_connection() {
        let (streams, (end, ended)) = (Streams::default(), oneshot::channel());
        streams.execute(async { spawn_neighbour(Box::pin(async { end.send(CALLS.get()).unwrap() })) });
        assert_eq!(streams.run(None, ended).await, Ok(1));
    }
}
