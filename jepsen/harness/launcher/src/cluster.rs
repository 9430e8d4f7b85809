//! The servers of one cluster, with the flags that they share.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::{ClusterState, Error, Member, Process, Result, Server, arguments, free_address, initial_cluster};

/// The members `m0`, `m1` and so on, indexed by their numbers. Dropping the cluster kills their processes and keeps their data.
#[derive(Debug)]
pub struct Cluster {
    /// More arguments for every member. They override the usual ones.
    pub flags: Vec<String>,
    dir: PathBuf,
    servers: BTreeMap<usize, Server>,
    /// The next member's number. Numbers are never reused.
    next: usize,
}

impl Cluster {
    /// Prepares `size` members on free loopback ports, with their data and logs in `dir`. The caller starts them.
    pub fn new(dir: &Path, size: usize) -> Result<Self> {
        std::fs::create_dir_all(dir).map_err(|error| Error::Create { path: dir.to_owned(), error })?;
        let mut cluster = Self { flags: Vec::new(), dir: dir.to_owned(), servers: BTreeMap::new(), next: 0 };
        for _ in 0..size {
            cluster.add(&free_address()?, &free_address()?);
        }
        Ok(cluster)
    }

    /// Prepares a member that listens for clients and peers on these values of `host:port`, and returns its number.
    pub fn add(&mut self, client_address: &str, peer_address: &str) -> usize {
        let (number, name) = (self.next, format!("m{}", self.next));
        let [client_url, peer_url] = [client_address, peer_address].map(|address| format!("http://{address}"));
        let member = Member::new(&name, self.dir.join(&name), client_url, peer_url);
        self.servers.insert(number, Server::new(member, Process::new(&name, self.log_path(number))));
        self.next += 1;
        number
    }

    /// Kills a member and forgets it. Its files are kept.
    pub fn remove(&mut self, number: usize) {
        self.servers.remove(&number);
    }

    /// Returns the directory that holds the members' logs and data.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the log file of a present or removed member.
    pub fn log_path(&self, number: usize) -> PathBuf {
        self.dir.join(format!("m{number}.log"))
    }

    /// Returns the numbers of the present members.
    pub fn numbers(&self) -> Vec<usize> {
        self.servers.keys().copied().collect()
    }

    /// Returns the number that the next added member gets.
    pub fn next_number(&self) -> usize {
        self.next
    }

    /// Returns the present members in the order of their numbers.
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        self.servers.values()
    }

    /// Returns the present members in the order of their numbers, for changes.
    pub fn servers_mut(&mut self) -> impl Iterator<Item = &mut Server> {
        self.servers.values_mut()
    }

    /// Gives up the cluster, and returns the members' processes in the order of their numbers.
    pub fn into_processes(self) -> Vec<Process> {
        self.servers.into_values().map(|server| server.process).collect()
    }

    /// Returns the value of `--initial-cluster` that lists the present members.
    pub fn initial_cluster(&self) -> String {
        initial_cluster(self.servers().map(|server| &server.member))
    }

    /// Makes a member join the running cluster of the present members when it starts on an empty data directory.
    pub fn set_joining(&mut self, number: usize) {
        self[number].bootstrap = Some((self.initial_cluster(), ClusterState::Existing));
    }

    /// Returns the arguments that make a server the member with this number.
    pub fn arguments(&self, number: usize) -> Vec<String> {
        let (server, (listed, state)) = (&self[number], self.bootstrap(number));
        let mut own = server.member.flags(&listed, state);
        own.push(("--initial-cluster-token", self.dir.display().to_string()));
        [arguments(own), server.tls_flags.clone(), self.flags.clone(), server.flags.clone()].concat()
    }

    /// Appends a member's [arguments](Self::arguments) to `command`, starts it without waiting, and returns the process ID.
    ///
    /// Later starts keep the `--initial-cluster` of the first one, as a member's configuration file would.
    pub fn start(&mut self, number: usize, command: &mut Command) -> Result<u32> {
        self[number].bootstrap = Some(self.bootstrap(number));
        command.args(self.arguments(number));
        self[number].process.start(command)
    }

    fn bootstrap(&self, number: usize) -> (String, ClusterState) {
        self[number].bootstrap.clone().unwrap_or_else(|| (self.initial_cluster(), ClusterState::New))
    }

    /// Returns each member's `host:port` for clients.
    pub fn endpoints(&self) -> Vec<String> {
        self.servers().map(|server| server.member.client_address().to_owned()).collect()
    }

    /// Returns the process IDs of the members that have been started.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.servers().filter_map(|server| server.process.pid())
    }

    /// Returns whether all members are running.
    pub fn is_running(&mut self) -> bool {
        self.servers_mut().all(|server| server.process.is_running())
    }

    /// Fails if a member has exited by itself.
    pub fn check_running(&mut self) -> Result<()> {
        self.servers_mut().try_for_each(|server| server.process.check_running())
    }

    /// Sends `signal` to all members, and then waits until they have exited. A member that hangs is killed.
    pub fn stop(&mut self, signal: Signal) -> Result<()> {
        for Server { process, .. } in self.servers_mut() {
            if process.is_running() {
                process.signal(signal)?;
            }
        }
        self.servers_mut().for_each(|server| server.process.wait_or_kill());
        Ok(())
    }
}

impl Index<usize> for Cluster {
    type Output = Server;

    fn index(&self, number: usize) -> &Server {
        self.servers.get(&number).expect("a member of this cluster")
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, number: usize) -> &mut Server {
        self.servers.get_mut(&number).expect("a member of this cluster")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the value that a server would use for a flag, which is the last one.
    fn flag(cluster: &Cluster, number: usize, name: &str) -> String {
        let arguments = cluster.arguments(number);
        arguments.iter().rev().find_map(|flag| flag.strip_prefix(name)?.strip_prefix('=')).unwrap().to_owned()
    }

    #[test]
    fn a_first_member_keeps_its_list_and_a_later_one_joins_the_present_members() {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::new(dir.path(), 0).unwrap();
        let (first, second) = (cluster.add("c:0", "p:0"), cluster.add("c:1", "p:1"));
        cluster.start(first, &mut Command::new("true")).unwrap();
        cluster.remove(second);
        let third = cluster.add("c:2", "p:2");
        cluster.set_joining(third);

        let of = |number| ["--initial-cluster", "--initial-cluster-state"].map(|name| flag(&cluster, number, name));
        assert_eq!(of(first), ["m0=http://p:0,m1=http://p:1", "new"]);
        assert_eq!(of(third), ["m0=http://p:0,m2=http://p:2", "existing"]);
    }

    #[test]
    fn the_flags_of_a_member_override_those_of_the_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::new(dir.path(), 2).unwrap();
        cluster.flags.push("--initial-cluster-token=shared".to_owned());
        cluster[1].flags.push("--initial-cluster-token=own".to_owned());
        assert_eq!([0, 1].map(|number| flag(&cluster, number, "--initial-cluster-token")), ["shared", "own"]);
    }
}
