//! Measures a cluster whose members are in different zones: the latency at a moderate rate, and the pause after the leader
//! fails. Relays delay the connections between members. Clients have no delay.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use quorate_api::etcdserverpb::{MoveLeaderRequest, PutRequest, RangeRequest, StatusRequest};
use quorate_cli::failure::Failure;
use quorate_core::rng::Rng;
use quorate_launcher::Signal;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, interval, sleep, sleep_until, timeout};

use crate::Setup;
use crate::cluster::{Cluster, Data};
use crate::comparison::{Binaries, Server, table, turns};
use crate::http2::shared::SharedConnection;
use crate::report::percentile;

const KEYS: usize = 500;
static VALUE: [u8; 1000] = [b'v'; 1000];
/// The time limit for a call, a failover and a restart. A failed call counts with this latency.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between puts during a failover. Each put is new, because etcd does not resend a lost proposal.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// The time that a cluster gets to replace a far leader.
const FAR_REIGN: Duration = Duration::from_secs(60);

/// The flags of `quorate-load zones`.
#[derive(Debug, Args)]
#[command(mut_arg("members", |members| members.default_value("3")))]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    #[command(flatten)]
    binaries: Binaries,
    /// Rows to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get,get-beside-puts,kill,freeze")]
    rows: Vec<Row>,
    /// Round trip between members, in milliseconds
    #[arg(long, default_value_t = 2)]
    rtt_ms: u16,
    /// Round trip to the far member of the row far-leader, in milliseconds
    #[arg(long, default_value_t = 140)]
    far_rtt_ms: u16,
    /// Calls per second, which go to the members in turn
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Number of measurements of each server. The servers alternate
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each measurement of latency
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Number of failures of each kind in a run
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..))]
    failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Row {
    /// Puts of 1 kB
    Put,
    /// Linearizable gets
    Get,
    /// Linearizable gets, while puts arrive at the same rate
    GetBesidePuts,
    /// The time from SIGKILL for the leader until a put succeeds
    Kill,
    /// The time from SIGSTOP for the leader, which leaves its connections open, until a put succeeds
    Freeze,
    /// Puts through the members of the main region, a minute after a far member became the leader
    FarLeader,
}

impl Row {
    fn title(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "linearizable get",
            Self::GetBesidePuts => "get beside puts",
            Self::Kill => "pause after the leader is killed",
            Self::Freeze => "pause after the leader goes silent",
            Self::FarLeader => "put, a minute after a far member was elected",
        }
    }
}

/// The durations of all runs, by the row and the server's index. `None` is a failed call.
type Samples = BTreeMap<(Row, usize), Vec<Option<Duration>>>;

/// Runs `quorate-load zones`.
pub(crate) async fn zones(flags: &Flags) -> Result<(), Failure> {
    let Flags { setup, rows, rtt_ms, rate, runs, .. } = flags;
    if setup.members.iter().any(|members| *members < 3) {
        return Err(Failure::error("--members must be at least 3"));
    }
    let (servers, round_trip) = (flags.binaries.servers(), Duration::from_millis((*rtt_ms).into()));
    for &members in &setup.members {
        let mut samples = Samples::new();
        for (run, index, server) in turns(&servers, *runs) {
            let dir = setup.dir.join(format!("zones-{members}-{run}-{index}"));
            // The far member needs a cluster of its own.
            for rows in rows.chunk_by(|one, next| ![one, next].contains(&&Row::FarLeader)) {
                let _data = Data(Some(dir.clone()));
                let mut cluster = match rows {
                    [Row::FarLeader] => start_under_far_leader(flags, server, members, &dir).await?,
                    _ => Cluster::new(setup, &server.binary, members, &dir, &[])?.start_in_zones(round_trip).await?,
                };
                for &row in rows {
                    let times =
                        LocalSet::new().run_until(measure(flags, &mut cluster, row, Rng::new(run.into()))).await?;
                    eprintln!("run {}, {}, {}: {}", run + 1, server.name, row.title(), cells(&times).join(" | "));
                    samples.entry((row, index)).or_default().extend(times);
                }
            }
        }
        println!("\nMembers: {members}. Round trip: {rtt_ms} ms. Calls per second: {rate}. Runs: {runs}.\n");
        print!("{}", render(&servers, &samples));
    }
    Ok(())
}

/// Returns the members that the clients use beside a far member. They are one less than a quorum.
fn main_region(members: usize) -> Range<usize> {
    1..1 + members / 2
}

/// Starts a cluster, makes its far member the leader, and waits for [`FAR_REIGN`].
async fn start_under_far_leader(
    flags: &Flags,
    server: &Server,
    members: usize,
    dir: &Path,
) -> Result<Cluster, Failure> {
    let round_trips = [flags.rtt_ms, flags.far_rtt_ms].map(|ms| Duration::from_millis(ms.into()));
    let favourites = Vec::from_iter(main_region(members).filter(|_| !server.is_etcd));
    let cluster = Cluster::new(&flags.setup, &server.binary, members, dir, &[])?;
    let cluster = cluster.start_with_far_member(round_trips, &favourites).await?;
    let target_id = cluster.client(&[0], TIMEOUT)?.status(StatusRequest {}).await?.header.unwrap_or_default().member_id;
    let leader = cluster.leader().await?;
    cluster.client(&[leader], TIMEOUT)?.move_leader(MoveLeaderRequest { target_id }).await?;
    sleep(FAR_REIGN).await;
    Ok(cluster)
}

