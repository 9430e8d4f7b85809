//! The process settings that `quorate dev` changes for itself, and restores for the user's command.
//!
//! Safe Rust cannot run code between `fork` and `exec`. The command's process therefore starts as a hidden subcommand,
//! which restores the settings and then replaces itself with the command.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::sys::signal::{SigSet, Signal};
use quorate_system::platform;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::{DevError, note};

/// The hidden subcommand. Its arguments are the encoded settings and the command.
pub(super) const COMMAND: &str = "__dev-exec";

/// The settings with which the user has started this process.
#[derive(Deserialize, Serialize)]
pub struct Inherited {
    /// The soft limit of open files.
    files: Option<u64>,
    has_no_huge_pages: bool,
    blocked_signals: Vec<i32>,
}

impl Inherited {
    /// Reads the settings. Call this before any of them is changed.
    pub fn read() -> Self {
        let mask = SigSet::thread_get_mask().unwrap_or(SigSet::empty());
        Self {
            files: getrlimit(Resource::Nofile).current,
            has_no_huge_pages: platform::are_huge_pages_disabled(),
            blocked_signals: mask.iter().map(|signal| signal as i32).collect(),
        }
    }

    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).expect("the fields are plain values")
    }

    fn restore(encoded: &str) -> io::Result<()> {
        let Self { files, has_no_huge_pages, blocked_signals } = serde_json::from_str(encoded)?;
        setrlimit(Resource::Nofile, Rlimit { current: files, ..getrlimit(Resource::Nofile) })?;
        platform::set_huge_pages_disabled(has_no_huge_pages);
        let (blocked, others): (Vec<_>, _) = Signal::iterator().partition(|it| blocked_signals.contains(&(*it as i32)));
        SigSet::from_iter(blocked).thread_block()?;
        Ok(SigSet::from_iter(others).thread_unblock()?)
    }
}

/// Returns a command that passes on this process's ignored signals, and no others.
pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    platform::keep_ignored_signals(&mut command);
    command
}

/// The main function of the hidden subcommand. It returns only if the command cannot be started.
pub(super) fn exec(settings: &str, program: &str, args: &[String]) -> Result<ExitCode, DevError> {
    Inherited::restore(settings).map_err(|error| DevError::Io("restore the command's limits and signals", error))?;
    let error = Command::new(program).args(args).exec();
    note(&format!("Cannot run {program:?}: {error}"));
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    if is_missing && program.contains([' ', '=']) {
        note("The command does not run in a shell. For shell syntax, use: -- sh -c 'COMMAND'");
    }
    Ok(ExitCode::from(if is_missing { 127 } else { 126 }))
}
