//! Tests members that stay behind the others, because of their disk, their applier or their link.

use quorate_core::NodeId;
use quorate_core::error::Error;
use quorate_core::raft::{self, Body};
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{Config, HandoverReason};

use crate::support::{APPENDS, APPLIES, Cluster, MILLI, SECOND, body, config, put};

fn elected(members: u64) -> Cluster {
    Cluster::with(members, config).elected()
}

fn large_put() -> Request {
    put("k", vec![0; 20_000])
}

#[test]
fn a_lagging_leader_hands_over_and_leads_again_only_after_it_has_recovered() {
    for reason in [HandoverReason::SlowLog, HandoverReason::SlowApply] {
        let mut cluster = elected(3);
        let old = cluster.leader();
        cluster[old].slow_disk = reason == HandoverReason::SlowLog;
        cluster[old].holds = APPLIES;
        cluster.ask(old, put("k", "v"));
        cluster.run(5000 * MILLI);
        assert_eq!(cluster.leader(), old, "a short stall is tolerated");
        cluster.run(2000 * MILLI);
        let (new, handover) = (cluster.leader(), cluster[old].replica.last_handover().unwrap());
        assert_eq!((handover.to, handover.reason), (new, reason));

        cluster.run(20_000 * MILLI);
        cluster.ask(new, Request::Transfer(old));
        cluster.run(2000 * MILLI);
        assert_eq!(cluster.leader(), new);

        cluster.resume_disk(old);
        cluster.resume(old);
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
    cluster[old].slow_disk = true;
    cluster.ask(old, put("k", "v"));
    cluster.run(1000 * MILLI);
    let hung = *cluster.members.keys().rfind(|id| **id != old).unwrap();
    cluster[hung].slow_disk = true;
    cluster.run(5000 * MILLI);
    assert_eq!(cluster[old].replica.last_handover().unwrap().to, hung);
    cluster.run(3000 * MILLI);
    assert!(![old, hung].contains(&cluster.leader()));
}

#[test]
fn an_election_finishes_although_a_vote_takes_longer_to_sync_than_the_election_timeout() {
    let mut cluster = elected(3);
    let (old, slow) = (cluster.leader(), cluster.follower());
    cluster.cut_off.insert(old);
    for _ in 0..20 {
        cluster[slow].slow_disk = true;
        cluster.run(3000 * MILLI);
        cluster.resume_disk(slow);
    }
    assert_ne!(cluster.leader(), old);
}

#[test]
fn a_follower_with_a_hung_applier_stops_accepting_entries_and_catches_up_later() {
    let small = |id| Config { raft: raft::Config { inflight_bytes_max: 1000, ..config(id).raft }, ..config(id) };
    let mut cluster = Cluster::with(3, small).elected();
    let (leader, hung) = (cluster.leader(), cluster.follower());
    cluster[hung].holds = APPLIES;
    for _ in 0..30 {
        cluster.ask(leader, large_put());
        cluster.run(100 * MILLI);
    }
    let backlog = cluster.status(hung).commit.0 - cluster[hung].replica.applied_index().0;
    assert_eq!(backlog, 5, "four entries exceed 64 windows, and one more is in flight");
    cluster.resume(hung);
    cluster.run(1000 * MILLI);
    assert_eq!(cluster[hung].replica.applied_index(), cluster[leader].replica.applied_index());
}

#[test]
fn a_follower_with_a_hung_disk_keeps_a_limited_number_of_replies() {
    let mut cluster = elected(3);
    let (leader, hung, next) = cluster.three();
    cluster[hung].slow_disk = true;
    cluster.ask(leader, Request::Transfer(next));
    cluster.run(600_000 * MILLI);
    cluster[hung].journal.clear();
    cluster.resume_disk(hung);
    let replies = cluster[hung].count(|it| matches!(body(it), Some(Body::HeartbeatReply { .. })));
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
    assert_eq!(cluster.answer(rejected), Some(&Err(Error::TooManyRequests)));
    cluster.step(leader, Input::Receive { from, message });
    cluster.run(100 * MILLI);
    assert!(cluster.succeeds(follower, large_put(), 100 * MILLI));
}

#[test]
fn a_leader_limits_its_uncommitted_entries_while_the_disks_of_a_quorum_hang() {
    for is_forwarded in [false, true] {
        let small = |id| Config { raft: raft::Config { inflight_bytes_max: 1000, ..config(id).raft }, ..config(id) };
        let mut cluster = Cluster::with(3, small).elected();
        let leader = cluster.leader();
        let called = if is_forwarded { cluster.follower() } else { leader };
        cluster.members.iter_mut().for_each(|(id, member)| member.slow_disk = *id != leader);
        for _ in 0..30 {
            cluster.ask(called, large_put());
            cluster.run(100 * MILLI);
        }
        let status = cluster.status(leader);
        assert_eq!(status.last.0 - status.commit.0, 4, "four entries exceed 64 windows");
        let rejected = cluster.ask(leader, large_put());
        assert_eq!(cluster.answer(rejected), Some(&Err(Error::TooManyRequests)));

        for id in [1, 2, 3].map(NodeId) {
            cluster.resume_disk(id);
        }
        cluster.run(1000 * MILLI);
        assert!(cluster.succeeds(called, large_put(), 100 * MILLI));
    }
}

#[test]
fn short_lags_of_a_leader_add_up_unless_a_prompt_write_separates_them() {
    for recovers in [false, true] {
        let mut cluster = elected(3);
        let old = cluster.leader();
        for _ in 0..3 {
            cluster[old].slow_disk = true;
            cluster.ask(old, put("k", "v"));
            cluster.run(4 * SECOND);
            cluster.resume_disk(old);
            if recovers {
                cluster.ask(old, put("k", "v"));
                cluster.deliver();
            }
        }
        assert_eq!(cluster.leader() == old, recovers);
    }
}

#[test]
fn a_follower_with_a_hung_applier_lets_the_others_campaign_first() {
    let mut cluster = elected(3);
    let (leader, hung, healthy) = cluster.three();
    cluster[hung].holds = APPLIES;
    cluster.ask(leader, put("k", "v"));
    cluster.run(6 * SECOND);
    cluster.members.values_mut().for_each(|member| member.journal.clear());
    cluster.cut_off.extend([hung, healthy]);
    let has_campaigned =
        |cluster: &Cluster, id: NodeId| cluster[id].count(|it| matches!(body(it), Some(Body::PreVote { .. }))) > 0;
    cluster.run(3 * SECOND);
    assert!(has_campaigned(&cluster, healthy) && !has_campaigned(&cluster, hung));
    cluster.run(5 * SECOND);
    assert!(has_campaigned(&cluster, hung), "it may be the only member that can win");
}

#[test]
fn a_leader_that_cannot_commit_hands_over_if_silent_voters_might_follow_its_successor() {
    for silent in 0..=2 {
        let mut cluster = elected(5);
        let (leader, healthy, _) = cluster.three();
        let hung: Vec<_> = cluster.members.keys().copied().filter(|id| ![leader, healthy].contains(id)).collect();
        hung.iter().for_each(|id| cluster[*id].slow_disk = true);
        cluster.cut_off.extend(&hung[..silent]);
        cluster.ask(leader, put("k", "v"));
        cluster.run(14 * SECOND);
        let handover = cluster[leader].replica.last_handover().map(|it| (it.to, it.reason));
        assert_eq!(handover, (silent == 2).then_some((healthy, HandoverReason::NoCommit)), "{silent} are silent");
    }
}

#[test]
fn leaders_that_cannot_commit_hand_over_only_once_each() {
    let mut cluster = elected(5);
    cluster.ask(cluster.leader(), Request::Transfer(NodeId(1)));
    cluster.run(SECOND);
    cluster.cut_off.extend([NodeId(4), NodeId(5)]);
    cluster.lose(|it| APPENDS(it) && matches!(it, Output::Send { to: NodeId(3), .. }));
    let term = cluster.status(NodeId(1)).term.0;
    cluster.ask(NodeId(1), put("k", "v"));
    cluster.run(120 * SECOND);
    assert_eq!(cluster.status(NodeId(1)).term.0 - term, 2, "members 1 and 2 have each handed over");
}
