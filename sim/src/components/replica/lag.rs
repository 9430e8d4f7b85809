//! Members whose disk or applier stays behind the others.

use quorate_core::error::Error;
use quorate_core::raft::Body;
use quorate_core::replica::HandoverReason::{NoCommit, SlowApply, SlowLog};
use quorate_core::replica::io::Output;
use quorate_core::rng::Rng;

use super::SECOND;
use super::group::{APPENDS, APPLIES, Group, NOTHING, REQUEST_TIMEOUT, SYNCS, TRANSFERS, body, id, put};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

/// All members stall, and only the followers recover. The leader hands over, and leads again only after it has recovered.
pub(super) fn hung_leader(rng: &mut Rng) -> Outcome {
    let (size, election) = one_of(rng, &[(3, SECOND / 2), (3, SECOND), (5, 2 * SECOND)]);
    // A common stall of the logs would also delay the commit, and so begin a separate lag of the leader's applier.
    let seconds = one_of(rng, &[0, 2, 7]);
    let (stage, reason, seconds) = one_of(rng, &[(SYNCS, SlowLog, 0), (APPLIES, SlowApply, seconds)]);
    let (stall, lag_max) = (seconds * SECOND, 5 * election.max(SECOND));
    let mut group = Group::elect(size, election, rng, |_, _| {});
    group.nodes.iter_mut().for_each(|node| node.holds = stage);
    group.nodes[0].loses = TRANSFERS;
    group.submit(0, put(1));
    group.run(stall);
    (1..size).for_each(|member| group.resume(member));
    // The leader measures only at heartbeats, and its tolerance multiplies that error.
    let (mut earliest, mut slack) = (group.now + (4 * stall).min(20 * SECOND) + lag_max, 4 * election);
    let (mut previous, failures) = (None, one_of(rng, &[0, 1, 5]));
    for attempt in 0..=failures {
        group.run(earliest.since(group.now) - election / 10);
        same!("the handover before attempt {attempt} is due", group.nodes[0].replica.last_handover(), previous);
        if attempt == failures {
            group.nodes[0].loses = NOTHING;
        }
        while group.nodes[0].replica.last_handover() == previous && group.now < earliest + slack {
            group.run(election / 5);
        }
        let handover = group.nodes[0].replica.last_handover().ok_or("the leader does not hand over")?;
        let is_right = handover.reason == reason && previous.is_none_or(|it| it.to != handover.to);
        require!(is_right, "{handover:?} follows {previous:?} for {reason:?}");
        (previous, earliest, slack) = (Some(handover), handover.at + (2 << attempt).min(16) * election, election / 2);
    }
    let successor = (1..size).find(|it| group.leads(*it)).ok_or("no follower takes over")?;
    group.run(one_of(rng, &[0, 2]) * lag_max);
    group.resume(0);
    for wait in [lag_max / 2, lag_max + REQUEST_TIMEOUT] {
        group.run(wait);
        group.transfer(successor, 0);
        same!("the former leader accepts a transfer {wait:?} after its recovery", group.leads(0), wait > lag_max);
    }
    Ok(())
}

/// Short lags add up, unless a prompt write separates them or the followers are equally slow.
pub(super) fn slow_leader(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |_, _| {});
    let (stage, slow, recovers) = (one_of(rng, &[SYNCS, APPLIES]), one_of(rng, &[1, 1, 3]), rng.chance(1, 3));
    for _ in 0..3 {
        group.nodes[..slow].iter_mut().for_each(|node| node.holds = stage);
        group.submit(0, put(1));
        group.run(5 * SECOND);
        (0..slow).for_each(|member| group.resume(member));
        if recovers {
            group.submit(0, put(1));
        }
    }
    same!("the leader stays with {slow} slow members", group.leads(0), recovers || slow == 3);
    Ok(())
}

