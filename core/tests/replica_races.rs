//! Races and limits of the replica that simulator campaigns rarely or never reach.

use std::time::Duration;

use quorate_core::auth::{AuthRevision, Author};
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::raft::{Body, Message, Role};
use quorate_core::replica::io::{Input, Request, Response};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::request::{Lease, MemberChange};
use quorate_core::{Incarnation, LeaseId, LogIndex, NodeId, Ttl};

use crate::support::{self, APPLIES, Cluster, MILLI, SIGNS_OF_LAG, command, put, record};

fn config(member: u64) -> Config {
    Config { initial_members: (1..=3).map(record).collect(), ..support::config(member) }
}

fn elected() -> Cluster {
    Cluster::with(3, config).elected()
}

#[test]
fn a_keep_alive_during_a_transfer_is_answered_only_after_its_checkpoint_is_cleared() {
    let config = |id| Config { lease_checkpoint: Duration::from_secs(5), ..config(id) };
    let mut cluster = Cluster::with(3, config).elected();
    let (leader, target) = (cluster.leader(), cluster.follower());
    let checkpoint = |cluster: &Cluster| cluster[leader].store.leases()[0].remaining;
    cluster.ask(leader, command(Command::LeaseGrant(Lease { id: LeaseId(7), ttl: Ttl(60) })));
    cluster.run(5500 * MILLI);
    assert!(checkpoint(&cluster).is_some());

    // The target is unreachable, so the leader rejects proposals until the transfer times out.
    cluster.cut_off.insert(target);
    cluster.ask(leader, Request::Transfer(target));
    let follower = cluster.follower();
    let id = cluster.ask(follower, Request::KeepAlive(LeaseId(7)));
    cluster.run(900 * MILLI);
    assert_eq!(cluster.answer(id), None, "the next leader would resume from the checkpoint");

    cluster.run(1500 * MILLI);
    assert_eq!(cluster.answer(id), Some(&Ok(Response::KeptAlive(Some(Ttl(60))))));
    assert_eq!(checkpoint(&cluster), None);
}

#[test]
fn the_second_leader_records_the_initial_members_if_the_first_hands_over_at_once() {
    let mut cluster = Cluster::with(3, config);
    let deadlines = cluster.members.iter().map(|(id, member)| (member.replica.deadline(), *id));
    let (_, first) = deadlines.min().expect("members");
    // Appends are lost, so the first leader applies its first entry only after the transfer has started.
    while cluster[first].replica.status().role != Role::Leader {
        cluster.now = cluster[first].replica.deadline();
        cluster.step(first, Input::Wake);
        cluster.deliver_unless(|_, it| matches!(it, PeerMessage::Raft(Message { body: Body::Append { .. }, .. })));
    }
    let (first_term, second) = (cluster[first].replica.status().term, cluster.follower());
    let answer = cluster.answer_after(first, Request::Transfer(second), 2000 * MILLI);
    assert_eq!(answer, Some(Ok(Response::Transferred)));
    let entry = cluster[second].replica.raft().entry(LogIndex(2)).expect("the log is not compacted");
    assert!(entry.term > first_term, "the first leader appended only one entry");
    for member in cluster.members.values() {
        assert_eq!(member.store.members().iter().count(), 3);
    }
}

#[test]
fn forwarded_proposals_are_split_into_messages_of_one_mebibyte() {
    let mut cluster = elected();
    let follower = cluster.follower();
    let put_of = |kibibytes: usize| put("k", vec![7; kibibytes << 10]);
    let ids = cluster.ask_all(follower, [400, 400, 400, 1100].map(put_of).into());
    let commands_per_message = cluster.messages.iter().filter_map(|(_, _, message)| match message {
        PeerMessage::Forward { commands, .. } => Some(commands.len()),
        _ => None,
    });
    assert_eq!(commands_per_message.collect::<Vec<_>>(), [2, 1, 1], "an oversized command is sent alone");
    cluster.run(1000 * MILLI);
    assert!(ids.iter().all(|id| cluster.has_succeeded(*id)));
}

#[test]
fn confirmed_reads_are_dropped_when_they_time_out_but_requests_of_followers_are_kept() {
    let mut cluster = elected();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let reads = |cluster: &Cluster| cluster[leader].replica.memory_for_clients().1;
    // The followers commit the put. The leader cannot apply it, so confirmed reads have to wait.
    cluster[leader].holds = APPLIES;
    cluster.lose(SIGNS_OF_LAG);
    cluster.ask(leader, put("k", "v"));
    cluster.run(10 * MILLI);
    let ids = cluster.ask_all(leader, vec![Request::ReadIndex; 100]);
    cluster.run(6900 * MILLI);
    let time_to_live = cluster.ask(follower, Request::TimeToLive(LeaseId(7)));
    cluster.run(10 * MILLI);
    assert_eq!(reads(&cluster), 101);

    cluster.run(200 * MILLI);
    assert!(ids.iter().all(|id| cluster.answer(*id) == Some(&Err(Error::Timeout))));
    assert_eq!(reads(&cluster), 1);
    cluster.resume(leader);
    assert_eq!(cluster.answer(time_to_live), Some(&Ok(Response::TimeToLive(None))));
}

#[test]
fn a_member_remembers_only_the_last_64_requests_for_hashes_of_unapplied_entries() {
    let mut cluster = elected();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let applied = cluster[follower].replica.applied_index().0;
    // The sender has no place in the configuration, so its hashes are answered but never compared.
    let hashes = (1..=100).map(|ahead| (LogIndex(applied + ahead), 0)).collect();
    let message = PeerMessage::Hashes { incarnation: Incarnation(99), hashes, wants_reply: false };
    cluster.step(follower, Input::Receive { from: leader, message });

    cluster.ask_all(leader, vec![put("k", "v"); 100]);
    let mut sent = Vec::new();
    cluster.deliver_unless(|link, message| {
        let PeerMessage::Hashes { hashes, .. } = message else { return false };
        if link == (follower, leader) {
            sent.extend(hashes.iter().map(|(index, _)| index.0 - applied));
        }
        true
    });
    assert_eq!(sent, (37..=100).collect::<Vec<_>>());
}

#[test]
fn requests_beyond_100_000_waiting_ones_are_refused() {
    let mut cluster = Cluster::with(3, config);
    let ids = cluster.ask_all(NodeId(1), vec![Request::ReadIndex; 100_001]);
    assert_eq!(cluster.answer(ids[99_999]), None);
    assert_eq!(cluster.answer(ids[100_000]), Some(&Err(Error::TooManyRequests)));
}

#[test]
fn a_member_that_has_bootstrapped_waits_for_no_initial_member() {
    let cluster = elected();
    let raft = cluster[NodeId(1)].replica.raft();
    assert_eq!(raft.missing_initial_members(), []);
    assert!(!raft.waits_after_restore());
}

#[test]
fn a_user_can_change_the_peer_urls_of_a_member() {
    let mut cluster = elected();
    let (leader, id) = (cluster.leader(), cluster.follower());
    let change = MemberChange::Update { id, peer_urls: vec!["http://new:2380".into()] };
    assert_eq!(cluster[leader].store.members().check_started(&change), Ok(()));
    let author = Author::User { name: "u".into(), revision: AuthRevision(1) };
    assert!(cluster.succeeds(leader, Request::CommandBy(author, Command::Members(change).into()), 1000 * MILLI));
    assert_eq!(cluster[id].store.members().get(id).expect("a member").peer_urls, ["http://new:2380"]);
}
