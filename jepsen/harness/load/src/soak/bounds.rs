//! Checks continuously that each member runs, and stays within its bounds on disk space and memory.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_api::etcdserverpb::StatusRequest;
use quorate_cli::client::Client;
use quorate_cli::failure::Failure;
use tokio::time::{Instant, sleep};

use super::MIB;
use super::limits::Disk;
use super::store::CALL_TIMEOUT;
use crate::cluster::Cluster;

/// A data directory may exceed three times the logical size by this much: 1 GiB for the applied state, and the rest for
/// the log.
const DISK_ALLOWANCE_BYTES: u64 = (1024 + 320) * MIB;
/// How long a member may take to free disk space after its logical size has shrunk.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

fn disk_bound(logical_bytes: u64) -> u64 {
    3 * logical_bytes + DISK_ALLOWANCE_BYTES
}

/// A member's logical sizes during the last [`RECLAIM_TIMEOUT`].
#[derive(Default)]
struct RecentSizes(VecDeque<(Instant, u64)>);

impl RecentSizes {
    /// Adds a sample, and returns the largest recent size.
    fn add(&mut self, now: Instant, bytes: u64) -> u64 {
        self.0.retain(|&(at, earlier)| earlier > bytes && now - at < RECLAIM_TIMEOUT);
        self.0.push_back((now, bytes));
        self.0[0].1
    }
}

struct Member<'a> {
    pid: u32,
    client: Client,
    disk: &'a Disk,
    sizes: RecentSizes,
}

/// The monitor of all members.
pub(super) struct Bounds<'a> {
    members: Vec<Member<'a>>,
    /// The limit on resident memory, unless the kernel enforces it.
    memory_bytes: Option<u64>,
    disk_peak_bytes: u64,
    memory_peak_bytes: u64,
}

impl<'a> Bounds<'a> {
    pub(super) fn new(cluster: &Cluster, disks: &'a [Disk], memory_bytes: Option<u64>) -> Result<Self, Failure> {
        let mut members = Vec::new();
        for (index, (pid, disk)) in cluster.pids().zip(disks).enumerate() {
            let client = cluster.client(&[index], CALL_TIMEOUT)?;
            members.push(Member { pid, client, disk, sizes: RecentSizes::default() });
        }
        Ok(Self { members, memory_bytes, disk_peak_bytes: 0, memory_peak_bytes: 0 })
    }

    /// Lets each member start with its whole disk in use, for [`RECLAIM_TIMEOUT`]. A backup or a snapshot transfer that has just
    /// ended may keep tables beyond the bound, as long as they fit on the disk.
    pub(super) fn after_readers(mut self, disk_bytes: u64) -> Self {
        for member in &mut self.members {
            member.sizes.add(Instant::now(), disk_bytes);
        }
        self
    }

    /// Returns the first violation.
    pub(super) async fn monitor(&mut self) -> Failure {
        loop {
            if let Err(failure) = self.sample().await {
                return failure;
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Waits up to [`RECLAIM_TIMEOUT`] until the directories fit their current logical sizes, and prints the peaks.
    pub(super) async fn finish(mut self) -> Result<(), Failure> {
        while !self.sample().await? {
            sleep(SAMPLE_INTERVAL).await;
        }
        println!("Peaks: disk {} MiB, memory {} MiB.", self.disk_peak_bytes / MIB, self.memory_peak_bytes / MIB);
        Ok(())
    }

    /// Checks the bounds. Returns whether every directory also fits its current logical size.
    async fn sample(&mut self) -> Result<bool, Failure> {
        let mut is_reclaimed = true;
        for (index, member) in self.members.iter_mut().enumerate() {
            let failure = |text: String| Failure::error(format!("m{index} {text}"));
            let peak = quorate_launcher::memory(member.pid).ok_or_else(|| failure("has exited".into()))?.peak_bytes;
            if let Some(limit) = self.memory_bytes.filter(|&limit| peak > limit) {
                return Err(failure(format!("used {} MiB of memory; the limit is {} MiB", peak / MIB, limit / MIB)));
            }
            let used = member.disk.used_bytes().map_err(|error| failure(format!("has lost its disk: {error}")))?;
            let logical = member.client.status(StatusRequest {}).await?.db_size_in_use.unsigned_abs();
            let recent = member.sizes.add(Instant::now(), logical);
            if used > disk_bound(recent) {
                let [used, data, bound] = [used, recent, disk_bound(recent)].map(|bytes| bytes / MIB);
                return Err(failure(format!(
                    "uses {used} MiB of disk for {data} MiB of data; the bound is {bound} MiB"
                )));
            }
            is_reclaimed &= used <= disk_bound(logical);
            self.disk_peak_bytes = self.disk_peak_bytes.max(used);
            self.memory_peak_bytes = self.memory_peak_bytes.max(peak);
        }
        Ok(is_reclaimed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_size_counts_only_until_the_reclaim_timeout() {
        let (mut sizes, began) = (RecentSizes::default(), Instant::now());
        let samples = [(0, 5), (1, 9), (2, 7), (3, 1), (4, 1)];
        assert_eq!(samples.map(|(half, bytes)| sizes.add(began + RECLAIM_TIMEOUT / 2 * half, bytes)), [5, 9, 9, 7, 1]);
    }
}
