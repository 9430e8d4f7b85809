//! `quorate-jepsen run`: runs clients against a cluster of real servers, injects faults, and checks every response.

mod auth;
mod certificates;
mod client;
mod cluster;
mod connection;
mod disk;
mod failover;
mod gateway;
mod measure;
mod migration;
mod migration_report;
mod nemesis;
mod network;
pub(crate) mod pause;
mod proxy;
mod recorder;
mod report;
mod restore;
mod rot;
mod upgrade;
mod workload;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rng::Rng;
use quorate_etcd::go::parse_days;
use quorate_jepsen::history::Op;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use self::auth::Session;
use self::client::Client;
use self::cluster::{Cluster, Tools};
use self::migration::{Migration, Plan};
use self::nemesis::{Episode, Fault};
use self::network::Kind;
use self::recorder::Recorder;
use self::report::Report;
use self::upgrade::Versions;
use self::workload::Workload;

/// The flags of `quorate-jepsen run`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// The server to test: quorate, etcd, or any other program with etcd's flags and API. If you repeat the flag, the members
    /// run these programs in turn, and a new member runs the program of the member that it replaces
    #[arg(long, env = "QUORATE_BIN", value_name = "PROGRAM", required = true)]
    server: Vec<PathBuf>,
    /// Start the cluster with this etcd, and migrate it to --server while it serves. The seed chooses the steps, a fault for
    /// each step, and whether the migration is undone. Going back after the switch needs etcdutl in the same directory
    #[arg(long, value_name = "ETCD", conflicts_with_all = ["via", "nemesis", "faults", "time"])]
    from: Option<PathBuf>,
    /// Start the cluster with this older Quorate, which enables the fault `upgrade`. At the end, all members are upgraded to
    /// the first --server, and the upgrade is finalized
    #[arg(long, value_name = "PROGRAM", conflicts_with = "from")]
    upgrade_from: Option<PathBuf>,
    /// How clients reach the cluster
    #[arg(long, value_enum, default_value = "members")]
    via: Via,
    /// Enable authentication. Clients log in, and the run fails if a client without permission is ever served
    #[arg(long)]
    auth: bool,
    /// Number of members in the cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: u8,
    /// The workloads to run, among which the clients are divided. By default, all of them
    #[arg(long, value_enum, value_delimiter = ',')]
    workload: Vec<Workload>,
    /// The faults to inject, one at a time. By default, all that are possible for this cluster except kill9, wipe and restore
    #[arg(long, value_enum, value_delimiter = ',')]
    nemesis: Vec<Fault>,
    /// Inject no faults
    #[arg(long, conflicts_with = "nemesis")]
    calm: bool,
    /// Duration of the run, such as 30s, 5m or 4h
    #[arg(long, default_value = "60s", value_parser = parse_days)]
    time: Duration,
    /// How members are connected
    #[arg(long, value_enum, default_value = "proxies")]
    network: Kind,
    /// Time between two faults or steps of a migration, in which the clients can make progress
    #[arg(long, default_value = "2s", value_parser = parse_days)]
    pause: Duration,
    /// Stop after this many faults, or when --time is over, whichever comes first
    #[arg(long, value_name = "N", conflicts_with = "calm")]
    faults: Option<usize>,
    /// Number of clients. Each makes one call at a time
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Maximum calls per second, for all clients together. By default, there is no limit
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Seed for the choices of clients and faults. The servers' timing still varies between runs
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Fail if a member takes longer than this to serve again after a fault
    #[arg(long, value_name = "TIME", value_parser = parse_days)]
    recovery_max: Option<Duration>,
    /// Directory for the report, the history, the logs and the data. It must not exist
    #[arg(long, default_value = "jepsen-run")]
    dir: PathBuf,
    /// Additional flags for every server
    #[arg(last = true)]
    server_flags: Vec<String>,
}

