//! The faults of `quorate dev --chaos`.
//!
//! A seed and a [`Plan`] determine a schedule, and the [`Injector`] carries it out, along with the faults that a test
//! requests. Clients reach the members through a [`Relay`], which delays bytes, closes connections, fails calls with
//! etcd's errors, and batches events. All data that a client sees comes from an ordinary member.

mod admin;
mod attempts;
mod calls;
mod control;
mod events;
mod faults;
mod hits;
mod injector;
mod keys;
mod picker;
mod processes;
mod relay;
mod request;
mod schedule;
mod tap;
mod timeline;
mod totals;
mod traffic;

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

pub(super) use self::control::ControlError;
pub(super) use self::hits::counted;
pub(super) use self::injector::Injector;
pub(super) use self::relay::Relay;
pub(super) use self::schedule::{Fault, Plan, Turn};
pub(super) use self::timeline::{Failure, Shrunk, Timeline, printable};
pub(super) use self::totals::Totals;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}

/// Waits until `holds` is true. The caller limits the wait.
async fn poll(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
