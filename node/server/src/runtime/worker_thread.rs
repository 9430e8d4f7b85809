//! Runs a worker that blocks on disk I/O, with a queue and a dedicated thread. A caller may run a turn instead of the
//! thread.
//!
//! Under load, the thread stays awake and processes everything that arrived during its last turn. Under light load it
//! sleeps, and the two wake-ups for a small write cost more than the write itself. A caller that would only wait for
//! the thread therefore runs the turn itself if the worker is idle. See [`WorkerThread::try_turn`].

use std::sync::{Mutex, TryLockError};
use std::time::{Duration, Instant};

use super::queue::Queue;
use super::worker::{DriverItem, Worker};

/// After a turn that took longer than this, the next turn is left to the thread. This keeps a stalled disk from
/// blocking callers, and a wake-up is cheap in comparison.
const CALLER_TURN_MAX: Duration = Duration::from_millis(10);

/// A worker with its queue. Its thread calls [`WorkerThread::run`].
pub(super) struct WorkerThread<T> {
    queue: Queue<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    worker: Box<dyn Worker<Item = T, Output = Vec<DriverItem>>>,
    items: Vec<T>,
    output: Vec<DriverItem>,
    /// How long the last turn took.
    last_turn: Duration,
}

impl<T: Send> WorkerThread<T> {
    pub(super) fn new(queue: Queue<T>, worker: impl Worker<Item = T, Output = Vec<DriverItem>> + 'static) -> Self {
        let (items, output) = (Vec::new(), Vec::new());
        let state = State { worker: Box::new(worker), items, output, last_turn: Duration::ZERO };
        Self { queue, state: Mutex::new(state) }
    }

    /// Adds an item and wakes the thread.
    pub(super) fn send(&self, item: T) {
        self.queue.send(item);
    }

    /// Wakes the thread for items that were queued without a wake-up.
    pub(super) fn wake(&self) {
        self.queue.wake();
    }

    /// The thread's loop, until the queue is closed and empty. `deliver` brings the output of each turn to the driver.
    pub(super) fn run(&self, deliver: impl Fn(&mut Vec<DriverItem>)) {
        loop {
            let deadline = self.state.lock().expect("no holder panics").worker.deadline();
            if !self.queue.wait(deadline) {
                return self.state.lock().expect("no holder panics").worker.finish();
            }
            self.state.lock().expect("no holder panics").turn(&self.queue, &deliver);
        }
    }

    /// Runs a turn on the caller's thread, and returns the result of `deliver`. Does nothing and returns `None` if
    /// another turn is running or the last turn was slow.
    pub(super) fn try_turn<R: Default>(&self, deliver: impl FnOnce(&mut Vec<DriverItem>) -> R) -> Option<R> {
        let mut state = match self.state.try_lock() {
            Ok(state) => state,
            Err(TryLockError::WouldBlock) => return None,
            Err(TryLockError::Poisoned(_)) => panic!("no holder of this lock panics"),
        };
        if state.last_turn > CALLER_TURN_MAX {
            return None;
        }
        let result = state.turn(&self.queue, deliver);
        let deadline = state.worker.deadline();
        drop(state);
        self.queue.wake_by(deadline);
        Some(result)
    }
}

impl<T: Send> State<T> {
    fn turn<R: Default>(&mut self, queue: &Queue<T>, deliver: impl FnOnce(&mut Vec<DriverItem>) -> R) -> R {
        queue.take(&mut self.items);
        let began = Instant::now();
        self.worker.turn(began, &mut self.items, &mut self.output);
        self.last_turn = began.elapsed();
        self.items.clear();
        let result = if self.output.is_empty() { R::default() } else { deliver(&mut self.output) };
        self.output.clear();
        self.worker.clean_up();
        result
    }
}
