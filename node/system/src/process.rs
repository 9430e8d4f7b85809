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

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Pid, Signal, kill_process};

pub use self::blocked_signals::BlockedSignals;
pub use self::connections::{Connection, connections};
pub use self::parent::signal_on_parent_exit;
pub use self::reaper::Reaper;
pub use self::table::{ProcessInfo, ancestors, descendants};

// On macOS, the user's PATH may lack these programs, or have versions with other flags.
const PS: &str = if cfg!(target_os = "macos") { "/bin/ps" } else { "ps" };
const LSOF: &str = if cfg!(target_os = "macos") { "/usr/sbin/lsof" } else { "lsof" };
/// How long `ps` or `lsof` may run. An unreachable network file system can block `lsof`.
const TOOL_TIMEOUT: Duration = Duration::from_secs(20);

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
    let explain = |error: io::Error| io::Error::new(error.kind(), format!("run {program}: {error}"));
    let child = command.spawn().map_err(explain)?;
    let pid = Pid::from_child(&child);
    let output = output_within(child, TOOL_TIMEOUT).map_err(explain)?;
    // If nothing matches, both programs exit with 1 and print no error.
    if !output.status.success() && output.stdout.is_empty() && !output.stderr.is_empty() {
        return Err(io::Error::other(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok((pid, String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Waits for the output of `child`, and kills it after `timeout`.
fn output_within(child: Child, timeout: Duration) -> io::Result<Output> {
    let pid = Pid::from_child(&child);
    let (sender, receiver) = mpsc::channel();
    let reader = thread::Builder::new().spawn(move || _ = sender.send(child.wait_with_output()))?;
    let Ok(output) = receiver.recv_timeout(timeout) else {
        let _ = kill_process(pid, Signal::KILL);
        return Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {timeout:?}")));
    };
    // A remaining thread could receive the signals that `BlockedSignals` blocks later.
    let _ = reader.join();
    output
}

/// Parses a positive process ID.
fn parse_pid(text: &str) -> Option<Pid> {
    text.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_that_hangs_times_out() {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        assert_eq!(output_within(child, Duration::from_millis(10)).unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
