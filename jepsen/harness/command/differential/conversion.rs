//! `quorate-jepsen conversion`: runs a random script on a real etcd and stops it. Then etcd and Quorate each start on a
//! copy of its data directories, and must serve the same state.

mod script;
mod state;
mod v2;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context as _;
use clap::Args;
use quorate_core::rng::Rng;
use quorate_launcher::Signal;

use self::script::Script;
use self::state::State;
use super::cluster::{self, Cluster, Implementation, Setup};
use super::v2::client::Client;

/// The flags of `quorate-jepsen conversion`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// The seeds A..B (B excluded). Each seed runs once on each etcd
    #[arg(long, value_name = "A..B", value_parser = super::range, default_value = "0..6")]
    seeds: (u64, u64),
    /// Maximum number of requests in a script
    #[arg(long, default_value_t = 400)]
    ops: usize,
    /// An etcd binary of version 3.4 to 3.7. Repeat the flag to test several versions
    #[arg(long, required = true)]
    etcd: Vec<PathBuf>,
    /// The quorate binary
    #[arg(long, env = "QUORATE_BIN")]
    quorate: PathBuf,
    /// Directory for the servers' data
    #[arg(long, default_value_os_t = cluster::fast_dir())]
    dir: PathBuf,
    /// Continue after a seed has failed
    #[arg(long)]
    keep_going: bool,
    /// Test the conversion of v2 data. This needs etcd 3.4 or 3.5
    #[arg(long)]
    v2: bool,
}

/// How etcd's run ends, and so which entries of its log are missing from its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// SIGKILL, after which the database is put back to an earlier moment of the run. etcd commits its database after
    /// most deletes and compactions, so only this leaves many entries to replay.
    Rewind,
    /// SIGKILL, with frequent snapshots and without periodic commits of the database.
    Kill,
    /// SIGTERM. etcd 3.4 and 3.5 still have their latest members only in the log.
    Stop,
}

/// The parameters of one seed's run on one etcd.
#[derive(Clone, Copy, Debug)]
struct Plan {
    seed: u64,
    /// The minor version of etcd.
    minor: u32,
    patch: u32,
    members: usize,
    ending: Ending,
}

impl Plan {
    fn new(seed: u64, (minor, patch): (u32, u32)) -> Self {
        let (members, ending) = match seed % 6 {
            0 | 3 => (1, Ending::Rewind),
            1 => (3, Ending::Rewind),
            2 => (1, Ending::Kill),
            4 => (3, Ending::Kill),
            _ => (1, Ending::Stop),
        };
        Self { seed, minor, patch, members, ending }
    }

