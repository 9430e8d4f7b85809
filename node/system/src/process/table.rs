//! Reads the system's table of processes.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use rustix::process::{Pid, getpid};
use sysinfo::{Process, ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System, UpdateKind};

/// The state of a process at one moment.
#[derive(Debug, PartialEq, Eq)]
pub struct ProcessInfo {
    /// The process ID.
    pub pid: Pid,
    /// The parent, unless it is outside this PID namespace.
    pub parent: Option<Pid>,
    /// Whether a signal or a debugger has stopped the process.
    pub is_stopped: bool,
    /// The name of the executable, which may be truncated.
    pub name: String,
}

impl ProcessInfo {
    /// Describes the process `pid`, if it exists.
    #[must_use]
    pub fn of(pid: Pid) -> Option<Self> {
        let id = sysinfo::Pid::from_u32(pid.as_raw_pid().cast_unsigned());
        Self::new(read(ProcessesToUpdate::Some(&[id]), UpdateKind::Never).ok()?.process(id)?)
    }

    pub(super) fn all() -> io::Result<Vec<Self>> {
        // The IDs of another namespace would make the caller signal the wrong processes.
        if cfg!(target_os = "linux")
            && !std::fs::read_link("/proc/self").is_ok_and(|id| id == Path::new(&std::process::id().to_string()))
        {
            return Err(io::Error::other("/proc is not mounted for this PID namespace"));
        }
        let system = read(ProcessesToUpdate::All, UpdateKind::Never)?;
        let mut all: Vec<Self> = system.processes().values().filter_map(Self::new).collect();
        all.sort_by_key(|process| process.pid.as_raw_pid());
        Ok(all)
    }

    fn new(process: &Process) -> Option<Self> {
        Some(Self {
            pid: to_pid(process.pid())?,
            parent: process.parent().and_then(to_pid),
            is_stopped: matches!(process.status(), ProcessStatus::Stop | ProcessStatus::Tracing),
            name: process.name().to_string_lossy().into_owned(),
        })
    }
}

/// Returns the processes that have started with the environment variable `name` set to 1, and that this user may inspect.
pub(super) fn with_variable(name: &str) -> io::Result<Vec<Pid>> {
    let (system, entry) = (read(ProcessesToUpdate::All, UpdateKind::Always)?, OsString::from(format!("{name}=1")));
    let found = system.processes().values().filter(|process| process.environ().contains(&entry));
    Ok(found.filter_map(|process| to_pid(process.pid())).collect())
}

/// Returns the descendants of this process.
pub fn descendants() -> io::Result<Vec<Pid>> {
    Ok(with_descendants(vec![getpid()])?.split_off(1))
}

/// Appends the descendants of the processes in `found`.
pub(super) fn with_descendants(mut found: Vec<Pid>) -> io::Result<Vec<Pid>> {
    let mut others = ProcessInfo::all()?;
    others.retain(|process| !found.contains(&process.pid));
    let mut next = 0;
    while let Some(&ancestor) = found.get(next) {
        found.extend(others.extract_if(.., |process| process.parent == Some(ancestor)).map(|process| process.pid));
        next += 1;
    }
    Ok(found)
}

/// Returns the processes between this one and its descendant `pid`, beginning with the descendant's parent.
#[must_use]
pub fn ancestors(pid: Pid) -> Vec<Pid> {
    let parent = |pid: &Pid| ProcessInfo::of(*pid)?.parent;
    let mut chain: Vec<Pid> = std::iter::successors(parent(&pid), parent).collect();
    chain.truncate(chain.iter().position(|it| *it == getpid()).unwrap_or(0));
    chain
}

/// Reads the `selected` processes.
fn read(selected: ProcessesToUpdate<'_>, environment: UpdateKind) -> io::Result<System> {
    let mut system = System::new().map_err(io::Error::other)?;
    let details = ProcessRefreshKind::nothing().without_tasks().with_environ(environment);
    system.refresh_processes_specifics(selected, false, details);
    Ok(system)
}

fn to_pid(id: sysinfo::Pid) -> Option<Pid> {
    Pid::from_raw(id.as_u32().try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::{Duration, Instant};

    use rustix::process::{Signal, kill_process};

    use super::*;

    #[test]
    fn a_stopped_child_is_found_by_its_parent_and_by_its_variable() {
        let name = format!("QUORATE_TEST_{}", std::process::id());
        let mut child = Command::new("sleep").arg("60").env(&name, "1").spawn().unwrap();
        let (pid, deadline) = (Pid::from_child(&child), Instant::now() + Duration::from_secs(30));
        kill_process(pid, Signal::STOP).unwrap();
        while !ProcessInfo::of(pid).unwrap().is_stopped && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        let (info, marked, descendants) = (ProcessInfo::of(pid), with_variable(&name).unwrap(), descendants().unwrap());
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(info, Some(ProcessInfo { pid, parent: Some(getpid()), is_stopped: true, name: "sleep".to_owned() }));
        assert!(marked == [pid] && descendants.contains(&pid), "{marked:?}, {descendants:?}");
        assert_eq!(ProcessInfo::of(pid), None);
    }
}
