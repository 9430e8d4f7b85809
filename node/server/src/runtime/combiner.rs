//! Runs a worker without a dedicated thread. A caller that submits an item to an idle worker runs the worker's turn. A
//! caller that finds the worker busy queues its item and continues. (Flat combining, Hendler et al. 2010)
//!
//! Passing a request to another thread and getting the answer back costs two wake-ups. Here the caller steps the driver
//! itself, and handles items that arrive in the meantime in an additional turn.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use super::worker::Worker;

/// A worker with its queue.
#[derive(Debug)]
pub(super) struct Combiner<W: Worker> {
    worker: Mutex<W>,
    queue: Mutex<Waiting<W::Item>>,
    /// The result of [`Worker::is_busy`] after the last turn.
    is_busy: AtomicBool,
    timer: Mutex<Timer>,
    changed: Condvar,
}

#[derive(Debug)]
struct Waiting<T> {
    items: Vec<T>,
    /// One of `items` is not deferrable.
    is_urgent: bool,
}

#[derive(Debug)]
struct Timer {
    deadline: Option<Instant>,
    is_closed: bool,
}

impl<W: Worker> Combiner<W> {
    pub(super) fn new(worker: W) -> Self {
        let timer = Timer { deadline: worker.deadline(), is_closed: false };
        Self {
            worker: Mutex::new(worker),
            queue: Mutex::new(Waiting { items: Vec::new(), is_urgent: false }),
            is_busy: AtomicBool::new(false),
            timer: Mutex::new(timer),
            changed: Condvar::new(),
        }
    }

    /// Submits urgent items, and returns the output of the turns that this call ran. If another caller is already
    /// running turns, that caller gets the output.
    pub(super) fn send(&self, items: impl IntoIterator<Item = W::Item>) -> W::Output {
        let mut queue = self.queue.lock().expect("no holder of this lock panics");
        queue.items.extend(items);
        queue.is_urgent = true;
        drop(queue);
        self.run()
    }

    /// Queues an item without running a turn, so [`Combiner::flush`] must follow. While the worker is busy, an item
    /// that is not urgent waits for the next urgent item.
    pub(super) fn add(&self, item: W::Item, is_urgent: bool) {
        let mut queue = self.queue.lock().expect("no holder of this lock panics");
        queue.items.push(item);
        queue.is_urgent |= is_urgent;
    }

    /// Runs turns for the queued items if they are due, and returns the output.
    pub(super) fn flush(&self) -> W::Output {
        if self.is_due() { self.run() } else { W::Output::default() }
    }

    /// Returns whether queued items need a turn. `run` updates `is_busy` before its last call of this function.
    fn is_due(&self) -> bool {
        let queue = self.queue.lock().expect("no holder of this lock panics");
        !queue.items.is_empty() && (queue.is_urgent || !self.is_busy.load(Ordering::SeqCst))
    }

    /// Runs turns until no urgent item remains. If another caller is running a turn, that caller rechecks the queue
    /// afterwards.
    fn run(&self) -> W::Output {
        let mut items = Vec::new();
        let mut output = W::Output::default();
        while let Ok(mut worker) = self.worker.try_lock() {
            let mut queue = self.queue.lock().expect("no holder of this lock panics");
            mem::swap(&mut queue.items, &mut items);
            queue.is_urgent = false;
            drop(queue);
            worker.turn(Instant::now(), &mut items, &mut output);
            items.clear();
            self.is_busy.store(worker.is_busy(), Ordering::SeqCst);
            self.set_timer(worker.deadline());
            drop(worker);
            if !self.is_due() {
                break;
            }
        }
        output
    }

    fn set_timer(&self, deadline: Option<Instant>) {
        let mut timer = self.timer.lock().expect("no holder of this lock panics");
        let is_earlier = match (deadline, timer.deadline) {
            (Some(new), Some(old)) => new < old,
            (Some(_), None) => true,
            (None, _) => false,
        };
        timer.deadline = deadline;
        drop(timer);
        if is_earlier {
            self.changed.notify_one(); // A later deadline needs no wake-up: the timer sees it when it fires.
        }
    }

    /// Runs a turn whenever the worker's deadline expires, until [`Combiner::close`] is called. Passes each turn's
    /// output to `deliver`. This is the timer thread's loop.
    pub(super) fn run_timer(&self, deliver: impl Fn(W::Output)) {
        let mut timer = self.timer.lock().expect("no holder of this lock panics");
        while !timer.is_closed {
            let left = timer.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                timer.deadline = None;
                drop(timer);
                deliver(self.wait_and_run());
                timer = self.timer.lock().expect("no holder of this lock panics");
                continue;
            }
            // Without a deadline, sleep for a day and loop again.
            let left = left.unwrap_or(Duration::from_secs(86_400));
            timer = self.changed.wait_timeout(timer, left).expect("no holder of this lock panics").0;
        }
    }

    /// Waits for the current turn, and then runs another even if the queue is empty.
    fn wait_and_run(&self) -> W::Output {
        drop(self.worker.lock().expect("no holder of this lock panics"));
        self.run()
    }

    /// Ends [`Combiner::run_timer`].
    pub(super) fn close(&self) {
        self.timer.lock().expect("no holder of this lock panics").is_closed = true;
        self.changed.notify_one();
    }

    /// Calls `body` with the worker, between two turns.
    pub(super) fn with<R>(&self, body: impl FnOnce(&mut W) -> R) -> R {
        body(&mut self.worker.lock().expect("no holder of this lock panics"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Its output is what it has added.
    struct Sum {
        total: u64,
        turns: u64,
        is_busy: bool,
    }

    impl Worker for Sum {
        type Item = u64;
        type Output = u64;
        fn turn(&mut self, _: Instant, items: &mut Vec<u64>, output: &mut u64) {
            self.turns += 1;
            self.is_busy = items.iter().any(|item| item % 2 == 1);
            let sum = items.drain(..).sum::<u64>();
            self.total += sum;
            *output += sum;
        }
        fn deadline(&self) -> Option<Instant> {
            None
        }
        fn is_busy(&self) -> bool {
            self.is_busy
        }
    }

    #[test]
    fn every_item_is_done_whoever_gives_the_turns() {
        let combiner = Arc::new(Combiner::new(Sum { total: 0, turns: 0, is_busy: false }));
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let combiner = Arc::clone(&combiner);
                std::thread::spawn(move || {
                    for item in 0..10_000 {
                        if item % 3 == 0 {
                            combiner.send([item]);
                        } else {
                            combiner.add(item, item % 5 == 0);
                            combiner.flush();
                        }
                    }
                })
            })
            .collect();
        for thread in threads {
            thread.join().expect("no thread panics");
        }
        combiner.send([0]);
        assert_eq!(combiner.with(|sum| sum.total), 4 * (0..10_000).sum::<u64>());
    }

    #[test]
    fn deferrable_items_wait_while_the_worker_is_busy() {
        let combiner = Combiner::new(Sum { total: 0, turns: 0, is_busy: false });
        assert_eq!(combiner.send([1]), 1);
        combiner.add(10, false);
        assert_eq!(combiner.flush(), 0, "nothing was done");
        assert_eq!(combiner.with(|sum| (sum.total, sum.turns)), (1, 1));
        assert_eq!(combiner.send([2]), 12);
        assert_eq!(combiner.with(|sum| (sum.total, sum.turns)), (13, 2));
    }
}
