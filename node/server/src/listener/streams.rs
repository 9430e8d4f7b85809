//! Runs the calls of a connection in the connection's own task. Calls that share a task are called *neighbours*.
//!
//! hyper passes each HTTP/2 stream to an executor. With one task per stream, committing a batch of writes would wake
//! one task per call, and each of those would wake the connection's task. Here it wakes only the connection's task,
//! which sends all replies together. A call that would delay its neighbours moves to its own task with
//! [`leave_connection`].

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::rt::Executor;
use tokio::task::coop::unconstrained;

use super::wakeup::Wakeup;

/// How many times a connection and its calls are polled before they yield to other tasks.
const ROUNDS_MAX: usize = 4;

type Answer = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// How many calls are in the connection's task that is being polled; 0 in any other task.
    static CALLS: Cell<usize> = const { Cell::new(0) };
    /// Whether the call that is being polled wants a task of its own.
    static LEAVES: Cell<bool> = const { Cell::new(false) };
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

/// Moves the current call to its own task. Await this before slow work.
pub(crate) async fn leave_connection() {
    let mut is_moved = CALLS.get() == 0;
    poll_fn(|context| {
        if is_moved {
            return Poll::Ready(());
        }
        is_moved = true;
        LEAVES.set(true);
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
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
    /// Runs `connection` and its streams until the connection closes.
    pub(super) async fn run<T>(self, connection: impl Future<Output = T>) -> T {
        let mut connection = pin!(connection);
        let (mut neighbours, wakeup) = (FuturesUnordered::new(), Arc::new(Wakeup::default()));
        let waker = Waker::from(Arc::clone(&wakeup));
        poll_fn(|task| {
            let context = &mut Context::from_waker(&waker);
            for _ in 0..ROUNDS_MAX {
                poll_calls(&mut neighbours, &wakeup, context);
                let mut begun = SPAWNED.take();
                if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                    return Poll::Ready(ended);
                }
                begun.append(&mut self.0.lock().expect("no holder panics"));
                if !begun.is_empty() {
                    neighbours.extend(begun.into_iter().map(|answer| Neighbour(Some(answer))));
                    waker.wake_by_ref();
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
fn poll_calls(calls: &mut FuturesUnordered<Neighbour>, wakeup: &Wakeup, context: &mut Context<'_>) {
    // The set stops after two calls that have woken themselves, which a call does when it sends.
    for left in (0..=calls.len()).rev() {
        wakeup.clear();
        CALLS.set(calls.len());
        // The calls do not consume the task's cooperative budget, because the connection needs it to make progress for
        // them.
        while let Poll::Ready(Some(leaving)) = pin!(unconstrained(calls.next())).poll(context) {
            if let Some(answer) = leaving {
                tokio::spawn(answer);
            }
        }
        CALLS.set(0);
        if !wakeup.is_due() || left == 0 {
            AFTERWARDS.take().into_iter().for_each(Waker::wake); // That may answer some.
        }
        if !wakeup.is_due() {
            return;
        }
    }
}

/// A call in its connection's task. It yields `None` when it finishes, or its remaining future when it leaves the task.
struct Neighbour(Option<Answer>);

impl Future for Neighbour {
    type Output = Option<Answer>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        let Some(answer) = &mut self.0 else { return Poll::Ready(None) };
        match answer.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending if LEAVES.take() => Poll::Ready(self.0.take()),
            Poll::Pending => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, sync_channel};
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn wait(signal: &Receiver<()>) {
        signal.recv_timeout(PATIENCE).expect("the other call goes on");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_call_that_left_does_not_hold_up_its_neighbours() {
        let streams = Streams::default();
        let (answered, is_answered) = sync_channel(1);
        let (end, ended) = oneshot::channel();
        streams.execute(async move {
            assert_eq!(CALLS.get(), 2);
            leave_connection().await;
            assert_eq!(CALLS.get(), 0);
            // Where this blocks, nothing else is polled.
            tokio::task::block_in_place(|| wait(&is_answered));
            let _ = end.send(());
        });
        streams.execute(async move {
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
            answered.send(()).expect("the other call waits");
        });
        tokio::time::timeout(PATIENCE, streams.run(ended))
            .await
            .expect("both calls end")
            .expect("the first call ended");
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
        streams.run(tokio::task::yield_now()).await;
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
        assert_eq!(streams.run(connection).await, [true; 20]);
    }

    #[tokio::test]
    async fn what_a_call_spawns_stays_in_its_connection() {
        let (streams, (end, ended)) = (Streams::default(), oneshot::channel());
        streams.execute(async { spawn_neighbour(Box::pin(async { end.send(CALLS.get()).unwrap() })) });
        assert_eq!(streams.run(ended).await, Ok(1));
    }

    #[tokio::test]
    async fn a_task_of_its_own_needs_no_other() {
        leave_connection().await;
        assert!(!LEAVES.get() && !has_neighbours());
    }
}
