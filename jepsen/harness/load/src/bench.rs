//! Measures the throughput and latency of servers, alternating between them under the same load.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_api::etcdserverpb::PutRequest;
use quorate_api::quorate::quota::v1::SetQuotaRequest;
use quorate_api::quorate::quota::v1::quotas_client::QuotasClient;
use quorate_cli::failure::Failure;
use quorate_core::rng::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::Setup;
use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::deadline::{HANG_TIMEOUT, within};
use crate::http2;
use crate::report::{Cell, DO_NOTHING, Op, Report, Sample, percentile};
use crate::users::{self, User};
use crate::watchers::Watchers;

/// The number of keys that exist before the measurement.
pub(crate) const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// The number of clients that write the initial keys.
const FILLERS: usize = 64;

/// The flags of `quorate-load bench`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    /// The quorate binary to measure
    #[arg(long, required_unless_present = "etcd")]
    quorate: Option<PathBuf>,
    /// The etcd binary to compare with
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Also measure puts to servers that do nothing, which shows the cost of sockets, HTTP/2 and gRPC
    #[arg(long)]
    do_nothing: bool,
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,64,512")]
    clients: Vec<usize>,
    /// Operations to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,txn,get,sget,watch")]
    ops: Vec<Op>,
    /// Number of prefix quotas to set on Quorate. The first two apply to every put
    #[arg(long, default_value_t = 0)]
    quotas: usize,
    /// Number of measurements of each server. The servers alternate
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Duration of each measurement
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Number of keys, with values of 256 bytes, at which memory is measured. 0 skips this measurement
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
}