/// A follower with a hung applier accepts 64 windows of entries, and lets the others campaign first.
pub(super) fn hung_follower(rng: &mut Rng) -> Outcome {
    let fitting = 2 + rng.below(6);
    let mut group = Group::elect(3, SECOND, rng, |_, it| it.raft.inflight_bytes_max = 100 * fitting + 50);
    group.nodes[1].holds = APPLIES;
    (0..12).for_each(|_| _ = group.submit(0, put(6_400)));
    let is_stalled = rng.chance(2, 3);
    group.run(if is_stalled { 6 * SECOND } else { SECOND });
    let backlog = group.status(1).last.0 - group.nodes[1].replica.applied_index().0;
    require!((fitting + 1..=fitting + 2).contains(&backlog), "{backlog} entries wait, but {fitting} fit");
    // A change of the leader does not excuse the stall.
    group.appoint(one_of(rng, &[0, 2]))?;
    let start = group.now;
    group.nodes[1].is_isolated = true;
    group.run(8 * SECOND);
    let campaigns = group.times(1, start, |it| matches!(body(it), Some(Body::PreVote { .. })));
    let timeouts = if is_stalled { 4 * SECOND } else { SECOND };
    let is_timely = campaigns.first().is_some_and(|at| (timeouts - SECOND / 5..=2 * timeouts).contains(at));
    require!(is_timely, "the follower campaigns after {campaigns:?}, not {timeouts:?}");
    Ok(())
}

/// A leader that cannot commit limits its log. It hands over if silent voters might follow its successor.
pub(super) fn no_commit(rng: &mut Rng) -> Outcome {
    let (fitting, silent) = (rng.below(4), one_of(rng, &[0, 1, 2, 2]));
    let mut group = Group::elect(5, SECOND, rng, |_, it| it.raft.inflight_bytes_max = 300 * fitting + 150);
    group.nodes[2..].iter_mut().for_each(|node| node.holds = SYNCS);
    group.nodes[5 - silent..].iter_mut().for_each(|node| node.is_isolated = true);
    for waiting in 0..fitting + 2 {
        let refusal = (waiting > fitting).then_some(Error::TooManyRequests);
        same!("a large put behind {waiting} others", group.submit(0, put(19_200)), refusal);
        group.run(SECOND / 100);
    }
    same!("a small put in a full log", group.submit(0, put(1)), None);
    for expected in [None, (silent == 2).then_some((id(1), NoCommit))] {
        group.run(7 * SECOND);
        let handover = group.nodes[0].replica.last_handover().map(|it| (it.to, it.reason));
        same!("the handover with {silent} silent voters", handover, expected);
    }
    Ok(())
}

/// If a stall begins at a heartbeat, the handover and its retries happen at exact times. Each term starts from scratch.
pub(super) fn schedule(rng: &mut Rng) -> Outcome {
    // The leader sees the followers' syncs after one heartbeat. It needs a second one to ask what they have applied.
    let (size, stage, heartbeats) = one_of(rng, &[(3, SYNCS, 1), (3, APPLIES, 2), (2, APPLIES, 2)]);
    let (mut group, mut best) = (Group::elect(size, SECOND, rng, |_, _| {}), None);
    for retries in [one_of(rng, &[0, 1]), 0] {
        [1, 0].into_iter().try_for_each(|it| group.appoint(it))?;
        (group.nodes[0].holds, group.nodes[0].loses) = (stage, TRANSFERS);
        group.submit(0, put(1));
        for (attempt, wait) in (0..=retries).zip([(5 + heartbeats) * SECOND, 2 * SECOND]) {
            group.run(wait);
            let handover = group.nodes[0].replica.last_handover().ok_or("the leader does not hand over in time")?;
            same!("the time of attempt {attempt}", handover.at, group.now);
            let is_best = handover.to == *best.get_or_insert(handover.to);
            same!("attempt {attempt} goes to the best successor", is_best, attempt == 0 || size == 2);
        }
        group.nodes[0].loses = NOTHING;
        group.resume(0);
        group.run(6 * SECOND);
    }
    Ok(())
}

/// If no leader can commit, each one hands over only once at that commit index.
pub(super) fn stalemate(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(5, SECOND, rng, |_, it| it.raft.heartbeat = SECOND / 2);
    group.nodes[3..].iter_mut().for_each(|node| node.is_isolated = true);
    for (seconds, handovers) in [(28, 2), (10, 1)] {
        group.appoint(1)?;
        for node in &mut group.nodes {
            node.loses = |it| APPENDS(it) && matches!(it, Output::Send { to, .. } if *to == id(2));
        }
        group.appoint(0)?;
        let term = group.status(0).term.0;
        group.run(seconds * SECOND);
        same!("the handovers in {seconds} s without a commit", group.status(0).term.0 - term, handovers);
        group.nodes.iter_mut().for_each(|node| node.loses = NOTHING);
        group.wait_for("a commit", |group| group.status(0).commit == group.status(0).last)?;
    }
    Ok(())
}
