//! The waker of everything in a connection's task.
//!
//! A connection and its calls wake each other all the time. If that reached the runtime, it would schedule the task again
//! and wake another thread for it. So while the task runs, this only notes that there is more to do.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use futures_util::task::AtomicWaker;

/// See the module.
#[derive(Default)]
pub(super) struct Wakeup {
    is_due: AtomicBool,
    task: AtomicWaker,
}

impl Wakeup {
    /// The task is about to poll all that it has.
    pub(super) fn clear(&self) {
        self.task.take();
        self.is_due.swap(false, Ordering::AcqRel); // A swap sees what was done before the wake-ups that it clears.
    }

    /// Whether something was woken since then.
    pub(super) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    /// The task returns to the runtime.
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