/// How clients reach the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Via {
    /// gRPC, directly to the members
    Members,
    /// gRPC, through two processes of `grpc-proxy start`
    GrpcProxy,
    /// JSON over HTTP, to the members. Every second stream uses WebSocket
    JsonGateway,
}

/// Runs the test and writes its report. Returns whether the test passed.
pub(crate) async fn run(flags: &Flags) -> anyhow::Result<bool> {
    let nodes = usize::from(flags.nodes);
    let workloads = all_unless_named(&flags.workload, |_| true);
    let plan = flags.from.as_deref().map(|etcd| Plan::new(etcd, flags)).transpose()?;
    let versions = flags.upgrade_from.clone().map(|old| Versions { old, new: flags.server[0].clone() });
    let programs = flags.from.as_ref().or(flags.upgrade_from.as_ref()).map_or(&flags.server[..], std::slice::from_ref);
    anyhow::ensure!(programs.len() <= nodes, "--server is given {} times for {nodes} members", programs.len());
    let faketime = programs.iter().map(|program| cluster::faketime(program)).reduce(Option::and).flatten();
    let has_disks = disk::is_possible();
    let is_possible = |fault: &Fault| {
        fault.is_possible(nodes)
            && (*fault != Fault::Clock || faketime.is_some())
            && (!fault.needs_disk() || has_disks)
            && (*fault != Fault::Slow || flags.network == Kind::Proxies)
            && (*fault != Fault::KillProxy || flags.via == Via::GrpcProxy)
            && (*fault != Fault::Restore || (flags.via != Via::JsonGateway && versions.is_none()))
            && (*fault != Fault::Upgrade || versions.is_some())
    };
    let faults = if flags.calm || plan.is_some() {
        Vec::new()
    } else {
        all_unless_named(&flags.nemesis, |fault| fault.is_default() && is_possible(fault))
    };
    if let Some(fault) = faults.iter().find(|fault| !is_possible(fault)) {
        anyhow::bail!(
            "the fault {} is not possible with this server, these flags and {nodes} members: see --help",
            name_of(fault)
        );
    }
    let tools = Tools {
        network: flags.network,
        via: flags.via,
        auth: flags.auth,
        faketime: faketime.filter(|_| faults.contains(&Fault::Clock)),
        disks: faults.iter().any(|fault| fault.needs_disk()),
        certificates: faults.contains(&Fault::Certificates) || plan.as_ref().is_some_and(|plan| plan.has_peer_tls),
        versions,
        server_flags: plan.iter().flat_map(Plan::server_flags).chain(flags.server_flags.clone()).collect(),
    };
    anyhow::ensure!(!flags.dir.exists(), "{} exists: remove it or choose another --dir", flags.dir.display());
    let (mut interrupted, servers) = (std::pin::pin!(interrupted()?), flags.dir.join("servers"));
    let mut cluster = tokio::select! {
        cluster = Cluster::start(programs, nodes, &servers, tools) => cluster?,
        () = &mut interrupted => anyhow::bail!("interrupted"),
    };
    let anomaly_found = Arc::new(Notify::new());
    let alarm = Arc::clone(&anomaly_found);
    let (recorder, judge) = Recorder::start(&flags.dir.join("history.txt"), move || alarm.notify_one())?;

    let (rng, routes) = (Rng::new(flags.seed), Arc::clone(&cluster.routes));
    let client = |number, user| {
        let mut client = Client::new(number, rng.split(number), Arc::clone(&recorder), Arc::clone(&routes));
        client.session = flags.auth.then(|| Session::new(user));
        client
    };
    let (mut writers, mut watchers) = (JoinSet::new(), JoinSet::new());
    for (number, workload) in (1..=flags.clients.into()).zip(workloads.iter().cycle()) {
        if *workload == Workload::Watch {
            watchers.spawn(workload::watch::run(client(number, auth::ROOT)));
        }
        let mut writer = client(number, auth::WRITER);
        writer.pause = flags.rate.map_or(Duration::ZERO, |rate| Duration::from_secs(flags.clients.into()) / rate);
        writers.spawn(workload.run(writer));
    }
    if watchers.is_empty() {
        watchers.spawn(workload::watch::observe(client(u64::from(flags.clients) + 1, auth::WRITER)));
    }
    let outsider = auth::try_without_permission(client(u64::from(flags.clients) + 2, auth::WRITER));
    let (mut operator, mut episodes, progress) = (client(0, auth::ROOT), Vec::new(), progress(flags.time));
    let mut notes = Vec::from_iter(plan.as_ref().map(|plan| format!("plan: {plan}")));
    let test = async {
        let Some(plan) = &plan else {
            inflict(flags, &faults, &mut cluster, &mut operator, &mut episodes, &progress).await?;
            if let Some(versions) = cluster.versions() {
                notes.push(versions.finalize(&mut cluster, &mut operator.rng).await?);
            }
            writers.shutdown().await;
            return conclude(&cluster, &mut operator, &mut watchers).await;
        };
        // The duration of a migration is not known in advance.
        progress.finish_and_clear();
        let mut migration = Migration::begin(plan, &mut cluster, &mut operator, &mut episodes, &mut notes).await?;
        for number in 0..migration::LEASE_HOLDERS {
            writers.spawn(migration.hold_leases(client(u64::from(flags.clients) + 3 + number, auth::WRITER)));
        }
        migration.run().await?;
        writers.shutdown().await;
        migration.finish(&mut watchers).await
    };
    // Missing watch events can be detected only if the run completes.
    let ended = tokio::select! {
        ended = test => ended.map(|()| true),
        breach = outsider, if flags.auth => Err(breach),
        () = show(&progress, &recorder) => Ok(false),
        () = anomaly_found.notified() => Ok(false),
        () = interrupted => match plan {
            Some(_) => Err(anyhow::anyhow!("interrupted before the end of the migration")),
            None => Ok(false),
        },
    };
    progress.finish_and_clear();
    let ended = ended.map_err(|error| cluster.explain(error));
    writers.shutdown().await;
    watchers.shutdown().await;
    let measurements = recorder.measurements();
    recorder.close(matches!(ended, Ok(true)));
    let judgement = tokio::task::spawn_blocking(|| judge.join()).await?.expect("the judge does not panic")?;
    let report = Report {
        title: title(flags),
        workloads: workloads.iter().map(name_of).collect(),
        episodes,
        notes,
        measurements,
        judgement,
        trouble: ended.err().map(|error| format!("{error:#}")),
        recovery_max: flags.recovery_max,
        election_timeout: election_timeout(&flags.server_flags),
    };
    std::fs::write(flags.dir.join("report.html"), report.page())?;
    print!("{report}");
    println!("{}", flags.dir.join("report.html").display());
    Ok(report.is_good())
}

