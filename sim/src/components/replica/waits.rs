//! Requests that have to wait: their retries, their timeouts and their memory.

use std::time::Duration;

use quorate_core::error::Error;
use quorate_core::replica::io::{Output, Request, Response};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, LeaseId};

use super::group::{APPLIES, Filter, Group, NOTHING, TRANSFERS, id, put};
use super::{MILLI, NANO, SECOND};
use crate::components::{Outcome, below};
use crate::plan::workload::caller::one_of;

const PLAIN_READS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::ReadIndex { .. }, .. });
const READS: Filter =
    |it| PLAIN_READS(it) || matches!(it, Output::Send { message: PeerMessage::FollowersReadIndex { .. }, .. });
const LEADER_REQUESTS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::LeaderRequest { .. }, .. });

/// Read index requests arrive in any order. Each one confirms exactly the reads that began before it was sent.
pub(super) fn reads(rng: &mut Rng) -> Outcome {
    let level = one_of(rng, &[2, 3, 4]);
    let mut group = Group::elect(3, SECOND, rng, |_, it| it.raft.feature_level_max = FeatureLevel(level));
    group.nodes[1].holds = READS;
    let (mut reads, mut in_flight, mut confirmed) = (Vec::new(), Vec::new(), 0);
    for _ in 0..30 {
        match rng.below(5) {
            0 if !in_flight.is_empty() => {
                let (request, covered) = in_flight.swap_remove(below(rng, in_flight.len()));
                group.nodes[1].held.push(request);
                group.release(1);
                confirmed = usize::max(confirmed, covered);
            }
            1 | 2 => group.run(SECOND / 5),
            _ => reads.push(group.request(1, Request::ReadIndex)),
        }
        require!(group.nodes[1].held.iter().all(|it| PLAIN_READS(it) == (level < 3)), "wrong request at level {level}");
        in_flight.extend(group.nodes[1].held.drain(..).map(|it| (it, reads.len())));
        for (number, read) in reads.iter().enumerate() {
            same!("read {number}", group.answer(*read), (number < confirmed).then_some(Ok(Response::Readable)));
        }
        same!("the reads in memory", group.nodes[1].replica.memory_for_clients().1, reads.len() - confirmed);
    }
    Ok(())
}

/// Wherever reads wait, fewer than half of those in memory have timed out.
pub(super) fn abandoned_reads(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(2, SECOND, rng, |_, _| {});
    for (stage, timeout) in [(READS, 100), (READS, 300), (READS, 500), (APPLIES, 100)] {
        group.restart(1, true, |it| it.request_timeout = timeout * MILLI);
        group.nodes[1].holds = stage;
        group.submit(0, put(1));
        let (due, count) = (group.now + timeout * MILLI, 2 + below(rng, 10));
        for _ in 0..count {
            group.request(1, Request::ReadIndex);
            group.run(MILLI);
        }
        group.run(due.since(group.now));
        for waiting in (0..count).rev() {
            let kept = group.nodes[1].replica.memory_for_clients().1;
            require!((waiting..(2 * waiting).max(1)).contains(&kept), "{kept} reads are kept for {waiting} clients");
            group.run(MILLI);
        }
        group.resume(1);
    }
    Ok(())
}

/// Requests wait for a hung applier until their timeout. The error names a change of the leader since their arrival.
pub(super) fn timeouts(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |_, it| it.request_timeout = SECOND / 2);
    for _ in 0..4 {
        let (leader, changes, recovers) = (group.leader()?, rng.chance(1, 2), rng.chance(1, 3));
        group.nodes[2].holds = APPLIES;
        let requests = [Request::Command(put(1).into()), Request::ReadIndex, Request::TimeToLive(LeaseId(1))];
        let (requests, delay) = (requests.map(|it| group.request(2, it)), one_of(rng, &[Duration::ZERO, MILLI]));
        group.run(delay);
        group.appoint(if changes { 1 - leader } else { leader })?;
        group.run(SECOND / 2 - delay - NANO);
        same!("an answer while the applier hangs", requests.iter().find_map(|it| group.answer(*it)), None);
        if !recovers {
            group.run(NANO);
        }
        group.resume(2);
        let error = (!recovers).then_some(if changes { Error::TimeoutLeaderFailed } else { Error::Timeout });
        for request in requests {
            same!("the error after the wait", group.answer(request).map(Result::err), Some(error.clone()));
        }
    }
    Ok(())
}

