//! The library behind `quoratectl`, a command-line client for Quorate and etcd. It is compatible with etcdctl's
//! commands, flags, environment variables, output and exit codes.
//!
//! Start with [`commands::run`], which runs a command line, and `commands/table.rs`, which defines the commands.
//! Commands call the cluster through a [`client::Client`] and format the responses with a [`print::Printer`].

// This module comes first, so that its `eprint!` and `eprintln!` replace the standard macros in all others.
#[macro_use]
mod escape;

mod atomic_file;
pub mod cause;
mod child;
pub mod client;
mod client_config;
pub mod commands;
pub mod confirm;
pub mod connection;
mod contexts;
pub mod doctor;
pub mod download;
pub mod failure;
mod global;
mod history;
mod id;
pub mod json;
mod key_range;
mod levels;
pub mod logging;
mod migration;
mod pages;
mod password_command;
mod peer_urls;
pub mod print;
mod program;
pub mod progress;
pub mod prompt;
mod script;
pub mod session;
mod shell;
pub mod signals;
mod small_json;
pub mod table;
pub mod terminal;
mod v2;
pub mod watcher;
pub mod web;
pub mod words;

use quorate_doctor::expiry;
pub use quorate_etcd::{go, pflag as flags};

pub use self::contexts::VARIABLES as CONTEXT_VARIABLES;

/// The etcd version that this release is compatible with.
pub const ETCD_VERSION: &str = "3.7.5";