/// Returns the last `--election-timeout` in the servers' flags, or the default of both etcd and Quorate.
fn election_timeout(server_flags: &[String]) -> Duration {
    let words: Vec<&str> = server_flags.iter().flat_map(|flag| flag.splitn(2, '=')).collect();
    let flag = words.windows(2).rfind(|pair| matches!(pair[0], "--election-timeout" | "-election-timeout"));
    Duration::from_millis(flag.and_then(|pair| pair[1].parse().ok()).unwrap_or(1000))
}

fn title(flags: &Flags) -> String {
    let programs: Vec<_> = flags.server.iter().map(|program| program.display().to_string()).collect();
    let via = if flags.via == Via::Members { String::new() } else { format!(", via {}", name_of(&flags.via)) };
    let auth = if flags.auth { ", with authentication" } else { "" };
    let from = flags.from.as_ref().map_or_else(String::new, |etcd| format!("{}, moved to ", etcd.display()));
    format!("{} members of {from}{}{via}{auth}", flags.nodes, programs.join(", "))
}

fn all_unless_named<T: ValueEnum + Clone>(named: &[T], is_possible: impl Fn(&T) -> bool) -> Vec<T> {
    if named.is_empty() {
        T::value_variants().iter().filter(|it| is_possible(it)).cloned().collect()
    } else {
        named.to_vec()
    }
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

fn progress(time: Duration) -> ProgressBar {
    let style = ProgressStyle::with_template("{elapsed_precise} {wide_bar} {msg}").expect("a valid template");
    ProgressBar::new(time.as_secs()).with_style(style)
}

/// Returns a future that completes on SIGINT, SIGTERM or SIGHUP. After this call those signals no longer kill the program,
/// because that would leave servers and mounts behind.
fn interrupted() -> anyhow::Result<impl Future<Output = ()>> {
    let [interrupt, terminate, hangup] =
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal);
    let (mut interrupt, mut terminate, mut hangup) = (interrupt?, terminate?, hangup?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Updates the progress bar until the future is dropped.
async fn show(progress: &ProgressBar, recorder: &Recorder) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        progress.set_position(progress.elapsed().as_secs());
        progress.set_message(format!("{} responses per second", recorder.rate()));
    }
}

