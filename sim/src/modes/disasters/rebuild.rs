//! The trials of the two ways to rebuild a cluster that has lost its quorum: from a survivor, and from a backup.

use quorate_core::NodeId;
use quorate_core::entry::RecoveryState;
use quorate_core::raft::restored;
use quorate_core::rng::Rng;
use quorate_core::rows::MemRows;
use quorate_core::store::{Store, applied_index};
use quorate_member::backend::{Backend as _, Backends as _, Filling as _};
use quorate_member::boot::{BootError, BootOptions, create_restored_log};
use quorate_member::survivor::{Condition, NoChoice, Survivor, choose};
use quorate_member::wal;

use super::cluster::{Disks, REVISION_CLOCK_START, TIMEOUT, TrialCluster};
use super::damage::Damage;
use super::disaster::{OBSERVATION, prepare, try_start};
use super::{Outcome, backup, below};
use crate::devices::backend::SimBackends;
use crate::devices::disk::SimDisk;
use crate::devices::name::Name;
use crate::plan::addresses::CLUSTER;
use crate::plan::draw::one_of;

/// Forces a new cluster from the best member. It must have all acknowledged data, or refuse because of damage.
pub(super) fn from_survivor(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let (old, lagging) = prepare(cluster, rng)?;
    let survivors = cluster.nodes.iter().map(|node| summarize(&node.disks)).collect::<Outcome<Vec<_>>>()?;
    let member = choose(&survivors)?;
    require!(
        Some(member) == (0..).find(|it| Some(*it) != lagging),
        "{member} is chosen among {survivors:?}",
        member = Name(member)
    );
    if let Some(first) = lagging {
        let order = [&survivors[first..], &survivors[..first]].concat();
        require!(choose(&order)? == 1, "the order decides the choice among {order:?}");
    }
    let Survivor { name, keys, .. } = &survivors[member];
    let is_described = name.starts_with(&Name(member).to_string()) && *keys == cluster.acknowledged.len() as u64;
    require!(is_described, "{member} is described as {name} with {keys} keys", member = Name(member));

    // The flag has no effect on an empty member that is the only initial one.
    let damage = Some(Damage::draw(rng)).filter(|it| *it != Damage::Wiped || cluster.initial_members > 1);
    let intact = cluster.nodes[member].disks.copy();
    cluster.steps.push(format!("{member} forces a new cluster with damage {damage:?}", member = Name(member)));
    damage.inspect(|damage| damage.apply(&mut cluster.nodes[member].disks, &old[member], rng));
    if damage == Some(Damage::Wiped) && member < cluster.initial_members && rng.chance(1, 2) {
        cluster.start(member, None)?; // This leaves an empty log.
        cluster.stop(member)?;
    }
    cluster.forces_new_cluster = true;
    if try_start(cluster, member, None)?.is_some() {
        cluster.steps.push("it refuses, and gets its disks back".into());
        cluster.nodes[member].disks = intact;
        cluster.start(member, None)?;
    }
    if rng.chance(1, 2) {
        cluster.steps.push("it loses power at once, and starts without the flag".into());
        (cluster.nodes[member].process, cluster.forces_new_cluster) = (None, false);
        cluster.nodes[member].disks.log.power_cut(rng);
        cluster.start(member, None)?;
    }
    cluster.await_serving()?;
    let forced = cluster.process(member).published().applied;
    let (voters, revision) = (cluster.nodes.len(), cluster.process(member).published().view.revision());
    let is_bumped = revision.0.unsigned_abs() >= REVISION_CLOCK_START;
    require!(is_bumped == (voters > 2), "the survivor of {voters} voters continues at revision {revision}");
    cluster.write(2)?;
    cluster.check_data()?;
    let listed: Vec<_> = cluster.process(member).store().members().iter().map(|record| record.id).collect();
    require!(listed == [cluster.nodes[member].id], "the new cluster has the members {listed:?}");

    cluster.steps.push("it restarts with the flag".into());
    cluster.stop_all()?;
    let log = wal::read(&mut cluster.nodes[member].disks.log)?;
    cluster.forces_new_cluster = true;
    cluster.start(member, None)?;
    // A state from before the removals still lists the others, so they are removed again.
    let is_outdated = cluster.process(member).published().applied < forced;
    require!(
        is_outdated || wal::read(&mut cluster.nodes[member].disks.log)? == log,
        "the flag changes the log of a sole member"
    );
    Ok(())
}

/// Grows a forced cluster while the flag stays set. The flag must not remove the new members or drop their writes, however
/// often the member restarts. After a start without the flag, the member must be able to survive another lost quorum.
pub(super) fn with_leftover_flag(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let start = |cluster: &mut TrialCluster, is_forced| {
        cluster.steps.push(format!("{} starts {} the flag", Name(0), if is_forced { "with" } else { "without" }));
        cluster.forces_new_cluster = is_forced;
        let started = cluster.start(0, None);
        cluster.forces_new_cluster = false;
        started
    };
    // The flag has no effect at a first start, but is left over all the same.
    if rng.chance(1, 2) {
        cluster.provision(1);
    } else {
        cluster.bootstrap(1)?;
        cluster.stop_all()?;
    }
    start(cluster, true)?;
    cluster.await_serving()?;
    cluster.write(1)?;
    (0..2).try_for_each(|_| cluster.grow())?;
    cluster.run_for(OBSERVATION)?;
    cluster.stop(0)?;
    cluster.run_until(TIMEOUT, |cluster| cluster.leader().is_ok())?;
    cluster.write(2)?;
    for _ in 0..=rng.below(3) {
        let started = start(cluster, true);
        require!(matches!(started, Err(BootError::ForceSpent)), "a leftover flag gives {started:?}");
        cluster.nodes[0].disks.log.power_cut(rng);
        cluster.stop(0)?;
    }
    start(cluster, false)?;
    cluster.await_serving()?;
    cluster.run_for(OBSERVATION)?;
    cluster.check_data()?;

    cluster.stop_all()?;
    start(cluster, true)?;
    cluster.await_serving()?;
    cluster.write(1)?;
    cluster.check_data()
}

