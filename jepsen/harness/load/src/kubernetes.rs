//! Measures how many Kubernetes nodes a store supports. The output calls a supported number of nodes "carried".

mod api_server;
mod control_plane;
pub(crate) mod histogram;
mod journal;
pub(crate) mod measurement;
pub(crate) mod objects;
mod schedule;
mod search;

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use procfs_core::{FromRead as _, VmStat};
use quorate_cli::failure::Failure;
use quorate_cli::progress::Progress;
use quorate_cli::terminal;
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::cluster::{Cluster, Data, cpu_micros};
use crate::connection::Connection;
use crate::deadline::HANG_TIMEOUT;
use crate::{Setup, until_interrupted};
use control_plane::ControlPlane;
use measurement::{Measurement, Usage, Verdict};
use objects::{Kind, Objects, create};
use schedule::Load;
use search::Search;

/// Additional server flags: kubeadm's bookmark interval, and etcd's largest quota.
const SERVER_FLAGS: [(&str, &str); 2] =
    [("watch-progress-notify-interval", "5s"), ("quota-backend-bytes", "8589934592")];
/// No store under test has room for more nodes than this.
const MAX_NODES: i64 = 10_000_000;
/// The number of connections that create objects.
const FILLERS: usize = 4;

/// The flags of `quorate-load kubernetes`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
The command simulates one API server per member. Every node renews its lease every 10 seconds and writes its status every \
5 minutes. Pods are created, updated four times, and deleted, with five events each. All objects are listed in pages of 500, every \
API server watches every kind of object, and history is compacted.

A number of nodes is reported as \"carried\" if 99% of the writes take less than --limit-ms, no call fails, and no watch lags by more \
than that limit. The command also checks that every watch delivers every event once and in order.")]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    /// The quorate binary to measure
    #[arg(long, required_unless_present_any = ["etcd", "endpoints"])]
    quorate: Option<PathBuf>,
    /// The etcd binary to measure
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Endpoints of a running cluster to measure instead. The cluster must be empty, because the load would overwrite
    /// real objects
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["quorate", "etcd"])]
    endpoints: Vec<String>,
    /// Test only this number of nodes, instead of searching for the maximum
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=MAX_NODES))]
    nodes: Option<u32>,
    /// Number of nodes at which the search starts
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=MAX_NODES))]
    from: u32,
    /// Duration of the trial for each number of nodes
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Limit on the p99 write latency and on the lag of a watch, in milliseconds
    #[arg(long, default_value_t = 1000)]
    limit_ms: u64,
    /// Pods created and deleted per second for every 5,000 nodes. SIG Scalability calls up to 20 a steady state
    #[arg(long, default_value_t = 20)]
    churn: u32,
    /// Pods that run on each node
    #[arg(long, default_value_t = 1)]
    pods_per_node: u32,
    /// Seconds from one compaction to the next; at least one in each trial
    #[arg(long, default_value_t = 300)]
    compaction_interval: u64,
    /// Seconds in which every kind of object is listed once; at least once in each trial
    #[arg(long, default_value_t = 300)]
    list_interval: u64,
    /// Linearizable reads per second, answered from watch caches
    #[arg(long, default_value_t = 10)]
    reads: u32,
    /// Number of config maps that fill the store before the measurement
    #[arg(long, default_value_t = 0)]
    objects: u32,
    /// Size of each config map, in bytes
    #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    object_bytes: u32,
}

impl Flags {
    fn load(&self, nodes: u32) -> Load {
        let (time, seconds) = (Duration::from_secs(self.seconds.max(1)), |s: u64| Duration::from_secs(s.max(1)));
        Load {
            nodes,
            churn: self.churn,
            time,
            list_interval: seconds(self.list_interval).min(time),
            compaction_interval: seconds(self.compaction_interval).min(time),
            reads: self.reads,
        }
    }
}

/// Runs `quorate-load kubernetes`.
pub(crate) async fn kubernetes(flags: &Flags) -> Result<(), Failure> {
    terminal::enable();
    until_interrupted(measure_all(flags)).await
}

/// The result for one server and one cluster size.
struct Row {
    server: &'static str,
    members: usize,
    found: Found,
}

