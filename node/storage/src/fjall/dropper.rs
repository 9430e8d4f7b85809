//! Drops values on a background thread, because the last reader of a snapshot may be a network thread.

use std::sync::LazyLock;
use std::sync::mpsc::{Sender, channel};
use std::thread;

static QUEUE: LazyLock<Sender<Box<dyn Send>>> = LazyLock::new(|| {
    let (sender, values) = channel();
    // Without the thread, sending fails and the caller drops the value.
    let _ = thread::Builder::new().name("quorate-drop".to_owned()).spawn(|| values.into_iter().for_each(drop));
    sender
});

/// Drops `value` soon, on another thread.
pub(super) fn drop_later(value: impl Send + 'static) {
    let _ = QUEUE.send(Box::new(value));
}

/// Waits until all values that were passed to [`drop_later`] have been dropped.
pub(super) fn wait() {
    let (sender, dropped) = channel::<()>();
    drop_later(sender);
    let _ = dropped.recv();
}
