//! The waker shared by a connection and its calls.
//!
//! A connection and its calls wake each other constantly. Passing these wake-ups to the runtime would reschedule the
//! task and wake another thread. While the task is running, this waker therefore only sets a flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use futures_util::task::AtomicWaker;

/// A waker that sets a flag, and wakes the task only if the task is waiting.
#[derive(Default)]
pub(super) struct Wakeup {
    is_due: AtomicBool,
    task: AtomicWaker,
}

impl Wakeup {
    /// Clears the flag before the task polls its futures.
    pub(super) fn clear(&self) {
        self.task.take();
        self.is_due.swap(false, Ordering::AcqRel); // A swap sees what was done before the wake-ups that it clears.
    }

    /// Returns whether there was a wake-up since the last [`Wakeup::clear`].
    pub(super) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    /// Registers `task` to be woken, before it yields to the runtime.
    pub(super) fn wait(&self, task: &Waker) {
        self.task.register(task);
        if self.is_due() {
            self.task.wake();
        }
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_due.swap(true, Ordering::AcqRel);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_woken_only_when_it_has_returned() {
        let (wakeup, task) = (Arc::new(Wakeup::default()), Arc::new(Wakeup::default()));
        let waker = Waker::from(Arc::clone(&task));
        wakeup.wait(&waker);
        wakeup.clear();
        wakeup.wake_by_ref();
        assert!(wakeup.is_due() && !task.is_due());
        wakeup.wait(&waker);
        assert!(task.is_due(), "it has not done that yet");

        task.clear();
        wakeup.clear();
        wakeup.wait(&waker);
        assert!(!task.is_due());
        wakeup.wake_by_ref();
        assert!(task.is_due());
    }
}
