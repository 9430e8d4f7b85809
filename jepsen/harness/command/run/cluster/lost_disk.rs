//! The operations on a cluster that the loss of a member's disk needs.

use std::fs::File;
use std::time::Duration;

use quorate_launcher::Process;

use super::Cluster;

impl Cluster {
    /// Kills a member and deletes its data.
    pub(crate) fn wipe(&mut self, number: usize) -> anyhow::Result<()> {
        self.kill(number);
        self.servers[number].wipe()?;
        // A later power cut must not bring the data back.
        Ok(File::open(self.disk_root(number))?.sync_all()?)
    }

    /// Returns whether the cluster has exactly the members that it was created with.
    pub(crate) fn has_first_members(&self) -> bool {
        // Every fault that adds a member also removes one.
        self.members.len() == self.servers.next_number()
    }

    /// Lists all present members in a member's `--initial-cluster`, and sets `--initial-cluster-state=existing`.
    pub(crate) fn set_joining(&mut self, number: usize) {
        self.servers.set_joining(number);
    }

    /// Waits until a member that serves has also regained its vote, which Quorate reports in its log.
    pub(crate) fn wait_until_voting(&mut self, number: usize, limit: Duration) -> anyhow::Result<()> {
        let votes = |process: &Process| match process.log().lines().rfind(|it| it.contains("recovery state changed")) {
            Some(line) if !line.contains("Normal") => Err(format!("it does not vote yet: {line}")),
            _ => Ok(()),
        };
        Ok(tokio::task::block_in_place(|| self.servers[number].process.block_until_ready(limit, votes))?)
    }
}
