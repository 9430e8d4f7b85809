//! A multi-producer, single-consumer queue whose receiver takes all queued items at once.

use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The sending side; clones send to the same receiver.
#[derive(Debug)]
pub(super) struct Queue<T> {
    shared: Arc<Shared<T>>,
}

#[derive(Debug)]
struct Shared<T> {
    state: Mutex<State<T>>,
    arrived: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    /// Whether the receiver is sleeping. Senders skip the wake-up system call otherwise.
    is_asleep: bool,
    /// When the receiver must wake even if no item arrives. This is also recorded while it is awake.
    wake_at: Option<Instant>,
    is_closed: bool,
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<T> Queue<T> {
    pub(super) fn new() -> Self {
        let state = State { items: Vec::new(), is_asleep: false, wake_at: None, is_closed: false };
        Self { shared: Arc::new(Shared { state: Mutex::new(state), arrived: Condvar::new() }) }
    }

    /// Adds an item and wakes the receiver.
    pub(super) fn send(&self, item: T) {
        self.send_all(std::iter::once(item));
    }

    /// Adds several items and wakes the receiver.
    pub(super) fn send_all(&self, items: impl IntoIterator<Item = T>) {
        let mut state = self.lock();
        state.items.extend(items);
        self.wake_if(state, |_| true);
    }

    /// Adds items without waking the receiver: the caller takes them itself, or calls [`Queue::wake`].
    pub(super) fn add(&self, items: impl IntoIterator<Item = T>) {
        self.lock().items.extend(items);
    }

    /// Wakes the receiver if there is an item.
    pub(super) fn wake(&self) {
        self.wake_if(self.lock(), |state| !state.items.is_empty());
    }

    /// Makes the receiver's current or next wait end by `deadline`, even if no item arrives.
    pub(super) fn wake_by(&self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else { return };
        let mut state = self.lock();
        let is_earlier = state.wake_at.is_none_or(|at| deadline < at);
        if is_earlier {
            state.wake_at = Some(deadline);
        }
        self.wake_if(state, |_| is_earlier);
    }

    fn wake_if(&self, mut state: MutexGuard<'_, State<T>>, condition: impl FnOnce(&State<T>) -> bool) {
        let wake = condition(&state) && mem::take(&mut state.is_asleep);
        drop(state);
        if wake {
            self.shared.arrived.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.shared.state.lock().expect("no holder of this lock panics")
    }

    /// Closes the queue. The receiver gets the remaining items before it sees that the queue is closed.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.shared.arrived.notify_one();
    }

    /// Waits like [`Queue::wait`], and moves all queued items to `into`, which must be empty.
    pub(super) fn receive(&self, into: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        let is_open = self.wait(deadline);
        self.take(into);
        is_open
    }

    /// Moves all queued items to `into`, which must be empty.
    pub(super) fn take(&self, into: &mut Vec<T>) {
        mem::swap(&mut self.lock().items, into);
    }

    /// Waits for an item or until `deadline`, if there is one. Returns false once the queue is closed and empty.
    pub(super) fn wait(&self, deadline: Option<Instant>) -> bool {
        let mut state = self.lock();
        state.wake_at = [state.wake_at, deadline].into_iter().flatten().min();
        loop {
            let left = state.wake_at.map(|at| at.saturating_duration_since(Instant::now()));
            if !state.items.is_empty() || left.is_some_and(|left| left.is_zero()) {
                state.wake_at = None;
                return true;
            }
            if state.is_closed {
                return false;
            }
            state.is_asleep = true;
            // Without a deadline, sleep for a day and loop again.
            let left = left.unwrap_or(Duration::from_secs(86_400));
            state = self.shared.arrived.wait_timeout(state, left).expect("no holder of this lock panics").0;
            state.is_asleep = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_queue_gives_out_what_it_holds_first() {
        let queue = Queue::new();
        queue.send_all([1, 2]);
        queue.close();
        let mut items = Vec::new();
        assert!(queue.receive(&mut items, None));
        assert_eq!(items, [1, 2]);
        items.clear();
        assert!(!queue.receive(&mut items, None));
    }

    /// A caller that takes a turn in the receiver's place may be done before that sleeps, or twice before it is awake.
    #[test]
    fn a_deadline_set_by_another_thread_is_kept() {
        let queue = Queue::<u8>::new();
        let mut items = Vec::new();
        queue.wake_by(Some(Instant::now()));
        queue.wake_by(Some(Instant::now() + Duration::from_secs(3600)));
        assert!(queue.receive(&mut items, None), "the earlier one counts, although nobody slept");

        let sleeper = std::thread::spawn({
            let queue = queue.clone();
            move || queue.wait(None)
        });
        while !queue.lock().is_asleep {
            std::thread::yield_now();
        }
        queue.wake_by(Some(Instant::now()));
        queue.wake_by(Some(Instant::now() + Duration::from_secs(3600)));
        assert!(sleeper.join().unwrap());
    }

    #[test]
    fn a_deadline_ends_the_wait() {
        let queue = Queue::<u8>::new();
        let mut items = Vec::new();
        assert!(queue.receive(&mut items, Some(Instant::now() + Duration::from_millis(1))));
        assert!(items.is_empty());
    }
}
