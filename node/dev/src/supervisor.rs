//! Runs the user's command so that none of its processes outlives `quorate dev`.
//!
//! A *supervisor* process sits between the parent and the command. It is a subreaper, so it inherits every orphaned
//! descendant of the command, including daemons in other sessions. It kills them all when the command or the parent
//! exits. The command stays in the parent's process group, so it can read from the terminal and receives Ctrl-C.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _, parent_id};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{SIGINT, SIGTERM, SIGUSR1};
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::SignalKind;

use super::inherited::{self, Inherited};
use super::signals::{Signals, child_exits};
use super::{DevError, block_on};

/// The hidden subcommand that runs the supervisor. Its arguments are the parent's process ID, and then those of
/// [`inherited::COMMAND`].
pub(super) const COMMAND: &str = "__dev-supervise";

/// The signal that makes the supervisor kill the command and its descendants.
const KILL_ALL: Signal = Signal::USR1;

// Positions in `/proc/PID/stat`, counted from the field after the program's name.
const STAT_PARENT: usize = 1;
const STAT_GROUP: usize = 2;
const STAT_FOREGROUND_GROUP: usize = 5;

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
        } else if stat_field("self", STAT_GROUP) != stat_field("self", STAT_FOREGROUND_GROUP) {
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
    let _ = rustix::thread::set_name(c"dev-supervisor");
    let status =
        block_on(async { supervise(parent, args).await.map_err(|error| DevError::Io("supervise the command", error)) });
    kill_descendants().map_err(|error| DevError::Io("kill the processes that the command has started", error))?;
    status.map(ExitCode::from)
}

/// Runs the command until it exits or [`KILL_ALL`] arrives, and returns its status.
async fn supervise(parent: &str, args: &[String]) -> io::Result<u8> {
    let (mut child_exits, mut signals) = (child_exits()?, Signals::new(&[SIGINT, SIGTERM, SIGUSR1])?);
    process::set_child_subreaper(Some(process::getpid()))?;
    process::set_parent_process_death_signal(Some(KILL_ALL))?;
    if parent != parent_id().to_string() {
        return Err(io::Error::other("'quorate dev' has exited"));
    }
    let mut command = inherited::command(&std::env::current_exe()?);
    let command = Pid::from_child(&spawn_and_leave_group(command.arg(inherited::COMMAND).args(args))?);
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
    let Some(group) = stat_field("self", STAT_GROUP).filter(|group| *group > 0 && check_proc().is_ok()) else {
        return command.spawn();
    };
    process::setpgid(None, None)?;
    // Return to the group to report an error, because a terminal may stop a background process that prints.
    command.process_group(group).spawn().inspect_err(|_| _ = process::setpgid(None, Pid::from_raw(group)))
}

/// Checks that the process IDs in `/proc` are those of this PID namespace.
fn check_proc() -> io::Result<()> {
    match std::fs::read_link("/proc/self").is_ok_and(|id| id == Path::new(&std::process::id().to_string())) {
        true => Ok(()),
        false => Err(io::Error::other("/proc is not mounted for this PID namespace")),
    }
}

/// Kills the children of this process until it has none. The children of a killed process become its own.
///
/// Only direct children are signalled, because their IDs cannot be reused until this process has reaped them.
fn kill_descendants() -> io::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(30);
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => continue,
            Ok(None) => {}
            Err(rustix::io::Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        for (pid, _) in parents()?.into_iter().filter(|(_, parent)| *parent == process::getpid()) {
            // This fails for another user's process, which the timeout then reports.
            let _ = process::kill_process(pid, Signal::KILL);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(io::Error::other(format!("some are still running after {TIMEOUT:?}")))
}

/// Returns the descendants of this process.
pub(super) fn descendants() -> io::Result<Vec<Pid>> {
    let (mut others, mut found, mut next) = (parents()?, vec![process::getpid()], 0);
    while let Some(&ancestor) = found.get(next) {
        found.extend(others.extract_if(.., |(_, parent)| *parent == ancestor).map(|(pid, _)| pid));
        next += 1;
    }
    Ok(found.split_off(1))
}

/// Returns the processes between this one and its descendant `pid`, beginning with the descendant's parent.
pub(super) fn ancestors(pid: Pid) -> Vec<Pid> {
    let parent = |pid: &Pid| Pid::from_raw(stat_field(&pid.as_raw_nonzero().to_string(), STAT_PARENT)?);
    let mut chain: Vec<Pid> = std::iter::successors(parent(&pid), parent).collect();
    chain.truncate(chain.iter().position(|it| *it == process::getpid()).unwrap_or(0));
    chain
}

/// Returns the process group that this process shares with the command, if `kill` can address it.
pub(super) fn shared_group() -> Option<i32> {
    stat_field("self", STAT_GROUP).filter(|group| *group > 1)
}

/// Returns each process with its parent.
fn parents() -> io::Result<Vec<(Pid, Pid)>> {
    check_proc()?;
    let names = std::fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let pair =
        |name: String| Some((Pid::from_raw(name.parse().ok()?)?, Pid::from_raw(stat_field(&name, STAT_PARENT)?)?));
    Ok(names.filter_map(pair).collect())
}

/// Returns a numeric field of `/proc/PROCESS/stat`.
fn stat_field(process: &str, position: usize) -> Option<i32> {
    let stat = std::fs::read(format!("/proc/{process}/stat")).ok()?;
    // The program's name is in parentheses, and may contain any bytes.
    String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(position)?.parse().ok()
}

/// Returns the exit code, or else 128 plus the number of the fatal signal.
fn shell_status(code: Option<i32>, signal: Option<i32>) -> u8 {
    u8::try_from(code.unwrap_or(128 + signal.unwrap_or_default())).unwrap_or(u8::MAX)
}
