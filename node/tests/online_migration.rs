//! Quorate members in a running cluster of real etcd members.
//!
//! The tests use the etcd in `QUORATE_ETCD`, which may be version 3.5, 3.6 or 3.7.

mod calls;
mod canary;
mod cluster;
mod elections;
mod harmless;
mod peer_port;
mod refusals;
mod rolling;
mod steps;
