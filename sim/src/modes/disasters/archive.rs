//! The archive trial: a cluster archives its changes under faults of the storage, the members and the clock. It is then
//! restored from the archive, or all its disks are rolled back, and it continues to use the same storage.

use std::sync::atomic::Ordering;

use quorate_core::rng::Rng;
use quorate_etcd::snapshot::{CHECKSUM_BYTES, Export, RaftPosition};
use quorate_member::archive::Target;
use quorate_member::backend::Backend as _;

use self::bucket::Condition;
use self::site::{AMPLE_BYTES, Site};
use super::cluster::TrialCluster;
use super::{Outcome, backup, below, rebuild};
use crate::devices::time::SECOND;
use crate::plan::workload::caller::one_of;

mod bucket;
mod oracle;
mod promises;
mod site;

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let checks = &mut Rng::new(rng.next_u64());
    cluster.provision(one_of(rng, &[1, 3, 3]));
    let site = &mut Site::new(cluster, rng);
    if site.backlog_bytes == AMPLE_BYTES && site.rng.chance(2, 3) {
        // A follower that needs a snapshot loses its backlog.
        site.cluster.knobs.catchup_entries = 1_000;
        promises::check_one(site)?;
    } else {
        run_faults(site)?;
        match site.rng.below(3) {
            0 => restore(site)?,
            1 => roll_back(site)?,
            _ => {}
        }
    }
    site.audit().check(checks)
}

/// Injects overlapping faults. Afterwards, the archive must catch up.
fn run_faults(site: &mut Site<'_>) -> Outcome {
    use Condition::{Down, Flaky, Healthy, Hung, Inconsistent, Locked, Slow};
    let timeline = site.settle()?.id();
    for _ in 0..4 {
        let condition =
            one_of(site.rng, &[Healthy, Healthy, Down, Hung, Slow(SECOND), Locked, Flaky, Flaky, Inconsistent]);
        site.bucket.condition = condition;
        site.is_consistent &= condition != Inconsistent;
        let fault = inject(site)?;
        site.cluster.steps.push(format!("the storage is {condition:?}, and {fault}"));
        let span = site.rng.below(6 * SECOND);
        site.run_with_load(span)?;
        site.start_all()?;
    }
    require!(site.settle()?.id() == timeline || !site.is_consistent, "the cluster has left its timeline");
    Ok(())
}

fn inject(site: &mut Site<'_>) -> Outcome<String> {
    let (leader, objects) = (site.cluster.leader().unwrap_or(0), &mut site.bucket.objects.0);
    Ok(match site.rng.below(10) {
        0 | 1 => site.kill(leader).map(|()| "the leader is killed".into())?,
        2 => site.kill_all().and_then(|()| site.start_all()).map(|()| "all members restart".into())?,
        3 => {
            site.cluster.nodes[leader].held = Some(Vec::new());
            "the leader receives nothing".into()
        }
        4 | 5 => {
            let successor = site.cluster.nodes[below(site.rng, site.cluster.nodes.len())].id;
            site.cluster.process(leader).transfer(successor);
            "the leadership is transferred".into()
        }
        6 => {
            let jump = one_of(site.rng, &[-1_000_000_001, -1_503, 1_509, 1_000_000_027]);
            site.clock.store(site.time().0.wrapping_add_signed(jump), Ordering::Relaxed);
            format!("the clock jumps by {jump} ms")
        }
        7 if !objects.is_empty() => {
            let name = objects.keys().nth(below(site.rng, objects.len())).cloned().unwrap_or_default();
            objects.remove(&name);
            site.is_consistent = false;
            format!("{name} is lost")
        }
        _ => "the members are healthy".into(),
    })
}

/// Replaces the cluster by an export of its archive. The new cluster has the same ID, but must not touch the old objects.
fn restore(site: &mut Site<'_>) -> Outcome {
    let timeline = site.settle()?;
    let range = one_of(site.rng, &timeline.ranges());
    let revision = one_of(site.rng, &[range.first.revision, range.last.revision]);
    site.cluster.steps.push(format!("all members are lost, and revision {revision} is restored"));
    site.kill_all()?;
    let restored = site.audit().restore(&timeline, Target::Revision(revision))?.map_err(|_| "the export is refused")?;
    let (applied, term) = restored.store.applied();
    let position = RaftPosition { applied, term, voters: Vec::new() };
    let mut export = Export::new(restored.store.view(), restored.backend.snapshot(), &position);
    let mut file = Vec::from_iter(std::iter::from_fn(|| export.next_piece())).concat();
    file.truncate(file.len() - CHECKSUM_BYTES);
    let (rows, history) = (backup::import(file.into(), 0)?, site.history().fork(revision));
    site.histories.push(history);
    (0..site.cluster.nodes.len()).try_for_each(|member| rebuild::restore(site.cluster, member, &rows, site.rng))?;
    // The new cluster may overtake the old one before it reaches the storage.
    site.bucket.condition = one_of(site.rng, &[Condition::Healthy, Condition::Down]);
    site.start_all()?;
    site.run_with_load(12 * SECOND)?;
    site.settle()?;
    require!(site.histories[0].timelines.is_disjoint(&site.histories[1].timelines), "two clusters share a timeline");
    Ok(())
}

/// Gives all members older disks, so that the cluster loses archived entries and reuses their revisions. It must move to
/// another timeline. If the head is as old as the disks, it first forks the timeline.
fn roll_back(site: &mut Site<'_>) -> Outcome {
    site.settle()?;
    site.kill_all()?;
    let disks = Vec::from_iter(site.cluster.nodes.iter().map(|node| node.disks.copy()));
    let (revision, heads) = (site.history().revision(), site.bucket.objects.0.clone().split_off("heads/"));
    site.settle()?;
    site.put(site.cluster.leader()?, None);
    site.run_with_load(2 * SECOND)?;
    let (former, has_old_head) = (site.settle()?.id(), site.rng.chance(1, 2));
    site.cluster.steps.push(format!("the disks return to revision {revision}, and the head too: {has_old_head}"));
    site.kill_all()?;
    site.cluster.nodes.iter_mut().zip(disks).for_each(|(node, disks)| node.disks = disks);
    let history = site.history().fork(revision);
    site.histories.push(history);
    site.is_consistent = false;
    if has_old_head {
        site.bucket.objects.0.extend(heads);
        site.start_all()?;
        site.run_with_load(12 * SECOND)?;
    }
    site.settle()?;
    require!(
        has_old_head || !site.history().timelines.contains(&former),
        "the cluster continues a history that it has lost"
    );
    Ok(())
}
