//! `quorate-jepsen run`: clients and faults on a cluster of real servers, and a verdict on everything they were answered.

mod auth;
mod certificates;
mod client;
mod cluster;
mod connection;
mod disk;
mod gateway;
mod measure;
mod nemesis;
mod network;
mod proxy;
mod recorder;
mod report;
mod rot;
mod workload;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rng::Rng;
use quorate_jepsen::history::Op;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use self::auth::Session;
use self::client::Client;
use self::cluster::{Cluster, Tools};
use self::nemesis::{Episode, Fault};
use self::network::Kind;
use self::recorder::Recorder;
use self::report::Report;
use self::workload::Workload;

/// The flags of `quorate-jepsen run`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// The server to test: quorate, etcd, or any other with etcd's flags and API. If given several times, the members run
    /// these programs in turn, and a new member runs the program of the one that it replaces
    #[arg(long, env = "QUORATE_BIN", value_name = "PROGRAM", required = true)]
    server: Vec<PathBuf>,
    /// How clients reach the cluster
    #[arg(long, value_enum, default_value = "members")]
    via: Via,
    /// Enable authentication. Clients log in, and the run fails if a client without permission is ever served
    #[arg(long)]
    auth: bool,
    /// Members of the cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: u8,
    /// What clients do; several share the clients. All of it unless some are named
    #[arg(long, value_enum, value_delimiter = ',')]
    workload: Vec<Workload>,
    /// Which faults there are, one at a time. All that the cluster can have unless some are named
    #[arg(long, value_enum, value_delimiter = ',')]
    nemesis: Vec<Fault>,
    /// No faults
    #[arg(long, conflicts_with = "nemesis")]
    calm: bool,
    /// How long, such as 30s, 5m or 4h
    #[arg(long, default_value = "60s", value_parser = duration)]
    time: Duration,
    /// How members are connected
    #[arg(long, value_enum, default_value = "proxies")]
    network: Kind,
    /// Time between two faults, so that clients get something done
    #[arg(long, default_value = "2s", value_parser = duration)]
    pause: Duration,
    /// End after so many faults, if the time is not over before
    #[arg(long, value_name = "N", conflicts_with = "calm")]
    faults: Option<usize>,
    /// Clients, each with one call at a time
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Calls a second of all clients, at most. Without it they do not pause
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Draws what clients and faults do; the servers' part in it is chance
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Fail if a member does not serve so soon after a fault
    #[arg(long, value_name = "TIME", value_parser = duration)]
    recovery_max: Option<Duration>,
    /// Where the report, the history, the logs and the data go
    #[arg(long, default_value = "jepsen-run")]
    dir: PathBuf,
    /// More flags for every server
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

/// A number of milliseconds, seconds, minutes or hours.
fn duration(text: &str) -> Result<Duration, String> {
    let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let millis = match unit {
        "ms" => 1,
        "s" | "" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err("write it as 30s, 5m or 4h".to_owned()),
    };
    let number = number.parse::<u64>().map_err(|_| "write it as 30s, 5m or 4h".to_owned())?;
    Ok(Duration::from_millis(number.saturating_mul(millis)))
}

