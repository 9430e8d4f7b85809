//! `quorate-jepsen pause`: measures how long writes pause during a rolling restart of etcd, and during a migration.
//!
//! Both replace the followers first and the leader last, without faults. The members are connected directly.

mod load;

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_api::etcdserverpb as pb;
use quorate_core::rng::Rng;
use quorate_etcd::go::parse_days;
use quorate_launcher::{Cluster, Server};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::load::{Load, Statistics};
use crate::run::cluster::probe;
use crate::run::connection::{Connection, Route};
use crate::run::interrupted;
use crate::run::migration_report::MigrationReport;

const MEMBERS: usize = 3;
/// Each txn of the fill writes one megabyte.
const FILL_PUTS: u64 = 100;
const FILL_VALUE_BYTES: usize = 10_000;
/// How long a member may take to stop, to start, or to answer a call of the fill.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// The flags of `quorate-jepsen pause`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// The etcd that the three members start with
    #[arg(long, value_name = "ETCD")]
    from: PathBuf,
    /// The Quorate server to move to
    #[arg(long, env = "QUORATE_BIN", value_name = "PROGRAM")]
    server: PathBuf,
    /// Size of the stored data. Each value has 10,000 random bytes
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(0..=6000))]
    megabytes: u64,
    /// Puts per second
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Time between two steps
    #[arg(long, default_value = "5s", value_parser = parse_days)]
    interval: Duration,
    /// Fail if writes pause for this long during the migration
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_days)]
    pause_max: Duration,
    /// Directory for the logs and the data. It must not exist. The data is deleted at the end
    #[arg(long, default_value = "jepsen-pause")]
    dir: PathBuf,
    /// Additional flags for every server
    #[arg(last = true)]
    server_flags: Vec<String>,
}

/// One row of the results.
#[derive(Debug)]
struct Period {
    name: String,
    from: Instant,
    /// The end of the period, which includes the interval before the next step.
    to: Instant,
    /// How long the work of the period took, without the intervals.
    took: Duration,
}

#[derive(Debug)]
struct Measurement<'a> {
    flags: &'a Flags,
    cluster: Cluster,
    members: Vec<Connection>,
    periods: Vec<Period>,
}

/// Runs the measurement and prints its results. Returns whether the pause of the migration was short enough.
pub(crate) async fn run(flags: &Flags) -> anyhow::Result<bool> {
    ensure!(!flags.dir.exists(), "{} exists: remove it or choose another --dir", flags.dir.display());
    let (interrupted, mut cluster) = (interrupted()?, Cluster::new(&flags.dir, MEMBERS)?);
    // The snapshot count is the default since etcd 3.6. With 3.5's, every restart would read the whole fill again.
    cluster.flags = ["--quota-backend-bytes=8589934592", "--snapshot-count=10000"].map(str::to_owned).into();
    cluster.flags.extend_from_slice(&flags.server_flags);
    let connect = |address: &String| Ok(Connection { route: Route::grpc(address)?, session: None });
    let members = cluster.endpoints().iter().map(connect).collect::<anyhow::Result<_>>()?;
    let mut measurement = Measurement { flags, cluster, members, periods: Vec::new() };
    let result = tokio::select! {
        result = measurement.run() => result,
        () = interrupted => Err(anyhow::anyhow!("interrupted")),
    };
    let wiped = measurement.cluster.servers_mut().try_for_each(Server::wipe);
    let is_short = result?;
    wiped?;
    Ok(is_short)
}

