//! Measures the server's CPU time and memory for each call, on a store and on one that is ten times as large. A call's
//! cost should follow the size of its answer, not the size of the store.

mod calls;
mod fixture;
mod tools;
mod watchers;

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use procfs_core::FromRead as _;
use procfs_core::process::Schedstat;
use quorate_cli::failure::Failure;

use self::calls::{Action, Row};
use crate::Setup;
use crate::cluster::{Cluster, cpu_micros};
use crate::connection::Connection;

/// A repeatable call is repeated for this long.
const ROW_TIME: Duration = Duration::from_millis(150);
/// A row is marked if a cost grows this many times faster than the answer.
const TOLERANCE: f64 = 3.0;
/// Memory growth below this many bytes is noise from the allocator and the backend's cache.
const NOISE_BYTES: f64 = 4e6;

/// The flags of `quorate-load cost`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Each call is measured on a single member with --keys keys, and with ten times as many. The store also has one lease, user, role \
and election candidate per 20 keys. --members is ignored. The server must run on Linux.")]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    /// The quorate binary to measure
    #[arg(long, required_unless_present = "etcd")]
    quorate: Option<PathBuf>,
    /// Also measure this quoratectl, the gRPC proxy of --quorate, and --checker
    #[arg(long, requires_all = ["quorate", "checker"])]
    quoratectl: Option<PathBuf>,
    /// The quorate-jepsen binary to measure
    #[arg(long, requires = "quoratectl")]
    checker: Option<PathBuf>,
    /// The etcd binary to measure
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Number of keys in the smaller store
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(200..=1_000_000))]
    keys: u32,
    /// Measure only the calls whose name contains this text
    #[arg(long, default_value = "", hide_default_value = true)]
    only: String,
}

/// The cost of one call.
#[derive(Clone, Copy, Debug)]
struct Cost {
    cpu_seconds: f64,
    /// The growth of the server's peak resident memory.
    memory_bytes: f64,
    answer_bytes: f64,
}

/// Runs `quorate-load cost`.
pub(crate) async fn cost(flags: &Flags) -> Result<(), Failure> {
    for (server, binary) in [("quorate", &flags.quorate), ("etcd", &flags.etcd)] {
        let Some(binary) = binary else { continue };
        let mut costs = Vec::new();
        for keys in [flags.keys, 10 * flags.keys] {
            let dir = flags.setup.dir.join(format!("{server}-{keys}"));
            let measured = measure_all(flags, binary, keys, &dir).await;
            let _ = fs::remove_dir_all(&dir);
            costs.push(measured?);
        }
        println!("{server}: cost of a call with N = {} and 10 N keys\n", flags.keys);
        println!("| call | answer, N | 10 N | CPU, N | 10 N | memory, N | 10 N | grows faster than its answer |");
        println!("|---|--:|--:|--:|--:|--:|--:|---|");
        for ((row, small), (_, large)) in costs[0].iter().zip(&costs[1]) {
            let answer = [small, large].map(|cost| format!("{:.1} kB", cost.answer_bytes / 1e3)).join(" | ");
            let cpu = [small, large].map(|cost| format!("{:.2} ms", cost.cpu_seconds * 1e3)).join(" | ");
            let memory = [small, large].map(|cost| format!("{:.0} MB", cost.memory_bytes / 1e6)).join(" | ");
            println!("| {} | {answer} | {cpu} | {memory} | {} |", row.name, excess(row.changes_all, small, large));
        }
        println!();
    }
    if let (Some(quorate), Some(quoratectl), Some(checker)) = (&flags.quorate, &flags.quoratectl, &flags.checker) {
        tools::print(flags, tools::Programs { quorate, quoratectl, checker }).await?;
    }
    Ok(())
}

/// Names the costs that have grown faster than the answer. A call that `changes_all` keys may grow with the store.
fn excess(changes_all: bool, small: &Cost, large: &Cost) -> &'static str {
    let answer = if changes_all { 10.0 } else { (large.answer_bytes / small.answer_bytes.max(1.0)).max(1.0) };
    let time = large.cpu_seconds > TOLERANCE * answer * small.cpu_seconds;
    let memory = large.memory_bytes > TOLERANCE * answer * small.memory_bytes.max(NOISE_BYTES / answer);
    match (time, memory) {
        (false, false) => "",
        (true, false) => "CPU",
        (false, true) => "memory",
        (true, true) => "CPU, memory",
    }
}

