//! The trial of repeated recoveries from the same old data. No member may serve a revision that a client has seen in the
//! lost cluster, because a resumed watch would miss changes.

use quorate_core::bump::{LEVEL, MARGIN};
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::rng::Rng;
use quorate_core::rows::MemRows;
use quorate_core::store::Store;
use quorate_core::{FeatureLevel, Revision};

use super::cluster::{Disks, TIMEOUT, TrialCluster};
use super::rebuild::restore;
use super::{Outcome, backup, below};
use crate::devices::name::Name;
use crate::env::member::Process;
use crate::plan::draw::one_of;

/// Loses a cluster several times. Each time, it is forced from one old copy of a member, or restored from one backup.
pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let members = one_of(rng, &[1, 2, 3, 3]);
    cluster.bootstrap(members)?;
    cluster.write(2)?;
    let leader = cluster.leader()?;
    let rows = backup::import(backup::export(cluster.process(leader), rng)?, MARGIN)?;
    cluster.stop_all()?;
    let (copy, old_data) = (cluster.nodes[0].disks.copy(), cluster.acknowledged.clone());
    (0..members).try_for_each(|member| cluster.start(member, None))?;
    cluster.await_serving()?;

    for _ in 0..3 {
        cluster.write(1 + rng.below(4))?;
        let seen = cluster.processes().map(revision).max().ok_or("no member runs")?;
        cluster.stop_all()?;
        cluster.acknowledged = old_data.clone();
        if rng.chance(1, 2) {
            force(cluster, members, &copy, rng)?;
        } else {
            restore_members(cluster, &rows, false, rng)?;
        }
        check_revisions(cluster, seen)?;
        cluster.check_data()?;
    }

    cluster.stop_all()?;
    cluster.acknowledged = old_data;
    restore_members(cluster, &rows, true, rng)?;
    cluster.await_serving()?;
    let provisional = cluster.bump.provisional;
    require!(cluster.processes().all(|it| Some(revision(it)) == provisional), "a cluster with an older build bumps");
    cluster.check_data()
}

fn revision(process: &Process) -> Revision {
    process.published().view.revision()
}

/// Forces a new cluster from a `copy` of the first of this many `members`.
fn force(cluster: &mut TrialCluster, members: usize, copy: &Disks, rng: &mut Rng) -> Outcome {
    cluster.provision(members);
    cluster.nodes[0].disks = copy.copy();
    // One of three voters knows that it may lack entries, even if it cannot tell that its files are a copy.
    cluster.bump.is_copy = members < 3 || rng.chance(1, 2);
    cluster.bump.provisional = None;
    cluster.steps.push(format!("{} is forced from its old copy", Name(0)));
    cluster.forces_new_cluster = true;
    cluster.start(0, None)?;
    cluster.bump.is_copy = false;
    if rng.chance(1, 2) {
        cluster.steps.push("it loses power at once".into());
        cluster.nodes[0].process = None;
        cluster.nodes[0].disks.log.power_cut(rng);
        cluster.forces_new_cluster = rng.chance(1, 2);
        cluster.start(0, None)?;
    }
    cluster.forces_new_cluster = false;
    Ok(())
}

/// Restores a majority of three members, or all of them. One of them runs an older build if `has_older_build` is set.
fn restore_members(cluster: &mut TrialCluster, rows: &MemRows, has_older_build: bool, rng: &mut Rng) -> Outcome {
    cluster.provision(3);
    cluster.bump.provisional = Some(Store::load_offline(rows)?.view().revision());
    let started = one_of(rng, &[2, 3]);
    let older = has_older_build.then(|| below(rng, started));
    for member in 0..started {
        cluster.level = if Some(member) == older { FeatureLevel(LEVEL.0 - 1) } else { FEATURE_LEVEL };
        restore(cluster, member, rows, rng)?;
    }
    Ok(())
}

/// Waits until all members serve. From its first moment of service, each must refuse a watch that resumes after `seen`.
fn check_revisions(cluster: &mut TrialCluster, seen: Revision) -> Outcome {
    let is_wrong = |it: &Process| it.gate().is_healthy() && it.published().view.compacted() <= seen.next();
    let all_serve = |cluster: &TrialCluster| cluster.processes().all(|it| it.gate().is_healthy());
    cluster.run_until(TIMEOUT, |cluster| all_serve(cluster) || cluster.processes().any(is_wrong))?;
    let wrong = cluster.processes().find(|it| is_wrong(it)).map(revision);
    require!(wrong.is_none(), "a member serves at {wrong:?}, and accepts a watch that has seen revision {seen}");
    cluster.await_serving()
}
