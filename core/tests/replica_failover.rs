//! How long writes pause after the leader fails, and which faults must not depose it.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::format::codec;
use quorate_core::raft::succession::Streams;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::rng::Rng;
use quorate_core::{Instant, LeaseId, NodeId};

use crate::support::*;

const RUNS: u64 = 20;
const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

/// Returns a cluster whose streams are open, its leader and its followers.
fn connected(size: u64, seed: u64) -> (Cluster, NodeId, Vec<NodeId>) {
    let mut cluster = Cluster::with(size, |member| config(10 * seed + member));
    cluster.run(2 * SECOND);
    let (leader, mut followers) = (cluster.leader(), Vec::from_iter((1..=size).map(NodeId)));
    followers.retain(|id| *id != leader);
    report(&mut cluster, &followers, leader, Streams::OPEN);
    (cluster, leader, followers)
}

fn report(cluster: &mut Cluster, members: &[NodeId], peer: NodeId, streams: Streams) {
    members.iter().for_each(|member| cluster.step(*member, Input::Streams { peer, streams }));
}

/// Returns the time until a put and a read succeed that were on their way to the failed leader. The followers have different
/// logs, and each message takes up to `delay_ms`.
fn pause(size: u64, seed: u64, is_silent: bool, delay_ms: u64) -> Duration {
    let ((mut cluster, leader, followers), mut rng) = (connected(size, seed), Rng::new(seed));
    for _ in 0..2 {
        cluster.now = cluster.now + 10 * MILLI;
        cluster.ask(leader, put("before", ""));
        cluster.deliver_unless(|_, _| rng.chance(1, 3));
    }
    cluster.members.remove(&leader);
    if !is_silent {
        report(&mut cluster, &followers, leader, Streams::DEAD);
    }
    time_calls(&mut cluster, followers[0], BTreeMap::new(), || Duration::from_millis(1 + rng.below(delay_ms)))
}

/// Returns the time until a put and a read succeed. A link delivers nothing before its time in `arrivals`.
fn time_calls(
    cluster: &mut Cluster,
    at: NodeId,
    mut arrivals: BTreeMap<(NodeId, NodeId), Instant>,
    mut delay: impl FnMut() -> Duration,
) -> Duration {
    let (failed, calls) = (cluster.now, cluster.ask_all(at, vec![put("after", ""), Request::ReadIndex]));
    let mut in_flight = Vec::new();
    while !calls.iter().all(|call| cluster.has_succeeded(*call)) {
        assert!(cluster.now < failed + REQUEST_TIMEOUT);
        for (from, to, message) in std::mem::take(&mut cluster.messages) {
            let at = arrivals.entry((from, to)).or_default();
            *at = (*at).max(cluster.now + delay());
            in_flight.push((*at, to, Input::Receive { from, message }));
        }
        let wakes = cluster.members.keys().map(|id| (cluster[*id].replica.deadline(), *id)).min().unwrap();
        in_flight.sort_by_key(|(at, ..)| *at);
        let is_message = in_flight.first().is_some_and(|(at, ..)| *at <= wakes.0);
        let (at, to, input) = if is_message { in_flight.remove(0) } else { (wakes.0, wakes.1, Input::Wake) };
        cluster.now = cluster.now.max(at);
        cluster.step(to, input);
    }
    cluster.now.since(failed)
}

#[test]
fn calls_in_flight_finish_soon_after_the_leader_fails() {
    for (is_silent, delay_ms, limit_ms) in [(false, 2, 100), (true, 10, 1_150), (false, 50, 600)] {
        for size in [3, 5, 7] {
            let pauses = Vec::from_iter((0..RUNS).map(|seed| pause(size, seed, is_silent, delay_ms).as_millis()));
            let late = pauses.iter().filter(|pause| **pause > limit_ms).count() as u64;
            assert!(late <= RUNS / 10, "{size} members, limit {limit_ms} ms: {pauses:?}");
        }
    }
}

