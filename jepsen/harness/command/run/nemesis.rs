//! Faults: each is inflicted for a while, ends, and the time until every member serves again is measured.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::ValueEnum;
use futures_util::StreamExt as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::rng::Rng;
use quorate_jepsen::history::Op;
use quorate_jepsen::wire;
use quorate_launcher::Signal;
use tokio::time::sleep;

use crate::run::client::Client;
use crate::run::cluster::Cluster;
use crate::run::network::{Link, Links};
use crate::run::rot;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    /// Kill a member with SIGKILL and start it again
    Kill,
    /// Kill all members at once
    KillAll,
    /// Stop a member's process for a while, and let it continue
    Pause,
    /// Cut a minority off from the others
    Partition,
    /// One member is heard by the others, but hears none, or the other way round
    OneWay,
    /// Cut the leader off, again and again, for less than an election takes
    Flapping,
    /// Everything that a member sends arrives late. Needs --network proxies
    Slow,
    /// Restart the members one after the other, as an upgrade does
    RollingRestart,
    /// Hand the leadership over, again and again
    Transfer,
    /// Compact all history, whoever still reads it
    Compact,
    /// Defragment all members
    Defragment,
    /// Read a snapshot of a member
    Snapshot,
    /// Replace a member by a new one with an empty disk
    Replace,
    /// Add a member, and remove one a while later
    Resize,
    /// Renew the certificates of all members, and restart one, which must connect with them
    Certificates,
    /// Flip a bit in a member's files. It may recover or refuse to serve, but not answer wrongly; then it is replaced
    Rot,
    /// A member's wall clock jumps, or runs too fast or too slowly. Needs libfaketime and a server that is linked
    /// dynamically
    Clock,
    /// A member loses power, and with it what it had not synced. This and the following need root and FUSE
    PowerCut,
    /// All members lose power at once
    PowerCutAll,
    /// A member's disk is full for a while
    DiskFull,
    /// A member's disk fails to sync
    SyncFails,
    /// Kill a gRPC proxy with SIGKILL and start it again. Needs --via grpc-proxy
    KillProxy,
}

/// A fault that has ended.
#[derive(Clone, Debug)]
pub(crate) struct Episode {
    pub(crate) fault: Fault,
    /// Which members, and what happened to them.
    pub(crate) text: String,
    /// Since the run began.
    pub(crate) from: Duration,
    pub(crate) to: Duration,
    /// From the fault's end until every member served.
    pub(crate) recovery: Duration,
}

/// Longer than that, and the run ends: the service does not come back.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

impl Fault {
    /// Whether it needs disks that can fail.
    pub(crate) fn needs_disk(self) -> bool {
        matches!(self, Self::PowerCut | Self::PowerCutAll | Self::DiskFull | Self::SyncFails)
    }

    /// How many members it takes.
    fn members_min(self) -> usize {
        match self {
            Self::Partition | Self::OneWay | Self::Flapping | Self::Slow | Self::Transfer | Self::Replace => 3,
            Self::Resize | Self::Certificates | Self::Rot => 3,
            _ => 1,
        }
    }

    /// Whether a cluster of this size can have it.
    pub(crate) fn is_possible(self, members: usize) -> bool {
        members >= self.members_min()
    }

    /// Inflicts the fault and ends it. Returns what happened and how long it took to recover. `operator` draws the
    /// details, and makes the calls that belong into the history.
    pub(crate) async fn inflict(
        self,
        cluster: &mut Cluster,
        operator: &mut Client,
        began: Instant,
    ) -> anyhow::Result<Episode> {
        let from = began.elapsed();
        let text = self.happen(cluster, operator).await?;
        let (to, ended) = (began.elapsed(), Instant::now());
        for number in cluster.numbers() {
            cluster.wait_until_serving(number, RECOVERY_MAX).await?;
        }
        cluster.wait_for_proxies(RECOVERY_MAX).await?;
        Ok(Episode { fault: self, text, from, to, recovery: ended.elapsed() })
    }