/// Runs the test and writes its report. Whether everything was as it should be.
pub(crate) async fn run(flags: &Flags) -> anyhow::Result<bool> {
    let nodes = usize::from(flags.nodes);
    let workloads = all_unless_named(&flags.workload, |_| true);
    let programs = &flags.server;
    anyhow::ensure!(programs.len() <= nodes, "--server is given {} times for {nodes} members", programs.len());
    let faketime = programs.iter().map(|program| cluster::faketime(program)).reduce(Option::and).flatten();
    let has_disks = disk::is_possible();
    let is_possible = |fault: &Fault| {
        fault.is_possible(nodes)
            && (*fault != Fault::Clock || faketime.is_some())
            && (!fault.needs_disk() || has_disks)
            && (*fault != Fault::Slow || flags.network == Kind::Proxies)
            && (*fault != Fault::KillProxy || flags.via == Via::GrpcProxy)
    };
    let faults = if flags.calm { Vec::new() } else { all_unless_named(&flags.nemesis, is_possible) };
    if let Some(fault) = faults.iter().find(|fault| !is_possible(fault)) {
        anyhow::bail!("{nodes} members of this server cannot have the fault {}: see --help", name_of(fault));
    }
    let tools = Tools {
        network: flags.network,
        via: flags.via,
        auth: flags.auth,
        faketime: faketime.filter(|_| faults.contains(&Fault::Clock)),
        disks: faults.iter().any(|fault| fault.needs_disk()),
        certificates: faults.contains(&Fault::Certificates),
        server_flags: flags.server_flags.clone(),
    };
    anyhow::ensure!(!flags.dir.exists(), "{} exists: remove it or name another --dir", flags.dir.display());
    let (mut interrupted, servers) = (std::pin::pin!(interrupted()?), flags.dir.join("servers"));
    let mut cluster = tokio::select! {
        cluster = Cluster::start(programs, nodes, &servers, tools) => cluster?,
        () = &mut interrupted => anyhow::bail!("interrupted"),
    };
    let anomaly_found = Arc::new(Notify::new());
    let alarm = Arc::clone(&anomaly_found);
    let (recorder, judge) = Recorder::start(&flags.dir.join("history.txt"), move || alarm.notify_one())?;

    let rng = Rng::new(flags.seed);
    let client = |number, user| {
        let mut client = Client::new(number, rng.split(number), Arc::clone(&recorder), Arc::clone(&cluster.routes));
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
    let test = async {
        inflict(flags, &faults, &mut cluster, &mut operator, &mut episodes, &progress).await?;
        writers.shutdown().await;
        conclude(&cluster, &mut operator, &mut watchers).await
    };
    // Only a run that came to its end can tell what watchers should have received.
    let ended = tokio::select! {
        ended = test => ended.map(|()| true),
        breach = outsider, if flags.auth => Err(breach),
        () = show(&progress, &recorder) => Ok(false),
        () = anomaly_found.notified() => Ok(false),
        () = interrupted => Ok(false),
    };
    progress.finish_and_clear();
    writers.shutdown().await;
    watchers.shutdown().await;
    let measurements = recorder.measurements();
    recorder.close(matches!(ended, Ok(true)));
    let judgement = tokio::task::spawn_blocking(|| judge.join()).await?.expect("the judge does not panic")?;
    let report = Report {
        title: title(flags),
        workloads: workloads.iter().map(name_of).collect(),
        episodes,
        measurements,
        judgement,
        trouble: ended.err().map(|error| format!("{error:#}")),
        recovery_max: flags.recovery_max,
    };
    std::fs::write(flags.dir.join("report.html"), report.page())?;
    print!("{report}");
    println!("{}", flags.dir.join("report.html").display());
    Ok(report.is_good())
}

fn title(flags: &Flags) -> String {
    let programs: Vec<_> = flags.server.iter().map(|program| program.display().to_string()).collect();
    let via = if flags.via == Via::Members { String::new() } else { format!(", via {}", name_of(&flags.via)) };
    let auth = if flags.auth { ", with authentication" } else { "" };
    format!("{} members of {}{via}{auth}", flags.nodes, programs.join(", "))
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

/// Ends when the program is told to end. From this call on no such signal kills it, which would leave servers and mounts.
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

/// Shows how far the run is, until it is dropped.
async fn show(progress: &ProgressBar, recorder: &Recorder) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        progress.set_position(progress.elapsed().as_secs());
        progress.set_message(format!("{} answers a second", recorder.rate()));
    }
}

/// One fault after the other, until it is time to end. Fails if the service does not come back.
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
        // Each round has every kind once, in another order.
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
    Ok(())
}

/// When nobody else writes any more: writes [`workload::LAST_KEY`], reads everything from every member, which shows a
/// write that was lost, and waits until all watchers have seen the last key.
async fn conclude(cluster: &Cluster, operator: &mut Client, watchers: &mut JoinSet<()>) -> anyhow::Result<()> {
    const PATIENCE: Duration = Duration::from_secs(60);
    let calls = async {
        while operator.put(workload::LAST_KEY, String::new(), None).await.is_err() {}
        for number in cluster.numbers() {
            operator.routes = Arc::new(vec![(format!("m{number}"), cluster.connection(number).route)].into());
            operator.disconnect();
            while operator.execute(Op::Range(RangeRequest::new(KeyRange::From("\0".into())))).await.is_err() {}
        }
    };
    tokio::time::timeout(PATIENCE, calls).await.context("the last write and reads")?;
    let watched = async { while watchers.join_next().await.is_some() {} };
    tokio::time::timeout(PATIENCE, watched).await.context("a watcher waits for the last write")
}
