//! Finds the TCP connections of processes.

use std::collections::HashMap;
use std::path::PathBuf;
use std::{fs, io};

use rustix::process::Pid;

use super::{LSOF, is_portable, parse_pid, run_tool};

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
    // Java connects to IPv4 addresses with IPv6 sockets.
    let table = fs::read_to_string("/proc/net/tcp")? + &fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    let parse = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let port = |index: usize| u16::from_str_radix(fields.get(index)?.rsplit_once(':')?.1, 16).ok();
        Some((format!("socket:[{}]", fields.get(9)?).into(), (port(1)?, port(2)?)))
    };
    let ports_by_link: HashMap<PathBuf, (u16, u16)> = table.lines().filter_map(parse).collect();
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
    // The first flags turn off warnings and the lookup of names.
    let (_, output) = run_tool(LSOF, &["-w", "-n", "-P", "-a", "-iTCP", "-Fn", "-p", &ids.join(",")])?;
    Ok(parse_lsof(&output))
}

/// Parses lines whose first letter names a field. A line `pPID` precedes the lines `nLOCAL->REMOTE` of that process.
fn parse_lsof(output: &str) -> Vec<Connection> {
    let port = |address: &str| address.rsplit_once(':')?.1.parse().ok();
    let mut owner = None;
    let parse = |line: &str| {
        if let Some(id) = line.strip_prefix('p') {
            owner = parse_pid(id);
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
    fn lsof_gives_the_connections_of_both_families_without_listeners() {
        let found = parse_lsof("p7\nf3\nn*:80\nf4\nn127.0.0.1:1->127.0.0.1:2\np8\nf3\nn[::1]:3->[::1]:4\n");
        let connection = |id, ports| Connection { owner: Pid::from_raw(id).unwrap(), ports };
        assert_eq!(found, [connection(7, (1, 2)), connection(8, (3, 4))]);
    }
}
