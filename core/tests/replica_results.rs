//! A member gets the results of its clients' writes, although it falls behind the log or receives snapshots.

use quorate_core::error::Error;
use quorate_core::raft::{self, Body, Message};
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{ChunkAck, Config, PeerMessage};
use quorate_core::{NodeId, RequestId};

use crate::support::{self, Cluster, MILLI, RESTORES, put};

/// Three members whose logs keep one applied entry, with the IDs of the leader and the two followers.
fn elected() -> (Cluster, [NodeId; 3]) {
    let config = |member| {
        let usual = support::config(member);
        Config { raft: raft::Config { catchup_entries: 1, catchup_bytes: 1 << 10, ..usual.raft }, ..usual }
    };
    let cluster = Cluster::with(3, config).elected();
    let (leader, follower, third) = cluster.three();
    (cluster, [leader, follower, third])
}

/// Commits `count` puts through the leader, each with a value of `bytes` bytes. No time passes.
fn write(cluster: &mut Cluster, count: usize, bytes: usize) {
    for _ in 0..count {
        cluster.ask(cluster.leader(), put("load", vec![7; bytes]));
        cluster.deliver();
    }
}

/// Makes `follower` miss entries that the other members then compact.
fn leave_behind(cluster: &mut Cluster, follower: NodeId) {
    cluster.cut_off.insert(follower);
    write(cluster, 30, 10 << 10);
    cluster.cut_off.clear();
}

/// Commits a put through `follower`, which is cut off before it receives the entry.
fn forward_and_cut_off(cluster: &mut Cluster, follower: NodeId) -> RequestId {
    let request = cluster.ask(follower, put("k", "v"));
    cluster.deliver_unless(|(_, to), _| to == follower);
    cluster.cut_off.insert(follower);
    assert!(cluster.value(cluster.leader(), "k").is_some());
    request
}

fn hand_over(cluster: &mut Cluster, to: NodeId) {
    cluster.ask(cluster.leader(), Request::Transfer(to));
    cluster.deliver();
    assert_eq!(cluster.leader(), to);
}

#[track_caller]
fn assert_succeeds(cluster: &Cluster, member: NodeId, request: RequestId, snapshots: usize) {
    assert!(cluster.has_succeeded(request), "{:?}", cluster.answer(request));
    assert_eq!(cluster[member].count(RESTORES), snapshots, "installed snapshots");
}

#[test]
fn a_follower_that_is_behind_the_log_gets_its_result_after_the_snapshot() {
    let (mut cluster, [_, follower, _]) = elected();
    leave_behind(&mut cluster, follower);
    let request = cluster.ask(follower, put("k", "v"));
    // The other members could commit the write before the leader finds out that the follower needs a snapshot.
    cluster.deliver_unless(|(_, to), _| to == follower);
    cluster.run(1000 * MILLI);
    assert_succeeds(&cluster, follower, request, 1);
}

#[test]
fn a_follower_that_falls_behind_after_it_has_forwarded_continues_from_the_log() {
    let (mut cluster, [_, follower, _]) = elected();
    let request = forward_and_cut_off(&mut cluster, follower);
    write(&mut cluster, 30, 10 << 10);
    cluster.run(3000 * MILLI);
    cluster.cut_off.clear();
    cluster.run(1000 * MILLI);
    assert_succeeds(&cluster, follower, request, 0);
}

#[test]
fn a_write_during_a_transfer_gets_its_result_although_the_transfer_starts_over() {
    let (mut cluster, [leader, follower, _]) = elected();
    leave_behind(&mut cluster, follower);
    cluster.now = cluster.now + 100 * MILLI;
    cluster.step(leader, Input::Wake);
    let mut transfer = None;
    cluster.deliver_unless(|_, message| {
        let PeerMessage::Snapshot(chunk) = message else { return false };
        transfer = Some(chunk.snapshot);
        chunk.sequence > 1
    });
    let request = cluster.ask(follower, put("k", "v"));
    cluster.deliver();
    let snapshot = transfer.expect("a transfer has begun");
    let message = PeerMessage::SnapshotAck { snapshot, sequence: ChunkAck::StartOver.into(), installed: None };
    cluster.step(leader, Input::Receive { from: follower, message });
    assert_eq!(cluster[follower].count(RESTORES), 0);
    cluster.run(1000 * MILLI);
    assert_succeeds(&cluster, follower, request, 1);
}

#[test]
fn a_follower_applies_the_entries_that_it_has_before_a_snapshot_replaces_them() {
    let (mut cluster, [leader, follower, _]) = elected();
    cluster[leader].loses = |it| matches!(it, Output::Send { message: PeerMessage::Offer { .. }, .. });
    let request = cluster.ask(follower, put("k", "v"));
    cluster.deliver_unless(|(_, to), message| {
        to == follower && matches!(message, PeerMessage::Raft(Message { body: Body::Commit { .. }, .. }))
    });
    leave_behind(&mut cluster, follower);
    assert_eq!(cluster.answer(request), None, "it does not know that the entry is committed");
    cluster.ask(leader, put("refused", "by the follower"));
    cluster.deliver_unless(|(_, to), message| {
        to == follower && matches!(message, PeerMessage::Raft(Message { body: Body::Commit { .. }, .. }))
    });
    assert_succeeds(&cluster, follower, request, 1);
}

