//! Turns the panics inside a simulation into violations.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::oracles::{Oracle, Verdict};

thread_local! {
    /// The message of the panic that this thread is about to catch.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    /// Whether this thread runs a simulation.
    static IS_SIMULATION: RefCell<bool> = const { RefCell::new(false) };
}

/// Keeps the messages of panics inside a simulation, which become violations, off standard error.
fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if IS_SIMULATION.with_borrow(|is_simulation| *is_simulation) {
                let place = info.location().map_or(String::new(), |at| format!("{}:{}", at.file(), at.line()));
                let payload = info.payload();
                let text = payload.downcast_ref::<&str>().copied();
                let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
                let message = text.unwrap_or("a panic without a message");
                let trace = std::backtrace::Backtrace::capture();
                let trace = if trace.status() == std::backtrace::BacktraceStatus::Captured {
                    format!("\n{trace}")
                } else {
                    String::new()
                };
                PANIC.set(Some(format!("{message} ({place}){trace}")));
            } else {
                usual(info);
            }
        }));
    });
}

/// Leaves the panics of this thread to [`catch_panic`].
pub(crate) fn enter_simulation() {
    install_panic_hook();
    IS_SIMULATION.set(true);
}

/// Returns the message of this thread's latest panic, unless [`catch_panic`] has taken it.
#[cfg(all(madsim, feature = "grpc"))]
pub(crate) fn last_panic() -> Option<String> {
    PANIC.with_borrow(Clone::clone)
}

/// Unwinds, so that [`catch_panic`] reports `message`.
#[cfg(all(madsim, feature = "grpc"))]
pub(crate) fn resume_with(message: String) -> ! {
    PANIC.set(Some(message.clone()));
    panic::resume_unwind(Box::new(message))
}

/// Runs `simulation` on a new thread, on which panics are left to [`catch_panic`].
pub(crate) fn on_own_thread<T: Send + 'static>(simulation: impl FnOnce() -> T + Send + 'static) -> T {
    let body = move || {
        enter_simulation();
        simulation()
    };
    let thread = std::thread::Builder::new().name("simulation".into()).spawn(body).expect("a thread can be started");
    thread.join().expect("panics are caught inside")
}

/// Returns the verdict of `run`, or a violation if it panics.
pub(crate) fn catch_panic(run: impl FnOnce() -> Verdict) -> Verdict {
    panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
        let message = PANIC.take().unwrap_or_default();
        Err(Oracle::Assertion.violation(message))
    })
}
