//! The library behind `quoratectl`, a command-line client for Quorate and etcd. It is compatible with etcdctl's
//! commands, flags, environment variables, output and exit codes.
//!
//! Start with [`dispatch::run`], which runs a command line, and `commands/table.rs`, which defines the commands.
//! Commands call the cluster through a [`client::Client`] and format the responses with a [`print::Printer`].
//!
//! The modules are listed in layers. `ci/lint/module-cycles.py` fails if a module uses one from a later layer.

// Layer 1: input, output and the process.
// This module comes first, so that its `eprint!` and `eprintln!` replace the standard macros in all others.
#[macro_use]
mod escape;

mod atomic_file;
mod child;
pub mod confirm;
pub mod failure;
mod id;
mod json;
mod key_range;
pub mod logging;
mod peer_urls;
pub mod print;
pub mod progress;
pub mod prompt;
mod script;
mod shell;
pub mod signals;
mod small_json;
pub mod table;
pub mod terminal;
pub mod tool;
pub mod words;

// Layer 2: connections, and their settings.
pub mod cause;
pub mod client;
mod client_config;
pub mod connection;
mod contexts;
pub mod doctor;
mod global;
mod password_command;
pub mod web;

// Layer 3: work on a cluster that takes several calls.
pub mod download;
mod guarded;
mod history;
mod levels;
mod migration;
mod pages;
pub mod session;
pub mod watcher;

// Layer 4: the command line.
pub mod line;

// Layer 5: the parts that commands share.
mod members;
mod options;

// Layer 6: the commands of both API versions.
pub mod commands;
mod v2;

// Layer 7: the entry point.
pub mod dispatch;

use quorate_doctor::expiry;
pub use quorate_etcd::{go, pflag as flags};

pub use self::contexts::VARIABLES as CONTEXT_VARIABLES;

/// The etcd version that this release is compatible with.
pub const ETCD_VERSION: &str = "3.7.5";
