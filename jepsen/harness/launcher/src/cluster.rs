//! A cluster on loopback ports whose membership does not change.

use std::path::Path;

use rustix::process::Signal;

use crate::{ClusterState, Error, Member, Process, Result, arguments, free_port, initial_cluster};

/// The members `m0`, `m1` and so on. Dropping the cluster kills their processes and keeps their data.
#[derive(Debug)]
pub struct Cluster {
    /// The configuration of each member.
    pub members: Vec<Member>,
    /// The process of each member.
    pub processes: Vec<Process>,
    token: String,
}

impl Cluster {
    /// Prepares `size` members on free ports, with their data and logs in `dir`. The caller starts them.
    pub fn new(dir: &Path, size: usize) -> Result<Self> {
        let ports = (0..size).map(|_| Ok((free_port()?, free_port()?))).collect::<Result<Vec<_>>>()?;
        Self::with_ports(dir, ports)
    }

    /// Prepares one member for each pair of a client port and a peer port, with its data and log in `dir`.
    pub fn with_ports(dir: &Path, ports: impl IntoIterator<Item = (u16, u16)>) -> Result<Self> {
        std::fs::create_dir_all(dir).map_err(|error| Error::Create { path: dir.to_owned(), error })?;
        let url = |port| format!("http://127.0.0.1:{port}");
        let member = |(number, (client, peer))| {
            let name = format!("m{number}");
            let process = Process::new(&name, dir.join(format!("{name}.log")));
            (Member::new(&name, dir.join(&name), url(client), url(peer)), process)
        };
        let (members, processes) = ports.into_iter().enumerate().map(member).unzip();
        Ok(Self { members, processes, token: dir.display().to_string() })
    }

    /// Returns the arguments that make a server the member with this number.
    pub fn arguments(&self, member: usize) -> Vec<String> {
        let mut flags = self.members[member].flags(&initial_cluster(&self.members), ClusterState::New);
        flags.push(("--initial-cluster-token", self.token.clone()));
        arguments(flags)
    }

    /// Returns each member's `host:port` for clients.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_address().to_owned()).collect()
    }

    /// Returns the process IDs of the members that have been started.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().filter_map(Process::pid)
    }

    /// Returns whether all members are running.
    pub fn is_running(&mut self) -> bool {
        self.processes.iter_mut().all(Process::is_running)
    }

    /// Sends `signal` to all members, and then waits until they have exited. A member that hangs is killed.
    pub fn stop(&mut self, signal: Signal) -> Result<()> {
        for process in &mut self.processes {
            if process.is_running() {
                process.signal(signal)?;
            }
        }
        self.processes.iter_mut().for_each(Process::wait_or_kill);
        Ok(())
    }
}
