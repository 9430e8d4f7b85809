//! Runs a worker that blocks on disk I/O, with a queue and a dedicated thread.

use std::sync::Mutex;
use std::time::Instant;

use super::queue::Queue;
use super::worker::{DriverItem, Worker};
use crate::inline;

/// A worker with its queue. Its thread calls [`WorkerThread::run`].
pub(super) struct WorkerThread<T> {
    queue: Queue<T>,
    /// Only the thread locks the worker. It is kept here so that its files stay open for as long as readers can reach
    /// the member.
    worker: Mutex<Box<dyn Worker<Item = T, Output = Vec<DriverItem>>>>,
}

impl<T: Send> WorkerThread<T> {
    pub(super) fn new(queue: Queue<T>, worker: impl Worker<Item = T, Output = Vec<DriverItem>> + 'static) -> Self {
        Self { queue, worker: Mutex::new(Box::new(worker)) }
    }

    /// Adds an item and wakes the thread.
    pub(super) fn send(&self, item: T) {
        self.queue.send(item);
    }

    /// The thread's loop, until the queue is closed and empty. `deliver` brings the output of each turn to the driver.
    pub(super) fn run(&self, deliver: impl Fn(&mut Vec<DriverItem>)) {
        let mut worker = self.worker.lock().expect("no holder panics");
        let (mut items, mut output) = (Vec::new(), Vec::new());
        while self.queue.receive(&mut items, worker.deadline()) {
            worker.turn(Instant::now(), &mut items, &mut output);
            items.clear();
            inline::run(|| {
                worker.publish(&mut output);
                if !output.is_empty() {
                    deliver(&mut output);
                    output.clear();
                }
                if worker.leaves_tasks(!self.queue.is_empty()) {
                    inline::leave_to_runtime();
                }
            });
            worker.clean_up();
        }
        worker.finish();
    }
}
