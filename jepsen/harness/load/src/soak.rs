//! Ages a cluster on a small disk and with little memory, and checks that it stays within both. With `--ailments`, it
//! checks that a sick member hurts only itself.

mod ailments;
mod bounds;
mod episodes;
mod leaks;
mod limits;
mod network;
mod probes;
mod store;
mod witness;
mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum as _, value_parser};
use quorate_cli::failure::Failure;
use tokio::time::{Instant, sleep};

use crate::Setup;
use crate::cluster::{Cluster, Data, Host};
use ailments::{Ailment, Site};
use bounds::Bounds;
use limits::{Disk, MemoryGroup};
use network::Network;
use store::{CALL_TIMEOUT, Store};
use workload::{Step, Workload};

const MIB: u64 = 1 << 20;
/// How long a member may take to exit after its connections have failed.
const EXIT_DELAY: Duration = Duration::from_secs(1);

/// The flags of `quorate-load soak`.
#[derive(Debug, Args)]
#[command(mut_arg("members", |members| members.default_value("1")))]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    /// The quorate binary to test
    #[arg(long)]
    quorate: PathBuf,
    /// Seed that chooses the steps, keys and value sizes
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long new steps are started. The final checks follow
    #[arg(long, default_value_t = 1800)]
    seconds: u64,
    /// Steps to choose from [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    steps: Vec<Step>,
    /// Average CPU usage of the members and the load together, in percent of one core
    #[arg(long, default_value_t = 33, value_parser = value_parser!(u64).range(1..))]
    cpu_percent: u64,
    /// Size of each member's file system [default: the size that the manual advises for --store-mib]
    #[arg(long, value_parser = value_parser!(u64).range(64..=MIB))]
    disk_mib: Option<u64>,
    /// Memory limit of each member
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u64).range(128..=MIB))]
    memory_mib: u64,
    /// Fail if no cgroup can enforce the memory limit, instead of measuring the members' memory. Needs root
    #[arg(long)]
    require_cgroup: bool,
    /// Size of the values that are written first, and stay in the store
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u64).range(..=MIB))]
    store_mib: u64,
    /// Give one member after another one of these ailments. Without a list, choose from all
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..)]
    ailments: Option<Vec<Ailment>>,
    /// Longest duration of an ailment
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u64).range(1..=3600))]
    ailment_seconds: u64,
}

impl Flags {
    fn disk_bytes(&self) -> u64 {
        /// The most that the steps add to the logical size between two compactions.
        const STEPS_MIB: u64 = 256;
        self.disk_mib.map_or(advised_disk_bytes((self.store_mib + STEPS_MIB) * MIB), |mib| mib * MIB)
    }

    fn steps(&self) -> Vec<Step> {
        let steps = if self.steps.is_empty() { Step::value_variants() } else { &self.steps };
        steps.iter().copied().filter(|step| self.ailments.is_none() || step.suits_ailments()).collect()
    }
}

/// The sizing rule of docs/operations/cluster.md.
fn advised_disk_bytes(logical_bytes: u64) -> u64 {
    3 * logical_bytes + 1024 * MIB
}

/// Runs `quorate-load soak`.
pub(crate) async fn soak(flags: &Flags) -> Result<(), Failure> {
    if flags.setup.members.contains(&0) {
        return Err(Failure::bad_args("--members must be at least 1"));
    }
    if flags.ailments.is_some() {
        if flags.setup.members.iter().any(|members| !(3..=7).contains(members)) {
            return Err(Failure::bad_args("--ailments needs --members from 3 to 7, so that a majority stays healthy"));
        }
        if !flags.steps.iter().all(|step| step.suits_ailments()) {
            return Err(Failure::bad_args("--ailments cannot run the steps neighbour, check and fill-disk"));
        }
    }
    limits::enter_namespaces(flags.ailments.is_some())
        .map_err(|error| Failure::error(format!("cannot run unshare: {error}")))?;
    for &members in &flags.setup.members {
        let dir = flags.setup.dir.join(format!("soak-{members}"));
        fs::create_dir_all(&flags.setup.dir)
            .and_then(|()| fs::create_dir(&dir))
            .map_err(|error| Failure::error(format!("cannot create {}: {error}", dir.display())))?;
        let mut data = Data(Some(dir.clone()));
        if let Err(failure) = run(flags, members, &dir).await {
            data.0 = None;
            eprintln!("Seed {} failed. The members' logs are in {}.", flags.seed, dir.display());
            return Err(failure);
        }
        println!("Seed {} passed. Members: {members}.", flags.seed);
    }
    Ok(())
}

