//! The processes that a guard supervises.

use std::io;
use std::process::Command;

use quorate_system::process::{descendants, group_of, own_group};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, setsid, wait};
use signal_hook::consts::{SIGINT, SIGQUIT};

use super::relay::Reach;
use super::witness::Witness;
use crate::child::start_text;
use crate::signals::is_ignored;

/// The program and its descendants.
pub(super) struct Program {
    pid: Pid,
    /// The wait status, once the program itself has ended.
    pub(super) status: Option<i32>,
    /// The process group of `lock`.
    group: Option<Pid>,
    /// The guard's other child.
    witness: Witness,
}

impl Program {
    /// Starts the program in the process group of `lock`, where it can use the terminal. The guard then leaves that group, so
    /// that it is not stopped or killed with it.
    pub(super) fn start(mut command: Command, witness: Witness) -> io::Result<Self> {
        let name = command.get_program().to_string_lossy().into_owned();
        let child = command.spawn().map_err(|error| io::Error::other(start_text(&name, &error)))?;
        let group = own_group();
        let _ = setsid();
        Ok(Self { pid: Pid::from_child(&child), status: None, group, witness })
    }

    /// Collects the children that have ended, including orphans.
    pub(super) fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                self.status.get_or_insert(status.as_raw());
            }
            self.witness.pid.take_if(|witness| *witness == pid);
        }
    }

    /// Returns the processes, with each parent before its children. Without a table of processes, it knows only the program.
    pub(super) fn processes(&self) -> Vec<Pid> {
        let mut found = descendants().unwrap_or_else(|_| Vec::from_iter(self.status.is_none().then_some(self.pid)));
        found.retain(|pid| Some(*pid) != self.witness.pid);
        found
    }

    /// Signals all processes, because a shell does not pass a signal on to the command that it is waiting for.
    pub(super) fn signal_all(&self, signal: Signal) {
        for pid in self.processes() {
            // The process may have exited meanwhile.
            let _ = kill_process(pid, signal);
        }
    }

    /// Sends `signal` to the processes that it has missed, but would have reached if the program ran in the place of `lock`.
    pub(super) fn pass_on(&self, signal: i32, reach: Reach) {
        let Some(signal) = Signal::from_named_raw(signal) else { return };
        // A program such as `timeout` starts a group of its own.
        let has_own_group = || self.processes().into_iter().any(|pid| group_of(pid) == Some(self.pid));
        let _ = match reach {
            Reach::LockAlone if self.status.is_none() => kill_process(self.pid, signal),
            Reach::Group if has_own_group() => kill_process_group(self.pid, signal),
            Reach::LockAlone | Reach::Group | Reach::All => Ok(()),
        };
    }

    /// Whether a descendant of the ended program has received `signal`, and may be cleaning up.
    pub(super) fn is_handling(&self, signal: i32, reach: Reach) -> bool {
        let has_received = |pid: Pid| match reach {
            Reach::LockAlone => false,
            Reach::Group => [self.group, Some(self.pid)].contains(&group_of(pid)),
            Reach::All => true,
        };
        // A script's background job ignores both SIGINT and SIGQUIT. A process that ignores only SIGINT is shielding its cleanup.
        let ignores = |pid: Pid, signal: i32| is_ignored(pid, signal) == Some(true);
        let is_immune = |pid: Pid| ignores(pid, signal) && (signal != SIGINT || ignores(pid, SIGQUIT));
        self.processes().into_iter().any(|pid| has_received(pid) && !is_immune(pid))
    }
}
