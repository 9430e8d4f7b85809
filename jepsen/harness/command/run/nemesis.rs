//! Injects faults. Each fault lasts for a while, and then the time until every member serves again is measured.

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
use crate::run::{name_of, restore, rot};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    /// Kill a member with SIGKILL and start it again
    Kill,
    /// Kill all members at once
    KillAll,
    /// Pause a member with SIGSTOP, and resume it later
    Pause,
    /// Partition a minority from the other members
    Partition,
    /// Block either all messages to one member, or all messages from it
    OneWay,
    /// Partition the leader repeatedly, each time for less than an election timeout
    Flapping,
    /// Delay everything that one member sends. Needs --network proxies
    Slow,
    /// Restart the members one at a time, as in an upgrade
    RollingRestart,
    /// Transfer the leadership repeatedly
    Transfer,
    /// Compact all history, even if clients are still reading it
    Compact,
    /// Defragment all members
    Defragment,
    /// Download a snapshot from a member
    Snapshot,
    /// Replace a member with a new one that has an empty disk
    Replace,
    /// Add a member, and remove one a while later
    Resize,
    /// Renew the certificates of all members, and restart one member so that it must reconnect
    Certificates,
    /// Flip a bit in a member's files. The member may recover or refuse to serve, but must not return wrong data. It is then replaced
    Rot,
    /// Make a member's wall clock jump, or run too fast or too slowly. Needs libfaketime and a dynamically linked server
    Clock,
    /// Cut a member's power, so that it loses unsynced writes. Needs root and FUSE
    PowerCut,
    /// Cut the power of all members at once. Needs root and FUSE
    PowerCutAll,
    /// Fill a member's disk for a while. Needs root and FUSE
    DiskFull,
    /// Make fsync fail on a member's disk. Needs root and FUSE
    SyncFails,
    /// Kill a gRPC proxy with SIGKILL and start it again. Needs --via grpc-proxy
    KillProxy,
    /// Kill a member with SIGKILL, usually the leader, and measure how soon the others accept a write. The run fails unless 96%
    /// of these failovers take at most 3 election timeouts, and all at most 6. The run ends with kill-all. Needs three members, and is used only if named
    Kill9,
    /// Kill a member as kill9 does, with the same bound, and start it under its old name with an empty data directory. etcd does
    /// not support this. Needs three members, and is used only if named
    Wipe,
    /// Upgrade all members, roll all of them back, and upgrade some again. Needs --upgrade-from
    Upgrade,
    /// Restore an earlier state into the running cluster, and kill one member or all of them with SIGKILL meanwhile. etcd does
    /// not support this. Needs gRPC, and is used only if named
    Restore,
}

/// A fault, or a step of a migration from etcd, that has ended.
#[derive(Clone, Debug)]
pub(crate) struct Episode {
    /// The name of the fault or the step.
    pub(crate) name: String,
    pub(crate) is_fault: bool,
    /// A description of the affected members and what happened to them.
    pub(crate) text: String,
    /// When the fault began and ended, measured from the start of the run.
    pub(crate) from: Duration,
    pub(crate) to: Duration,
    /// The time from the fault's end until every member served.
    pub(crate) recovery: Duration,
    /// If the fault [measures it](Fault::measures_failover), the time from the kill until another member acknowledged a write.
    pub(crate) failover: Option<Duration>,
}

/// The run fails if the cluster takes longer than this to recover.
pub(crate) const RECOVERY_MAX: Duration = Duration::from_secs(60);

impl Fault {
    /// Returns whether the fault needs disks that can fail.
    pub(crate) fn needs_disk(self) -> bool {
        matches!(self, Self::PowerCut | Self::PowerCutAll | Self::DiskFull | Self::SyncFails)
    }

    /// Returns whether a run without `--nemesis` includes the fault. An overloaded machine can miss the bound for failovers.
    pub(crate) fn is_default(self) -> bool {
        !self.measures_failover() && self != Self::Restore
    }

