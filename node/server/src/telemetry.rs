//! Logs, metrics, traces, the audit log and traffic statistics.

pub(crate) mod activity;
pub mod logging;
pub mod metrics;
pub mod slow;
pub mod spans;