async fn run(flags: &Flags, members: usize, dir: &Path) -> Result<(), Failure> {
    let (disk_bytes, memory_bytes) = (flags.disk_bytes(), flags.memory_mib * MIB);
    let disks: Result<Vec<_>, _> = (0..members).map(|m| Disk::mount(dir.join(format!("m{m}")), disk_bytes)).collect();
    let disks = disks.map_err(|error| Failure::error(format!("cannot mount a file system: {error}")))?;
    let groups = disks.iter().enumerate().map(|(member, disk)| MemoryGroup::create(member, memory_bytes, disk));
    let groups = groups.collect::<Result<Vec<_>, _>>().or_else(|error| {
        if flags.require_cgroup {
            return Err(Failure::error(format!("cannot enforce the memory limit: {error}")));
        }
        println!("The memory limit is measured, because it cannot be enforced: {error}");
        Ok(Vec::new())
    })?;
    // The quota exceeds the disk, so the member itself must notice that space is running out.
    let quota = (2 * disk_bytes).to_string();
    let more = [("quota-backend-bytes", quota.as_str()), ("log-level", "info")];
    if groups.is_empty() {
        limits::report_memory(dir, memory_bytes)
            .map_err(|error| Failure::error(format!("cannot replace /proc/meminfo: {error}")))?;
    } else {
        println!("A cgroup limits each member to {} MiB.", flags.memory_mib);
    }
    let network = flags.ailments.as_ref().map(|_| Network::create(dir, members)).transpose().map_err(broken)?;
    let host = |member| Host {
        names: network.as_ref().map(|network| network.hosts_file(member)),
        cgroup: groups.get(member).map(|group| group.path().to_owned()),
    };
    let hosts = (0..members).map(host).collect();
    let mut cluster = Cluster::new(&flags.setup, &flags.quorate, members, dir, &more)?.start_on_hosts(hosts).await?;
    let outcome = test(flags, &mut cluster, &disks, &groups, network).await;
    if outcome.is_err() {
        sleep(EXIT_DELAY).await;
    }
    if groups.iter().any(MemoryGroup::has_killed) {
        return Err(Failure::error(format!("the kernel killed a member for exceeding {} MiB", flags.memory_mib)));
    }
    // An exit is reported first, because it also makes calls fail.
    cluster.check_running().and(outcome)
}

async fn test(
    flags: &Flags,
    cluster: &mut Cluster,
    disks: &[Disk],
    groups: &[MemoryGroup],
    network: Option<Network>,
) -> Result<(), Failure> {
    let memory_bytes = groups.is_empty().then_some(flags.memory_mib * MIB);
    let mut store = Store::new(cluster, flags.cpu_percent)?;
    let mut workload = Workload::start(cluster, &mut store, flags).await?;
    if let Some(network) = network {
        episodes::run(flags, &mut Site { cluster, disks, groups, network }, &mut workload, memory_bytes).await?;
    } else {
        let mut bounds = Bounds::new(cluster, disks, memory_bytes)?;
        tokio::select! {
            aged = age(flags, cluster, disks, &mut workload) => aged?,
            failure = bounds.monitor() => return Err(failure),
        }
        bounds.finish().await?;
    }

    println!("Restarting after kill -9.");
    cluster.check_running()?;
    (0..disks.len()).for_each(|member| cluster.kill(member));
    (0..disks.len()).try_for_each(|member| cluster.restart(member))?;
    for member in 0..disks.len() {
        cluster.wait_until_serving(member, CALL_TIMEOUT).await?;
    }
    store.verify(cluster).await?;
    Bounds::new(cluster, disks, memory_bytes)?.finish().await
}

async fn age(flags: &Flags, cluster: &Cluster, disks: &[Disk], workload: &mut Workload<'_>) -> Result<(), Failure> {
    let (steps, began) = (flags.steps(), Instant::now());
    let announce = |step: Step| {
        let disk = disks.iter().filter_map(|disk| disk.used_bytes().ok()).max().unwrap_or(0) / MIB;
        let (seconds, memory) = (began.elapsed().as_secs(), cluster.rss_bytes_max() / MIB);
        println!("{seconds:5} s, disk {disk:4} MiB, memory {memory:4} MiB, next step: {step:?}");
        step
    };
    while began.elapsed().as_secs() < flags.seconds {
        let step = workload.choose(&steps);
        workload.run(announce(step), cluster).await?;
    }
    if steps.contains(&Step::FillDisk) {
        workload.run(announce(Step::FillDisk), cluster).await?;
    }
    workload.run(announce(Step::Check), cluster).await
}

/// Reports an error of the test itself.
fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::error(format!("cannot change the members' environment: {error}"))
}
