//! Runs the user's command so that none of its processes outlives `quorate dev`.
//!
//! A *supervisor* process sits between the parent and the command. It keeps track of every orphaned
//! descendant of the command, including daemons in other sessions. It kills them all when the command or the parent
//! exits. The command stays in the parent's process group, so it can read from the terminal and receives Ctrl-C.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _, parent_id};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use nix::sys::signal::Signal::{SIGINT, SIGTERM, SIGUSR1};
use quorate_system::platform::set_process_name;
use quorate_system::process::{Reaper, is_in_foreground, is_portable, own_group, signal_on_parent_exit};
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::{SignalKind, signal};

use super::inherited::{self, Inherited};
use super::signals::{Signals, child_exits};
use super::{DevError, block_on};

/// The hidden subcommand that runs the supervisor. Its arguments are the parent's process ID, and then those of
/// [`inherited::COMMAND`].
pub(super) const COMMAND: &str = "__dev-supervise";

/// The signal that makes the supervisor kill the command and its descendants.
const KILL_ALL: Signal = Signal::USR1;

/// The parent's handle to the supervisor. Dropping it kills the command and its descendants.
pub(super) struct Supervisor {
    child: Child,
    child_exits: tokio::signal::unix::Signal,
}

impl Supervisor {
    /// Starts `command` in `directory`, with `variables` in its environment. `program` is the `quorate` executable.
    pub(super) fn start(
        program: &Path,
        command: &[String],
        directory: &Path,
        variables: Vec<(&str, String)>,
        inherited: &Inherited,
        [stdout, stderr]: [Stdio; 2],
    ) -> io::Result<Self> {
        let child_exits = child_exits()?;
        let child = inherited::command(program)
            .args([COMMAND, &std::process::id().to_string(), &inherited.encode()])
            .args(command)
            .current_dir(directory)
            .envs(variables)
            .stdout(stdout)
            .stderr(stderr)
            .spawn()?;
        Ok(Self { child, child_exits })
    }

    /// Waits until the command and its descendants are gone, and returns the command's status as a shell reports it.
    pub(super) async fn wait(&mut self) -> io::Result<u8> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(shell_status(status.code(), status.signal()));
            }
            self.child_exits.recv().await;
        }
    }

    /// Passes SIGINT or SIGTERM to the command.
    pub(super) fn forward(&mut self, signal: SignalKind) {
        if signal == SignalKind::terminate() {
            self.send(Signal::TERM);
        } else if !is_in_foreground() {
            // In the foreground, the terminal has already sent SIGINT. A second one would abort the command's cleanup.
            self.send(Signal::INT);
        }
    }

    fn send(&mut self, signal: Signal) {
        // The ID of a reaped process may belong to another process by now.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = process::kill_process(Pid::from_child(&self.child), signal);
        }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.send(KILL_ALL);
        let _ = self.child.wait();
    }
}

/// The main function of the supervisor.
pub(super) fn run(parent: &str, args: &[String]) -> Result<ExitCode, DevError> {
    // With another name, this process survives `killall -9 quorate`.
    set_process_name(c"dev-supervisor");
    let failed = |error| DevError::Io("supervise the command", error);
    let mut command = inherited::command(&std::env::current_exe().map_err(failed)?);
    command.arg(inherited::COMMAND).args(args);
    let reaper = Reaper::track(&mut command).map_err(failed)?;
    let status = block_on(async { supervise(parent, &mut command).await.map_err(failed) });
    reaper.kill_all().map_err(|error| DevError::Io("kill the processes that the command has started", error))?;
    status.map(ExitCode::from)
}

/// Runs the command until it exits or [`KILL_ALL`] arrives, and returns its status.
async fn supervise(parent: &str, command: &mut Command) -> io::Result<u8> {
    let mut child_exits = child_exits()?;
    let mut signals = Signals::new(&[SIGINT, SIGTERM, SIGUSR1])?;
    // macOS discards an ignored signal even if it is blocked, so this signal needs a handler.
    let _handler = is_portable().then(|| signal(SignalKind::from_raw(KILL_ALL.as_raw()))).transpose()?;
    signal_on_parent_exit(KILL_ALL)?;
    if parent != parent_id().to_string() {
        return Err(io::Error::other("'quorate dev' has exited"));
    }
    let command = Pid::from_child(&spawn_and_leave_group(command)?);
    loop {
        tokio::select! {
            _ = child_exits.recv() => {}
            signal = signals.next() => match Signal::from_named_raw(signal.as_raw_value()) {
                Some(signal) if signal != KILL_ALL => process::kill_process(command, signal)?,
                _ => return Ok(shell_status(None, Some(Signal::KILL.as_raw()))),
            },
        }
        while let Some((pid, status)) = process::wait(WaitOptions::NOHANG)? {
            if pid == command {
                return Ok(shell_status(status.exit_status(), status.terminating_signal()));
            }
        }
    }
}

/// Starts `command` in the parent's process group. This process leaves that group first, to survive a SIGKILL to it.
fn spawn_and_leave_group(command: &mut Command) -> io::Result<Child> {
    // A group from outside this PID namespace has no ID, so the command can only inherit it.
    let Some(group) = own_group() else {
        return command.spawn();
    };
    process::setpgid(None, None)?;
    // Return to the group to report an error, because a terminal may stop a background process that prints.
    command.process_group(group.as_raw_pid()).spawn().inspect_err(|_| _ = process::setpgid(None, Some(group)))
}

/// Returns the process group that this process shares with the command, if `kill` can address it.
pub(super) fn shared_group() -> Option<i32> {
    own_group().map(Pid::as_raw_pid).filter(|group| *group > 1)
}

/// Returns the exit code, or else 128 plus the number of the fatal signal.
fn shell_status(code: Option<i32>, signal: Option<i32>) -> u8 {
    u8::try_from(code.unwrap_or(128 + signal.unwrap_or_default())).unwrap_or(u8::MAX)
}