/// All links stall, and resume up to `spread_ms` apart without a loss. Returns how much longer than the stall calls wait.
fn wait_after_stall(size: u64, seed: u64, spread_ms: u64) -> Duration {
    let ((mut cluster, leader, followers), mut rng) = (connected(size, seed), Rng::new(seed));
    let (stall, mut arrivals) = (Duration::from_millis(900 + rng.below(1_200)), BTreeMap::new());
    for link in (1..=size).flat_map(|from| (1..=size).map(move |to| (NodeId(from), NodeId(to)))) {
        arrivals.insert(link, cluster.now + stall + Duration::from_micros(rng.below(1_000 * spread_ms)));
    }
    let at = if rng.chance(1, 2) { leader } else { followers[0] };
    time_calls(&mut cluster, at, arrivals, || Duration::from_micros(200 + rng.below(2_000))) - stall
}

#[test]
fn calls_finish_soon_after_a_stall_of_the_network() {
    for (size, spread_ms) in [(2, 5), (3, 1), (3, 100), (5, 10)] {
        let waits = Vec::from_iter((0..RUNS).map(|seed| wait_after_stall(size, seed, spread_ms).as_millis()));
        assert!(waits.iter().all(|wait| *wait <= 300), "{size} members, {spread_ms} ms apart: {waits:?}");
    }
}

#[test]
fn a_member_with_a_longer_election_timeout_succeeds_only_if_no_other_can() {
    let timeout = |id| if id == ONE { 3 * SECOND } else { SECOND };
    for (seed, is_silent, is_needed) in (0..RUNS).map(|seed| (seed, seed % 2 == 0, seed % 5 == 0)) {
        let mut cluster = Cluster::with(3, |member| {
            let mut config = config(10 * seed + member);
            config.raft.election_timeout = timeout(NodeId(member));
            config
        });
        cluster.run(2 * SECOND);
        cluster.ask(cluster.leader(), Request::Transfer(THREE));
        cluster.run(SECOND);
        for (at, peer) in [(ONE, TWO), (ONE, THREE), (TWO, ONE), (TWO, THREE)] {
            report(&mut cluster, &[at], peer, Streams { election_timeout: Some(timeout(peer)), ..Streams::OPEN });
        }
        cluster.ask(THREE, put("k", ""));
        cluster.deliver_unless(|(_, to), _| is_needed && to == TWO);
        cluster.members.remove(&THREE);
        if is_silent {
            cluster.run(3_600 * MILLI);
        } else {
            report(&mut cluster, &[ONE, TWO], THREE, Streams::DEAD);
            cluster.run(100 * MILLI);
        }
        assert_eq!(cluster.find_leader(), (!is_needed).then_some(TWO), "seed {seed}");
        cluster.run(SECOND);
        assert_eq!(cluster.leader(), if is_needed { ONE } else { TWO }, "seed {seed}");
    }
}

#[test]
fn only_the_sudden_loss_of_all_streams_at_a_quorum_deposes_a_leader() {
    let only_accepted = Streams { has_accepted: true, ..Streams::DEAD };
    let only_dialled = Streams { has_dialled: true, ..Streams::DEAD };
    for (earlier, later, witnesses, is_deposed) in [
        (Streams::OPEN, Streams::DEAD, 3, true),
        (Streams::OPEN, Streams::DEAD, 2, false),
        (Streams::OPEN, only_accepted, 4, false),
        (Streams::OPEN, only_dialled, 4, false),
        (Streams::OPEN, Streams::default(), 4, false),
        (only_accepted, Streams::DEAD, 4, false),
        (only_dialled, Streams::DEAD, 4, false),
    ] {
        let (mut cluster, leader, followers) = connected(5, 0);
        report(&mut cluster, &followers, leader, earlier);
        cluster.run(SECOND);
        cluster.cut_off.insert(leader);
        report(&mut cluster, &followers[..witnesses], leader, later);
        cluster.run(700 * MILLI);
        cluster.cut_off.clear();
        cluster.run(2 * SECOND);
        assert_eq!(cluster.leader() != leader, is_deposed, "{witnesses} saw {earlier:?} and then {later:?}");
    }
}