/// Runs `quorate-load bench`.
pub(crate) async fn bench(flags: &Flags) -> Result<(), Failure> {
    let servers = [("etcd", &flags.etcd), ("quorate", &flags.quorate)];
    let servers: Vec<(&'static str, &Path)> =
        servers.into_iter().filter_map(|(name, binary)| Some((name, binary.as_deref()?))).collect();
    let time = Duration::from_secs(flags.seconds.max(1));
    let mut report = Report::default();
    let mut cells: Vec<Cell> = Vec::new();
    for &members in &flags.setup.members {
        for &op in &flags.ops {
            cells.extend(flags.clients.iter().map(|&clients| (members, clients, op)));
        }
    }
    for run in 0..flags.runs {
        // Every other run begins with the other server, so that neither always finds the warmer machine.
        let mut servers = servers.clone();
        let first = run % servers.len();
        servers.rotate_left(first);
        for (server, binary) in servers {
            for &members in &flags.setup.members {
                let dir = flags.setup.dir.join(format!("{server}-{members}-{run}"));
                let cluster = Cluster::start(&flags.setup, binary, members, &dir, &[]).await?;
                fill(&cluster.endpoints(), KEYS).await?;
                if server == "quorate" {
                    set_quotas(&cluster.endpoints()[0], flags.quotas).await?;
                }
                for &cell in cells.iter().filter(|cell| cell.0 == members) {
                    let (_, clients, op) = cell;
                    let sample = measure(&cluster, op, clients, time).await?;
                    eprintln!("run {run}: {server}, {members} members, {clients} clients, {op}: {sample:.0?}");
                    report.add(cell, server, sample);
                }
                drop(cluster);
                let _ = std::fs::remove_dir_all(&dir);
            }
            if flags.keys > 0 {
                let dir = flags.setup.dir.join(format!("{server}-memory-{run}"));
                let cluster = Cluster::start(&flags.setup, binary, 1, &dir, &[]).await?;
                fill(&cluster.endpoints(), flags.keys).await?;
                sleep(Duration::from_secs(2)).await;
                report.add_memory(server, cluster.rss_bytes_max());
                drop(cluster);
                let _ = std::fs::remove_dir_all(&dir);
            }
        }
        if flags.do_nothing {
            measure_doing_nothing(flags, time, &mut report).await?;
        }
    }
    print!("{}", report.render(&cells));
    Ok(())
}

/// Measures the servers that do nothing. Puts are enough, because these servers treat all calls alike.
async fn measure_doing_nothing(flags: &Flags, time: Duration, report: &mut Report) -> Result<(), Failure> {
    let dir = flags.setup.dir.join(DO_NOTHING);
    for &members in &flags.setup.members {
        let cluster = Cluster::start_doing_nothing(&flags.setup, members, &dir).await?;
        for &clients in &flags.clients {
            report.add((members, clients, Op::Put), DO_NOTHING, measure(&cluster, Op::Put, clients, time).await?);
        }
    }
    let _ = std::fs::remove_dir_all(&dir);
    Ok(())
}

/// Returns how many connections `clients` share.
fn connections(clients: usize) -> usize {
    match clients {
        0..8 => clients.max(1),
        8..128 => 8,
        _ => 16,
    }
}

/// Returns the key with this number.
pub(crate) fn key(number: u64) -> Bytes {
    Bytes::from(format!("bench/{number:010}"))
}

/// Returns a random value.
pub(crate) fn value(rng: &mut Rng) -> Bytes {
    let mut value = vec![0; VALUE_BYTES];
    for letters in value.as_chunks_mut().0 {
        *letters = rng.next_u64().to_le_bytes().map(|byte| b'a' + byte % 26);
    }
    value.into()
}

/// Sets `count` quotas that a short run does not reach.
async fn set_quotas(endpoint: &str, count: usize) -> Result<(), Failure> {
    let mut client = QuotasClient::new(Connection::open(endpoint).await?.channel());
    for number in 0..count {
        let prefix = if number < 2 { "bench/".into() } else { format!("bench/{number:09}/").into() };
        let each = number % 2 == 1;
        client.set_quota(SetQuotaRequest { prefix, each, limit_bytes: if each { 10 << 20 } else { 1 << 30 } }).await?;
    }
    Ok(())
}

/// Writes keys 0 to `count`.
async fn fill(endpoints: &[String], count: u64) -> Result<(), Failure> {
    let (connections, mut tasks) = (Connection::open_all(endpoints, 1).await?, JoinSet::new());
    for (first, connection) in (0..FILLERS as u64).zip(connections.into_iter().cycle()) {
        tasks.spawn(async move {
            let mut rng = Rng::new(first + 1);
            for number in (first..count).step_by(FILLERS) {
                connection.put(PutRequest { key: key(number), value: value(&mut rng), ..Default::default() }).await?;
            }
            Ok::<(), Failure>(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

/// Lets `clients` repeat `op` for `time`, with one call at a time per client.
async fn measure(cluster: &Cluster, op: Op, clients: usize, time: Duration) -> Result<Sample, Failure> {
    let endpoints = cluster.endpoints();
    let lost = |e: std::io::Error| Failure::bad_connection(format!("a connection was closed: {e}"));
    let mut watchers = Watchers::default();
    if op == Op::Watch {
        watchers = Watchers::open(&endpoints).await.map_err(lost)?;
    }
    let mut connected = Vec::new();
    for i in 0..connections(clients) {
        connected.push((http2::Connection::open(&endpoints[i % endpoints.len()]).await.map_err(lost)?, Vec::new()));
    }
    for client in 0..clients {
        let at = client % connected.len();
        connected[at].1.push(User::new(op, client as u64));
    }
    let (start, cpu) = (Instant::now(), cluster.cpu_micros());
    let tasks: Vec<_> = connected
        .into_iter()
        .map(|(c, users)| tokio::spawn(within(time + HANG_TIMEOUT, users::run(c, users, start + time))))
        .collect();
    let (mut latencies, mut errors) = (Vec::new(), 0);
    for task in tasks {
        let (mut taken, failed) = task.await.map_err(Failure::error)?.map_err(lost)?;
        latencies.append(&mut taken);
        errors += failed;
    }
    let (elapsed, cpu) = (start.elapsed().as_secs_f64(), cluster.cpu_micros() - cpu);
    let count = if op == Op::Watch { watchers.events() } else { latencies.len() as u64 };
    latencies.sort_unstable();
    Ok(Sample {
        rate: count as f64 / elapsed,
        p50: percentile(&latencies, 50),
        p99: percentile(&latencies, 99),
        cpu: cpu as f64 / (count as f64).max(1.0),
        errors,
    })
}
