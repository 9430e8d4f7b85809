//! Kills all descendants of this process, including daemons whose parents have exited.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

use super::table::{ProcessInfo, with_descendants};
use super::{PS, parse_pid, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The way in which this process finds the orphans among its descendants.
pub enum Reaper {
    /// The kernel makes each orphan a child of this process.
    Subreaper,
    /// The descendants inherit an environment variable with this unique name. An orphan that drops it is not found.
    Variable(String),
}

impl Reaper {
    /// Prepares to find all processes that `command` will start. Fails if that needs `ps`, and `ps` does not work.
    pub fn track(command: &mut Command) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !super::is_portable() {
            rustix::process::set_child_subreaper(Some(getpid()))?;
            return Ok(Self::Subreaper);
        }
        let name = format!("QUORATE_DEV_RUN_{:016X}", getrandom::u64()?);
        if !ProcessInfo::all()?.iter().any(|process| process.pid == getpid()) {
            return Err(io::Error::other(format!("{PS} does not list the running processes")));
        }
        with_variable(&name)?;
        command.env(&name, "1");
        Ok(Self::Variable(name))
    }

    /// Kills the descendants, and waits until they have exited.
    pub fn kill_all(&self) -> io::Result<()> {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            let has_children = match wait(WaitOptions::NOHANG) {
                Ok(Some(_)) => continue,
                Ok(None) => true,
                Err(Errno::CHILD) => false,
                Err(error) => return Err(error.into()),
            };
            let found = match self {
                // Only direct children are signalled, because their IDs cannot be reused until this process has reaped them.
                Self::Subreaper if has_children => children()?,
                Self::Subreaper => Vec::new(),
                Self::Variable(name) => with_descendants([children()?, with_variable(name)?].concat())?,
            };
            if !has_children && found.is_empty() {
                return Ok(());
            }
            for pid in found {
                // This fails for another user's process, which the timeout then reports.
                let _ = kill_process(pid, Signal::KILL);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(io::Error::other(format!("some are still running after {TIMEOUT:?}")))
    }
}

fn children() -> io::Result<Vec<Pid>> {
    Ok(ProcessInfo::all()?.iter().filter(|it| it.parent == Some(getpid())).map(|it| it.pid).collect())
}

/// Returns the processes of this user that have started with the environment variable `name`.
fn with_variable(name: &str) -> io::Result<Vec<Pid>> {
    let with_environment = if cfg!(target_os = "linux") { "xwwe" } else { "-xwwE" };
    let (_, output) = run_tool(PS, &[with_environment, "-o", "pid=", "-o", "command="])?;
    let lines = output.lines().filter(|line| line.contains(&format!(" {name}=1")));
    Ok(lines.filter_map(|line| parse_pid(line.split_whitespace().next()?)).collect())
}
