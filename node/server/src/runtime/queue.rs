//! A multi-producer, single-consumer queue whose receiver takes all queued items at once.

use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Instant;

use quorate_system::heap;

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
    is_closed: bool,
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<T> Queue<T> {
    pub(super) fn new() -> Self {
        let state = State { items: Vec::new(), is_asleep: false, is_closed: false };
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
        self.wake_with(state);
    }

    /// Adds items without waking the receiver, so [`Queue::wake`] must follow.
    pub(super) fn add(&self, items: impl IntoIterator<Item = T>) {
        self.lock().items.extend(items);
    }

    /// Wakes the receiver if there is an item.
    pub(super) fn wake(&self) {
        self.wake_with(self.lock());
    }

    /// Returns whether no item waits.
    pub(super) fn is_empty(&self) -> bool {
        self.lock().items.is_empty()
    }

    fn wake_with(&self, mut state: MutexGuard<'_, State<T>>) {
        let wake = !state.items.is_empty() && mem::take(&mut state.is_asleep);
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

    /// Waits for an item or until `deadline`, and moves all queued items to `into`, which must be empty. Returns false
    /// once the queue is closed and empty.
    pub(super) fn receive(&self, into: &mut Vec<T>, deadline: Option<Instant>) -> bool {
        loop {
            if self.is_empty() {
                heap::collect_if_due();
            }
            let mut state = self.lock();
            let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
            if !state.items.is_empty() || left.is_some_and(|left| left.is_zero()) {
                mem::swap(&mut state.items, into);
                return true;
            }
            if state.is_closed {
                return false;
            }
            state.is_asleep = true;
            let left = left.map_or(heap::INTERVAL, |left| left.min(heap::INTERVAL));
            state = self.shared.arrived.wait_timeout(state, left).expect("no holder of this lock panics").0;
            state.is_asleep = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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

    #[test]
    fn a_deadline_ends_the_wait() {
        let queue = Queue::<u8>::new();
        let mut items = Vec::new();
        assert!(queue.receive(&mut items, Some(Instant::now() + Duration::from_millis(1))));
        assert!(items.is_empty());
    }
}