    /// The flags of all starts, for etcd and for Quorate.
    fn flags(self, rng: &mut Rng) -> Vec<String> {
        let mut flags = vec!["--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];
        if self.ending == Ending::Kill {
            flags.extend(["--snapshot-count=30", "--backend-batch-interval=1h"]);
        }
        if self.minor >= 6 && rng.chance(1, 2) {
            flags.push("--max-learners=2");
        }
        flags.into_iter().map(str::to_owned).collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {} on etcd 3.{} ({} members, {:?})", self.seed, self.minor, self.members, self.ending)
    }
}

enum Verdict {
    Same,
    /// etcd has crashed or its members disagree, so there is nothing to compare with.
    Skipped(String),
    Different(String),
}

/// Runs all seeds on all etcds. Returns whether every conversion served what etcd served.
pub(crate) async fn run(flags: &Flags) -> anyhow::Result<bool> {
    let began = Instant::now();
    let (mut same, mut skipped, mut failed) = (0, 0, 0);
    for etcd in &flags.etcd {
        let version = crate::version::of(etcd)?;
        for seed in flags.seeds.0..flags.seeds.1 {
            let plan = if flags.v2 { v2::plan(seed, version) } else { Plan::new(seed, version) };
            let (quorate, dir) = (flags.quorate.clone(), flags.dir.clone());
            let setup = Setup { etcd: etcd.clone(), quorate, dir, members: plan.members };
            let verdict = if flags.v2 {
                v2::compare(&setup, plan, flags.ops).await
            } else {
                compare(&setup, plan, flags.ops).await
            };
            match verdict.with_context(|| plan.to_string())? {
                Verdict::Same => same += 1,
                Verdict::Skipped(reason) => {
                    skipped += 1;
                    println!("{plan} is skipped: {reason}");
                }
                Verdict::Different(report) => {
                    failed += 1;
                    println!("{plan} failed:\n{report}");
                    if !flags.keep_going {
                        return Ok(false);
                    }
                }
            }
        }
    }
    let seconds = began.elapsed().as_secs();
    println!("{same} takeovers matched etcd, {failed} failed, {skipped} skipped; {seconds} s");
    anyhow::ensure!(skipped * 3 <= same + failed, "etcd itself failed in more than a quarter of the runs");
    Ok(failed == 0)
}

async fn compare(setup: &Setup, plan: Plan, ops_max: usize) -> anyhow::Result<Verdict> {
    let mut rng = Rng::new(plan.seed).split(2);
    let flags = plan.flags(&mut rng);
    let ops = ops_max as u64 / 2 + rng.below(ops_max as u64 / 2 + 1);
    let mut cluster = Cluster::new(setup)?;
    cluster.launch(setup, Implementation::Etcd, &flags)?;
    state::wait_until_serving(&mut cluster).await?;
    // A new cluster would never decide its version once it has a member that does not start.
    let version = format!("3.{}.0", plan.minor);
    Client::all(&cluster)[0].get_until("/version", |response| response.json()["etcdcluster"] == version).await?;

    // Each member's database is from another moment, so the members must translate the same entries alike.
    let rewinds: Vec<u64> = (0..plan.members).map(|_| rng.below(ops * 3 / 4 + 1)).collect();
    let dirs: Vec<PathBuf> = (0..plan.members).map(|member| cluster.data_dir(member)).collect();
    let database = |member: usize| dirs[member].join("member/snap/db");
    let mut script = Script::new(plan, rng)?;
    for at in 0..ops {
        for member in (0..plan.members).filter(|member| plan.ending == Ending::Rewind && rewinds[*member] == at) {
            cluster.while_paused(member, || fs::copy(database(member), dirs[member].with_extension("db")))?;
        }
        script.step(&mut cluster).await;
        if !cluster.is_running() {
            return Ok(Verdict::Skipped(format!("etcd exited during the script:\n{}", cluster.log(0))));
        }
    }
    cluster.stop(if plan.ending == Ending::Stop { Signal::TERM } else { Signal::KILL })?;
    for (member, dir) in dirs.iter().enumerate() {
        if dir.with_extension("db").exists() {
            fs::rename(dir.with_extension("db"), database(member))?;
        }
        copy_dir(dir, &dir.with_extension("copy"))?;
    }

    let mut expected = match restart(&mut cluster, setup, Implementation::Etcd, &flags, &script).await {
        Ok(Some(state)) => state,
        Ok(None) => return Ok(Verdict::Skipped("etcd's members disagree after their restart".to_owned())),
        Err(error) => return Ok(Verdict::Skipped(format!("etcd failed after its restart: {error:#}"))),
    };
    for dir in &dirs {
        fs::remove_dir_all(dir)?;
        fs::rename(dir.with_extension("copy"), dir)?;
    }
    Ok(match restart(&mut cluster, setup, Implementation::Quorate, &flags, &script).await {
        Ok(Some(found)) => {
            state::correct_peer_urls(&mut expected, &found, &script);
            if found == expected { Verdict::Same } else { Verdict::Different(state::differences(&expected, &found)) }
        }
        Ok(None) => Verdict::Different(format!("Quorate's members disagree\n{}", cluster.log(0))),
        Err(error) => Verdict::Different(format!("{error:#}\n{}", cluster.log(0))),
    })
}

/// Starts the members on their data directories, reads their state and kills them. Returns `None` if they disagree.
async fn restart(
    cluster: &mut Cluster,
    setup: &Setup,
    implementation: Implementation,
    flags: &[String],
    script: &Script,
) -> anyhow::Result<Option<State>> {
    cluster.launch(setup, implementation, flags)?;
    state::wait_until_serving(cluster).await?;
    let state = state::read(cluster, script).await?;
    cluster.stop(Signal::KILL)?;
    Ok(state)
}

fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_dir(&from, &to)?;
        } else if from.extension().is_none_or(|extension| extension != "tmp") {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}