#[test]
fn followers_that_reconnect_to_each_other_first_wait_for_their_leader() {
    let (mut cluster, leader, followers) = connected(3, 0);
    cluster.cut_off.extend([leader, followers[0]]);
    report(&mut cluster, &followers, leader, Streams::DEAD);
    cluster.run(300 * MILLI);
    cluster.cut_off.remove(&followers[0]);
    cluster.step(followers[0], Input::PeerConnected { from: followers[1] });
    report(&mut cluster, &followers[1..], followers[0], Streams::OPEN);
    cluster.run(400 * MILLI);
    cluster.cut_off.clear();
    cluster.run(2 * SECOND);
    assert_eq!(cluster.leader(), leader);
}

#[test]
fn an_election_finishes_although_the_suspected_leader_returns_during_it() {
    let (mut cluster, leader, followers) = connected(3, 0);
    cluster.cut_off.insert(leader);
    followers.iter().for_each(|id| cluster[*id].slow_disk = true);
    report(&mut cluster, &followers, leader, Streams::DEAD);
    cluster.run(100 * MILLI);
    cluster.cut_off.clear();
    report(&mut cluster, &followers, leader, Streams::OPEN);
    cluster.run(100 * MILLI);
    followers.iter().for_each(|id| cluster.resume_disk(*id));
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn a_death_that_only_the_member_with_the_longest_log_detects_costs_one_timeout() {
    for seed in 0..5 {
        let (mut cluster, leader, followers) = connected(3, seed);
        cluster.ask(leader, put("k", ""));
        cluster.deliver_unless(|(_, to), _| to == followers[1]);
        cluster.members.remove(&leader);
        report(&mut cluster, &followers[..1], leader, Streams::DEAD);
        cluster.run(1_050 * MILLI);
        assert_eq!(cluster.leader(), followers[0]);
    }
}

#[test]
fn a_timeout_reports_a_lost_connection_to_the_leader() {
    let (mut cluster, leader, followers) = connected(3, 0);
    cluster.lose(FORWARDS);
    let call = cluster.ask(followers[0], put("k", ""));
    cluster.run(SECOND);
    cluster[followers[0]].replica.stream_opened(leader);
    cluster.run(REQUEST_TIMEOUT);
    assert_matches!(cluster.answer(call), Some(Err(quorate_core::error::Error::TimeoutConnectionLost)));
}

#[test]
fn a_stalled_leader_is_replaced_early_and_a_timeout_does_not_blame_it() {
    let (mut cluster, leader, followers) = connected(3, 0);
    let term = cluster[leader].replica.status().term;
    cluster.cut_off.insert(leader);
    let call = cluster.ask(leader, put("k", ""));
    let stalled = Streams { is_stalled: true, ..Streams::OPEN };
    report(&mut cluster, &followers, leader, stalled);
    report(&mut cluster, &[leader], followers[0], stalled);
    cluster.run(700 * MILLI);
    assert!(cluster[followers[0]].replica.status().term > term);
    cluster.lose(FORWARDS);
    cluster.cut_off.clear();
    report(&mut cluster, &followers, leader, Streams::OPEN);
    report(&mut cluster, &[leader], followers[0], Streams::OPEN);
    cluster.run(REQUEST_TIMEOUT);
    assert_eq!(cluster.answer(call), Some(&Err(quorate_core::error::Error::Timeout)));
}

#[test]
fn no_follower_waits_for_a_former_leader_that_ignores_a_quorum() {
    for (size, seed) in (0..RUNS).map(|seed| (3 + seed % 2 * 2, seed)) {
        let (mut cluster, leader, followers) = connected(size, seed);
        for follower in &followers {
            report(&mut cluster, &[leader], *follower, Streams { is_stalled: true, ..Streams::OPEN });
        }
        while cluster.find_leader() == Some(leader) {
            cluster.run(10 * MILLI);
        }
        cluster.run(100 * MILLI);
        assert!(cluster.find_leader().is_some_and(|it| followers.contains(&it)), "{size} members, seed {seed}");
    }
}

#[test]
fn a_timeout_on_a_stalled_follower_reports_the_lost_connection() {
    let (mut cluster, leader, followers) = connected(3, 0);
    cluster.lose(FORWARDS);
    let call = cluster.ask(followers[0], put("k", ""));
    report(&mut cluster, &followers[..1], leader, Streams { is_stalled: true, ..Streams::OPEN });
    cluster.run(200 * MILLI);
    let later = cluster.ask(followers[0], put("k", ""));
    cluster.run(REQUEST_TIMEOUT + SECOND);
    for call in [call, later] {
        assert_eq!(cluster.answer(call), Some(&Err(quorate_core::error::Error::TimeoutConnectionLost)));
    }
}

#[test]
fn a_timeout_does_not_blame_a_leader_that_has_returned() {
    let (mut cluster, leader, followers) = connected(3, 0);
    let (follower, term) = (followers[0], cluster[leader].replica.status().term);
    cluster.lose(FORWARDS);
    let call = cluster.ask(follower, put("k", ""));
    cluster.cut_off.insert(follower);
    cluster.run(3 * SECOND);
    assert_eq!(cluster[follower].replica.status().leader, None);
    cluster.cut_off.clear();
    cluster.run(REQUEST_TIMEOUT);
    assert_eq!(cluster[leader].replica.status().term, term);
    assert_eq!(cluster.answer(call), Some(&Err(quorate_core::error::Error::TimeoutConnectionLost)));
}

#[test]
fn a_cancelled_write_is_not_submitted_to_the_next_leader() {
    for wait in [Duration::ZERO, 2 * SECOND] {
        let (mut cluster, leader, followers) = connected(3, 0);
        cluster.members.remove(&leader);
        let absent = cluster.members.remove(&followers[1]).unwrap();
        cluster.run(wait);
        let calls = cluster.ask_all(followers[0], vec![put("cancelled", "v"), put("awaited", "v")]);
        cluster.step(followers[0], Input::Abandoned(calls[0]));
        cluster.members.insert(followers[1], absent);
        cluster.run(3 * SECOND);
        assert_eq!(cluster[followers[0]].replica.memory_for_clients(), (0, 0));
        assert!(cluster.answer(calls[0]).is_some_and(Result::is_err), "its budget is still charged");
        assert!(cluster.has_succeeded(calls[1]));
        assert_eq!(cluster.value(followers[0], "cancelled"), None);
    }
}

#[test]
fn only_the_frames_of_leader_requests_count_as_those_for_leases() {
    let (mut cluster, _, followers) = connected(3, 0);
    cluster.ask_all(followers[0], vec![put("key", ""), Request::ReadIndex, Request::KeepAlive(LeaseId(1))]);
    let mut found = 0;
    cluster.deliver_unless(|_, message| {
        let expected = matches!(message, PeerMessage::LeaderRequest { .. } | PeerMessage::LeaderReply { .. });
        assert_eq!(PeerMessage::is_for_leases(&codec::encode(message)), expected, "{message:?}");
        found += u32::from(expected);
        false
    });
    assert_eq!(found, 2);
}

#[test]
fn a_deposed_leader_passes_its_renewals_on_without_a_read_index() {
    let (mut cluster, leader, _) = connected(3, 0);
    cluster.cut_off.insert(leader);
    let renewal = cluster.ask(leader, Request::KeepAlive(LeaseId(1)));
    cluster.run(3 * SECOND);
    cluster.cut_off.clear();
    cluster[leader].loses = |output| {
        let Output::Send { message, .. } = output else { return false };
        matches!(message, PeerMessage::ReadIndex { .. } | PeerMessage::FollowersReadIndex { .. })
    };
    cluster.run(SECOND);
    assert!(cluster.has_succeeded(renewal));
}
