//! Process groups.

use std::fs::File;

use rustix::io::Errno;
use rustix::process::Pid;

/// Returns the group of this process, unless the group is outside this PID namespace.
#[must_use]
pub fn own_group() -> Option<Pid> {
    // rustix assumes that the ID is never 0.
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}

/// Returns the group of the process `pid`, unless that process has ended or its group is outside this PID namespace.
#[must_use]
pub fn group_of(pid: Pid) -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid.as_raw_pid()))).ok()?.as_raw())
}

/// Returns whether the group of this process is in the foreground of a terminal.
#[must_use]
pub fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| match rustix::termios::tcgetpgrp(terminal) {
        Ok(group) => Some(group) == own_group(),
        // This error means that the foreground group is outside this PID namespace.
        Err(error) => error == Errno::OPNOTSUPP && own_group().is_none(),
    })
}