/// Summarizes a stopped member, after applying its whole log.
fn summarize(disks: &Disks) -> Outcome<Survivor> {
    let log = wal::read(&mut disks.log.clone())?;
    let rows = disks.state.copy().open(log.generation, &applied_index)?.snapshot();
    let mut store = Store::load_offline(&rows)?;
    let unapplied = &log.entries[log.entries.partition_point(|entry| entry.index <= store.applied().0)..];
    if !unapplied.is_empty() {
        store.execute(unapplied, &rows);
    }
    Ok(Survivor::of(&store, Some(&log), Condition::Intact))
}

/// Restores a cluster from a backup. A majority must start it, and a late member must join it. A member that has
/// another backup, or that is restored a second time, must stay out.
pub(super) fn from_backup(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.bootstrap(1)?;
    let mut take_backup = || {
        cluster.write(2)?;
        backup::import(backup::export(cluster.process(0), rng)?, 0)
    };
    let (older, latest) = (take_backup()?, take_backup()?);
    cluster.stop(0)?;
    let former = summarize(&cluster.nodes[0].disks)?;

    let members = one_of(rng, &[3, 3, 5]);
    cluster.provision(members);
    let (majority, late) = (members / 2 + 1, members - 1);
    let has_stranger = rng.chance(1, 2);
    if has_stranger {
        cluster.steps.push("the next backup is an older one".into());
        restore(cluster, late, &older, rng)?;
    }
    (0..majority).try_for_each(|member| restore(cluster, member, &latest, rng))?;
    cluster.run_until(OBSERVATION, |cluster| cluster.serves(0))?;
    if has_stranger {
        check_stays_out(cluster, late)?;
    }
    cluster.await_serving()?;
    cluster.check_data()?;
    cluster.write(1 + rng.below(4))?;
    cluster.run_for(2 * cluster.knobs.heartbeat)?;

    let is_needed = rng.chance(1, 2);
    if is_needed {
        let failed = below(rng, majority);
        cluster.steps.push(format!("{failed} stops", failed = Name(failed)));
        cluster.stop(failed)?;
        cluster.run_for(rng.below(OBSERVATION))?;
    }
    restore(cluster, late, &latest, rng)?;
    cluster.await_serving()?;
    cluster.check_data()?;
    cluster.write(1)?;
    cluster.run_for(2 * cluster.knobs.heartbeat)?;
    cluster.stop(late)?;
    let choice = choose(&[former, summarize(&cluster.nodes[late].disks)?]);
    require!(matches!(choice, Err(NoChoice::Unrelated(..))), "members of two clusters are compared: {choice:?}");
    restore(cluster, late, &latest, rng)?;
    cluster.run_for(OBSERVATION)?;
    check_stays_out(cluster, late)
}

/// Checks that a member has not joined the cluster, and stops it.
fn check_stays_out(cluster: &mut TrialCluster, member: usize) -> Outcome {
    let state = cluster.process(member).status().recovery_state;
    require!(
        state == RecoveryState::Bootstrapping && !cluster.serves(member),
        "{member} joins as {state:?}",
        member = Name(member)
    );
    cluster.stop(member)
}

/// Replaces a member's data by the imported `rows`, and starts it.
pub(super) fn restore(cluster: &mut TrialCluster, member: usize, rows: &MemRows, rng: &mut Rng) -> Outcome {
    cluster.steps.push(format!("{member} is restored", member = Name(member)));
    let voters = cluster.nodes.iter().map(|node| node.id).collect();
    let node = &mut cluster.nodes[member];
    node.disks.log = write_restored(node.id, voters, rows, &mut node.disks.state, rng)?;
    Ok(cluster.start(member, None)?)
}

/// Replaces the contents of `state` by the imported `rows`, and returns a disk with the restored member's log.
pub(crate) fn write_restored(
    member: NodeId,
    voters: Vec<NodeId>,
    rows: &MemRows,
    state: &mut SimBackends,
    rng: &mut Rng,
) -> Outcome<SimDisk> {
    let placeholder = restored::placeholder(Store::load_offline(rows)?.hash());
    let boot = BootOptions {
        cluster: CLUSTER,
        member,
        voters,
        incarnation: restored::incarnation(placeholder, u32::try_from(rng.next_u64() >> 32)?),
        joins: false,
        active_configs: None,
    };
    let log = SimDisk::untracked();
    state.wipe();
    let mut filling = state.fill(boot.generation())?;
    rows.iter().try_for_each(|(key, value)| filling.row(&key, value))?;
    filling.finish()?;
    create_restored_log(log.clone(), wal::Options { segment_bytes: 512 }, &boot, placeholder)?;
    log.power_cut(rng);
    Ok(log)
}
