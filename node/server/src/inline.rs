//! Lets a thread poll the tasks that it has woken, instead of waking a network thread for them.
//!
//! At an ordinary load, every thread sleeps between two messages. Waking one then costs more than sending the message, and
//! tokio usually wakes a second one to look for further work. A task that is wrapped by [`task`] may therefore be polled
//! *inline*, by a thread that has woken it inside [`run`]. Many tasks, large messages and a busy applier's tasks are left to
//! the runtime, so a heavy load still uses all cores.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use quorate_system::task::Boxed;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// A larger message should be [left to the runtime](leave_to_runtime), which sends it in parallel with the caller's next work.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// If more tasks than this wait for one thread, they all go to the runtime.
const WOKEN_MAX: usize = 8;
/// A thread polls no further task once it has been in [`run`] for this long.
const TIME_MAX: Duration = Duration::from_millis(1);

thread_local! {
    /// The tasks that this thread has to poll or pass on. It is `None` outside [`run`], and after [`leave_to_runtime`].
    static WOKEN: RefCell<Option<VecDeque<Arc<Shared>>>> = const { RefCell::new(None) };
}

/// Runs `work`, and then polls the tasks that it has woken, and those that they wake. `work` must not block, because no other
/// thread polls those tasks meanwhile.
pub(crate) fn run(work: impl FnOnce()) {
    run_until(Instant::now() + TIME_MAX, work);
}

fn run_until(deadline: Instant, work: impl FnOnce()) {
    let outer = WOKEN.replace(Some(VecDeque::new()));
    work();
    while let Some(task) = WOKEN.with_borrow_mut(|woken| woken.as_mut()?.pop_front()) {
        if Instant::now() < deadline {
            let _runtime = task.runtime.enter();
            task.poll_if_due();
        } else {
            task.owner.wake();
        }
    }
    WOKEN.set(outer);
}

/// Leaves all tasks that the current [`run`] has woken, or still wakes, to the runtime.
pub(crate) fn leave_to_runtime() {
    WOKEN.take().into_iter().flatten().for_each(|task| task.owner.wake());
}

/// Runs `future` in a task that may be polled inline.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(task(&Handle::current(), Box::pin(future)))
}

/// Allows `future` to be polled inline. The result must be spawned on `runtime`.
pub(crate) fn task(runtime: &Handle, future: Boxed) -> Task {
    Task(Arc::new(Shared {
        state: Mutex::new(State::Due),
        future: Mutex::new(Some(future)),
        owner: AtomicWaker::new(),
        runtime: runtime.clone(),
    }))
}

/// Spawns the tasks of an HTTP/2 client with [`spawn`].
#[derive(Clone, Copy)]
pub(crate) struct Executor;

impl hyper::rt::Executor<Boxed> for Executor {
    fn execute(&self, future: Boxed) {
        spawn(future);
    }
}

/// The runtime's side of a task that may be polled inline.
pub(crate) struct Task(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Locked during a poll. It is `None` once the task has ended.
    future: Mutex<Option<Boxed>>,
    /// Makes the runtime poll the [`Task`].
    owner: AtomicWaker,
    runtime: Handle,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    /// One thread or the runtime is responsible for the next poll.
    Due,
    Polling,
    WokenWhilePolling,
    Ended,
}

impl Shared {
    fn poll_if_due(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        if *state != State::Due {
            return;
        }
        *state = State::Polling;
        drop(state);

        let waker = Waker::from(Arc::clone(self));
        let mut future = lock(&self.future);
        future.take_if(|future| {
            // A proxy survives a panic, which must end only the task that has caused it.
            let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut Context::from_waker(&waker))));
            !matches!(polled, Ok(Poll::Pending))
        });
        let has_ended = future.is_none();
        drop(future);

        let next = if has_ended { State::Ended } else { State::Waiting };
        let earlier = std::mem::replace(&mut *lock(&self.state), next);
        if has_ended {
            self.owner.wake();
        } else if earlier == State::WokenWhilePolling {
            waker.wake();
        }
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        let mut state = lock(&self.state);
        let earlier = *state;
        *state = match earlier {
            State::Waiting => State::Due,
            State::Polling => State::WokenWhilePolling,
            unchanged => unchanged,
        };
        drop(state);
        if earlier != State::Waiting {
            return;
        }
        // A thread that is exiting may have lost its variables already.
        match WOKEN.try_with(RefCell::take).ok().flatten() {
            Some(mut woken) if woken.len() < WOKEN_MAX => {
                woken.push_back(self);
                WOKEN.set(Some(woken));
            }
            woken => woken.into_iter().flatten().chain([self]).for_each(|task| task.owner.wake()),
        }
    }
}

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.owner.register(context.waker());
        run(|| self.0.poll_if_due());
        if *lock(&self.0.state) == State::Ended { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Task {
    /// Waits for a poll on another thread, so that none outlasts the runtime.
    fn drop(&mut self) {
        let future = lock(&self.0.future).take();
        drop(future);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

#[cfg(test)]
mod tests;
