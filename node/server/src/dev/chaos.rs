//! The faults of `quorate dev --chaos`.
//!
//! A seed and a [`Plan`] determine a schedule, and the [`Injector`] carries it out, along with the faults that a test
//! requests. Clients reach the members through a [`Relay`], which delays bytes or closes connections but never changes
//! any data. Every reply that a client sees therefore comes from an ordinary member.

mod admin;
mod control;
mod faults;
mod hits;
mod injector;
mod relay;
mod schedule;
mod tap;
mod timeline;

use std::sync::{Mutex, MutexGuard};

pub(super) use self::control::ControlError;
pub(super) use self::injector::Injector;
pub(super) use self::relay::Relay;
pub(super) use self::schedule::{Fault, Plan};
pub(super) use self::timeline::Timeline;

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}
