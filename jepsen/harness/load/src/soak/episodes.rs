//! Makes one member after another sick under load. The other members' clients must notice no more than a failover, and
//! the member must return without help.

use std::cell::Cell;
use std::time::Duration;

use clap::ValueEnum as _;
use quorate_api::etcdserverpb::{AlarmRequest, PutRequest, StatusRequest};
use quorate_cli::failure::Failure;
use quorate_core::rng::Rng;
use tokio::time::{Instant, sleep};

use super::Flags;
use super::ailments::{Ailment, Episode, Site};
use super::bounds::Bounds;
use super::store::CALL_TIMEOUT;
use super::witness::Witnesses;
use super::workload::Workload;
use crate::cluster::Cluster;

/// A failover may take this many election timeouts: up to two until the election, and two more after a split vote.
const FAILOVER_TIMEOUTS: u32 = 4;

/// Runs episodes for `--seconds`, and at least one of each ailment. `memory_bytes` is a limit that no cgroup enforces.
pub(super) async fn run(
    flags: &Flags,
    site: &mut Site<'_>,
    workload: &mut Workload<'_>,
    memory_bytes: Option<u64>,
) -> Result<(), Failure> {
    let chosen = flags.ailments.as_deref().unwrap_or_default();
    let mut ailments = if chosen.is_empty() { Ailment::value_variants() } else { chosen }.to_vec();
    if site.groups.is_empty() && ailments.iter().any(|ailment| ailment.needs_cgroup()) {
        if !chosen.is_empty() {
            return Err(Failure::error("the ailments `memory` and `leaks` need a cgroup"));
        }
        println!("The ailments `memory` and `leaks` are left out, because they need a cgroup.");
        ailments.retain(|ailment| !ailment.needs_cgroup());
    }
    // The number of steps depends on timing, so the episodes have their own stream.
    let (mut rng, began, mut round, mut count) = (Rng::new(!flags.seed), Instant::now(), Vec::new(), 0);
    while count < ailments.len() || began.elapsed().as_secs() < flags.seconds {
        if round.is_empty() {
            round.clone_from(&ailments);
        }
        let ailment = round.swap_remove(rng.below(round.len() as u64) as usize);
        if ailment == Ailment::LostDisk {
            // The loss would hide any damage from earlier episodes.
            workload.verify(site.cluster).await?;
        }
        let leader = site.cluster.leader().await.unwrap_or(0);
        let mut members: Vec<_> = (0..site.disks.len()).collect();
        members.rotate_left(leader);
        let [sick, healthy, spare] = [(); 3].map(|()| members.remove(rng.below(members.len() as u64) as usize));
        let duration = Duration::from_secs(1 + rng.below(flags.ailment_seconds));
        println!("{:5} s, {ailment:?} on m{sick} for {duration:?}; m{leader} leads", began.elapsed().as_secs());
        run_episode(flags, site, workload, Episode { ailment, duration, sick, healthy, spare }, &mut rng).await?;
        Bounds::new(site.cluster, site.disks, memory_bytes)?.after_readers(flags.disk_bytes()).finish().await?;
        count += 1;
    }
    Ok(())
}

async fn run_episode(
    flags: &Flags,
    site: &mut Site<'_>,
    workload: &mut Workload<'_>,
    episode: Episode,
    rng: &mut Rng,
) -> Result<(), Failure> {
    let is_affected = |member| member == episode.sick || (episode.ailment.keeps_voting() && member == episode.spare);
    let others = site.cluster.endpoints().into_iter().enumerate().filter(|&(member, _)| !is_affected(member));
    let mut witnesses =
        Witnesses::start(others, Duration::from_millis(flags.setup.election_ms.into()) * FAILOVER_TIMEOUTS);
    workload.connect(site.cluster, episode.healthy)?;
    let (steps, is_over) = (flags.steps(), Cell::new(false));
    let load = async {
        while !is_over.get() {
            let step = workload.choose(&steps);
            workload
                .run_on_one_member(step)
                .await
                .inspect_err(|_| eprintln!("{step:?} failed on m{}.", episode.healthy))?;
        }
        Ok(())
    };
    let trouble = async {
        sleep(Duration::from_millis(rng.below(1000))).await;
        site.afflict(episode, rng).await?;
        let recovery = wait_for_health(site.cluster).await;
        is_over.set(true);
        recovery
    };
    let ((), recovery) = tokio::select! {
        outcome = async { tokio::try_join!(load, trouble) } => outcome?,
        failure = witnesses.failure() => return Err(failure),
    };
    println!("         longest call {:.2?}, healthy after {recovery:.1?}", witnesses.finish().await?);
    Ok(())
}

/// Waits until all members are healthy, and returns how long that took.
async fn wait_for_health(cluster: &mut Cluster) -> Result<Duration, Failure> {
    let began = Instant::now();
    for member in 0..cluster.endpoints().len() {
        while let Err(failure) = check_health(cluster, member).await {
            cluster.check_running()?;
            if began.elapsed() > CALL_TIMEOUT {
                let reason = failure.message.unwrap_or_default();
                return Err(Failure::error(format!("m{member} has not returned after {CALL_TIMEOUT:?}: {reason}")));
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(began.elapsed())
}

/// Fails unless `member` is ready, takes a write, and reports no alarm or error.
async fn check_health(cluster: &Cluster, member: usize) -> Result<(), Failure> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let endpoint = cluster.endpoints().remove(member);
    let page = tokio::task::spawn_blocking(move || quorate_launcher::http_get(&endpoint, "/readyz", TIMEOUT));
    let page = page
        .await
        .expect("the request does not panic")
        .map_err(|error| Failure::error(format!("/readyz fails: {error}")))?;
    if !page.starts_with("HTTP/1.1 200") {
        return Err(Failure::error(format!("/readyz returns {page:?}")));
    }
    let client = cluster.client(&[member], TIMEOUT)?;
    client.put(PutRequest { key: "probe".into(), ..Default::default() }).await?;
    let (alarms, errors) =
        (client.alarm(AlarmRequest::default()).await?.alarms, client.status(StatusRequest {}).await?.errors);
    if alarms.is_empty() && errors.is_empty() {
        return Ok(());
    }
    Err(Failure::error(format!("it has the alarms {alarms:?} and the errors {errors:?}")))
}
