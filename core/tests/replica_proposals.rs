//! Tests the order of proposals in the log, their batching, and the memory use of pending proposals.

use std::assert_matches;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::Config;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{Alarm, AlarmKind, Lease};
use quorate_core::{Blob, LeaseId, NodeId, RequestId, Ttl};

use crate::support::{self, Cluster, MILLI, command, put, record};

fn config(member: u64) -> Config {
    Config { initial_members: (1..=3).map(record).collect(), ..support::config(member) }
}

fn elected(count: u64) -> Cluster {
    Cluster::with(count, config).elected()
}

/// Grants a lease that expires after two seconds, and runs until one millisecond before that.
fn with_a_lease_about_to_expire(mut cluster: Cluster, at: NodeId, id: LeaseId) -> Cluster {
    assert!(cluster.succeeds(at, command(Command::LeaseGrant(Lease { id, ttl: Ttl(2) })), 1999 * MILLI));
    cluster
}

#[test]
fn puts_are_not_overtaken_by_proposals_of_the_leader_itself() {
    // A former bug: the leader's proposal came first. The store then ignored puts whose number was 1024 below that of
    // the leader's proposal, and their clients were never answered.
    for members in [1, 3] {
        let mut cluster = elected(members);
        let leader = cluster.leader();
        cluster = with_a_lease_about_to_expire(cluster, leader, LeaseId(7));
        cluster.now = cluster.now + MILLI;
        let ids = cluster.ask_all(leader, vec![put("k", "v"); 1200]);
        cluster.run(200 * MILLI);
        let answered = |id: &&RequestId| cluster.has_succeeded(**id);
        assert_eq!(ids.iter().filter(answered).count(), 1200, "of {members} members");
        let answer = cluster.answer_after(leader, Request::KeepAlive(LeaseId(7)), 200 * MILLI);
        assert_eq!(answer, Some(Ok(Response::KeptAlive(None))), "and the lease has ended");
    }
}

#[test]
fn puts_that_wait_for_the_log_are_not_overtaken() {
    let mut cluster = elected(1);
    let only = NodeId(1);
    cluster.ask(only, command(Command::LeaseGrant(Lease { id: LeaseId(6), ttl: Ttl(3) })));
    cluster = with_a_lease_about_to_expire(cluster, only, LeaseId(7));
    cluster[only].slow_disk = true;
    cluster.ask(only, put("a write", "under way"));
    let ids = cluster.ask_all(only, vec![put("k", "v"); 1023]);
    assert_eq!(cluster[only].writes.len(), 1, "they wait");
    cluster.run(1500 * MILLI);
    cluster.resume_disk(only);
    cluster.run(200 * MILLI);
    assert!(ids.iter().all(|id| cluster.has_succeeded(*id)));
}

fn large_put(value: &Blob) -> Request {
    put("k", value.clone())
}

#[test]
fn a_small_put_is_accepted_while_large_puts_are_refused() {
    let mut cluster = elected(1);
    let only = NodeId(1);
    cluster[only].slow_disk = true;
    let flood = cluster.ask_all(only, vec![large_put(&Blob::from(vec![7; 1 << 20])); 70]);
    assert_eq!(cluster.answer(flood[69]), Some(&Err(Error::TooManyRequests)));
    let small = cluster.ask(only, put("k", "v"));
    assert_eq!(cluster.answer(small), None);
}

#[test]
fn proposals_above_the_memory_limit_are_refused_until_others_are_answered() {
    let mut cluster = elected(1);
    let only = NodeId(1);
    cluster[only].slow_disk = true;
    let value = Blob::from(vec![7; 1 << 20]);
    let ids: Vec<RequestId> = (0..100).map(|_| cluster.ask(only, large_put(&value))).collect();
    let refused =
        |cluster: &Cluster| ids.iter().filter(|id| cluster.answer(**id) == Some(&Err(Error::TooManyRequests))).count();
    assert_eq!(refused(&cluster), 36, "64 MiB may wait");
    cluster.resume_disk(only);
    cluster.run(1000 * MILLI);
    assert_eq!(refused(&cluster), 36);
    assert!(ids.iter().all(|id| cluster.answer(*id).is_some()));
    assert!(cluster.succeeds(only, large_put(&value), 1000 * MILLI));
}