    /// Returns whether the fault measures how soon the remaining members accept a write.
    pub(crate) fn measures_failover(self) -> bool {
        matches!(self, Self::Kill9 | Self::Wipe)
    }

    /// Returns whether a cluster of this size can have the fault.
    pub(crate) fn is_possible(self, members: usize) -> bool {
        let members_min = match self {
            Self::Partition | Self::OneWay | Self::Flapping | Self::Slow | Self::Transfer | Self::Replace => 3,
            Self::Resize | Self::Certificates | Self::Rot | Self::Kill9 | Self::Wipe => 3,
            _ => 1,
        };
        members >= members_min
    }

    /// Injects the fault, ends it, and waits for the cluster to recover. `operator` supplies the random choices, and makes the
    /// calls that must be recorded in the history.
    pub(crate) async fn inflict(
        self,
        cluster: &mut Cluster,
        operator: &mut Client,
        began: Instant,
    ) -> anyhow::Result<Episode> {
        let from = began.elapsed();
        let mut failover = None;
        let text = self.happen(cluster, operator, &mut failover).await?;
        let (to, ended) = (began.elapsed(), Instant::now());
        for number in cluster.numbers() {
            cluster.wait_until_serving(number, RECOVERY_MAX).await?;
            if self == Self::Wipe {
                // Otherwise the next fault could take a second voter away, and with it the quorum.
                cluster.wait_until_voting(number, RECOVERY_MAX)?;
            }
        }
        cluster.wait_for_proxies(RECOVERY_MAX).await?;
        Ok(Episode { name: name_of(&self), is_fault: true, text, from, to, recovery: ended.elapsed(), failover })
    }

    /// Injects and ends the fault, and returns its description. Sets `failover` if the fault measures one.
    async fn happen(
        self,
        cluster: &mut Cluster,
        operator: &mut Client,
        failover: &mut Option<Duration>,
    ) -> anyhow::Result<String> {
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
            Self::Kill9 | Self::Wipe => {
                cluster.kill(victim);
                let time = failover.insert(wait_for_failover(cluster, victim).await?);
                if self == Self::Wipe {
                    cluster.wipe(victim)?;
                    // The runbook has the operator update the flags. A first member must also return if nobody does.
                    if !cluster.has_first_members() || rng.chance(1, 4) {
                        cluster.set_joining(victim);
                    }
                }
                sleep(Duration::from_millis(rng.below(500))).await;
                cluster.spawn(victim)?;
                let wiped = if self == Self::Wipe { " and wiped" } else { "" };
                Ok(format!("m{victim} killed{wiped}, a leader answered after {} ms", time.as_millis()))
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
                Ok(format!(
                    "m{victim} {}",
                    if hears { "could not send messages" } else { "could not receive messages" }
                ))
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
                Ok(format!("messages from m{victim} delayed by {} ms", delay.as_millis()))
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
                Ok("leadership transferred five times".to_owned())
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
                    cluster.connection(number).ask(pb::DefragmentRequest {}, RECOVERY_MAX).await?;
                }
                Ok("all members defragmented".to_owned())
            }
            Self::Snapshot => {
                let bytes = snapshot(cluster, victim).await?.len();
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
                // If a flush or a merge has failed, the member exits at its first write after it has noticed that.
                cluster.allow_exit(victim, Duration::from_secs(20));
                let _ = cluster.probe(victim).await;
                sleep(Duration::from_millis(500)).await;
                cluster.restart_if_ended(victim)?;
                Ok(format!("m{victim} with a full disk"))
            }
            Self::SyncFails => {
                cluster.disk(victim)?.fail_sync();
                sleep(a_while).await;
                // Data that the member has not synced by now is lost.
                cluster.kill(victim);
                cluster.disk(victim)?.cut_power(rng);
                cluster.spawn(victim)?;
                Ok(format!("m{victim} with a failing fsync"))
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
            Self::Upgrade => cluster.versions().context("no --upgrade-from")?.upgrade_and_roll_back(cluster, rng).await,
            Self::Restore => restore::inflict(cluster, operator, victim, a_while).await,
            Self::Rot => rot(cluster, victim, rng).await,
            Self::KillProxy => Ok(format!("{} killed", cluster.restart_proxy(rng)?)),
        }
    }
}