/// Injects one fault at a time until the run is over. Fails if the cluster does not recover.
async fn inflict(
    flags: &Flags,
    faults: &[Fault],
    cluster: &mut Cluster,
    operator: &mut Client,
    episodes: &mut Vec<Episode>,
    progress: &ProgressBar,
) -> anyhow::Result<()> {
    let (began, mut round) = (Instant::now(), Vec::new());
    while began.elapsed() < flags.time && flags.faults != Some(episodes.len()) {
        tokio::time::sleep(flags.pause.min(flags.time.saturating_sub(began.elapsed()))).await;
        cluster.check_running()?;
        // Each round injects every kind of fault once, in random order.
        if round.is_empty() {
            round = faults.to_vec();
        }
        if !round.is_empty() && began.elapsed() < flags.time {
            let fault = round.swap_remove(operator.rng.below(round.len() as u64) as usize);
            let episode = fault.inflict(cluster, operator, began).await.with_context(|| name_of(&fault))?;
            progress.suspend(|| eprintln!("{episode}"));
            episodes.push(episode);
        }
    }
    if faults.iter().any(|fault| fault.measures_failover()) {
        // These faults leave a quorum running, so the final reads could otherwise find writes that are only in memory.
        episodes.push(Fault::KillAll.inflict(cluster, operator, began).await.context("the final kill-all")?);
    }
    Ok(())
}

/// Finishes the run after the writers have stopped. Reads all keys from every member to reveal lost writes, writes
/// [`workload::LAST_KEY`], and waits until all watchers have seen that key.
///
/// The write comes last, so that the watchers see every change that the reads show. Otherwise the checker would have to guess
/// which leases have expired in between.
async fn conclude(cluster: &Cluster, operator: &mut Client, watchers: &mut JoinSet<()>) -> anyhow::Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let calls = async {
        for number in cluster.numbers() {
            operator.routes = Arc::new(vec![(format!("m{number}"), cluster.connection(number).route)].into());
            operator.disconnect();
            while operator.execute(Op::Range(RangeRequest::new(KeyRange::From("\0".into())))).await.is_err() {}
        }
        while operator.put(workload::LAST_KEY, String::new(), None).await.is_err() {}
    };
    tokio::time::timeout(TIMEOUT, calls).await.context("the final reads and write timed out")?;
    let watched = async { while watchers.join_next().await.is_some() {} };
    tokio::time::timeout(TIMEOUT, watched).await.context("a watcher did not receive the final write")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_of_kill9_follows_the_election_timeout_of_the_servers() {
        let millis =
            |flags: &str| election_timeout(&flags.split(' ').map(str::to_owned).collect::<Vec<_>>()).as_millis();
        assert_eq!(millis("--snapshot-count 200"), 1000);
        assert_eq!(millis("--election-timeout 500 --snapshot-count=200"), 500);
        assert_eq!(millis("--election-timeout 500 --election-timeout=2000"), 2000);
    }
}
