//! quoratectl: drives a Quorate or etcd cluster, with etcdctl's commands, flags, variables, outputs and exit codes.

pub mod cause;
mod child;
pub mod client;
pub mod commands;
pub mod connection;
pub mod doctor;
pub mod download;
mod escape;
pub mod failure;
pub mod json;
pub mod log;
pub mod print;
pub mod progress;
pub mod prompt;
mod script;
pub mod session;
pub mod signals;
pub mod table;
pub mod terminal;
pub mod watcher;
pub mod web;
pub mod words;

pub use quorate_etcd::{go, pflag as flags};

/// The version of etcd whose behaviour this release claims.
pub const ETCD_VERSION: &str = "3.7.5";