/// Measures the selected rows on a store of `keys` keys.
async fn measure_all(flags: &Flags, binary: &Path, keys: u32, dir: &Path) -> Result<Vec<(Row, Cost)>, Failure> {
    let mut cluster = Cluster::start(&flags.setup, binary, 1, dir, &[("bcrypt-cost", "4")]).await?;
    let mut client = Connection::open(&cluster.endpoints()[0]).await?;
    let revision = fixture::fill(&client, keys).await?;
    let (mut costs, mut needs_restart) = (Vec::new(), true);
    for row in calls::rows(keys, revision) {
        // A row that changes the store runs in any case, because the later rows depend on it.
        let is_selected = row.name.contains(&flags.only);
        if !is_selected && !matches!(row.action, Action::Once(_)) {
            continue;
        }
        // The allocator keeps freed memory, which would hide the next call's use of it.
        if needs_restart {
            cluster.kill(0);
            cluster.restart(0)?;
            cluster.wait_until_serving(0, Duration::from_secs(60)).await?;
            client = Connection::open(&cluster.endpoints()[0]).await?;
        }
        let caller = match row.user {
            Some(user) => fixture::log_in(&client, user).await?,
            None => client.clone(),
        };
        let pid = cluster.pids().next().ok_or_else(|| Failure::error("the server has exited"))?;
        let cost = measure(&row.action, &caller, pid).await;
        let cost =
            cost.map_err(|failure| Failure::error(format!("{}: {}", row.name, failure.message.unwrap_or_default())))?;
        if row.user.is_some() {
            fixture::disable_auth(&client).await?;
        }
        needs_restart = cost.memory_bytes > NOISE_BYTES;
        costs.extend(is_selected.then_some((row, cost)));
    }
    Ok(costs)
}

async fn measure(action: &Action, client: &Connection, pid: u32) -> Result<Cost, Failure> {
    let (mut meter, exited) = (Meter::start(pid)?, || Failure::error("the server has exited"));
    let (answer_bytes, mut repeats) = (action.run(client).await?, 1);
    if let Action::Repeated(_) = action {
        // The first run has filled the caches.
        let begun = Instant::now();
        (meter.cpu, repeats) = (CpuTime::of(pid).map_err(|_| exited())?, 0);
        while begun.elapsed() < ROW_TIME && repeats < 200 {
            action.run(client).await?;
            repeats += 1;
        }
    }
    let cost = meter.cost(answer_bytes as f64).ok_or_else(exited)?;
    Ok(Cost { cpu_seconds: cost.cpu_seconds / f64::from(repeats), ..cost })
}

/// Measures a process from now on.
struct Meter {
    pid: u32,
    cpu: CpuTime,
    resident: u64,
    began: Instant,
}

impl Meter {
    fn start(pid: u32) -> Result<Self, Failure> {
        let proc = |error: std::io::Error| Failure::error(format!("/proc/{pid}: {error}"));
        let resident = quorate_launcher::reset_peak_memory(pid).map_err(proc)?;
        Ok(Self { pid, cpu: CpuTime::of(pid).map_err(proc)?, resident, began: Instant::now() })
    }

    /// Returns the cost so far, unless the process has exited.
    fn cost(&self, answer_bytes: f64) -> Option<Cost> {
        let cpu_seconds = CpuTime::of(self.pid).ok()?.seconds_since(&self.cpu);
        let memory_bytes = quorate_launcher::memory(self.pid)?.peak_bytes.saturating_sub(self.resident) as f64;
        Some(Cost { cpu_seconds, memory_bytes, answer_bytes })
    }
}

/// The CPU time that a process has used so far.
struct CpuTime {
    /// The exact seconds of each thread that is alive, by its directory in `/proc`.
    threads: HashMap<PathBuf, f64>,
    /// The seconds of the whole process, including threads that have exited. They are too coarse for short calls.
    total: f64,
}

impl CpuTime {
    /// The largest error of a difference between two totals, in seconds.
    const TOTAL_ERROR: f64 = 0.02;

    fn of(pid: u32) -> std::io::Result<Self> {
        let thread = |task: fs::DirEntry| {
            let times = Schedstat::from_file(task.path().join("schedstat")).ok()?;
            Some((task.path(), times.sum_exec_runtime as f64 / 1e9))
        };
        let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter_map(thread).collect();
        Ok(Self { threads, total: cpu_micros(pid) as f64 / 1e6 })
    }

    fn seconds_since(&self, earlier: &Self) -> f64 {
        let used = self.threads.iter().map(|(thread, now)| now - earlier.threads.get(thread).unwrap_or(&0.0));
        used.sum::<f64>().max(self.total - earlier.total - Self::TOTAL_ERROR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_marked_if_a_cost_outgrows_the_answer() {
        let small = Cost { cpu_seconds: 1.0, memory_bytes: 5e6, answer_bytes: 100.0 };
        let large = Cost { cpu_seconds: 10.0, memory_bytes: 50e6, ..small };
        assert_eq!(excess(false, &small, &small), "");
        assert_eq!(excess(false, &small, &large), "CPU, memory");
        assert_eq!(excess(false, &small, &Cost { answer_bytes: 1000.0, ..large }), "");
        assert_eq!(excess(true, &small, &large), "");
        assert_eq!(excess(true, &small, &Cost { cpu_seconds: 100.0, ..large }), "CPU", "quadratic");
        assert_eq!(excess(false, &Cost { memory_bytes: 0.0, ..small }, &small), "", "noise");
    }
}
