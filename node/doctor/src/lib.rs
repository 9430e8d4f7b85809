//! Finds the problems of a cluster, and suggests a fix for each. `quoratectl doctor` and the web console share these
//! checks. The package does no I/O: each of them collects the members' replies in its own way, and fills a `Checkup`.
//!
//! The server passes on data that a browser has sent, so no input may cause a panic.

pub mod archive;
pub mod cause;
pub mod certificates;
pub mod checkup;
pub mod cluster;
pub mod data_loss;
pub mod expiry;
pub mod flags;
pub mod kind;
pub mod migration;
mod page;
mod placement;
pub mod quorum;
mod quotas;
pub mod reports;
mod runbook;
pub mod setup;
pub mod syncs;

pub use self::cause::Cause;
pub use self::cluster::{Answer, Cluster, Examined, Finding, Member, Trouble, diagnose, free_space};
pub use self::page::Page;
