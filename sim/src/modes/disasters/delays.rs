//! The delay trial: holds a member at one step of a protocol while the other members continue.
//!
//! A cluster survives these faults, but they take effect only in combinations that a random schedule rarely produces.

use quorate_api::etcdserverpb as pb;
use quorate_core::replica::io::Request;
use quorate_core::rng::Rng;
use quorate_member::rpc::Rpc;

use super::cluster::{Stall, TIMEOUT, TrialCluster};
use super::{Outcome, below};
use crate::devices::name::Name;
use crate::devices::time::SECOND;
use crate::env::member::Process;
use crate::oracles::memory;
use crate::plan::draw::one_of;

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    (cluster.knobs.catchup_entries, cluster.knobs.flush_batches) = (1, 1);
    cluster.bootstrap(3)?;
    let follower = (cluster.leader()? + 1) % 3;
    match rng.below(6) {
        0 => return restart_during_removal(cluster, below(rng, 3)),
        1 => read_without_leader(cluster, follower)?,
        2 => expire_during_delay(cluster, follower, rng)?,
        _ => (0..3).try_for_each(|_| interrupt_snapshot(cluster, follower, rng))?,
    }
    cluster.nodes[follower].stall = Stall::Never;
    let last = cluster.processes().map(|process| process.published().applied).max();
    let caught_up = cluster.run_until(TIMEOUT, |it| it.processes().all(|it| Some(it.published().applied) >= last))?;
    suspect_unless!(caught_up, "{follower} does not catch up", follower = Name(follower));
    cluster.check_data()
}

/// Makes the follower need a snapshot. The missed entries, or the snapshot of another leader, may then overtake it.
fn interrupt_snapshot(cluster: &mut TrialCluster, follower: usize, rng: &mut Rng) -> Outcome {
    let stall = one_of(rng, &[Stall::Never, Stall::Always, Stall::BeforeRestore, Stall::BeforeRestore]);
    cluster
        .steps
        .push(format!("{follower} misses writes, and its applier stalls: {stall:?}", follower = Name(follower)));
    (cluster.nodes[follower].stall, cluster.nodes[follower].held) = (stall, Some(Vec::new()));
    cluster.write(4)?;
    if rng.chance(1, 2) {
        let leader = cluster.leader()?;
        cluster.steps.push(format!("{leader} transfers its leadership", leader = Name(leader)));
        let target_id = cluster.nodes[3 - leader - follower].id.0;
        cluster.call(leader, Rpc::MoveLeader, &pb::MoveLeaderRequest { target_id })??;
    }
    let missed = cluster.nodes[follower].held.take().unwrap_or_default();
    cluster.run_for(SECOND + rng.below(SECOND))?;
    if rng.chance(2, 3) {
        cluster.steps.push("the missed frames arrive".into());
        missed.into_iter().for_each(|(from, frame)| cluster.process(follower).receive(from, frame));
    }
    Ok(())
}

/// A member that hears no leader must release its reads when they time out.
fn read_without_leader(cluster: &mut TrialCluster, follower: usize) -> Outcome {
    cluster.steps.push(format!("{follower} receives reads, but no frames", follower = Name(follower)));
    cluster.nodes[follower].held = Some(Vec::new());
    for _ in 0..6 {
        cluster.process(follower).submit(Request::ReadIndex);
        cluster.run_for(SECOND / 2)?;
    }
    let is_idle = |cluster: &TrialCluster| cluster.processes().all(|process| process.requests_waiting() == 0);
    suspect_unless!(cluster.run_until(TIMEOUT, is_idle)?, "the reads do not time out");
    cluster.nodes[follower].held = None;
    Ok(memory::check_reads(follower, cluster.process(follower))
        .map_err(|violation| violation.description().to_owned())?)
}

/// A lease's timer ends while the leader waits for the target of a transfer, or for the lease's revocation to be applied.
fn expire_during_delay(cluster: &mut TrialCluster, follower: usize, rng: &mut Rng) -> Outcome {
    let leader = cluster.leader()?;
    let id = cluster.call(leader, Rpc::LeaseGrant, &pb::LeaseGrantRequest { id: 1, ttl: 3 })??.id;
    cluster.run_for(5 * SECOND / 2)?;
    if rng.chance(2, 3) {
        cluster
            .steps
            .push(format!("a lease expires during a transfer to {follower}, which is deaf", follower = Name(follower)));
        cluster.nodes[follower].held = Some(Vec::new());
        cluster.begin_call(leader, Rpc::MoveLeader, &pb::MoveLeaderRequest { target_id: cluster.nodes[follower].id.0 });
    } else {
        cluster.steps.push("a lease expires while its revocation waits for the applier".into());
        cluster.nodes[leader].stall = Stall::Always;
        cluster.begin_call(leader, Rpc::LeaseRevoke, &pb::LeaseRevokeRequest { id });
    }
    cluster.run_for(SECOND)?;
    (cluster.nodes[follower].held, cluster.nodes[leader].stall) = (None, Stall::Never);
    let has_ended =
        |process: &Process| process.requests_waiting() == 0 && process.published().view.lease_ids().is_empty();
    suspect_unless!(
        cluster.run_until(TIMEOUT, |it| it.processes().all(has_ended))?,
        "the lease or the call does not end"
    );
    Ok(())
}

/// A member must start until its removal is committed, because the others may need it to commit that entry.
fn restart_during_removal(cluster: &mut TrialCluster, member: usize) -> Outcome {
    cluster.steps.push(format!("{member} restarts once its log contains its removal", member = Name(member)));
    let id = cluster.nodes[member].id;
    let lacks_member = |process: &Process| process.status().config.members().all(|(other, _)| other != id);
    cluster.begin_call(cluster.leader()?, Rpc::MemberRemove, &pb::MemberRemoveRequest { id: id.0 });
    suspect_unless!(cluster.run_until(TIMEOUT, |it| it.processes().any(lacks_member))?, "the member is not removed");
    let has_committed = |process: &Process| {
        let raft = process.replica().raft();
        lacks_member(process) && raft.status().commit >= raft.config_index()
    };
    let may_refuse = cluster.processes().any(has_committed);
    cluster.stop(member)?;
    let started = cluster.start(member, None);
    require!(started.is_ok() || may_refuse, "the member does not start: {started:?}");
    let is_complete = |cluster: &TrialCluster| cluster.processes().filter(|it| has_committed(it)).count() >= 2;
    suspect_unless!(cluster.run_until(TIMEOUT, is_complete)?, "the removal is not committed");
    Ok(())
}
