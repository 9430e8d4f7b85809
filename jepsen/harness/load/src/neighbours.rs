//! Measures how a demanding client, the *neighbour*, affects a quiet client and the cluster that they share.

mod http1;
pub(crate) mod noise;
mod outcome;
mod quiet;

use std::fs;
use std::time::Duration;

use clap::Args;
use quorate_api::etcdserverpb::StatusRequest;
use quorate_cli::failure::Failure;
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::Setup;
use crate::cluster::{Cluster, Data};
use crate::comparison::{Binaries, Server, table, turns};
use noise::Neighbour;
use outcome::{HEADER, Outcome};
use quiet::QuietClient;

/// Quorate's flag for its memory budget, and the gauge of the budget's current use.
const BUDGET_FLAG: &str = "memory-budget-bytes";
const BUDGET_METRIC: &str = "quorate_memory_budget_used_bytes";
const BUDGET_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member may take to respond again after the neighbour has finished.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The flags of `quorate-load neighbours`.
#[derive(Debug, Args)]
#[command(mut_arg("members", |members| members.default_value("3")))]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    #[command(flatten)]
    binaries: Binaries,
    /// Neighbours to measure
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "lists,json-lists,small-puts,large-puts,delete,unread"
    )]
    rows: Vec<Neighbour>,
    /// Number of measurements of each server. The table shows the worst results, and the sums of the counts
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// How long each neighbour runs. The delete runs once instead
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of keys that the delete removes
    #[arg(long, default_value_t = 500_000)]
    delete_keys: u32,
    /// Quorate's memory budget, in MB
    #[arg(long, default_value_t = 500)]
    budget_mb: u32,
}

impl Flags {
    fn budget_bytes(&self) -> u64 {
        u64::from(self.budget_mb) * 1_000_000
    }
}

/// Runs `quorate-load neighbours`.
pub(crate) async fn neighbours(flags: &Flags) -> Result<(), Failure> {
    let servers = flags.binaries.servers();
    for &members in &flags.setup.members {
        let mut rows = Vec::new();
        for &neighbour in &flags.rows {
            let mut outcomes = vec![Outcome::default(); servers.len()];
            for (run, index, server) in turns(&servers, flags.runs) {
                let outcome = measure(flags, server, members, neighbour).await?;
                eprintln!("run {}, {}", run + 1, row(flags, neighbour, server, &outcome).join(" | "));
                outcomes[index].add(&outcome);
            }
            let etcd = servers[0].is_etcd.then_some(&outcomes[0]);
            for (server, outcome) in servers.iter().zip(&outcomes) {
                let verdict = if server.is_etcd { String::new() } else { outcome.verdict(flags.budget_bytes(), etcd) };
                rows.push([row(flags, neighbour, server, outcome), vec![verdict]].concat());
            }
        }
        println!("\nMembers: {members}. Runs: {} of {} s.\n", flags.runs, flags.seconds);
        print!("{}", table(&HEADER, &rows));
    }
    Ok(())
}

/// Returns the cells of a row, except for the verdict.
fn row(flags: &Flags, neighbour: Neighbour, server: &Server, outcome: &Outcome) -> Vec<String> {
    let names = vec![neighbour.title(flags.delete_keys), server.name.clone()];
    [names, outcome.cells(flags.budget_bytes(), neighbour.unit())].concat()
}

/// Runs one neighbour on a new cluster. A used cluster would hide growth, because allocators keep freed memory.
async fn measure(flags: &Flags, server: &Server, members: usize, neighbour: Neighbour) -> Result<Outcome, Failure> {
    let dir = flags.setup.dir.join("neighbours");
    fs::create_dir_all(&flags.setup.dir)
        .and_then(|()| fs::create_dir(&dir))
        .map_err(|error| Failure::error(format!("cannot create {}: {error}", dir.display())))?;
    let _data = Data(Some(dir.clone()));
    let budget = flags.budget_bytes().to_string();
    let more = (!server.is_etcd).then_some((BUDGET_FLAG, budget.as_str()));
    let mut cluster = Cluster::start(&flags.setup, &server.binary, members, &dir, more.as_slice()).await?;
    let endpoints = cluster.endpoints();
    neighbour.prepare(&endpoints[0], flags.delete_keys).await?;
    let term = catch_up(&mut cluster).await?;
    // Both clients use the leader, because it has the most work and is the member that renews leases.
    let leader = &endpoints[cluster.leader().await?];

    let resident_before: Result<Vec<_>, _> = cluster.pids().map(quorate_launcher::reset_peak_memory).collect();
    let resident_before =
        resident_before.map_err(|e| Failure::error(format!("cannot reset a member's peak memory: {e}")))?;
    let quiet = QuietClient::start(leader).await?;
    let (tasks, mut budget_peak_bytes) = (LocalSet::new(), None);
    let work = tokio::select! {
        work = tasks.run_until(neighbour.run(leader, Duration::from_secs(flags.seconds))) => work?,
        failure = sample_budget(leader, &mut budget_peak_bytes), if !server.is_etcd => return Err(failure),
    };
    // Close the neighbour's connections.
    drop(tasks);
    let elections = catch_up(&mut cluster).await? - term;
    let quiet = quiet.stop().await?;

    let growth = |(pid, before)| Some(quorate_launcher::memory(pid)?.peak_bytes.saturating_sub(before));
    let growth_bytes = cluster.pids().zip(resident_before).filter_map(growth).max().unwrap_or(0);
    Ok(Outcome { elections, quiet, growth_bytes, budget_peak_bytes, work })
}

/// Keeps the highest use of a member's memory budget in `peak_bytes`. Returns only if the metric cannot be read.
async fn sample_budget(endpoint: &str, peak_bytes: &mut Option<u64>) -> Failure {
    loop {
        match http1::gauge(endpoint, BUDGET_METRIC).await {
            Ok(bytes) => *peak_bytes = Some(bytes).max(*peak_bytes),
            Err(failure) => return failure,
        }
        sleep(BUDGET_SAMPLE_INTERVAL).await;
    }
}

/// Waits until every member has applied all writes so far. Returns the highest Raft term.
async fn catch_up(cluster: &mut Cluster) -> Result<u64, Failure> {
    let mut term = 0;
    for member in 0..cluster.endpoints().len() {
        cluster.wait_until_serving(member, RECOVERY_TIMEOUT).await?;
        term = term.max(cluster.client(&[member], RECOVERY_TIMEOUT)?.status(StatusRequest {}).await?.raft_term);
    }
    Ok(term)
}
