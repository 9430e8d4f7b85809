//! Tests forwarding, waiting and timeouts on replicas with real stores, and a simulated network and disks.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::operation::OperationResult::V3;
use quorate_core::raft;
use quorate_core::replica::io::{Input, Request, Response};
use quorate_core::replica::{AutoCompaction, Config, PeerMessage, Replica};
use quorate_core::request::{Lease, Member};
use quorate_core::store::Members;
use quorate_core::{Incarnation, LeaseId, LogIndex, NodeId, RequestId, Term, Ttl};

use crate::support::{self, Cluster, MILLI, command, put, record};

/// Members compact by themselves.
fn config(member: u64) -> Config {
    Config { auto_compaction: Some(AutoCompaction::revisions(100)), ..support::config(member) }
}

fn elected(count: u64) -> Cluster {
    Cluster::with(count, config).elected()
}

#[test]
fn a_put_is_answered_by_the_member_that_was_asked() {
    let mut cluster = elected(3);
    for at in [cluster.leader(), cluster.follower()] {
        let id = cluster.ask(at, put("k", "v"));
        cluster.run(200 * MILLI);
        assert!(matches!(cluster.answer(id), Some(Ok(Response::Outcome(V3(Outcome::Put(_)))))), "asked at {at}");
        assert_eq!(cluster.value(at, "k"), Some("v".into()));
    }
}

