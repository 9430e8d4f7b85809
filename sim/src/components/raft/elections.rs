//! Who campaigns, when, and with whose votes.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::entry::{Configuration, Payload, Recovered};
use quorate_core::raft::Role::{Candidate, Follower, Leader, PreCandidate};
use quorate_core::raft::{Body, Input, Output, Rollback};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::rng::Rng;
use quorate_core::store::StateHash;
use quorate_core::{Incarnation, LogIndex, NodeId, Term};

use super::solo::{BACKUP, BEATS, PLAUSIBLE_MAX, Solo, TIMEOUT, between, disk, heartbeat};
use super::solo::{log, message, named, settings, voters};
use crate::components::Outcome;
use crate::components::replica::NANO;
use crate::components::replica::group::{Group, config, id};
use crate::plan::workload::caller::one_of;

/// A member campaigns in a random configuration, which may be joint or uncommitted, or name another of its disks.
pub(super) fn campaign(rng: &mut Rng) -> Outcome {
    let [old, mut new] = [1, 2].map(|always| voters((0..5).filter(|it| *it == always || rng.chance(2, 3))));
    match rng.below(4) {
        0 => _ = new.voters.insert(id(0), disk(9)),
        1 => new.learners = named([5]),
        _ => new.outgoing = old.voters.clone(),
    }
    let (mut log, is_committed) = (log(old.clone(), 2, 3), rng.chance(1, 2));
    log.entries[0].payload = Payload::Config(new.clone());
    log.hard_state.commit = LogIndex(2 + u64::from(is_committed));
    let mut solo = Solo::start(settings(rng), log);
    solo.out.clear();
    solo.wake();
    let name = new.members().chain(old.members().filter(|_| !is_committed)).find(|it| it.0 == id(0));
    if name != Some((id(0), disk(0))) {
        same!("the role in {new} after {old}", solo.role(), Follower);
        return Ok(());
    }
    let asked = solo.out.iter().filter_map(|it| if let Output::Send { to, .. } = it { Some(*to) } else { None });
    let others = (1..5).map(id).filter(|it| new.members().any(|member| member.0 == *it));
    same!("the members asked in {new}", asked.collect::<Vec<_>>(), others.collect::<Vec<_>>());
    solo.is_disk_hung = true;
    for (role, next, mut granting) in [(PreCandidate, Candidate, vec![id(0)]), (Candidate, Leader, vec![])] {
        let mut silent: Vec<_> = (granting.len()..6).collect();
        while !is_quorum(&new, &granting) {
            same!("the role with the votes {granting:?} of {new}", solo.role(), role);
            let (from, is_outdated, granted) = (one_of(rng, &silent), rng.chance(1, 5), rng.chance(4, 5));
            match (from, role) {
                (0, _) => solo.sync(),
                (_, Candidate) => solo.hear(from, Body::VoteReply { to: disk(is_outdated.into()), granted }),
                _ => solo.hear(from, Body::PreVoteReply { campaign: Term(2 - u64::from(is_outdated)), granted }),
            }
            if from == 0 || (granted && !is_outdated) {
                silent.retain(|it| *it != from);
                granting.push(id(from));
            }
        }
        same!("the role with the quorum {granting:?} of {new}", solo.role(), next);
    }
    Ok(())
}

fn is_quorum(config: &Configuration, members: &[NodeId]) -> bool {
    let count = |set: &BTreeMap<_, _>| set.keys().filter(|it| members.contains(it)).count();
    [&config.voters, &config.outgoing].into_iter().all(|set| set.is_empty() || 2 * count(set) > set.len())
}

/// A sole voter leads at once. The timeout of any other voter grows with each failed election, until there is a leader.
pub(super) fn back_off(rng: &mut Rng) -> Outcome {
    same!("the role of a sole voter", Solo::start(settings(rng), log(voters([0]), 2, 2)).role(), Leader);
    let mut solo = Solo::start(settings(rng), log(voters(0..3), 2, 2));
    let (mut reseeded, mut has_diverged) = (solo.clone(), false);
    reseeded.raft.reseed(rng.next_u64());
    for _ in 0..4 {
        solo.wake();
        reseeded.wake();
        has_diverged |= solo.now != reseeded.now;
        let (wait, least) = (solo.raft.deadline().since(solo.now), TIMEOUT / BEATS);
        require!((least..least + TIMEOUT / 2).contains(&wait), "a pre-vote is retried after {wait:?}");
    }
    require!(has_diverged, "a new seed does not change the timeouts");
    for _ in 0..4 {
        for factor in [1, 1, 2, 4, 4] {
            solo.wake();
            same!("the role after a timeout", (solo.role(), solo.raft.status().leader), (PreCandidate, None));
            solo.hear(1, Body::PreVoteReply { campaign: solo.raft.status().term.next(), granted: true });
            let wait = solo.raft.deadline().since(solo.now);
            require!((TIMEOUT..2 * TIMEOUT).contains(&(wait / factor)), "{wait:?} is not {factor} timeouts");
        }
        solo.hear(1, if rng.chance(1, 2) { heartbeat(0) } else { Body::VoteReply { to: disk(0), granted: true } });
        if solo.role() == Leader {
            for beat in 1..=BEATS {
                solo.wake();
                same!("a leader stays for {beat} unanswered heartbeats", solo.role() == Leader, beat < BEATS);
            }
        }
    }
    Ok(())
}

