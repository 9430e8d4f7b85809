//! Kills all descendants of this process, including daemons whose parents have exited.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

use super::table::{ProcessInfo, with_descendants, with_variable};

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
    /// Prepares to find all processes that `command` will start.
    pub fn track(command: &mut Command) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !super::is_portable() {
            rustix::process::set_child_subreaper(Some(getpid()))?;
            return Ok(Self::Subreaper);
        }
        let name = format!("QUORATE_DEV_RUN_{:016X}", getrandom::u64()?);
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