/// Each request for the leader is retried on its own schedule until its timeout. A new leader gets it at once.
pub(super) fn leader_requests(rng: &mut Rng) -> Outcome {
    let adjust = |_, it: &mut Config| (it.read_retry, it.request_timeout) = (10 * MILLI, 200 * MILLI);
    let mut group = Group::elect(3, SECOND, rng, adjust);
    group.nodes[1].loses = LEADER_REQUESTS;
    let (start, mut expected) = (group.now, Vec::new());
    for _ in 0..3 {
        group.request(1, Request::KeepAlive(LeaseId(1)));
        expected.extend([0, 10, 20, 30, 50, 70, 110, 150, 190].map(|it| group.now.since(start) + it * MILLI));
        group.run(Duration::from_millis(rng.below(100)));
    }
    group.run(SECOND / 2);
    expected.sort_unstable();
    same!("the attempts to reach the leader", group.times(1, start, LEADER_REQUESTS), expected);
    let request = group.request(1, Request::TimeToLive(LeaseId(1)));
    group.nodes[1].loses = NOTHING;
    group.appoint(1 + below(rng, 2))?;
    same!("a request after a change of the leader", group.answer(request), Some(Ok(Response::TimeToLive(None))));
    Ok(())
}

/// Puts wait during a transfer, until the new leader is known or a retry succeeds. A put that times out there is dropped.
pub(super) fn transfer(rng: &mut Rng) -> Outcome {
    let timeout = SECOND / 2;
    let mut group = Group::elect(3, SECOND, rng, |_, it| it.request_timeout = timeout);
    for (from, to, error) in [(1, 2, Some(Error::NotLeader)), (0, 0, None), (0, 3, Some(Error::BadLeaderTransferee))] {
        let request = group.request(from, Request::Transfer(id(to)));
        same!("a transfer from {from} to {to}", group.answer(request).map(Result::err), Some(error));
    }
    group.nodes[0].holds = TRANSFERS;
    let [transfer, second] = [1, 2].map(|to| group.request(0, Request::Transfer(id(to))));
    same!("a second transfer", group.answer(second), Some(Err(Error::TimeoutLeaderTransfer)));
    let (start, succeeds, mut puts) = (group.now, rng.chance(1, 2), Vec::new());
    for _ in 0..if succeeds { 1 + rng.below(8) } else { 8 } {
        group.run(Duration::from_millis(90 + rng.below(30)));
        puts.push((group.now, group.request(0, Request::Command(put(1).into()))));
    }
    if succeeds {
        group.resume(0);
    } else {
        // The fifth retry of the first put is the first one after the transfer has failed.
        group.run((puts[0].0 + SECOND).since(group.now) - NANO);
        same!("the revision before the retry", group.nodes[0].store.view().revision().0, 1);
        group.run(NANO);
    }
    let result =
        if group.now < start + timeout { Ok(Response::Transferred) } else { Err(Error::TimeoutLeaderTransfer) };
    same!("the transfer", group.answer(transfer), Some(result));
    let mut revision = 1;
    for (arrived, request) in puts {
        let is_in_time = group.now < arrived + timeout;
        same!("a put during a transfer succeeds", group.answer(request).map(|it| it.is_ok()), Some(is_in_time));
        revision += i64::from(is_in_time);
    }
    same!("the revision after a transfer", group.nodes[0].store.view().revision().0, revision);
    same!("the memory after a transfer", group.nodes[0].replica.memory_for_clients(), (0, 0));
    Ok(())
}
