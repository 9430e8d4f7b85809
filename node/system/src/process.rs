//! Finds and controls the processes of `quorate dev`.
//!
//! Each task has a mechanism for Linux, and a *portable* one for macOS:
//!
//! | Task | Linux | Portable |
//! |---|---|---|
//! | receive blocked signals | `signalfd` | a thread in `sigwait` |
//! | notice the parent's exit | a signal from the kernel | a thread that polls |
//! | find orphaned descendants | a subreaper | an environment variable |
//! | list processes and connections | `/proc` | `ps` and `lsof` |

mod blocked_signals;
mod connections;
mod parent;
mod reaper;
mod table;

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::Pid;

pub use self::blocked_signals::BlockedSignals;
pub use self::connections::{Connection, connections};
pub use self::parent::signal_on_parent_exit;
pub use self::reaper::Reaper;
pub use self::table::{ProcessInfo, ancestors, descendants};

/// Returns whether the portable mechanisms are in use. Tests select them on Linux with `QUORATE_DEV_PORTABLE=1`.
#[must_use]
pub fn is_portable() -> bool {
    !cfg!(target_os = "linux") || std::env::var_os("QUORATE_DEV_PORTABLE").is_some_and(|value| value == "1")
}

/// Runs `ps` or `lsof`, and returns its process ID and its output.
fn run_tool(program: &str, args: &[&str]) -> io::Result<(Pid, String)> {
    let mut command = Command::new(program);
    // In a separate process group, the program does not receive the terminal's Ctrl-C.
    command.args(args).process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().map_err(|error| io::Error::new(error.kind(), format!("run {program}: {error}")))?;
    let pid = Pid::from_child(&child);
    let output = child.wait_with_output()?;
    // If nothing matches, both programs exit with 1 and print no error.
    if !output.status.success() && output.stdout.is_empty() && !output.stderr.is_empty() {
        return Err(io::Error::other(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok((pid, String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Parses a positive process ID.
fn parse_pid(text: &str) -> Option<Pid> {
    text.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw)
}
