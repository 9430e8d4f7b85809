//! The faults of `quorate dev --chaos`.
//!
//! A seed determines a [`schedule()`], and the [`Injector`] carries it out. Clients reach the members through a [`Relay`],
//! which delays bytes or closes connections but never changes any data. Every reply that a client sees therefore comes
//! from an ordinary member.

mod admin;
mod injector;
mod relay;
mod schedule;
mod tap;
mod timeline;

pub(super) use self::injector::Injector;
pub(super) use self::relay::Relay;
pub(super) use self::schedule::{Fault, schedule};
pub(super) use self::timeline::Timeline;