/// A voter waits for its leader, and helps no candidate that lacks entries that it has or had. Its vote survives restarts.
pub(super) fn vote(rng: &mut Rng) -> Outcome {
    let mut log = log(voters(0..4), 2, 4);
    let mut solo = Solo::start(settings(rng), log.clone());
    let commits = [(); 2].map(|()| between(rng, 3, 6));
    commits.into_iter().for_each(|commit| solo.hear(1, heartbeat(commit)));
    let lost = commits.into_iter().find(|it| *it > 4).map(LogIndex);
    let rollback = lost.map(|acknowledged| Rollback { member: id(0), acknowledged, found: LogIndex(4) });
    same!("the rollback after the commit indexes {commits:?}", solo.raft.last_rollback(), rollback);
    let (mut waiting, mut successor) = (solo.clone(), solo.clone());
    waiting.wake();
    successor.hear(1, Body::TimeoutNow);
    let roles = if lost.is_some() { [Follower; 2] } else { [PreCandidate, Candidate] };
    same!("the roles after {rollback:?}", [waiting.role(), successor.role()], roles);
    same!(
        "the leader after a timeout or transfer",
        [waiting, successor].map(|it| it.raft.status().leader),
        [None, lost.map(|_| id(1))]
    );

    let (has_leader, transfer) = (rng.chance(1, 3), rng.chance(1, 2));
    solo.now = solo.now + if has_leader { TIMEOUT - NANO } else { TIMEOUT };
    let last = one_of(rng, &[3, 4, 5, 6, PLAUSIBLE_MAX, PLAUSIBLE_MAX + 1]);
    let (last_index, last_term, term) = (LogIndex(last), Term(1), one_of(rng, &[2, PLAUSIBLE_MAX]));
    let (granted, is_plausible) = (last >= commits.into_iter().fold(4, u64::max), last <= PLAUSIBLE_MAX);
    // The candidate is a voter that this member has not heard of yet.
    solo.hear(5, Body::PreVote { last_index, last_term });
    let reply = is_plausible.then_some(Body::PreVoteReply { campaign: Term(2), granted: granted && !has_leader });
    same!("the pre-vote for {last} entries after {commits:?}", solo.sent(5).pop(), reply);
    solo.receive(5, message(5, term, Body::Vote { last_index, last_term, transfer }));
    let is_answered = is_plausible && (transfer || !has_leader);
    let reply = is_answered.then_some(Body::VoteReply { to: disk(5), granted });
    same!("the vote for {last} entries after {commits:?}", solo.sent(5).pop(), reply);

    log.entries[1].term = one_of(rng, &[Term(1), solo.hard_state.term]);
    let restarted = Solo::start(settings(rng), Recovered { hard_state: solo.hard_state, ..log });
    same!("the vote after a restart", restarted.raft.vote(), (is_answered && granted).then_some(id(5)));
    Ok(())
}

/// A member that follows etcd accepts any etcd of its cluster as its leader. It campaigns on request, if it may lead.
pub(super) fn switch(rng: &mut Rng) -> Outcome {
    let [is_learner, is_rolled_back, is_transfer] = [(); 3].map(|()| rng.chance(1, 3));
    let log =
        log(Configuration { learners: named(is_learner.then_some(0)), ..voters(usize::from(is_learner)..3) }, 2, 2);
    let mut group = Group::default();
    let mut replica = Replica::new(config(TIMEOUT, rng), log, LogIndex(2), &[], Arc::default(), group.now);
    replica.start_following(StateHash::NotStarted, |_, id| Incarnation(id.0 << 40 | BACKUP));
    group.add(replica);
    group.run(2 * TIMEOUT);
    same!("the role without a request", group.status(0).role, Follower);
    for (sender, leader) in [(9, None), (5, Some(id(5)))] {
        group.receive(0, 5, PeerMessage::Raft(message(sender, 1, heartbeat(2 + u64::from(is_rolled_back)))));
        same!("the leader after a heartbeat from disk {sender}", group.status(0).leader, leader);
    }
    group.nodes[0].replica.try_switch(group.now, is_transfer, &mut Vec::new());
    let (may_lead, role) = (!is_learner && !is_rolled_back, if is_transfer { Candidate } else { PreCandidate });
    same!("the role after a request", group.status(0).role, if may_lead { role } else { Follower });
    let mut raft = group.nodes[0].replica.raft().clone();
    let message = message(1, 7, Body::Vote { last_index: LogIndex(3), last_term: Term(1), transfer: false });
    raft.step(group.now, Input::Receive { from: id(1), message }, &mut Vec::new());
    same!("the member has given up its leader, and votes", raft.vote() == Some(id(1)), may_lead);
    group.run(2 * TIMEOUT);
    same!("the role after a failed campaign", group.status(0).role, Follower);
    Ok(())
}
