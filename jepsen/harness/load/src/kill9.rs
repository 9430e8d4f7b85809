//! Kills members with SIGKILL under a load of puts, and checks that no acknowledged write is lost and that failover is fast.
//!
//! `quorate-jepsen run --nemesis kill9` applies the same fault and the same bound to all workloads. This command can also wipe
//! the victim's disk.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Args;
use quorate_api::etcdserverpb::{PutRequest, RangeRequest};
use quorate_cli::client::Client;
use quorate_cli::failure::Failure;
use quorate_core::rng::Rng;
use quorate_jepsen::failover::Failovers;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::Setup;
use crate::cluster::Cluster;

const WRITERS: usize = 8;

/// Keys whose writes were acknowledged. Each key is written once, so a late duplicate cannot hide a loss.
type Acknowledged = Arc<Mutex<BTreeSet<String>>>;

/// The flags of `quorate-load kill9`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    /// The quorate binary
    #[arg(long)]
    quorate: PathBuf,
    /// How many members to kill in each cluster
    #[arg(long, default_value_t = 50)]
    rounds: usize,
    /// Seed for the choice of victims and pauses
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Delete the victim's data before it restarts under its old name
    #[arg(long)]
    wipe: bool,
}

/// Runs `quorate-load kill9`.
pub(crate) async fn kill9(flags: &Flags) -> Result<(), Failure> {
    let (mut passed, mut failed) = (0, 0);
    for &members in &flags.setup.members {
        if flags.wipe && members < 3 {
            return Err(Failure::bad_args(
                "--wipe needs at least three members: fewer have no quorum without the victim",
            ));
        }
        let dir = flags.setup.dir.join(format!("kill9-{members}"));
        match trial(flags, members, &dir).await {
            Ok(line) => {
                println!("ok: {line}");
                passed += 1;
                let _ = std::fs::remove_dir_all(&dir);
            }
            Err(failure) => {
                println!("FAILED: {members} members: {}", failure.message.unwrap_or_default());
                println!("        data and logs are in {}", dir.display());
                failed += 1;
            }
        }
    }
    println!("kill9: {passed} passed, {failed} failed");
    if failed == 0 { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Runs all rounds on one cluster. Returns a summary.
async fn trial(flags: &Flags, members: usize, dir: &Path) -> Result<String, Failure> {
    let mut rng = Rng::new(flags.seed).split(members as u64);
    let mut cluster = Cluster::start(&flags.setup, &flags.quorate, members, dir).await?;
    let everyone: Vec<usize> = (0..members).collect();
    let acknowledged = Acknowledged::default();
    let writers: Vec<JoinHandle<()>> = (0..WRITERS)
        .map(|i| Ok(tokio::spawn(write(cluster.client(&everyone, Duration::from_secs(2))?, i, acknowledged.clone()))))
        .collect::<Result<_, Failure>>()?;
    let (mut waits, mut leaders_killed) = (Vec::new(), 0);
    for round in 0..flags.rounds {
        sleep(Duration::from_millis(300 + rng.below(700))).await;
        let leader = cluster.leader().await;
        let victim = match leader {
            Some(leader) if rng.below(3) < 2 => leader,
            _ => usize::try_from(rng.below(members as u64)).unwrap_or(0),
        };
        leaders_killed += usize::from(leader == Some(victim));
        cluster.kill(victim);
        let killed = Instant::now();
        if members == 1 {
            cluster.restart(victim)?;
        }
        if flags.wipe {
            cluster.wipe(victim)?;
        }
        let others: Vec<usize> = everyone.iter().copied().filter(|&m| m != victim || members == 1).collect();
        let wait = wait_for_write(&cluster, &others, &format!("probe/{round}"), killed).await?;
        waits.push(u32::try_from(wait.as_millis()).unwrap_or(u32::MAX));
        sleep(Duration::from_millis(rng.below(500))).await;
        if members > 1 {
            cluster.restart(victim)?;
        }
        cluster.wait_until_serving(victim, Duration::from_secs(30)).await?;
        eprintln!(
            "{members} members, round {round}: m{victim} killed, a leader answered after {} ms",
            wait.as_millis()
        );
    }
    for writer in &writers {
        writer.abort();
    }
    // Nothing may depend on the memory of a process: kill them all before the final check.
    everyone.iter().for_each(|&m| cluster.kill(m));
    everyone.iter().try_for_each(|&m| cluster.restart(m))?;
    let expected = acknowledged.lock().expect("no writer panics with the lock").clone();
    for &member in &everyone {
        cluster.wait_until_serving(member, Duration::from_secs(30)).await?;
        let lost = missing(&cluster.client(&[member], Duration::from_secs(30))?, &expected).await?;
        if let Some(first) = lost.first() {
            let (lost, all) = (lost.len(), expected.len());
            return Err(Failure::error(format!("m{member} lost {lost} of {all} acknowledged writes, {first:?} first")));
        }
    }
    let line = judge(members, &waits, leaders_killed, expected.len(), flags.setup.election_ms)?;
    Ok(if flags.wipe { format!("{line}; each victim's disk was wiped") } else { line })
}

/// Writes new keys one at a time, and records the acknowledged ones.
async fn write(client: Client, writer: usize, acknowledged: Acknowledged) {
    for number in 0u64.. {
        let key = format!("w{writer}/{number:010}");
        let request = PutRequest { key: key.clone().into(), value: key.clone().into(), ..Default::default() };
        match client.put(request).await {
            Ok(_) => drop(acknowledged.lock().expect("no writer panics with the lock").insert(key)),
            Err(_) => {
                client.disconnect();
                sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

/// Waits until a write succeeds at one of `members`. Returns how long after `since` that was.
async fn wait_for_write(cluster: &Cluster, members: &[usize], key: &str, since: Instant) -> Result<Duration, Failure> {
    let mut clients = Vec::new();
    for &member in members {
        clients.push(cluster.client(&[member], Duration::from_millis(300))?);
    }
    while since.elapsed() < Duration::from_secs(60) {
        for client in &clients {
            let request = PutRequest { key: key.to_owned().into(), ..Default::default() };
            if client.put(request).await.is_ok() {
                return Ok(since.elapsed());
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
    Err(Failure::error("no leader answered within a minute"))
}

/// Returns the keys in `expected` that a linearizable read does not find, or finds with another value.
async fn missing(client: &Client, expected: &BTreeSet<String>) -> Result<Vec<String>, Failure> {
    let mut found = BTreeSet::new();
    let mut key = b"w".to_vec();
    loop {
        let request =
            RangeRequest { key: key.clone().into(), range_end: "x".into(), limit: 10_000, ..Default::default() };
        let response = client.range(request).await?;
        let Some(last) = response.kvs.last() else { break };
        key = last.key.to_vec();
        key.push(0);
        let right = response.kvs.iter().filter(|kv| kv.key == kv.value);
        found.extend(right.map(|kv| String::from_utf8_lossy(&kv.key).into_owned()));
    }
    Ok(expected.difference(&found).cloned().collect())
}

/// Returns the summary line, or fails if the failovers were too slow. `waits` are in milliseconds.
fn judge(
    members: usize,
    waits: &[u32],
    leaders_killed: usize,
    writes: usize,
    election_ms: u32,
) -> Result<String, Failure> {
    let millis = |millis: u32| Duration::from_millis(millis.into());
    let failovers = Failovers::new(&waits.iter().copied().map(millis).collect::<Vec<_>>(), millis(election_ms));
    let line = format!(
        "{members} members, {} killed ({leaders_killed} leaders): {writes} acknowledged writes, none lost; {failovers}",
        waits.len(),
    );
    // A single member holds no election, so only lost writes count.
    let late = members > 1 && !failovers.are_within_bound();
    if late { Err(Failure::error(format!("too slow: {line}"))) } else { Ok(line) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_slow_elections_of_fifty_are_tolerated_and_three_are_not() {
        let mut waits = vec![900; 48];
        waits.extend([5_900, 5_900]);
        assert!(judge(3, &waits, 30, 1, 1000).is_ok());
        waits.sort_unstable();
        waits[0] = 5_900;
        assert!(judge(3, &waits, 30, 1, 1000).is_err());
        assert!(judge(1, &waits, 30, 1, 1000).is_ok());
        waits[0] = 900;
        *waits.last_mut().unwrap() = 6_100;
        assert!(judge(5, &waits, 30, 1, 1000).is_err());
    }
}