/// Waits until a member other than `victim` acknowledges a write, and returns how long that took.
async fn wait_for_failover(cluster: &mut Cluster, victim: usize) -> anyhow::Result<Duration> {
    let began = Instant::now();
    for number in cluster.others(victim).into_iter().cycle() {
        let Err(error) = cluster.probe_write(number).await else { break };
        cluster.check_running()?;
        anyhow::ensure!(began.elapsed() < RECOVERY_MAX, "no leader answered within {RECOVERY_MAX:?}: {error:#}");
        sleep(Duration::from_millis(10)).await;
    }
    Ok(began.elapsed())
}

/// Injects [`Fault::Rot`]. The member is replaced afterwards, because the damage may show much later and a cluster of three
/// cannot tolerate two damaged members.
async fn rot(cluster: &mut Cluster, victim: usize, rng: &mut Rng) -> anyhow::Result<String> {
    let (id, program) = (cluster.id(victim).await?, cluster.program(victim));
    cluster.terminate(victim).await?;
    let file = tokio::task::block_in_place(|| rot::flip_bit(cluster.data_dir(victim), rng))?;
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

/// Chooses the leader in two of three cases, and otherwise a random member.
async fn victim(cluster: &Cluster, rng: &mut Rng) -> usize {
    let members = cluster.numbers();
    let any = members[usize::try_from(rng.below(members.len() as u64)).expect("few members")];
    if rng.below(3) < 2 { cluster.leader().await.unwrap_or(any) } else { any }
}

/// Cuts the links for which `is_cut(from, to)` is true, and heals all others.
pub(crate) fn cut(cluster: &Cluster, is_cut: impl Fn(usize, usize) -> bool) -> anyhow::Result<()> {
    let members = cluster.numbers();
    let pairs = members.iter().flat_map(|&from| members.iter().map(move |&to| (from, to)));
    let cut = Link { is_cut: true, delay: Duration::ZERO };
    cluster.network.set(pairs.filter(|&(from, to)| from != to && is_cut(from, to)).map(|pair| (pair, cut)).collect())
}

fn names(members: &BTreeSet<usize>) -> String {
    members.iter().map(|number| format!("m{number}")).collect::<Vec<_>>().join(", ")
}

/// Transfers the leadership to a random member. Errors are ignored, because the leader may refuse or change meanwhile.
async fn transfer(cluster: &Cluster, rng: &mut Rng) {
    let Some(leader) = cluster.leader().await else { return };
    let others = cluster.others(leader);
    let target = others[usize::try_from(rng.below(others.len() as u64)).expect("few members")];
    let Ok(target_id) = cluster.id(target).await else { return };
    let _ = cluster.connection(leader).ask(pb::MoveLeaderRequest { target_id }, Duration::from_secs(5)).await;
}

/// Downloads a snapshot from a member.
pub(crate) async fn snapshot(cluster: &Cluster, number: usize) -> anyhow::Result<Vec<u8>> {
    cluster.id(number).await?; // This renews an expired token.
    let download = async {
        let mut parts =
            cluster.connection(number).stream("/etcdserverpb.Maintenance/Snapshot", pb::SnapshotRequest {}).await?;
        let mut bytes = Vec::new();
        while let Some(part) = parts.next().await {
            bytes.extend_from_slice(&wire::message::<pb::SnapshotResponse>(part?).blob);
        }
        Ok(bytes)
    };
    tokio::time::timeout(RECOVERY_MAX, download).await.context("downloading a snapshot")?
}