    async fn happen(self, cluster: &mut Cluster, operator: &mut Client) -> anyhow::Result<String> {
        let (members, rng) = (cluster.numbers(), &mut operator.rng);
        let victim = victim(cluster, rng).await;
        let a_while = Duration::from_millis(500 + rng.below(4_500));
        match self {
            Self::Kill => {
                cluster.kill(victim);
                sleep(a_while).await;
                cluster.spawn(victim)?;
                Ok(format!("m{victim} killed"))
            }
            Self::KillAll => {
                members.iter().for_each(|&number| cluster.kill(number));
                members.iter().try_for_each(|&number| cluster.spawn(number))?;
                Ok("all members killed".to_owned())
            }
            Self::Pause => {
                cluster.signal(victim, Signal::STOP);
                sleep(a_while).await;
                cluster.signal(victim, Signal::CONT);
                Ok(format!("m{victim} stopped"))
            }
            Self::Partition => {
                let size = 1 + usize::try_from(rng.below(members.len() as u64 / 2))?;
                let mut minority = BTreeSet::from([victim]);
                while minority.len() < size {
                    minority.insert(members[usize::try_from(rng.below(members.len() as u64))?]);
                }
                let is_cut = |from, to| minority.contains(&from) != minority.contains(&to);
                cut(cluster, is_cut)?;
                sleep(a_while).await;
                cluster.network.set(Links::new())?;
                Ok(format!("{} cut off", names(&minority)))
            }
            Self::OneWay => {
                let hears = rng.below(2) == 0;
                cut(cluster, |from, to| if hears { from == victim } else { to == victim })?;
                sleep(a_while).await;
                cluster.network.set(Links::new())?;
                Ok(format!("m{victim} {}", if hears { "is not heard" } else { "hears nobody" }))
            }
            Self::Flapping => {
                for _ in 0..10 {
                    cut(cluster, |from, to| from == victim || to == victim)?;
                    sleep(Duration::from_millis(100 + rng.below(900))).await;
                    cluster.network.set(Links::new())?;
                    sleep(Duration::from_millis(100 + rng.below(400))).await;
                }
                Ok(format!("m{victim} cut off ten times"))
            }
            Self::Slow => {
                let delay = Duration::from_millis(20 + rng.below(180));
                let late = Link { is_cut: false, delay };
                cluster.network.set(members.iter().map(|&to| ((victim, to), late)).collect())?;
                sleep(a_while).await;
                cluster.network.set(Links::new())?;
                Ok(format!("m{victim} heard {} ms late", delay.as_millis()))
            }
            Self::RollingRestart => {
                for &number in &members {
                    cluster.terminate(number).await?;
                    cluster.spawn(number)?;
                    cluster.wait_until_serving(number, RECOVERY_MAX).await?;
                }
                Ok("all members restarted in turn".to_owned())
            }
            Self::Transfer => {
                for _ in 0..5 {
                    transfer(cluster, rng).await;
                    sleep(Duration::from_millis(rng.below(500))).await;
                }
                Ok("leadership handed over five times".to_owned())
            }
            Self::Compact => {
                let compact = async {
                    loop {
                        let Ok(revision) = operator.put("compacted", String::new(), None).await else { continue };
                        if operator.execute(Op::Compact(revision)).await.is_ok() {
                            return format!("compacted at revision {revision}");
                        }
                    }
                };
                tokio::time::timeout(RECOVERY_MAX, compact).await.context("compacting")
            }
            Self::Defragment => {
                for &number in &members {
                    let path = "/etcdserverpb.Maintenance/Defragment";
                    cluster.connection(number).ask::<()>(path, pb::DefragmentRequest {}, RECOVERY_MAX).await?;
                }
                Ok("all members defragmented".to_owned())
            }
            Self::Snapshot => {
                let bytes = snapshot(cluster, victim).await?;
                Ok(format!("snapshot of m{victim}, {bytes} bytes"))
            }
            Self::Clock => {
                let change = match rng.below(4) {
                    0 => format!("+{}", 1 + rng.below(100_000)),
                    1 => format!("-{}", 1 + rng.below(100_000)),
                    2 => "+0 x3".to_owned(),
                    _ => "+0 x0.3".to_owned(),
                };
                cluster.set_clock(victim, &change)?;
                sleep(a_while).await;
                cluster.set_clock(victim, "+0")?;
                Ok(format!("m{victim} with a wall clock of {change}"))
            }
            Self::PowerCut => {
                cluster.kill(victim);
                cluster.disk(victim)?.cut_power(rng);
                sleep(a_while / 4).await;
                cluster.spawn(victim)?;
                Ok(format!("m{victim} without power"))
            }
            Self::PowerCutAll => {
                members.iter().for_each(|&number| cluster.kill(number));
                members.iter().try_for_each(|&number| cluster.disk(number).map(|disk| disk.cut_power(rng)))?;
                members.iter().try_for_each(|&number| cluster.spawn(number))?;
                Ok("all members without power".to_owned())
            }
            Self::DiskFull => {
                cluster.disk(victim)?.set_full(true);
                sleep(a_while).await;
                cluster.disk(victim)?.set_full(false);
                // It may be about to end, at its next write if a flush has failed.
                let _ = cluster.probe(victim).await;
                sleep(Duration::from_millis(500)).await;
                cluster.restart_if_ended(victim)?;
                Ok(format!("m{victim} with a full disk"))
            }
            Self::SyncFails => {
                cluster.disk(victim)?.fail_sync();
                sleep(a_while).await;
                // What it has not written by then, it never will.
                cluster.kill(victim);
                cluster.disk(victim)?.cut_power(rng);
                cluster.spawn(victim)?;
                Ok(format!("m{victim} whose disk failed to sync"))
            }
            Self::Replace => {
                let program = cluster.program(victim);
                cluster.remove(victim, cluster.id(victim).await?).await?;
                let new = cluster.add(program).await?;
                Ok(format!("m{victim} replaced by m{new}"))
            }
            Self::Resize => {
                let new = cluster.add(cluster.program(victim)).await?;
                cluster.wait_until_serving(new, RECOVERY_MAX).await?;
                sleep(a_while).await;
                cluster.remove(victim, cluster.id(victim).await?).await?;
                Ok(format!("m{new} added, m{victim} removed"))
            }
            Self::Certificates => {
                for &number in &members {
                    cluster.renew_certificate(number, RECOVERY_MAX).await?;
                }
                cluster.terminate(victim).await?;
                cluster.spawn(victim)?;
                Ok(format!("certificates renewed, m{victim} restarted"))
            }
            Self::Rot => rot(cluster, victim, rng).await,
            Self::KillProxy => Ok(format!("{} killed", cluster.restart_proxy(rng)?)),
        }
    }
}

