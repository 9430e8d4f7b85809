//! A worker that waits for a device, with its queue and a thread of its own. A caller may stand in for the thread.
//!
//! Under load the thread is awake, and works on everything that has arrived during its last turn. With little load it
//! sleeps. Then waking it for one small write, and being woken with the result, costs more than the write: a caller
//! that would only wait for the thread takes the turn itself, if nobody else is at it ([`WorkerThread::try_turn`]).

use std::sync::{Mutex, TryLockError};
use std::time::{Duration, Instant};

use super::queue::Queue;
use super::worker::{DriverItem, Worker};

/// After a turn that took longer, the next one is left to the thread: callers should not be held up by a device that
/// stalls, and compared to that a wake-up is cheap.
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

    /// Wakes the thread for items that were added without that.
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

    /// Takes a turn on the caller's thread and gives what `deliver` gave. `None`, and nothing was done, if somebody
    /// else is at it, or if turns take long at the moment.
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
