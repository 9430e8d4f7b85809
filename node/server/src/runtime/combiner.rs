//! Runs a worker without a dedicated thread. A caller that submits an item to an idle worker runs the worker's turn. A
//! caller that finds the worker busy queues its item and continues. (Flat combining, Hendler et al. 2010)
//!
//! Passing a request to another thread and getting the answer back costs two wake-ups. Here the caller steps the driver
//! itself, and handles items that arrive in the meantime in an additional turn.
//!
//! Callers include network threads, so their work is bounded. A turn takes a limited amount of deferrable work, and a
//! caller that has run turns for too long leaves the remaining items to the timer thread.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::worker::Worker;
use crate::inline;

/// A turn takes no further deferrable item once it has taken this many bytes of them. Urgent items therefore never wait
/// for a long turn.
const TURN_BYTES: usize = 2 << 20;
/// A caller starts no further turn once it has run turns for this long.
const CALLER_TIME: Duration = Duration::from_millis(1);

/// A worker with its queue.
pub(super) struct Combiner<W: Worker> {
    worker: Mutex<W>,
    /// Receives the output of each turn, after the worker is unlocked.
    deliver: Box<dyn Fn(W::Output) + Send + Sync>,
    queue: Mutex<Waiting<W::Item>>,
    /// The result of [`Worker::is_busy`] after the last turn.
    is_busy: AtomicBool,
    timer: Mutex<Timer>,
    changed: Condvar,
}

struct Waiting<T> {
    urgent: Vec<T>,
    /// The items that wait while the worker is busy, each with its size in bytes.
    deferrable: VecDeque<(T, usize)>,
    /// Whether the last turn left deferrable items because of [`TURN_BYTES`]. They do not wait for the worker, because
    /// the queue has no size limit and only the worker can reject an item.
    is_overfull: bool,
}

impl<T> Waiting<T> {
    /// Removes and returns the items for one turn.
    fn take(&mut self) -> Vec<T> {
        let (mut items, mut bytes) = (std::mem::take(&mut self.urgent), 0);
        items.reserve(self.deferrable.len());
        while bytes < TURN_BYTES
            && let Some((item, size)) = self.deferrable.pop_front()
        {
            items.push(item);
            bytes += size;
        }
        self.is_overfull = !self.deferrable.is_empty();
        items
    }
}

struct Timer {
    /// The worker's deadline after its last turn.
    deadline: Option<Instant>,
    /// When the timer thread wakes by itself, or `None` if it is awake.
    sleeps_until: Option<Instant>,
    is_closed: bool,
}

impl<W: Worker> Combiner<W> {
    pub(super) fn new(worker: W, deliver: impl Fn(W::Output) + Send + Sync + 'static) -> Self {
        let timer = Timer { deadline: worker.deadline(), sleeps_until: None, is_closed: false };
        Self {
            worker: Mutex::new(worker),
            deliver: Box::new(deliver),
            queue: Mutex::new(Waiting { urgent: Vec::new(), deferrable: VecDeque::new(), is_overfull: false }),
            is_busy: AtomicBool::new(false),
            timer: Mutex::new(timer),
            changed: Condvar::new(),
        }
    }

    /// Submits urgent items, and runs a turn unless another caller is running one.
    pub(super) fn send(&self, items: impl IntoIterator<Item = W::Item>) {
        lock(&self.queue).urgent.extend(items);
        self.run();
    }

    /// Queues an urgent item without running a turn, so [`Combiner::flush`] must follow.
    pub(super) fn add(&self, item: W::Item) {
        lock(&self.queue).urgent.push(item);
    }

    /// Queues an item of `bytes` bytes without running a turn, so [`Combiner::flush`] must follow. While the worker is
    /// busy, the item waits for the next turn that something else causes. Urgent items may overtake it.
    pub(super) fn add_deferrable(&self, item: W::Item, bytes: usize) {
        lock(&self.queue).deferrable.push_back((item, bytes));
    }

    /// Runs turns for the queued items if they are due.
    pub(super) fn flush(&self) {
        if self.is_due() {
            self.run();
        }
    }

    /// Returns whether queued items need a turn. `run` updates `is_busy` before its last call of this function.
    fn is_due(&self) -> bool {
        let queue = lock(&self.queue);
        let is_deferred = self.is_busy.load(Ordering::SeqCst) && !queue.is_overfull;
        !queue.urgent.is_empty() || !(queue.deferrable.is_empty() || is_deferred)
    }

    /// Runs turns until no item is due, or for [`CALLER_TIME`]. If another caller is running a turn, that caller
    /// rechecks the queue afterwards.
    fn run(&self) {
        let mut began = None;
        while let Ok(mut worker) = self.worker.try_lock() {
            let mut items = lock(&self.queue).take();
            let (now, mut output) = (Instant::now(), W::Output::default());
            let began = *began.get_or_insert(now);
            worker.turn(now, &mut items, &mut output);
            self.is_busy.store(worker.is_busy(), Ordering::SeqCst);
            self.set_timer(worker.deadline());
            drop(worker);
            (self.deliver)(output);
            if !self.is_due() {
                return;
            }
            if began.elapsed() >= CALLER_TIME {
                // If another turn replaces this deadline, its caller rechecks the queue.
                return self.set_timer(Some(now));
            }
        }
    }

