//! Tests members whose logs are much larger than their memory limit.

use quorate_core::command::Command;
use quorate_core::replica::HandoverReason;
use quorate_core::replica::io::{Input, Request, Response};
use quorate_core::request::Lease;
use quorate_core::{LeaseId, LogIndex, NodeId, Ttl};

use crate::support::{APPLIES, CHUNKS, Cluster, MILLI, READS, SECOND, command, config, put};

/// Returns a cluster whose members have room for four of the entries of [`write`].
fn small_cluster() -> Cluster {
    cluster_within(4_500)
}

fn cluster_within(log_memory_bytes: u64) -> Cluster {
    let mut cluster = Cluster::with(3, config);
    for id in [1, 2, 3].map(NodeId) {
        cluster[id].log_memory_bytes = log_memory_bytes;
        cluster.restart(id);
    }
    cluster.elected()
}

fn write(cluster: &mut Cluster, at: NodeId) {
    for number in 0..30 {
        assert!(cluster.succeeds(at, put("k", vec![number; 1_000]), 10 * MILLI));
    }
}

fn entries_in_memory(cluster: &Cluster, at: NodeId) -> usize {
    cluster[at].replica.raft().entries_after(LogIndex(0)).count()
}

fn has_last_write(cluster: &Cluster, at: NodeId) -> bool {
    cluster.value(at, "k") == Some(vec![29; 1_000].into())
}

#[test]
fn a_lagging_follower_catches_up_from_the_leaders_disk() {
    let mut cluster = small_cluster();
    let (leader, late, _) = cluster.three();
    cluster.cut_off.insert(late);
    write(&mut cluster, leader);
    assert_eq!((entries_in_memory(&cluster, leader), cluster[leader].count(READS)), (4, 0));
    cluster.cut_off.clear();
    cluster.run(SECOND);
    assert!(has_last_write(&cluster, late));
    assert_eq!((cluster[leader].count(READS), cluster[leader].count(CHUNKS)), (1, 0));
    assert_eq!(entries_in_memory(&cluster, leader), 4);
}

#[test]
fn a_lowered_limit_evicts_entries_that_a_follower_can_still_get() {
    let mut cluster = cluster_within(1 << 20);
    let (leader, late, _) = cluster.three();
    cluster.cut_off.insert(late);
    write(&mut cluster, leader);
    cluster.step(leader, Input::LogMemoryChanged(4_500));
    assert_eq!(entries_in_memory(&cluster, leader), 4);
    cluster.cut_off.clear();
    cluster.run(SECOND);
    assert!(has_last_write(&cluster, late));
}

#[test]
fn applied_entries_leave_the_memory_after_a_burst() {
    let mut cluster = cluster_within(1 << 20);
    let (leader, late, hung) = cluster.three();
    cluster.cut_off.insert(late);
    cluster[hung].holds = APPLIES;
    write(&mut cluster, leader);
    cluster.run(4 * SECOND);
    assert!(entries_in_memory(&cluster, leader) >= 30);
    cluster.run(30 * SECOND);
    assert_eq!(entries_in_memory(&cluster, leader), 15, "16 KiB stay");
    assert!(entries_in_memory(&cluster, hung) >= 30, "unapplied entries stay");
    cluster.cut_off.clear();
    cluster.run(SECOND);
    assert!(has_last_write(&cluster, late));
    assert_eq!((cluster[leader].count(READS), cluster[leader].count(CHUNKS)), (1, 0));
}

#[test]
fn a_follower_with_a_hung_applier_keeps_acknowledging_in_bounded_memory() {
    let mut cluster = small_cluster();
    let (leader, hung, other) = cluster.three();
    cluster.cut_off.insert(other);
    cluster[hung].holds = APPLIES;
    write(&mut cluster, leader);
    assert_eq!((entries_in_memory(&cluster, hung), cluster[hung].held.len()), (4, 5));
    cluster.resume(hung);
    assert!(has_last_write(&cluster, hung));
}

#[test]
fn a_leader_that_cannot_read_its_log_hands_over() {
    let mut cluster = small_cluster();
    let (leader, late, other) = cluster.three();
    cluster.cut_off.insert(late);
    write(&mut cluster, leader);
    cluster[leader].holds = READS;
    cluster.cut_off.clear();
    cluster.run(10 * SECOND);
    assert_eq!(cluster[leader].held.len(), 1, "a read is not repeated");
    assert_eq!(cluster[leader].replica.last_handover().map(|it| it.reason), Some(HandoverReason::SlowRead));
    assert_eq!(cluster.leader(), other);
    assert!(has_last_write(&cluster, late));
}

#[test]
fn a_leader_does_not_renew_a_lease_whose_revocation_is_evicted_and_not_applied() {
    let mut cluster = small_cluster();
    let ((leader, follower, _), id) = (cluster.three(), LeaseId(1));
    cluster.ask(leader, command(Command::LeaseGrant(Lease { id, ttl: Ttl(60) })));
    cluster.deliver();
    cluster[follower].holds = APPLIES;
    cluster.ask(leader, command(Command::LeaseRevoke(id)));
    write(&mut cluster, leader);
    assert_eq!(entries_in_memory(&cluster, follower), 5);
    cluster.ask(leader, Request::Transfer(follower));
    cluster.run(SECOND);
    let renewal = cluster.ask(follower, Request::KeepAlive(id));
    cluster.run(SECOND);
    cluster.resume(follower);
    cluster.run(SECOND);
    assert_eq!(cluster.answer(renewal), Some(&Ok(Response::KeptAlive(None))));
}
