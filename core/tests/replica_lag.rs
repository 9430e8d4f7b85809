//! Tests members that stay behind the others, because of their disk, their applier or their link.

use std::sync::Arc;

use quorate_core::NodeId;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::raft::{self, Body};
use quorate_core::replica::{Config, HandoverReason, Input, PeerMessage, Request};
use quorate_core::request::PutRequest;

use crate::support::{Cluster, MILLI, Member, config, put};

fn elected(members: u64) -> Cluster {
    Cluster::with(members, config, &Arc::default()).elected()
}

fn member(cluster: &mut Cluster, id: NodeId) -> &mut Member {
    cluster.members.get_mut(&id).unwrap()
}

fn large_put() -> Request {
    let Request::Command(Command::Put(put)) = put("k", "") else { unreachable!() };
    Request::Command(Command::Put(PutRequest { value: vec![0; 20_000].into(), ..put }))
}

#[test]
fn a_lagging_leader_hands_over_and_leads_again_only_after_it_has_recovered() {
    for reason in [HandoverReason::SlowLog, HandoverReason::SlowApply] {
        let mut cluster = elected(3);
        let old = cluster.leader();
        member(&mut cluster, old).slow_disk = reason == HandoverReason::SlowLog;
        member(&mut cluster, old).stalled_applier = Some(Vec::new());
        cluster.ask(old, put("k", "v"));
        cluster.run(5000 * MILLI);
        assert_eq!(cluster.leader(), old, "a short stall is tolerated");
        cluster.run(2000 * MILLI);
        let (new, handover) = (cluster.leader(), cluster.members[&old].replica.last_handover().unwrap());
        assert_eq!((handover.to, handover.reason), (new, reason));

        cluster.run(20_000 * MILLI);
        cluster.ask(new, Request::Transfer(old));
        cluster.run(2000 * MILLI);
        assert_eq!(cluster.leader(), new);

        member(&mut cluster, old).slow_disk = false;
        cluster.write(old);
        let entries = member(&mut cluster, old).stalled_applier.take().unwrap();
        cluster.apply(old, &entries);
        cluster.run(6000 * MILLI);
        cluster.ask(new, Request::Transfer(old));
        cluster.run(100 * MILLI);
        assert_eq!(cluster.leader(), old);
    }
}

#[test]
fn a_handover_tries_another_target_if_the_first_one_hangs() {
    let mut cluster = elected(5);
    let old = cluster.leader();
    member(&mut cluster, old).slow_disk = true;
    cluster.ask(old, put("k", "v"));
    cluster.run(1000 * MILLI);
    let hung = *cluster.members.keys().rfind(|id| **id != old).unwrap();
    member(&mut cluster, hung).slow_disk = true;
    cluster.run(5000 * MILLI);
    assert_eq!(cluster.members[&old].replica.last_handover().unwrap().to, hung);
    cluster.run(3000 * MILLI);
    assert!(![old, hung].contains(&cluster.leader()));
}

#[test]
fn an_election_finishes_although_a_vote_takes_longer_to_sync_than_the_election_timeout() {
    let mut cluster = elected(3);
    let (old, slow) = (cluster.leader(), cluster.follower());
    cluster.cut_off.insert(old);
    for _ in 0..20 {
        member(&mut cluster, slow).slow_disk = true;
        cluster.run(3000 * MILLI);
        member(&mut cluster, slow).slow_disk = false;
        cluster.write(slow);
    }
    assert_ne!(cluster.leader(), old);
}

#[test]
fn a_follower_with_a_hung_applier_stops_accepting_entries_and_catches_up_later() {
    let small = |id| Config { raft: raft::Config { inflight_bytes_max: 1000, ..config(id).raft }, ..config(id) };
    let mut cluster = Cluster::with(3, small, &Arc::default()).elected();
    let (leader, hung) = (cluster.leader(), cluster.follower());
    member(&mut cluster, hung).stalled_applier = Some(Vec::new());
    for _ in 0..30 {
        cluster.ask(leader, large_put());
        cluster.run(100 * MILLI);
    }
    let entries = member(&mut cluster, hung).stalled_applier.take().unwrap();
    assert_eq!(entries.len(), 5, "four entries exceed 64 windows, and one more is in flight");
    cluster.apply(hung, &entries);
    cluster.run(1000 * MILLI);
    assert_eq!(cluster.members[&hung].replica.applied_index(), cluster.members[&leader].replica.applied_index());
}

#[test]
fn a_follower_with_a_hung_disk_keeps_a_limited_number_of_replies() {
    let mut cluster = elected(3);
    let (leader, hung) = (cluster.leader(), cluster.follower());
    let next = *cluster.members.keys().find(|id| ![leader, hung].contains(id)).unwrap();
    member(&mut cluster, hung).slow_disk = true;
    cluster.ask(leader, Request::Transfer(next));
    cluster.run(600_000 * MILLI);
    member(&mut cluster, hung).slow_disk = false;
    cluster.write(hung);
    let is_reply = |message: &PeerMessage| {
        matches!(message, PeerMessage::Raft(raft::Message { body: Body::HeartbeatReply { .. }, .. }))
    };
    let replies = cluster.messages.iter().filter(|(_, _, message)| is_reply(message)).count();
    assert!((1..=4096).contains(&replies), "{replies} replies to 6,000 heartbeats");
}

#[test]
fn large_proposals_are_rejected_while_one_that_has_timed_out_is_still_on_its_way() {
    let mut cluster = elected(3);
    let follower = cluster.follower();
    cluster.ask(follower, large_put());
    let (from, leader, message) = cluster.messages.pop_back().unwrap();
    cluster.run(8000 * MILLI);
    let rejected = cluster.ask(follower, large_put());
    assert_eq!(cluster.answer(follower, rejected), Some(&Err(Error::TooManyRequests)));
    cluster.step(leader, Input::Receive { from, message });
    cluster.run(100 * MILLI);
    let accepted = cluster.ask(follower, large_put());
    cluster.run(100 * MILLI);
    assert!(matches!(cluster.answer(follower, accepted), Some(Ok(_))));
}

#[test]
fn a_leader_limits_its_uncommitted_entries_while_the_disks_of_a_quorum_hang() {
    for is_forwarded in [false, true] {
        let small = |id| Config { raft: raft::Config { inflight_bytes_max: 1000, ..config(id).raft }, ..config(id) };
        let mut cluster = Cluster::with(3, small, &Arc::default()).elected();
        let leader = cluster.leader();
        let called = if is_forwarded { cluster.follower() } else { leader };
        cluster.members.iter_mut().for_each(|(id, member)| member.slow_disk = *id != leader);
        for _ in 0..30 {
            cluster.ask(called, large_put());
            cluster.run(100 * MILLI);
        }
        let status = cluster.members[&leader].replica.raft().status();
        assert_eq!(status.last.0 - status.commit.0, 4, "four entries exceed 64 windows");
        let rejected = cluster.ask(leader, large_put());
        assert_eq!(cluster.answer(leader, rejected), Some(&Err(Error::TooManyRequests)));

        for id in [1, 2, 3].map(NodeId) {
            member(&mut cluster, id).slow_disk = false;
            cluster.write(id);
        }
        cluster.run(1000 * MILLI);
        let accepted = cluster.ask(called, large_put());
        cluster.run(100 * MILLI);
        assert!(matches!(cluster.answer(called, accepted), Some(Ok(_))));
    }
}
