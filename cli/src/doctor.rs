//! The checks of `quoratectl doctor`. They derive findings from the collected state of a cluster, and do no I/O.

pub(crate) use quorate_doctor::cluster::{disk_shortage, memory_shortage, own_errors};
pub use quorate_doctor::{Answer, Cluster, Examined, Finding, Member, Trouble, diagnose, free_space};