/// The most memory that a member without a quorum takes, if it is asked more than it can keep for so many seconds.
fn memory_without_quorum(mut cluster: Cluster, alone: NodeId, seconds: u32) -> (u64, usize) {
    cluster.cut_off = cluster.members.keys().copied().collect();
    let value = Blob::from(vec![7; 1 << 20]);
    let (mut ids, mut most) = (vec![], (0, 0));
    for _ in 0..seconds * 2 {
        ids.extend(cluster.ask_all(alone, vec![large_put(&value); 20]));
        ids.extend(cluster.ask_all(alone, vec![Request::ReadIndex; 500]));
        ids.extend(cluster.ask_all(alone, vec![Request::KeepAlive(LeaseId(1)); 10]));
        cluster.run(500 * MILLI);
        let kept = cluster[alone].replica.memory_for_clients();
        most = (kept.0.max(most.0), kept.1.max(most.1));
    }
    let given_up =
        |id: &&RequestId| matches!(cluster.answer(**id), Some(Err(Error::Timeout | Error::TimeoutLeaderFailed)));
    assert!(ids.iter().filter(given_up).count() > ids.len() / 2, "etcd's clients are told that it takes too long");
    most
}

#[test]
fn requests_that_timed_out_take_no_memory() {
    // A former bug: they took 64 MiB for puts every seven seconds, and reads were kept as long as there was no leader.
    for is_leader in [false, true] {
        let cluster = elected(3);
        let alone = if is_leader { cluster.leader() } else { cluster.follower() };
        let (bytes, reads) = memory_without_quorum(cluster, alone, 21);
        assert!(bytes <= (2 * 65) << 20, "{bytes} bytes, each counted twice");
        assert!(reads < 2 * 8 * 1000, "{reads} reads, of which a thousand come in a second and wait for seven");
    }
}

#[test]
fn proposals_that_wait_for_a_stalled_log_are_dropped_when_they_time_out() {
    let mut cluster = elected(1);
    let only = NodeId(1);
    cluster[only].slow_disk = true;
    cluster.ask(only, put("a write", "under way"));
    for _ in 0..3 {
        cluster.ask_all(only, vec![put("k", "v"); 1000]);
        cluster.run(7500 * MILLI);
        assert_eq!(cluster[only].replica.memory_for_clients(), (0, 0));
    }
}

#[test]
fn a_put_that_nobody_waits_for_any_more_is_applied_all_the_same() {
    let mut cluster = elected(1);
    let only = NodeId(1);
    cluster[only].slow_disk = true;
    let id = cluster.ask(only, put("k", "v"));
    cluster.run(7500 * MILLI);
    assert_matches!(cluster.answer(id), Some(Err(Error::Timeout | Error::TimeoutLeaderFailed)));
    cluster.resume_disk(only);
    assert!(cluster.succeeds(only, put("k", "w"), 100 * MILLI));
    assert_eq!(cluster[only].store.view().revision().0, 3, "both are there");
}

#[test]
fn keep_alives_of_one_step_clear_their_checkpoints_in_one_entry() {
    let often = |id| Config { lease_checkpoint: Duration::from_secs(1), ..config(id) };
    let mut cluster = Cluster::with(3, often).elected();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for id in 1..=50 {
        cluster.ask(leader, command(Command::LeaseGrant(Lease { id: LeaseId(id), ttl: Ttl(60) })));
    }
    cluster.run(1500 * MILLI);
    for at in [leader, follower] {
        cluster.run(1500 * MILLI);
        let before = cluster.status(leader).last;
        let ids = cluster.ask_all(at, (1..=50).map(|id| Request::KeepAlive(LeaseId(id))).collect());
        cluster.run(10 * MILLI);
        for id in ids {
            assert_eq!(cluster.answer(id), Some(&Ok(Response::KeptAlive(Some(Ttl(60))))), "asked at {at}");
        }
        let entries = cluster.status(leader).last.0 - before.0;
        // Forwarded keep-alives arrive in separate steps, and share a round only once the load is heavy.
        assert!((1..=if at == leader { 2 } else { 12 }).contains(&entries), "{entries} entries for renewals at {at}");
    }
}

#[test]
fn keep_alives_that_wait_for_a_revocation_are_answered_if_it_is_refused() {
    let mut cluster = elected(1);
    let only = NodeId(1);
    cluster = with_a_lease_about_to_expire(cluster, only, LeaseId(7));
    let alarm = Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) };
    cluster.ask(only, command(Command::RaiseAlarm(alarm)));
    cluster[only].slow_disk = true;
    cluster.run(10 * MILLI);
    let ids = cluster.ask_all(only, vec![Request::KeepAlive(LeaseId(7)); 3]);
    assert!(ids.iter().all(|id| cluster.answer(*id).is_none()), "it is being revoked");
    cluster.resume_disk(only);
    for id in ids {
        assert_eq!(cluster.answer(id), Some(&Ok(Response::KeptAlive(Some(Ttl(2))))), "nothing is changed any more");
    }
}