impl Measurement<'_> {
    async fn run(&mut self) -> anyhow::Result<bool> {
        let flags = self.flags;
        (0..MEMBERS).try_for_each(|number| self.start(number, &flags.from))?;
        for number in 0..MEMBERS {
            self.wait_until_serving(number).await?;
        }
        let began = Instant::now();
        self.fill().await.context("filling the store")?;
        eprintln!("stored {} MB in {:.1} s", flags.megabytes, began.elapsed().as_secs_f64());

        let (load, mut task) = (Load::new(&self.members), JoinSet::new());
        task.spawn(Arc::clone(&load).run(flags.rate));
        // The first interval is not measured, because etcd is still writing the fill to its disk.
        sleep(flags.interval).await;
        self.end_period("etcd, undisturbed".to_owned(), Instant::now()).await;
        self.replace_all("rolling restart of etcd", &flags.from, false).await?;
        let (from, to) = self.replace_all("move to Quorate", &flags.server, true).await?;
        self.end_period("Quorate, undisturbed".to_owned(), Instant::now()).await;
        sleep(load::TIMEOUT).await;

        self.print(&load);
        let Statistics { pause, errors, .. } = load.statistics(from, to);
        if pause >= flags.pause_max {
            println!("SLOW: writes paused for {} ms during the move", pause.as_millis());
        }
        let has_few_errors = (errors.len() as f64) < f64::from(flags.rate) * flags.pause_max.as_secs_f64();
        if !has_few_errors {
            println!("FAILED: {} puts failed during the move", errors.len());
        }
        Ok(pause < flags.pause_max && has_few_errors)
    }

    fn start(&mut self, number: usize, program: &Path) -> anyhow::Result<()> {
        self.cluster.start(number, Command::new(program).process_group(0))?;
        Ok(())
    }

    async fn wait_until_serving(&mut self, number: usize) -> anyhow::Result<()> {
        self.cluster[number].process.wait_until_ready(WAIT_MAX, || probe(&self.members[number])).await?;
        Ok(())
    }

    async fn fill(&self) -> anyhow::Result<()> {
        let leader = &self.members[self.leader().await?];
        let write = |megabyte: u64| async move {
            let mut rng = Rng::new(megabyte);
            let put = |number| {
                let value: Vec<u8> = (0..FILL_VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
                let key = format!("fill/{megabyte:04}/{number:02}").into();
                let put = pb::PutRequest { key, value: value.into(), ..Default::default() };
                pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
            };
            let txn = pb::TxnRequest { success: (0..FILL_PUTS).map(put).collect(), ..Default::default() };
            // A busy etcd can time out or elect another leader.
            let send = || leader.ask(txn.clone(), WAIT_MAX);
            if send().await.is_ok() { Ok(()) } else { send().await.map(drop) }
        };
        stream::iter(0..self.flags.megabytes).map(write).buffer_unordered(4).try_collect().await
    }

    async fn leader(&self) -> anyhow::Result<usize> {
        for _ in 0..100 {
            for (number, member) in self.members.iter().enumerate() {
                let status = member.ask(pb::StatusRequest {}, WAIT_MAX).await?;
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok(number);
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
        anyhow::bail!("the cluster has no leader")
    }

    /// Restarts each member with `program`, and records a period for each and for all. Returns the latter.
    async fn replace_all(
        &mut self,
        name: &str,
        program: &Path,
        is_migration: bool,
    ) -> anyhow::Result<(Instant, Instant)> {
        let (began, first, mut left) = (Instant::now(), self.periods.len(), Vec::from_iter(0..MEMBERS));
        while !left.is_empty() {
            let leader = self.leader().await?;
            let number = left.remove(left.iter().position(|number| *number != leader).unwrap_or(0));
            let from = Instant::now();
            self.stop(number).await?;
            let stopped = from.elapsed().as_secs_f64();
            self.start(number, program)?;
            self.wait_until_serving(number).await?;
            let served = from.elapsed().as_secs_f64();
            if is_migration {
                self.wait_for_comparison(number).await?;
            }
            let role = if number == leader { "leader" } else { "follower" };
            let step = format!("{name}: {role} m{number} (exited after {stopped:.1} s, served after {served:.1} s)");
            self.end_period(step, from).await;
        }
        let (took, to) = (self.periods[first..].iter().map(|period| period.took).sum(), Instant::now());
        self.periods.push(Period { name: format!("**{name}**"), from: began, to, took });
        Ok((began, to))
    }

    async fn stop(&mut self, number: usize) -> anyhow::Result<()> {
        let process = &mut self.cluster[number].process;
        process.check_running()?;
        process.shut_down(WAIT_MAX).await?;
        Ok(())
    }

    /// Waits until a Quorate member has switched or has found its state equal to etcd's, as an operator would.
    async fn wait_for_comparison(&self, number: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let report = MigrationReport::of(self.cluster[number].member.client_address()).await?;
            report.check().with_context(|| format!("m{number}"))?;
            if report.is_equal() || report.is_switched() {
                return Ok(());
            }
            ensure!(began.elapsed() < WAIT_MAX, "m{number} has not compared its state with etcd's: {report:?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits for one interval, and records the period that began at `from`.
    async fn end_period(&mut self, name: String, from: Instant) {
        let took = from.elapsed();
        eprintln!("{name}");
        sleep(self.flags.interval).await;
        self.periods.push(Period { name, from, to: Instant::now(), took });
    }

    fn print(&self, load: &Load) {
        let Flags { from, server, megabytes, rate, .. } = self.flags;
        println!("{MEMBERS} members of {}, moved to {}", from.display(), server.display());
        println!("{megabytes} MB, {rate} puts per second\n");
        println!(
            "| step | time | longest pause | slowest put | acknowledged puts | failed puts |\n|---|---|---|---|---|---|"
        );
        for Period { name, from, to, took } in &self.periods {
            let Statistics { pause, slowest, acknowledged, errors } = load.statistics(*from, *to);
            let (took, pause, slowest) = (took.as_secs_f64(), pause.as_millis(), slowest.as_millis());
            println!("| {name} | {took:.1} s | {pause} ms | {slowest} ms | {acknowledged} | {} |", errors.len());
        }
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        if let Some((first, last)) = self.periods.first().zip(self.periods.last()) {
            load.statistics(first.from, last.to).errors.into_iter().for_each(|it| *counts.entry(it).or_default() += 1);
        }
        println!();
        counts.iter().for_each(|(error, count)| println!("{count} puts failed with: {error}"));
    }
}
