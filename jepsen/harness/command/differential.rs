//! `quorate-jepsen differential`: sends the same requests to a real etcd and to Quorate, and compares every field of
//! every response.

mod certificates;
mod cluster;
pub(crate) mod conversion;
mod fields;
mod first;
mod framing;
mod generate;
mod identities;
mod justified;
mod op;
mod report;
mod session;
mod shrink;
mod streams;
mod topology;
mod v2;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use clap::Args;
use tokio::task::JoinSet;

use self::cluster::{Options, Setup};
use self::generate::Generator;
use self::op::Op;
use self::report::Totals;
use self::session::{Failure, Session};
use self::shrink::{rerun, shrink};

/// The flags of `quorate-jepsen differential`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// The seeds A..B (B excluded). Each seed generates a script that runs on new clusters
    #[arg(long, value_name = "A..B", value_parser = range, default_value = "0..10")]
    seeds: (u64, u64),
    /// Number of steps in each script
    #[arg(long, default_value_t = 5000)]
    ops: usize,
    /// Cluster sizes, which the seeds use in turn
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    members: Vec<usize>,
    /// The etcd binary, of version 3.5 to 3.7
    #[arg(long, env = "QUORATE_ETCD_BIN")]
    etcd: PathBuf,
    /// The quorate binary
    #[arg(long, env = "QUORATE_BIN")]
    quorate: PathBuf,
    /// Directory for the servers' data
    #[arg(long, default_value_os_t = cluster::fast_dir())]
    dir: PathBuf,
    /// Number of scripts that run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Maximum number of times that a failing script is run again to shorten it
    #[arg(long, default_value_t = 60)]
    shrink: usize,
    /// Continue after a seed has failed, and report all failures
    #[arg(long)]
    keep_going: bool,
    /// Compare the v2 API instead of the v3 API. This needs etcd 3.5
    #[arg(long)]
    v2: bool,
    /// Also check that every request field has the same effect on both servers
    #[arg(long, conflicts_with = "v2")]
    fields: bool,
}

/// Parses `A..B`.
fn range(text: &str) -> anyhow::Result<(u64, u64)> {
    let (from, to) = text.split_once("..").ok_or_else(|| anyhow::anyhow!("expected a range such as 0..10"))?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| anyhow::anyhow!("{text}: {error}"));
    let (from, to) = (number(from)?, number(to)?);
    anyhow::ensure!(from < to, "{from}..{to} is empty");
    Ok((from, to))
}

/// Runs the scripts of all seeds, several in parallel. Returns whether Quorate matched etcd in all of them.
pub(crate) async fn run(flags: &Flags) -> anyhow::Result<bool> {
    let (from, to) = flags.seeds;
    let began = Instant::now();
    let (next, failed) = (Arc::new(AtomicU64::new(from)), Arc::new(AtomicBool::new(false)));
    let mut jobs = JoinSet::new();
    for _ in 0..flags.jobs.max(1) {
        let (next, failed) = (Arc::clone(&next), Arc::clone(&failed));
        let (setup, members) = (setup(flags), flags.members.clone());
        let (ops, budget, keep_going, is_v2) = (flags.ops, flags.shrink, flags.keep_going, flags.v2);
        jobs.spawn(async move {
            let mut totals = Totals::default();
            while keep_going || !failed.load(Ordering::Relaxed) {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= to {
                    break;
                }
                let at = usize::try_from(seed).unwrap_or(0) % members.len();
                let setup = Setup { members: members[at], ..setup.clone() };
                totals.seeds += 1;
                if is_v2 {
                    failed.fetch_or(!v2::check(&setup, seed, ops, budget, &mut totals).await?, Ordering::Relaxed);
                    continue;
                }
                let Some(failure) = script(&setup, seed, ops, &mut totals).await? else { continue };
                failed.store(true, Ordering::Relaxed);
                println!("{}", report::failure(seed, setup.members, &failure));
                if let Some(short) = shrink(failure, budget, Op::name, |script| rerun(&setup, script)).await? {
                    println!("seed {seed}, shortened:\n{}", report::script(&short));
                }
            }
            anyhow::Ok(totals)
        });
    }
    if flags.fields {
        failed.fetch_or(!fields::check(&setup(flags)).await?, Ordering::Relaxed);
    }
    let mut totals = Totals::default();
    while let Some(job) = jobs.join_next().await {
        totals.add(job??);
    }
    if flags.v2 {
        totals.print(v2::justified::LIST.iter().copied());
    } else {
        failed.fetch_or(!framing::check(&setup(flags)).await?, Ordering::Relaxed);
        totals.print(justified::of(setup(flags).etcd_minor()?).map(|justified| (justified.name, justified.reason)));
    }
    println!("{:.0} s", began.elapsed().as_secs_f64());
    Ok(!failed.load(Ordering::Relaxed))
}

fn setup(flags: &Flags) -> Setup {
    Setup { etcd: flags.etcd.clone(), quorate: flags.quorate.clone(), dir: flags.dir.clone(), members: 1 }
}

/// Runs the script of one seed. On a busy machine, an election can change the terms in one cluster, so that is retried.
async fn script(setup: &Setup, seed: u64, ops: usize, totals: &mut Totals) -> anyhow::Result<Option<Failure>> {
    const ATTEMPTS: usize = 3;
    let mut failure = None;
    for _ in 0..ATTEMPTS {
        let mut session = Session::start(setup, Options::default()).await?;
        failure = attempt(&mut session, Generator::new(seed, setup.members), ops, totals).await;
        let has_new_term = session.has_new_term();
        if let Some(logs) = session.end() {
            println!("seed {seed}: a member has exited\n{logs}");
            anyhow::ensure!(failure.is_some(), "a member exited during seed {seed}");
            break;
        }
        if failure.is_none() || !has_new_term {
            break;
        }
        println!("seed {seed}: a cluster has had an election");
    }
    Ok(failure)
}

/// Generates and runs `ops` steps, up to the first difference.
async fn attempt(session: &mut Session, mut generator: Generator, ops: usize, totals: &mut Totals) -> Option<Failure> {
    let mut script = Vec::with_capacity(ops);
    let mut failure = None;
    for at in 0..=ops {
        let op = if at < ops { generator.next() } else { Op::WatchSync };
        script.push(op.clone());
        match session.step(&op).await {
            Ok(outcome) => {
                generator.learn(&op, &outcome);
                totals.count(&op, &outcome);
            }
            Err(difference) => {
                failure = Some(Failure { script, difference });
                break;
            }
        }
    }
    for (name, uses) in &session.uses {
        *totals.uses.entry(name).or_default() += uses;
    }
    failure
}