/// [`Fault::Rot`]. Damage may show much later, so the member does not stay: two damaged ones are more than three can bear.
async fn rot(cluster: &mut Cluster, victim: usize, rng: &mut Rng) -> anyhow::Result<String> {
    let (id, program) = (cluster.id(victim).await?, cluster.program(victim));
    cluster.terminate(victim).await?;
    let file = tokio::task::block_in_place(|| rot::flip_bit(&cluster.data_dir(victim), rng))?;
    cluster.spawn(victim)?;
    for _ in 0..5 {
        cluster.restart_if_ended(victim)?;
        sleep(Duration::from_secs(1)).await;
    }
    let outcome = if cluster.probe(victim).await.is_ok() { "served" } else { "did not serve" };
    cluster.remove(victim, id).await?;
    let new = cluster.add(program).await?;
    Ok(format!("m{victim} {outcome} with a flipped bit in {}, replaced by m{new}", file.display()))
}

/// The leader in two of three cases, else any member.
async fn victim(cluster: &Cluster, rng: &mut Rng) -> usize {
    let members = cluster.numbers();
    let any = members[usize::try_from(rng.below(members.len() as u64)).expect("few members")];
    if rng.below(3) < 2 { cluster.leader().await.unwrap_or(any) } else { any }
}

fn cut(cluster: &Cluster, is_cut: impl Fn(usize, usize) -> bool) -> anyhow::Result<()> {
    let members = cluster.numbers();
    let pairs = members.iter().flat_map(|&from| members.iter().map(move |&to| (from, to)));
    let cut = Link { is_cut: true, delay: Duration::ZERO };
    cluster.network.set(pairs.filter(|&(from, to)| from != to && is_cut(from, to)).map(|pair| (pair, cut)).collect())
}

fn names(members: &BTreeSet<usize>) -> String {
    members.iter().map(|number| format!("m{number}")).collect::<Vec<_>>().join(", ")
}

/// Hands the leadership to any other member. The leader may refuse that, or change meanwhile.
async fn transfer(cluster: &Cluster, rng: &mut Rng) {
    let Some(leader) = cluster.leader().await else { return };
    let others: Vec<usize> = cluster.numbers().into_iter().filter(|&number| number != leader).collect();
    let target = others[usize::try_from(rng.below(others.len() as u64)).expect("few members")];
    let Ok(target_id) = cluster.id(target).await else { return };
    let request = pb::MoveLeaderRequest { target_id };
    let path = "/etcdserverpb.Maintenance/MoveLeader";
    let _ = cluster.connection(leader).ask::<()>(path, request, Duration::from_secs(5)).await;
}

/// Reads a snapshot to its end; its size.
async fn snapshot(cluster: &Cluster, number: usize) -> anyhow::Result<usize> {
    cluster.id(number).await?; // This renews an expired token.
    let mut parts =
        cluster.connection(number).stream("/etcdserverpb.Maintenance/Snapshot", pb::SnapshotRequest {}).await?;
    let mut bytes = 0;
    while let Some(part) = parts.next().await {
        bytes += wire::message::<pb::SnapshotResponse>(part?).blob.len();
    }
    Ok(bytes)
}
