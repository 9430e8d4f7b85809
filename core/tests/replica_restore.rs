//! Tests the commands that replicas propose in an online restore, and the leases around its commit.

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::io::{Input, Request, Response};
use quorate_core::replica::space::{IndexUsage, Measurement};
use quorate_core::request::Lease;
use quorate_core::restore::{self, Chunk, Failure, Item, Size, Status};
use quorate_core::{LeaseId, NodeId, Revision, Ttl};

use crate::support::{self, APPLIES, Cluster, MILLI, SECOND, command};

const ID: u64 = 77;
const LEASE: LeaseId = LeaseId(7);

fn cluster() -> Cluster {
    Cluster::with(3, support::config).elected()
}

fn send(cluster: &mut Cluster, at: NodeId, command: restore::Command) {
    cluster.ask(at, Request::Command(command.into()));
    cluster.run(50 * MILLI);
}

fn begin(cluster: &mut Cluster) {
    let leader = cluster.leader();
    send(cluster, leader, restore::Command::Begin { id: ID, size: Size { bytes: 1000, index_bytes: 100 } });
}

fn status(cluster: &Cluster) -> Status {
    cluster[cluster.leader()].store.view().restore().status(ID)
}

#[test]
fn the_leader_waits_only_a_limited_time_for_a_member_that_does_not_accept() {
    let mut all = cluster();
    begin(&mut all);
    assert_eq!(status(&all), Status::Staging { next: 0 });

    let mut cluster = cluster();
    let slow = cluster.follower();
    cluster[slow].holds = APPLIES;
    begin(&mut cluster);
    cluster.run(4 * SECOND);
    assert_eq!(status(&cluster), Status::Checking);
    cluster.run(2 * SECOND);
    assert_eq!(status(&cluster), Status::Staging { next: 0 });
}

#[test]
fn one_follower_without_room_ends_the_restore() {
    let disk = |free_bytes| Input::DiskMeasured(Measurement { free_bytes, needed_bytes: 50, ..Measurement::default() });
    let memory = |limit_bytes| Input::IndexMeasured(IndexUsage { limit_bytes, ..IndexUsage::default() });
    let member = cluster().follower();
    for (input, expected) in [
        (disk(1249), Status::Failed(Failure::Disk { member, needed_bytes: 1250, free_bytes: 1249 })),
        (disk(1250), Status::Staging { next: 0 }),
        (memory(99), Status::Failed(Failure::Memory { member, needed_bytes: 100, limit_bytes: 99 })),
        (memory(100), Status::Staging { next: 0 }),
    ] {
        let mut cluster = cluster();
        cluster.step(member, input);
        begin(&mut cluster);
        assert_eq!(status(&cluster), expected);
        cluster.step(member, disk(49));
        cluster.run(50 * MILLI);
        assert!(matches!(status(&cluster), Status::Failed(_)), "a disk that fills later ends it too");
    }
}

#[test]
fn a_stage_expires_once_its_client_is_silent() {
    let mut cluster = cluster();
    for _ in 0..2 {
        begin(&mut cluster);
        cluster.run(59 * SECOND);
        assert_eq!(status(&cluster), Status::Staging { next: 0 });
    }
    cluster.run(2 * SECOND);
    assert_eq!(status(&cluster), Status::Failed(Failure::Expired));
}

#[test]
fn the_timer_of_a_replaced_lease_does_not_end_the_restored_one() {
    let mut cluster = cluster();
    let (leader, follower, _) = cluster.three();
    cluster.ask(leader, command(Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(3) })));
    begin(&mut cluster);
    let chunk = Chunk { keys: Vec::new(), items: vec![Item::Lease(Lease { id: LEASE, ttl: Ttl(60) })] };
    send(&mut cluster, leader, restore::Command::Stage { id: ID, sequence: 0, chunk });
    cluster[leader].holds = APPLIES;
    send(&mut cluster, follower, restore::Command::Pause { id: ID });
    let commit = restore::Command::Commit { id: ID, chunks: 1, revision: Revision(0), replaces_users: false };
    send(&mut cluster, follower, commit);
    cluster.run(4 * SECOND);
    let renewal = cluster.ask(follower, Request::KeepAlive(LEASE));
    cluster.run(50 * MILLI);
    assert_eq!(cluster.answer(renewal), None);
    cluster.resume(leader);
    cluster.run(SECOND);
    assert_eq!(cluster.answer(renewal), Some(&Ok(Response::KeptAlive(Some(Ttl(60))))));
    assert!(cluster.members.values().all(|member| member.store.leases().len() == 1));
}

#[test]
fn an_abandoned_pause_ends_after_ten_seconds_and_costs_no_lease() {
    let mut cluster = cluster();
    let (leader, follower, _) = cluster.three();
    cluster.ask(leader, command(Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(3) })));
    begin(&mut cluster);
    // The follower does not know of the pause, so the leader must refuse its client's renewal.
    cluster[follower].holds = APPLIES;
    send(&mut cluster, leader, restore::Command::Pause { id: ID });
    let renewal = cluster.ask(follower, Request::KeepAlive(LEASE));
    cluster.run(9 * SECOND);
    assert_eq!((status(&cluster), cluster.answer(renewal)), (Status::Paused, Some(&Err(Error::PausedForRestore))));
    cluster.run(3 * SECOND);
    assert_eq!(status(&cluster), Status::Failed(Failure::Expired));
    let answer = cluster.answer_after(leader, Request::KeepAlive(LEASE), SECOND);
    assert_eq!(answer, Some(Ok(Response::KeptAlive(Some(Ttl(3))))));
}