/// The number of nodes that are supported.
#[derive(Clone, Copy, Default)]
struct Found {
    nodes: u32,
    /// Whether the real limit may be higher, because the load generator could not keep up with the next number.
    is_least: bool,
}

async fn measure_all(flags: &Flags) -> Result<(), Failure> {
    if let Some(first) = flags.endpoints.first() {
        if Connection::open(first).await?.count_keys().await? > 0 {
            return Err(Failure::error(format!("{first}: the cluster is not empty")));
        }
        let target = Target { flags, server: "servers", endpoints: flags.endpoints.clone(), cluster: None };
        let found = target.measure().await?;
        return conclude(flags, &[Row { server: "servers", members: flags.endpoints.len(), found }]);
    }
    let mut rows = Vec::new();
    for &members in &flags.setup.members {
        for (server, binary) in [("etcd", &flags.etcd), ("quorate", &flags.quorate)] {
            let Some(binary) = binary else { continue };
            let dir = flags.setup.dir.join(format!("{server}-{members}"));
            let cluster = Cluster::start(&flags.setup, binary, members, &dir, &SERVER_FLAGS).await?;
            let (endpoints, data) = (cluster.endpoints(), Data(Some(dir)));
            let mut target = Target { flags, server, endpoints, cluster: Some((cluster, data)) };
            match target.measure().await {
                Ok(found) => rows.push(Row { server, members, found }),
                Err(failure) => {
                    target.keep_data();
                    return Err(failure);
                }
            }
        }
    }
    conclude(flags, &rows)
}

/// Prints the results. With `--nodes`, fails unless every server supported that number.
fn conclude(flags: &Flags, rows: &[Row]) -> Result<(), Failure> {
    if let Some(nodes) = flags.nodes {
        return if rows.iter().all(|row| row.found.nodes == nodes) { Ok(()) } else { Err(Failure::silent(1)) };
    }
    print!("{}", table(rows));
    Ok(())
}

/// Formats the maximum numbers of nodes side by side.
fn table(rows: &[Row]) -> String {
    let mut text = String::from("members  server             nodes\n");
    for Row { server, members, found } in rows {
        let least = if found.is_least { "at least " } else { "" };
        text += &format!("{members:7}  {server:7} {:>16}", format!("{least}{}", found.nodes));
        let etcd = rows.iter().find(|row| row.members == *members && row.server == "etcd" && row.found.nodes > 0);
        if let Some(etcd) = etcd.filter(|_| *server != "etcd") {
            text += &format!("  {:.2} times etcd's", f64::from(found.nodes) / f64::from(etcd.found.nodes));
        }
        text.push('\n');
    }
    text
}

/// The servers that are measured.
struct Target<'a> {
    flags: &'a Flags,
    server: &'static str,
    endpoints: Vec<String>,
    /// The cluster is dropped before its data. `None` if this program did not start the servers.
    cluster: Option<(Cluster, Data)>,
}

