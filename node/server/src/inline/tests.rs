use std::thread::{self, ThreadId};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The runtime runs only in `block_on`, so the test decides when it may poll a task.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

/// Spawns a waiting task, which reports the thread that ends it.
fn waiting(runtime: &Runtime) -> (oneshot::Sender<()>, oneshot::Receiver<ThreadId>) {
    let (wake, woken) = oneshot::channel();
    let (report, reported) = oneshot::channel();
    runtime.block_on(async {
        spawn(async {
            woken.await.unwrap();
            // This needs the runtime's context.
            drop(tokio::time::sleep(TIMEOUT));
            report.send(thread::current().id()).unwrap();
        });
        tokio::task::yield_now().await;
    });
    (wake, reported)
}

/// Wakes `count` tasks from another thread, and returns how many of them that thread has polled.
fn polled_inline(count: usize, time: Duration, is_idle: bool) -> usize {
    let runtime = runtime();
    let (wakes, reports): (Vec<_>, Vec<_>) = (0..count).map(|_| waiting(&runtime)).unzip();
    let wake = move || {
        wakes.into_iter().for_each(|wake| wake.send(()).unwrap());
        if !is_idle {
            leave_to_runtime();
        }
    };
    let waker = thread::spawn(move || run_until(Instant::now() + time, wake));
    let id = waker.thread().id();
    waker.join().unwrap();
    let thread_of = |report| runtime.block_on(async { tokio::time::timeout(TIMEOUT, report).await });
    reports.into_iter().map(thread_of).filter(|thread| *thread.as_ref().expect("every task runs") == Ok(id)).count()
}

#[test]
fn an_idle_thread_polls_a_few_tasks_itself() {
    assert_eq!(polled_inline(WOKEN_MAX, TIMEOUT, true), WOKEN_MAX);
}

#[test]
fn the_runtime_polls_the_tasks_if_they_are_many_or_the_thread_is_busy() {
    assert_eq!(polled_inline(WOKEN_MAX + 2, TIMEOUT, true), 0);
    assert_eq!(polled_inline(1, TIMEOUT, false), 0);
    assert_eq!(polled_inline(1, Duration::ZERO, true), 0);
}

#[test]
fn an_aborted_task_drops_its_future() {
    let (held, dropped) = oneshot::channel::<()>();
    // The channel keeps the task's waker, and with it the future.
    let (_sender, never) = oneshot::channel::<()>();
    runtime().block_on(async {
        let task = spawn(async {
            let _held = held;
            never.await.unwrap();
        });
        tokio::task::yield_now().await;
        task.abort();
        assert!(tokio::time::timeout(TIMEOUT, dropped).await.unwrap().is_err());
    });
}

#[tokio::test]
async fn a_task_that_is_woken_during_its_poll_is_polled_again() {
    let mut is_first = true;
    let task = spawn(std::future::poll_fn(move |context| {
        if !std::mem::take(&mut is_first) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }));
    tokio::time::timeout(TIMEOUT, task).await.expect("the task ends").unwrap();
}

#[tokio::test]
async fn a_panic_does_not_end_the_task_that_polls() {
    let (wake, woken) = oneshot::channel();
    let panicking = spawn(async { woken.await.expect("this is the planned panic") });
    tokio::task::yield_now().await;
    let (finish, finished) = oneshot::channel();
    let waking = spawn(async {
        drop::<oneshot::Sender<()>>(wake);
        finished.await.unwrap()
    });
    tokio::time::timeout(TIMEOUT, panicking).await.expect("the task ends").unwrap();
    finish.send(()).expect("the other task still waits");
    tokio::time::timeout(TIMEOUT, waking).await.expect("the other task ends").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn several_threads_share_a_task() {
    const THREADS: usize = 3;
    const ROUNDS: usize = 5_000;
    let (requests, mut received) = mpsc::unbounded_channel::<std::sync::mpsc::Sender<()>>();
    let task = spawn(async move {
        while let Some(answer) = received.recv().await {
            answer.send(()).unwrap();
        }
    });
    let ask = move || {
        let (answer, answers) = std::sync::mpsc::channel();
        for round in 0..ROUNDS {
            run(|| {
                requests.send(answer.clone()).unwrap();
                if round % 3 == 0 {
                    leave_to_runtime();
                }
            });
            answers.recv_timeout(TIMEOUT).expect("the task answers");
        }
    };
    for asker in Vec::from_iter(std::iter::repeat_n(ask, THREADS).map(tokio::task::spawn_blocking)) {
        asker.await.unwrap();
    }
    tokio::time::timeout(TIMEOUT, task).await.expect("the task ends with its channel").unwrap();
}
