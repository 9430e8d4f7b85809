//! The troubles that one member has for a while.

use std::time::Duration;

use clap::ValueEnum;
use quorate_cli::failure::Failure;
use quorate_core::rng::Rng;
use quorate_launcher::Signal;
use tokio::time::{Instant, sleep};

use super::limits::{Disk, MemoryGroup};
use super::network::{Link, Network};
use super::store::CALL_TIMEOUT;
use super::{MIB, broken, leaks};
use crate::cluster::Cluster;

/// One kind of trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Ailment {
    /// Another program takes most or all of the free disk space
    Disk,
    /// The memory limit falls to just above the memory in use. Needs a cgroup
    Memory,
    /// The member runs for 5 to 20 ms of every 100 ms
    Cpu,
    /// The member cannot dial its peers, or they cannot dial it. Another member then restarts
    OneWay,
    /// The member returns with a new address, which one peer does not learn. Another member then restarts
    StaleDns,
    /// The member is stopped or killed several times, also while it starts and catches up
    Restarts,
    /// The member returns with an empty disk, which may be too full for a snapshot at first
    LostDisk,
    /// A client leaks connections, streams and watchers on the member until its memory is used up, and some leases. Needs a cgroup
    Leaks,
}

impl Ailment {
    pub(super) fn needs_cgroup(self) -> bool {
        matches!(self, Self::Memory | Self::Leaks)
    }

    /// Whether the sick member must still count towards a quorum, which the restart of [`Episode::spare`] tests.
    pub(super) fn keeps_voting(self) -> bool {
        matches!(self, Self::OneWay | Self::StaleDns)
    }
}

/// One member's ailment, from its start to its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Episode {
    pub(super) ailment: Ailment,
    pub(super) duration: Duration,
    pub(super) sick: usize,
    /// A member that runs throughout, and receives the workload.
    pub(super) healthy: usize,
    /// A third member.
    pub(super) spare: usize,
}

/// The members and their environment.
pub(super) struct Site<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) disks: &'a [Disk],
    /// Empty if the memory limit is not enforced.
    pub(super) groups: &'a [MemoryGroup],
    pub(super) network: Network,
}

impl Site<'_> {
    /// Starts the ailment and ends it. All members have a process afterwards.
    pub(super) async fn afflict(&mut self, episode: Episode, rng: &mut Rng) -> Result<(), Failure> {
        let Episode { ailment, duration, sick, healthy, .. } = episode;
        match ailment {
            Ailment::Disk => {
                let left_mib = [0, 8, 60, 200][rng.below(4) as usize];
                println!("         {left_mib} MiB stay free");
                let _file = self.disks[sick].occupy(left_mib * MIB).map_err(broken)?;
                sleep(duration / 2).await;
                if rng.chance(1, 2) {
                    self.take_down(sick, rng).await?;
                    self.cluster.restart(sick)?;
                }
                sleep(duration / 2).await;
            }
            Ailment::Memory => {
                self.groups[sick].squeeze((4 + rng.below(24)) * MIB).map_err(broken)?;
                sleep(duration).await;
                if self.groups[sick].release().map_err(broken)? {
                    println!("         the kernel has killed m{sick}");
                    self.cluster.kill(sick);
                    self.cluster.restart(sick)?;
                }
            }
            Ailment::Leaks => leaks::run(self.cluster, sick, duration).await?,
            Ailment::Cpu => {
                let (running_ms, began) = (5 + rng.below(16), Instant::now());
                while began.elapsed() < duration {
                    for (signal, ms) in [(Signal::STOP, 100 - running_ms), (Signal::CONT, running_ms)] {
                        self.cluster.signal(sick, signal)?;
                        sleep(Duration::from_millis(ms)).await;
                    }
                }
            }
            Ailment::OneWay => {
                let can_dial = rng.chance(1, 2);
                let link = |peer| if can_dial { (peer, sick) } else { (sick, peer) };
                let links: Vec<Link> = (0..self.disks.len()).filter(|&peer| peer != sick).map(link).collect();
                self.network.block(&links).map_err(broken)?;
                self.restart_spare(episode, rng).await?;
            }
            Ailment::StaleDns => {
                self.take_down(sick, rng).await?;
                self.network.relocate(sick, healthy).map_err(broken)?;
                self.cluster.restart(sick)?;
                self.restart_spare(episode, rng).await?;
            }
            Ailment::Restarts => {
                let times = 1 + rng.below(5) as u32;
                for _ in 0..times {
                    self.take_down(sick, rng).await?;
                    sleep(duration / times).await;
                    self.cluster.restart(sick)?;
                    let longest_ms = 32 << rng.below(7);
                    sleep(Duration::from_millis(rng.below(longest_ms))).await;
                }
            }
            Ailment::LostDisk => {
                self.take_down(sick, rng).await?;
                self.disks[sick].erase().map_err(broken)?;
                let _file = rng.chance(1, 2).then(|| self.disks[sick].occupy(200 * MIB)).transpose().map_err(broken)?;
                self.cluster.restart(sick)?;
                sleep(duration).await;
            }
        }
        Ok(())
    }

    /// Restarts the spare member once the sick one serves, as a rolling upgrade does, and then repairs the network.
    async fn restart_spare(&mut self, episode: Episode, rng: &mut Rng) -> Result<(), Failure> {
        self.cluster.wait_until_serving(episode.sick, CALL_TIMEOUT).await?;
        self.take_down(episode.spare, rng).await?;
        sleep(episode.duration).await;
        // A short episode must not end before the remaining members have formed a quorum.
        self.cluster.wait_until_serving(episode.healthy, CALL_TIMEOUT).await?;
        self.cluster.restart(episode.spare)?;
        self.network.heal().map_err(broken)
    }

    async fn take_down(&mut self, member: usize, rng: &mut Rng) -> Result<(), Failure> {
        self.cluster.check_running()?;
        if rng.chance(1, 2) {
            println!("         stopping m{member}");
            return self.cluster.stop(member, CALL_TIMEOUT).await;
        }
        println!("         killing m{member}");
        self.cluster.kill(member);
        Ok(())
    }
}