impl Target<'_> {
    /// Returns the maximum number of nodes that is supported, or the result for `--nodes`.
    async fn measure(&self) -> Result<Found, Failure> {
        let objects = Rc::new(RefCell::new(Objects::default()));
        if self.flags.objects > 0 {
            let progress = Progress::counting(self.flags.objects.into(), "objects");
            let begun = Instant::now();
            let bytes = Some(self.flags.object_bytes as usize);
            let connections = Connection::open_all(&self.endpoints, FILLERS).await?;
            create(&connections, Kind::ConfigMap, 0..self.flags.objects, bytes, &progress).await?;
            progress.note(&format!("{}: {} objects in {:.1?}", self.server, self.flags.objects, begun.elapsed()));
        }
        if let Some(nodes) = self.flags.nodes {
            let is_carried = self.judge(&objects, nodes).await? == Verdict::Carried;
            return Ok(if is_carried { Found { nodes, is_least: true } } else { Found::default() });
        }
        let (mut search, mut is_least) = (Search::new(self.flags.from), false);
        while let Some(nodes) = search.next() {
            let mut verdict = self.judge(&objects, nodes).await?;
            if verdict != Verdict::Carried {
                // A number counts as too high only if it fails twice, so that one hiccup does not end the search.
                verdict = self.judge(&objects, nodes).await?;
            }
            let is_carried = verdict == Verdict::Carried;
            if !is_carried {
                is_least = matches!(verdict, Verdict::Unknown(_));
            }
            search.tell(nodes, is_carried);
        }
        Ok(Found { nodes: search.greatest(), is_least })
    }

    /// Runs a trial with this number of nodes and prints its result. A correctness violation ends the search.
    async fn judge(&self, objects: &Rc<RefCell<Objects>>, nodes: u32) -> Result<Verdict, Failure> {
        let measured = self.trial(objects, nodes).await?;
        let (verdict, members) = (measured.verdict(), self.endpoints.len());
        let text = format!("{}, {members} members, {nodes} nodes: {verdict}\n{measured}", self.server);
        if let Verdict::Wrong(_) = verdict {
            return Err(Failure::error(text));
        }
        eprintln!("{text}");
        Ok(verdict)
    }

    async fn trial(&self, objects: &Rc<RefCell<Objects>>, nodes: u32) -> Result<Measurement, Failure> {
        let load = self.flags.load(nodes);
        let progress = Progress::counting(0, "objects");
        let connections = Connection::open_all(&self.endpoints, FILLERS).await?;
        let mut grown = objects.take();
        if grown.grow(&connections, nodes, self.flags.pods_per_node, &progress).await? > 0 {
            // Let the servers settle, because a real cluster does not grow by thousands of nodes at once.
            if let Some((cluster, _)) = &self.cluster {
                cluster.settle().await;
            }
        }
        grown.renew_leases(&connections, &progress).await?;
        objects.replace(grown);
        drop((connections, progress));

        let progress = Progress::counting(load.time.as_secs(), "seconds");
        let limit = Duration::from_millis(self.flags.limit_ms);
        let tasks = LocalSet::new();
        let trial = async {
            let start = tokio::time::timeout(HANG_TIMEOUT, ControlPlane::start(&self.endpoints, objects, &load, limit));
            let control_plane = start.await.map_err(|_| Failure::error("timed out starting the watches"))??;
            let (begun, before) = (Instant::now(), self.used());
            control_plane.run(&load, &progress).await;
            let (now, seconds) = (self.used(), begun.elapsed().as_secs_f64());
            let per_second = |of: fn(&Used) -> u64| (of(&now) - of(&before)) as f64 / seconds;
            let mut measured = control_plane.measurement();
            measured.usage = Usage {
                own_cores: per_second(|used| used.own_micros) / 1e6,
                server_cores: per_second(|used| used.server_micros) / 1e6,
                disk_bytes: per_second(|used| used.disk_bytes),
            };
            Ok(measured)
        };
        // Dropping the set aborts the remaining tasks.
        tasks.run_until(trial).await
    }

    /// Keeps the data and logs, so that a failure can be investigated.
    fn keep_data(&mut self) {
        if let Some(dir) = self.cluster.as_mut().and_then(|(_, data)| data.0.take()) {
            eprintln!("data and logs are in {}", dir.display());
        }
    }

    /// Returns the resource usage so far.
    fn used(&self) -> Used {
        let cluster = self.cluster.as_ref().map(|(cluster, _)| cluster);
        Used {
            own_micros: cpu_micros(std::process::id()),
            server_micros: cluster.map_or(0, Cluster::cpu_micros),
            disk_bytes: written_bytes(),
        }
    }
}

/// CPU time, and bytes written to this machine's disks.
struct Used {
    own_micros: u64,
    server_micros: u64,
    disk_bytes: u64,
}

/// Returns the bytes written to all disks of this machine since it booted.
fn written_bytes() -> u64 {
    let kib = VmStat::from_file("/proc/vmstat").ok().and_then(|VmStat(counters)| counters.get("pgpgout").copied());
    kib.map_or(0, i64::unsigned_abs) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_compares_clusters_of_one_size() {
        let row = |server, members, nodes, is_least| Row { server, members, found: Found { nodes, is_least } };
        let rows = [row("etcd", 1, 20_000, false), row("quorate", 1, 60_000, true), row("quorate", 3, 30_000, false)];
        let expected = "\
members  server             nodes
      1  etcd               20000
      1  quorate   at least 60000  3.00 times etcd's
      3  quorate            30000
";
        assert_eq!(table(&rows), expected);
    }
}
