//! Finds the TCP connections of processes.

use std::collections::HashMap;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, io, thread};

use procfs_core::net::{TcpNetEntries, TcpNetEntry};
use procfs_core::{ExplicitSystemInfo, FromReadSI as _};
use rustix::process::{Pid, Signal, kill_process};

use super::is_portable;

// On macOS, the user's PATH may lack this program, or have a version with other flags.
const LSOF: &str = if cfg!(target_os = "macos") { "/usr/sbin/lsof" } else { "lsof" };
/// How long `lsof` may run. An unreachable network file system can block it.
const LSOF_TIMEOUT: Duration = Duration::from_secs(20);

/// One end of a TCP connection.
#[derive(Debug, PartialEq, Eq)]
pub struct Connection {
    /// A process that has the socket open.
    pub owner: Pid,
    /// The local port and the remote port.
    pub ports: (u16, u16),
}

/// Returns the connections of `processes`. It skips the processes that have exited, or that this user may not inspect.
pub fn connections(processes: &[Pid]) -> io::Result<Vec<Connection>> {
    if processes.is_empty() {
        return Ok(Vec::new());
    }
    if is_portable() { ask_lsof(processes) } else { read_proc(processes) }
}

fn read_proc(processes: &[Pid]) -> io::Result<Vec<Connection>> {
    // The parser uses only the byte order.
    let is_little_endian = cfg!(target_endian = "little");
    let system = ExplicitSystemInfo { boot_time_secs: 0, ticks_per_second: 0, page_size: 0, is_little_endian };
    let read = |path| TcpNetEntries::from_file(path, &system).map(|table| table.0).map_err(io::Error::other);
    // Java connects to IPv4 addresses with IPv6 sockets.
    let sockets = read("/proc/net/tcp")?.into_iter().chain(read("/proc/net/tcp6").unwrap_or_default());
    let describe = |it: TcpNetEntry| {
        (format!("socket:[{}]", it.inode).into(), (it.local_address.port(), it.remote_address.port()))
    };
    let ports_by_link: HashMap<PathBuf, (u16, u16)> = sockets.map(describe).collect();
    let mut found = Vec::new();
    for &owner in processes {
        let Ok(files) = fs::read_dir(format!("/proc/{}/fd", owner.as_raw_nonzero())) else { continue };
        let links = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        found.extend(links.filter_map(|link| Some(Connection { owner, ports: *ports_by_link.get(&link)? })));
    }
    Ok(found)
}

fn ask_lsof(processes: &[Pid]) -> io::Result<Vec<Connection>> {
    let ids: Vec<String> = processes.iter().map(|pid| pid.as_raw_nonzero().to_string()).collect();
    let mut command = Command::new(LSOF);
    // The first flags turn off warnings and the lookup of names.
    command.args(["-w", "-n", "-P", "-a", "-iTCP", "-Fn", "-p", &ids.join(",")]);
    // In a separate process group, the program does not receive the terminal's Ctrl-C.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|child| output_within(child, LSOF_TIMEOUT));
    let output = output.map_err(|error| io::Error::new(error.kind(), format!("run {LSOF}: {error}")))?;
    // If nothing matches, the program exits with 1 and prints no error.
    if !output.status.success() && output.stdout.is_empty() && !output.stderr.is_empty() {
        return Err(io::Error::other(format!("{LSOF} failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(parse_lsof(&String::from_utf8_lossy(&output.stdout)))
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

/// Parses lines whose first letter names a field. A line `pPID` precedes the lines `nLOCAL->REMOTE` of that process.
fn parse_lsof(output: &str) -> Vec<Connection> {
    let port = |address: &str| address.rsplit_once(':')?.1.parse().ok();
    let mut owner = None;
    let parse = |line: &str| {
        if let Some(id) = line.strip_prefix('p') {
            owner = id.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
        }
        let (local, remote) = line.strip_prefix('n')?.split_once("->")?;
        Some(Connection { owner: owner?, ports: (port(local)?, port(remote)?) })
    };
    output.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_that_hangs_times_out() {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        assert_eq!(output_within(child, Duration::from_millis(10)).unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn lsof_gives_the_connections_of_both_families_without_listeners() {
        let found = parse_lsof("p7\nf3\nn*:80\nf4\nn127.0.0.1:1->127.0.0.1:2\np8\nf3\nn[::1]:3->[::1]:4\n");
        let connection = |id, ports| Connection { owner: Pid::from_raw(id).unwrap(), ports };
        assert_eq!(found, [connection(7, (1, 2)), connection(8, (3, 4))]);
    }
}
