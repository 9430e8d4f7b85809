//! Reads the system's table of processes.

use std::path::Path;
use std::{fs, io};

use rustix::process::{Pid, getpid};

use super::{PS, is_portable, parse_pid, run_tool};

/// The state of a process at one moment.
#[derive(Debug, PartialEq, Eq)]
pub struct ProcessInfo {
    /// The process ID.
    pub pid: Pid,
    /// The parent, unless it is outside this PID namespace.
    pub parent: Option<Pid>,
    /// The process group, unless it is outside this PID namespace.
    pub group: Option<Pid>,
    /// Whether the process group is in the foreground of a terminal.
    pub is_in_foreground: bool,
    /// Whether a signal or a debugger has stopped the process.
    pub is_stopped: bool,
    /// The name of the executable, which may be truncated.
    pub name: String,
}

impl ProcessInfo {
    /// Describes this process. If `/proc` belongs to another PID namespace, so do the IDs.
    #[must_use]
    pub fn own() -> Option<Self> {
        if is_portable() { Self::of(getpid()) } else { read_stat("self") }
    }

    /// Describes the process `pid`, if it exists.
    #[must_use]
    pub fn of(pid: Pid) -> Option<Self> {
        let id = pid.as_raw_nonzero().to_string();
        if is_portable() { ask_ps(&["-p", &id]).ok()?.pop() } else { read_stat(&id) }
    }

    pub(super) fn all() -> io::Result<Vec<Self>> {
        if is_portable() {
            return ask_ps(&["-A"]);
        }
        if !fs::read_link("/proc/self").is_ok_and(|id| id == Path::new(&std::process::id().to_string())) {
            return Err(io::Error::other("/proc is not mounted for this PID namespace"));
        }
        let names = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        Ok(names.filter(|name| parse_pid(name).is_some()).filter_map(|name| read_stat(&name)).collect())
    }

    fn parse([pid, parent, group, foreground_group, state, name]: [&str; 6]) -> Option<Self> {
        Some(Self {
            pid: parse_pid(pid)?,
            parent: parse_pid(parent),
            group: parse_pid(group),
            is_in_foreground: group == foreground_group,
            is_stopped: state.starts_with(['T', 't']),
            name: name.to_owned(),
        })
    }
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

/// Reads `/proc/PROCESS/stat`.
fn read_stat(process: &str) -> Option<ProcessInfo> {
    parse_stat(&String::from_utf8_lossy(&fs::read(format!("/proc/{process}/stat")).ok()?))
}

fn parse_stat(stat: &str) -> Option<ProcessInfo> {
    // The program's name is in parentheses, and may contain any bytes.
    let (pid, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let [state, parent, group, _session, _terminal, foreground_group] = *fields.first_chunk()?;
    ProcessInfo::parse([pid, parent, group, foreground_group, state, name])
}

/// Lists the processes that the flags in `selection` select, except for `ps` itself.
fn ask_ps(selection: &[&str]) -> io::Result<Vec<ProcessInfo>> {
    let columns = ["pid=", "ppid=", "pgid=", "tpgid=", "state=", "ucomm="].map(|column| ["-o", column]);
    let (ps, output) = run_tool(PS, &[selection, &["-ww"], columns.as_flattened()].concat())?;
    Ok(output.lines().filter_map(parse_ps).filter(|process| process.pid != ps).collect())
}

fn parse_ps(line: &str) -> Option<ProcessInfo> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (&[pid, parent, group, foreground_group, state], name) = fields.split_first_chunk()?;
    ProcessInfo::parse([pid, parent, group, foreground_group, state, &name.join(" ")])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sources_describe_a_process_with_an_odd_name() {
        let expected = Some(ProcessInfo {
            pid: Pid::from_raw(12).unwrap(),
            parent: None,
            group: Pid::from_raw(7),
            is_in_foreground: true,
            is_stopped: true,
            name: "a) S (b".to_owned(),
        });
        assert_eq!(parse_stat("12 (a) S (b) T 0 7 3 34816 7 4194304\n"), expected);
        assert_eq!(parse_ps("   12     0     7     7 T+   a) S (b   "), expected);
        assert!(!parse_stat("12 (a) S 1 0 0 0 -1 0").unwrap().is_in_foreground);
        assert_eq!(parse_ps("0 0 0 0 Rs kernel_task"), None);
    }
}
