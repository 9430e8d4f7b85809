//! The operations on a cluster that a migration from etcd needs, in addition to those of the faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use quorate_api::etcdserverpb as pb;

use super::{CALL_TIMEOUT, Cluster, read, write};
use crate::run::client;

impl Cluster {
    /// Returns the directory that holds the members' logs and data.
    pub(crate) fn dir(&self) -> &Path {
        self.servers.dir()
    }

    /// Returns a member's `host:port` for clients.
    pub(crate) fn client_address(&self, number: usize) -> &str {
        self.servers[number].member.client_address()
    }

    /// Sets the program that a member runs from its next start, and the flags that only this program gets.
    pub(crate) fn set_program(&mut self, number: usize, program: &Path, flags: Vec<String>) {
        self.member(number).program = program.to_owned();
        self.servers[number].flags = flags;
    }

    /// Returns whether a member's process has been started and has not exited.
    pub(crate) fn is_running(&mut self, number: usize) -> bool {
        self.servers[number].process.is_running()
    }

    /// Fails unless a member answers a write and a linearizable read. Unlike [`Cluster::probe`], it waits for as long as
    /// a client does, because parallel migrations can slow each other down.
    pub(crate) async fn probe_patiently(&self, number: usize) -> anyhow::Result<()> {
        let server = self.connection(number);
        tokio::try_join!(write(&server, client::TIMEOUT), read(&server, client::TIMEOUT)).map(drop)
    }

    /// Returns whether a member answers a write or a linearizable read.
    pub(crate) async fn serves_any_call(&self, number: usize) -> bool {
        let server = self.connection(number);
        let (written, read) = tokio::join!(write(&server, CALL_TIMEOUT), read(&server, CALL_TIMEOUT));
        written.is_ok() || read.is_ok()
    }

    /// Adds a learner with an empty disk, and starts it. Returns its number.
    pub(crate) async fn add_learner(
        &mut self,
        program: &Path,
        flags: Vec<String>,
        has_clients: bool,
    ) -> anyhow::Result<usize> {
        let number = self.prepare(program.to_owned()).await?;
        self.servers[number].flags = flags;
        if !has_clients {
            self.remove_route(number);
        }
        self.join(number, true).await?;
        Ok(number)
    }

    /// Removes the member with this number and ID, adds it again with the same URLs, and starts `program` empty.
    pub(crate) async fn rejoin(&mut self, number: usize, id: u64, program: &Path) -> anyhow::Result<()> {
        let others = self.others(number);
        self.change(&others, &pb::MemberRemoveRequest { id }).await?;
        self.wipe(number)?;
        // A member that has not applied the removal would refuse the URL, as if the addition had succeeded already.
        for other in others {
            self.wait_until_serving(other, super::START_MAX).await?;
        }
        self.set_program(number, program, Vec::new());
        self.join(number, false).await
    }

    /// Stops all members, restores `backup` for each of them with `etcdutl`, and starts `program` on the results.
    pub(crate) async fn restore(&mut self, backup: &Path, etcdutl: &Path, program: &Path) -> anyhow::Result<()> {
        self.numbers().into_iter().try_for_each(|number| self.wipe(number))?;
        for number in self.numbers() {
            let config = &self.servers[number].member;
            let mut command = Command::new(etcdutl);
            command.args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(&config.data_dir);
            command.args(["--name", &config.name, "--initial-cluster", &self.servers.initial_cluster()]);
            command.args(["--initial-advertise-peer-urls", &config.advertised_peer_url]);
            let mut process = quorate_launcher::Process::new("etcdutl", self.servers.dir().join("etcdutl.log"));
            process.start(&mut command)?;
            let status = tokio::task::block_in_place(|| process.wait())?;
            ensure!(status.success(), "etcdutl failed: {}", process.log_tail());
            self.set_program(number, program, Vec::new());
        }
        // A token names a log index, and etcd would wait until its new log has reached that index.
        self.root.iter().for_each(|session| session.set_token(None));
        self.numbers().into_iter().try_for_each(|number| self.spawn(number))
    }

    /// Returns the lines that contain one of `texts` in the logs of all members, including removed ones.
    pub(crate) fn search_logs(&self, texts: &[&str]) -> Vec<(PathBuf, String)> {
        let mut found = Vec::new();
        for path in (0..self.servers.next_number()).map(|number| self.servers.log_path(number)) {
            let log = fs::read(&path).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines = log.lines().filter(|line| texts.iter().any(|text| line.contains(text)));
            found.extend(lines.map(|line| (path.clone(), line.to_owned())));
        }
        found
    }
}