async fn measure(
    flags: &Flags,
    cluster: &mut Cluster,
    row: Row,
    mut rng: Rng,
) -> Result<Vec<Option<Duration>>, Failure> {
    let mut members = Vec::new();
    let endpoints = cluster.endpoints();
    let used = if row == Row::FarLeader { main_region(endpoints.len()) } else { 0..endpoints.len() };
    for endpoint in &endpoints[used] {
        members.push(SharedConnection::open(endpoint).await?);
    }
    let (puts, gets) = (load(flags, &members, rng.split(1), put), load(flags, &members, rng.split(2), get));
    Ok(match row {
        Row::Put | Row::FarLeader => puts.await,
        Row::Get => gets.await,
        Row::GetBesidePuts => tokio::join!(gets, puts).0,
        Row::Kill | Row::Freeze => {
            let mut pauses = Vec::new();
            for _ in 0..flags.failures {
                // The members reconnect meanwhile, and the failure hits a random phase of their timers.
                sleep(Duration::from_millis(1000 + rng.below(100))).await;
                pauses.push(fail_leader(cluster, if row == Row::Kill { Signal::KILL } else { Signal::STOP }).await?);
            }
            pauses
        }
    })
}

async fn put(member: SharedConnection, key: usize) -> bool {
    let request = PutRequest { key: format!("k{key}").into(), value: VALUE[..].into(), ..Default::default() };
    member.put(&request).await.is_ok()
}

async fn get(member: SharedConnection, key: usize) -> bool {
    member.range(&RangeRequest { key: format!("k{key}").into(), ..Default::default() }).await.is_ok()
}

/// Starts calls at random times, whether or not earlier ones have ended, and returns their latencies.
async fn load<F: Future<Output = bool> + 'static>(
    flags: &Flags,
    members: &[SharedConnection],
    mut rng: Rng,
    call: fn(SharedConnection, usize) -> F,
) -> Vec<Option<Duration>> {
    let (seconds, began, mut calls) = (u64::from(flags.seconds), Instant::now(), JoinSet::new());
    let mut starts = Vec::from_iter((0..seconds * u64::from(flags.rate)).map(|_| rng.below(seconds * 1_000_000)));
    starts.sort_unstable();
    for (number, micros) in starts.into_iter().enumerate() {
        sleep_until(began + Duration::from_micros(micros)).await;
        let (sent, call) = (Instant::now(), call(members[number % members.len()].clone(), number % KEYS));
        calls.spawn_local(async move { (timeout(TIMEOUT, call).await == Ok(true)).then(|| sent.elapsed()) });
    }
    calls.join_all().await
}

/// Sends `signal` to the leader, and returns the time until a put through a follower succeeds. Then restarts that leader.
async fn fail_leader(cluster: &mut Cluster, signal: Signal) -> Result<Option<Duration>, Failure> {
    let leader = cluster.leader().await?;
    let endpoints = cluster.endpoints();
    let follower = SharedConnection::open(&endpoints[(leader + 1) % endpoints.len()]).await?;
    // A write restarts the election timers, so the pause is as long as in a busy cluster.
    if timeout(TIMEOUT, put(follower.clone(), 0)).await != Ok(true) {
        return Err(Failure::error("a put has failed before the leader did"));
    }
    let (began, mut puts) = (Instant::now(), JoinSet::new());
    cluster.signal(leader, signal)?;
    sleep(PROBE_INTERVAL).await; // The signal takes a moment, in which the leader could still commit a put.
    let mut ticks = interval(PROBE_INTERVAL);
    let first_success = async {
        loop {
            tokio::select! {
                _ = ticks.tick() => drop(puts.spawn_local(put(follower.clone(), 0))),
                Some(ended) = puts.join_next() => if matches!(ended, Ok(true)) { return began.elapsed() },
            }
        }
    };
    let pause = timeout(TIMEOUT, first_success).await.ok();
    cluster.kill(leader);
    cluster.restart(leader)?;
    cluster.wait_until_serving(leader, TIMEOUT).await?;
    Ok(pause)
}

/// Returns the median, p90 and p99 of `times`, in milliseconds.
fn percentiles(times: &[Option<Duration>]) -> [f64; 3] {
    let mut micros = Vec::from_iter(times.iter().map(|time| time.unwrap_or(TIMEOUT).as_micros() as u32));
    micros.sort_unstable();
    [50, 90, 99].map(|share| percentile(&micros, share) / 1e3)
}

fn cells(times: &[Option<Duration>]) -> Vec<String> {
    let failed = format!("{} of {}", times.iter().filter(|time| time.is_none()).count(), times.len());
    percentiles(times).map(|ms| format!("{ms:.1} ms")).into_iter().chain([failed]).collect()
}

fn render(servers: &[Server], samples: &Samples) -> String {
    let rows = samples.iter().map(|(&(row, index), times)| {
        let ratio = percentiles(&samples[&(row, 0)])[0] / percentiles(times)[0];
        let ratio = if servers[0].is_etcd && index > 0 { format!("{ratio:.2}") } else { String::new() };
        [vec![row.title().into(), servers[index].name.clone()], cells(times), vec![ratio]].concat()
    });
    table(&["Row", "Server", "Median", "p90", "p99", "Failed", "Times as fast as etcd"], &Vec::from_iter(rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_compared_and_a_failed_call_counts_as_slow() {
        let servers =
            ["etcd", "new"].map(|name| Server { name: name.into(), binary: name.into(), is_etcd: name == "etcd" });
        let ms = |ms| Some(Duration::from_millis(ms));
        let text = render(&servers, &[((Row::Put, 0), vec![ms(6)]), ((Row::Put, 1), vec![None, ms(1), ms(4)])].into());
        assert!(text.ends_with("| put | new | 4.0 ms | 30000.0 ms | 30000.0 ms | 1 of 3 | 1.50 |\n"), "{text}");
    }
}
