//! Who campaigns, when, and with whose votes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::entry::{Configuration, Payload, Recovered};
use quorate_core::raft::Role::{Candidate, Follower, Leader, PreCandidate};
use quorate_core::raft::{Body, Output, Rollback};
use quorate_core::rng::Rng;
use quorate_core::{LogIndex, NodeId, Term};

use super::solo::{PLAUSIBLE_MAX, Solo, TIMEOUT, between, disk, heartbeat, id};
use super::solo::{log, message, named, settings, voters};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

#[derive(Clone, Copy)]
enum Change {
    OwnDiskIsReplaced,
    LearnerIsAdded,
    Joint,
}

/// A member campaigns in a random configuration, which may be joint or uncommitted, or name another of its disks.
pub(super) fn campaign(rng: &mut Rng) -> Outcome {
    let [old, mut new] = [1, 2].map(|always| voters((0..5).filter(|it| *it == always || rng.chance(2, 3))));
    match one_of(rng, &[Change::OwnDiskIsReplaced, Change::LearnerIsAdded, Change::Joint, Change::Joint]) {
        Change::OwnDiskIsReplaced => _ = new.voters.insert(id(0), disk(9)),
        Change::LearnerIsAdded => new.learners = named([5]),
        Change::Joint => new.outgoing = old.voters.clone(),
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
    solo.slow_disk = true;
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

/// A voter waits for its leader, and helps no candidate that lacks entries that it has or had. Its vote survives restarts.
pub(super) fn vote(rng: &mut Rng) -> Outcome {
    let mut log = log(voters(0..4), 2, 4);
    let mut solo = Solo::start(settings(rng), log.clone());
    let commits = [(); 2].map(|()| between(rng, 3, 6));
    commits.into_iter().for_each(|commit| solo.hear(1, heartbeat(commit)));
    let lost = commits.into_iter().find(|it| *it > 4).map(LogIndex);
    let rollback = lost.map(|acknowledged| Rollback { member: id(0), acknowledged, found: LogIndex(4) });
    same!("the rollback after the commit indexes {commits:?}", solo.last_rollback(), rollback);
    let (mut waiting, mut successor) = (solo.clone(), solo.clone());
    waiting.wake();
    successor.hear(1, Body::TimeoutNow);
    let roles = if lost.is_some() { [Follower; 2] } else { [PreCandidate, Candidate] };
    same!("the roles after {rollback:?}", [waiting.role(), successor.role()], roles);
    same!(
        "the leader after a timeout or transfer",
        [waiting, successor].map(|it| it.status().leader),
        [None, lost.map(|_| id(1))]
    );

    let (has_leader, transfer) = (rng.chance(1, 3), rng.chance(1, 2));
    solo.now = solo.now + if has_leader { TIMEOUT - Duration::from_nanos(1) } else { TIMEOUT };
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

    log.entries[1].term = one_of(rng, &[Term(1), solo.log.hard_state.term]);
    let restarted = Solo::start(settings(rng), Recovered { hard_state: solo.log.hard_state, ..log });
    same!("the vote after a restart", restarted.vote(), (is_answered && granted).then_some(id(5)));
    Ok(())
}
