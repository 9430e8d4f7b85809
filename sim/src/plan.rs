//! The inputs of a run: the cluster's settings, the schedule of faults, and the requests that clients send.
//!
//! [`swarm::Setup`] draws a plan from a seed, and a schedule file can override parts of it. Nothing in this directory
//! schedules events or looks at a running member.

pub(crate) mod addresses;
pub(crate) mod call;
pub(crate) mod draw;
pub(crate) mod migration;
mod planned;
pub(crate) mod recorded;
#[cfg(test)]
mod reference;
pub(crate) mod schedule;
pub(crate) mod scheduler;
pub(crate) mod script;
pub(crate) mod swarm;
pub(crate) mod text_file;
pub(crate) mod thresholds;
pub(crate) mod wire;
pub(crate) mod words;
pub(crate) mod workload;