    /// Wakes the timer thread only if it would oversleep `deadline`. Otherwise it sees the deadline when it wakes.
    fn set_timer(&self, deadline: Option<Instant>) {
        let mut timer = lock(&self.timer);
        timer.deadline = deadline;
        let wakes = timer.sleeps_until.take_if(|until| deadline.is_some_and(|deadline| deadline < *until)).is_some();
        drop(timer);
        if wakes {
            self.changed.notify_one();
        }
    }

    /// Runs a turn whenever the worker's deadline expires or a caller leaves items, until [`Combiner::close`] is
    /// called. This is the timer thread's loop.
    pub(super) fn run_timer(&self) {
        let mut timer = lock(&self.timer);
        while !timer.is_closed {
            let now = Instant::now();
            // Without a deadline, sleep for a day and loop again.
            let until = timer.deadline.unwrap_or(now + Duration::from_secs(86_400));
            if until <= now {
                timer.deadline = None;
                drop(timer);
                // The current turn may have begun before the deadline.
                inline::run(|| self.with(|_| ()));
                timer = lock(&self.timer);
            } else {
                timer.sleeps_until = Some(until);
                timer = self.changed.wait_timeout(timer, until - now).expect("no holder of this lock panics").0;
                timer.sleeps_until = None;
            }
        }
    }

    /// Ends [`Combiner::run_timer`].
    pub(super) fn close(&self) {
        lock(&self.timer).is_closed = true;
        self.changed.notify_one();
    }

    /// Waits for the current turn, and calls `body` with the worker. Another turn follows, because other callers may
    /// have queued items meanwhile.
    pub(super) fn with<R>(&self, body: impl FnOnce(&mut W) -> R) -> R {
        let result = body(&mut lock(&self.worker));
        self.run();
        result
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock, Weak, mpsc};
    use std::thread;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Outputs the items of each turn. An odd item makes it busy until the next turn.
    #[derive(Default)]
    struct Echo {
        is_busy: bool,
    }

    impl Worker for Echo {
        type Item = u64;
        type Output = Vec<u64>;
        fn turn(&mut self, _: Instant, items: &mut Vec<u64>, output: &mut Vec<u64>) {
            self.is_busy = items.iter().any(|item| item % 2 == 1);
            output.append(items);
        }
        fn deadline(&self) -> Option<Instant> {
            None
        }
        fn is_busy(&self) -> bool {
            self.is_busy
        }
    }

    /// Calls `test` with a combiner whose timer thread is running, and with the receiver of each turn's items.
    fn with_combiner(test: impl FnOnce(&Combiner<Echo>, &mpsc::Receiver<Vec<u64>>)) {
        let (sender, turns) = mpsc::channel();
        let combiner = Arc::new(Combiner::new(Echo::default(), move |items| drop(sender.send(items))));
        let timer = Arc::clone(&combiner);
        thread::spawn(move || timer.run_timer());
        test(&combiner, &turns);
        combiner.close();
    }

    #[test]
    fn every_item_is_done_whoever_gives_the_turns() {
        with_combiner(|combiner, turns| {
            let submit = || {
                for item in 0..10_000 {
                    match item % 3 {
                        0 => combiner.send([item]),
                        1 => combiner.add(item),
                        _ => combiner.add_deferrable(item, TURN_BYTES / 2),
                    }
                    combiner.flush();
                }
            };
            thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(submit))));
            combiner.send([0]);
            let mut total = 0;
            while total < 4 * (0..10_000).sum::<u64>() {
                total += turns.recv_timeout(TIMEOUT).expect("no item is left behind").iter().sum::<u64>();
            }
        });
    }

    #[test]
    fn deferrable_items_wait_while_the_worker_is_busy() {
        with_combiner(|combiner, turns| {
            combiner.send([1]);
            combiner.add_deferrable(10, 1);
            combiner.flush();
            assert_eq!(turns.try_iter().collect::<Vec<_>>(), [[1]]);
            combiner.send([2]);
            assert_eq!(turns.try_iter().collect::<Vec<_>>(), [[2, 10]]);
        });
    }

    #[test]
    fn large_items_are_spread_over_turns_and_urgent_items_go_first() {
        with_combiner(|combiner, turns| {
            [1, 3, 5, 7, 9].into_iter().for_each(|item| combiner.add_deferrable(item, TURN_BYTES / 2));
            combiner.send([2]);
            for expected in [&[2, 1, 3][..], &[5, 7], &[9]] {
                assert_eq!(turns.recv_timeout(TIMEOUT).unwrap(), expected);
            }
        });
    }

    #[test]
    fn a_caller_returns_although_items_keep_arriving() {
        let this = Arc::new(OnceLock::<Weak<Combiner<Echo>>>::new());
        let (sender, threads) = mpsc::channel();
        let combiner = Arc::new(Combiner::new(Echo::default(), {
            let this = Arc::clone(&this);
            move |_| {
                let _ = sender.send(thread::current().id());
                this.get().and_then(Weak::upgrade).expect("a turn is running").add(0);
            }
        }));
        this.get_or_init(|| Arc::downgrade(&combiner));
        let (timer, caller) = (Arc::clone(&combiner), Arc::clone(&combiner));
        let timer = thread::spawn(move || timer.run_timer()).thread().id();
        let caller = thread::spawn(move || caller.send([0]));
        let began = Instant::now();
        while threads.recv_timeout(TIMEOUT).expect("turns continue") != timer {
            assert!(began.elapsed() < TIMEOUT, "the timer thread takes over");
        }
        caller.join().unwrap();
        combiner.close();
    }
}