#[test]
fn the_next_leader_has_kept_the_entries_that_a_follower_needs() {
    let (mut cluster, [_, follower, third]) = elected();
    let request = forward_and_cut_off(&mut cluster, follower);
    write(&mut cluster, 30, 10 << 10);
    hand_over(&mut cluster, third);
    write(&mut cluster, 30, 10 << 10);
    cluster.cut_off.clear();
    cluster.run(1000 * MILLI);
    assert_succeeds(&cluster, follower, request, 0);
}

#[test]
fn a_deposed_leader_gets_the_result_of_a_write_that_its_successor_commits() {
    let (mut cluster, [leader, ..]) = elected();
    let request = cluster.ask(leader, put("k", "v"));
    cluster.deliver_unless(|(_, to), _| to == leader);
    cluster.cut_off.insert(leader);
    cluster.run(4000 * MILLI);
    write(&mut cluster, 30, 10 << 10);
    cluster.cut_off.clear();
    cluster.run(1000 * MILLI);
    assert_succeeds(&cluster, leader, request, 0);
}

#[test]
fn entries_are_kept_only_until_the_request_has_timed_out() {
    let (mut cluster, [leader, follower, third]) = elected();
    let request = forward_and_cut_off(&mut cluster, follower);
    cluster.run(6900 * MILLI);
    write(&mut cluster, 30, 1);
    assert!([leader, third].iter().all(|member| cluster[*member].log_entries() > 30));
    cluster.run(100 * MILLI);
    write(&mut cluster, 1, 1);
    assert_eq!([leader, third].map(|member| cluster[member].log_entries()), [1, 1]);
    assert_eq!(cluster.answer(request), Some(&Err(Error::Timeout)));
}

#[test]
fn a_deferred_write_is_dropped_when_it_has_timed_out() {
    let (mut cluster, [leader, follower, _]) = elected();
    leave_behind(&mut cluster, follower);
    let request = cluster.ask(follower, put("k", "v"));
    cluster.deliver();
    cluster.cut_off.insert(follower);
    assert!(cluster[leader].replica.memory_for_clients().0 > 0);
    cluster.run(7000 * MILLI);
    cluster.cut_off.clear();
    cluster.run(2000 * MILLI);
    assert_eq!(cluster.answer(request), Some(&Err(Error::Timeout)));
    assert_eq!((cluster[follower].count(RESTORES), cluster.value(leader, "k")), (1, None));
    assert_eq!(cluster[leader].replica.memory_for_clients().0, 0);
}

#[test]
fn beyond_the_byte_limit_the_client_is_told_that_the_outcome_is_unknown() {
    let (mut cluster, [leader, follower, third]) = elected();
    let request = forward_and_cut_off(&mut cluster, follower);
    write(&mut cluster, 12, 1 << 20);
    assert!([leader, third].iter().all(|member| cluster[*member].log_entries() <= 8));
    // The follower resubmits the write to the new leader, and so finds out that the snapshot contained it.
    hand_over(&mut cluster, third);
    cluster.cut_off.clear();
    cluster.run(1000 * MILLI);
    assert_eq!(cluster.answer(request), Some(&Err(Error::Timeout)));
    assert_eq!((cluster[follower].count(RESTORES), cluster.value(follower, "k")), (1, Some("v".into())));
}

#[test]
fn writes_resume_soon_if_the_leaders_disk_hangs_during_a_transfer() {
    let (mut cluster, [leader, follower, third]) = elected();
    leave_behind(&mut cluster, follower);
    cluster[leader].holds = |it| matches!(it, Output::ReadSnapshot { .. } | Output::Persist { .. });
    cluster.ask(third, put("k", "v"));
    cluster.run(15_000 * MILLI);
    assert_eq!(cluster.leader(), third);
    let request = cluster.ask(follower, put("k", "w"));
    cluster.run(1000 * MILLI);
    assert_succeeds(&cluster, follower, request, 1);
}

#[test]
fn a_leader_whose_applier_hangs_during_a_transfer_hands_over_soon() {
    let (mut cluster, [leader, follower, third]) = elected();
    leave_behind(&mut cluster, follower);
    cluster[leader].holds = |it| matches!(it, Output::ReadSnapshot { .. } | Output::Apply { .. });
    cluster.ask(third, put("k", "v"));
    cluster.run(15_000 * MILLI);
    assert_eq!(cluster.leader(), third);
    assert_eq!(cluster.value(follower, "k"), Some("v".into()));
}