#[test]
fn a_put_forwarded_to_a_leader_that_dies_is_proposed_to_the_next_one_and_applied_once() {
    let mut cluster = elected(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.cut_off.insert(leader);
    let id = cluster.ask(follower, put("k", "v"));
    cluster.run(4000 * MILLI);
    assert_matches!(cluster.answer(id), Some(Ok(Response::Outcome(V3(Outcome::Put(_))))));
    assert_eq!(cluster[follower].store.view().revision().0, 2, "one put, one revision");
}

#[test]
fn a_put_that_the_old_leader_committed_is_not_applied_again() {
    let mut cluster = elected(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let id = cluster.ask(follower, put("k", "v"));
    // The proposal reaches the leader and is committed; nobody hears of that before the leader is gone.
    while let Some((from, to, message)) = cluster.messages.pop_front() {
        if from == leader && cluster.status(leader).commit.0 > 2 {
            continue;
        }
        cluster.step(to, Input::Receive { from, message });
    }
    cluster.cut_off.insert(leader);
    cluster.run(5000 * MILLI);
    assert!(cluster.has_succeeded(id));
    assert_eq!(cluster[follower].store.view().revision().0, 2, "one put, one revision");
}

#[test]
fn proposals_are_batched_while_the_log_is_written() {
    let mut cluster = elected(1);
    let only = NodeId(1);
    cluster[only].slow_disk = true;
    let ids: Vec<RequestId> = (0..50).map(|_| cluster.ask(only, put("k", "v"))).collect();
    let writes = cluster[only].writes.len();
    assert_eq!(writes, 16, "the load is heavy after 16 puts, so the others wait");
    cluster.resume_disk(only);
    assert!(ids.iter().all(|id| cluster.has_succeeded(*id)));
}

/// Returns a cluster in which member 1 has yet to publish its name, and the others are cut off.
fn unpublished() -> Cluster {
    let mut cluster = Cluster::with(3, config);
    let records = Members::new((1..=3).map(|id| Member { name: String::new(), ..record(id) }), []);
    let (config, log) = (Config { publish: Some(record(1)), ..config(1) }, cluster[NodeId(1)].log.clone());
    cluster[NodeId(1)].replica = Replica::new(config, log, LogIndex(0), &[], Arc::new(records), cluster.now);
    cluster.cut_off = [NodeId(2), NodeId(3)].into();
    cluster
}

/// Delivers a heartbeat of member 2 to member 1.
fn hear_leader(cluster: &mut Cluster) {
    let body = raft::Body::Heartbeat { round: 1, commit: LogIndex(0) };
    let message = raft::Message { term: Term(1), incarnation: Incarnation(2), is_normal: true, body };
    cluster.step(NodeId(1), Input::Receive { from: NodeId(2), message: PeerMessage::Raft(message) });
}

#[test]
fn a_member_that_is_far_behind_publishes_itself_less_and_less_often() {
    let mut cluster = unpublished();
    let mut proposals_within = |intervals| {
        for _ in 0..intervals {
            cluster.now = cluster.now + config(1).read_retry;
            hear_leader(&mut cluster);
        }
        cluster.messages.drain(..).filter(|(_, _, message)| matches!(message, PeerMessage::Forward { .. })).count()
    };
    assert_eq!([16, 32, 64, 128, 256, 256].map(&mut proposals_within), [16; 6]);
}

#[test]
fn a_member_that_loses_its_leader_before_it_has_published_itself_does_not_spin() {
    // A former bug: the retry was due, there was no leader to send it to, and it stayed due.
    let mut cluster = unpublished();
    hear_leader(&mut cluster);
    assert_eq!(cluster[NodeId(1)].replica.status().leader, Some(NodeId(2)));
    let told = cluster.messages.iter().any(|(_, _, message)| matches!(message, PeerMessage::Forward { .. }));
    assert!(told, "it publishes itself: {:?}", cluster.messages);
    cluster.run(30_000 * MILLI);
    assert_eq!(cluster[NodeId(1)].replica.status().leader, None);
}

#[test]
fn a_write_that_was_forwarded_without_a_stream_is_sent_again_when_the_stream_opens() {
    let mut cluster = elected(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let id = cluster.ask(follower, put("k", "v"));
    cluster.deliver_unless(|_, message| matches!(message, PeerMessage::Forward { .. }));
    cluster.run(200 * MILLI);
    assert_eq!(cluster.answer(id), None);
    cluster[follower].replica.stream_opened(leader);
    cluster.run(200 * MILLI);
    assert!(cluster.has_succeeded(id));
}

#[test]
fn without_a_quorum_writes_and_reads_time_out() {
    let mut cluster = elected(3);
    let leader = cluster.leader();
    cluster.cut_off.extend(cluster.members.keys().copied().filter(|id| *id != leader).collect::<Vec<_>>());
    let (write, read) = (cluster.ask(leader, put("k", "v")), cluster.ask(leader, Request::ReadIndex));
    cluster.run(6900 * MILLI);
    assert_eq!((cluster.answer(write), cluster.answer(read)), (None, None));
    cluster.run(200 * MILLI);
    for id in [write, read] {
        let answer = cluster.answer(id);
        assert_matches!(answer, Some(Err(Error::Timeout | Error::TimeoutLeaderFailed)));
    }
}

#[test]
fn a_lease_is_kept_alive_through_any_member_and_expires_without_keep_alives() {
    let mut cluster = elected(3);
    let follower = cluster.follower();
    let lease = Lease { id: LeaseId(7), ttl: Ttl(2) };
    let granted = cluster.ask(follower, command(Command::LeaseGrant(lease)));
    cluster.run(100 * MILLI);
    assert_matches!(cluster.answer(granted), Some(Ok(Response::Outcome(V3(Outcome::LeaseGrant(..))))));
    for _ in 0..4 {
        cluster.run(1500 * MILLI);
        let id = cluster.ask(follower, Request::KeepAlive(lease.id));
        cluster.run(100 * MILLI);
        assert_eq!(cluster.answer(id), Some(&Ok(Response::KeptAlive(Some(Ttl(2))))));
    }
    let answer = cluster.answer_after(follower, Request::TimeToLive(lease.id), 2500 * MILLI);
    assert_eq!(answer, Some(Ok(Response::TimeToLive(Some((Ttl(2), Ttl(1)))))));
    let answer = cluster.answer_after(follower, Request::KeepAlive(lease.id), 100 * MILLI);
    assert_eq!(answer, Some(Ok(Response::KeptAlive(None))));
}

#[test]
fn the_timers_of_a_revoked_lease_leave_the_next_one_with_its_id_alone() {
    let checkpoints = |member| Config { lease_checkpoint: 1950 * MILLI, ..config(member) };
    let mut cluster = Cluster::with(3, checkpoints).elected();
    let (leader, id) = (cluster.leader(), LeaseId(7));
    let grant = |ttl| command(Command::LeaseGrant(Lease { id, ttl: Ttl(ttl) }));
    cluster.ask(leader, grant(2));
    cluster.run(1900 * MILLI);
    // Nothing is committed while the old lease is due for a checkpoint, and then expires.
    cluster.members.values_mut().for_each(|member| member.slow_disk = true);
    let asked = cluster.ask_all(leader, vec![command(Command::LeaseRevoke(id)), grant(60)]);
    cluster.run(300 * MILLI);
    (1..=3).for_each(|member| cluster.resume_disk(NodeId(member)));
    cluster.run(500 * MILLI);
    assert_matches!(cluster.answer(asked[1]), Some(Ok(Response::Outcome(V3(Outcome::LeaseGrant(..))))));
    let leases = cluster[leader].store.leases();
    let leases: Vec<_> = leases.iter().map(|record| (record.lease.ttl, record.remaining)).collect();
    assert_eq!(leases, [(Ttl(60), None)]);
}

#[test]
fn a_short_ttl_is_raised_and_a_long_one_refused() {
    let mut cluster = elected(1);
    let short = Command::LeaseGrant(Lease { id: LeaseId(0), ttl: Ttl(-3) });
    let long = Command::LeaseGrant(Lease { id: LeaseId(0), ttl: Ttl(9_000_000_001) });
    let (short, long) = (cluster.ask(NodeId(1), command(short)), cluster.ask(NodeId(1), command(long)));
    cluster.run(100 * MILLI);
    let Some(Ok(Response::Outcome(V3(Outcome::LeaseGrant(lease, _))))) = cluster.answer(short) else {
        panic!("{:?}", cluster.answer(short))
    };
    assert_eq!(lease.ttl, Ttl(2), "one and a half election timeouts in whole seconds");
    assert!(lease.id.0 > 0);
    assert_eq!(cluster.answer(long), Some(&Err(Error::LeaseTtlTooLarge)));
}

#[test]
fn leadership_is_transferred_on_request_and_only_by_the_leader() {
    let mut cluster = elected(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let wrong = cluster.ask(follower, Request::Transfer(follower));
    let unknown = cluster.ask(leader, Request::Transfer(NodeId(9)));
    let right = cluster.ask(leader, Request::Transfer(follower));
    cluster.run(1000 * MILLI);
    assert_eq!(cluster.answer(wrong), Some(&Err(Error::NotLeader)));
    assert_eq!(cluster.answer(unknown), Some(&Err(Error::BadLeaderTransferee)));
    assert_eq!(cluster.answer(right), Some(&Ok(Response::Transferred)));
    assert_eq!(cluster.leader(), follower);
}

#[test]
fn the_leader_compacts_automatically_and_all_members_apply_it() {
    let mut cluster = elected(3);
    let leader = cluster.leader();
    for _ in 0..150 {
        cluster.ask(leader, put("k", "v"));
    }
    cluster.run(Duration::from_secs(299 - 5));
    assert!(cluster.members.values().all(|member| member.store.view().compacted().0 == -1));
    cluster.run(Duration::from_secs(10));
    for member in cluster.members.values() {
        assert_eq!((member.store.view().revision().0, member.store.view().compacted().0), (151, 51));
    }
    let (index, more) = (cluster[leader].replica.applied_index(), Duration::from_secs(3000));
    cluster.run(more);
    assert_eq!(cluster[leader].replica.applied_index(), index, "nothing new, nothing to compact");
}

#[test]
fn a_dead_leader_is_replaced_within_three_election_timeouts() {
    for count in [3, 5] {
        let mut cluster = elected(count);
        for _ in 0..20 {
            let dead = cluster.leader();
            cluster.cut_off.insert(dead);
            cluster.run(3000 * MILLI);
            assert!(cluster.find_leader().is_some(), "member {dead} of {count} has no successor");
            cluster.restart(dead);
            cluster.cut_off.clear();
            cluster.run(1000 * MILLI);
        }
    }
}
