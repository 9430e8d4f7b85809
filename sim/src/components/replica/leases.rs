//! Keep-alives that race with expiries, checkpoints, a slow applier and changes of the leader.

use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::operation::Provenance;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Request, Response};
use quorate_core::request::{Alarm, AlarmKind, Lease};
use quorate_core::rng::Rng;
use quorate_core::{LeaseId, LogIndex, NodeId, RequestId, Ttl};

use super::group::{APPENDS, APPLIES, Group, HEARTBEATS, NOTHING, REQUEST_TIMEOUT, SYNCS, TRANSFERS, proposal, put};
use super::{NANO, SECOND};
use crate::components::{Outcome, below};
use crate::plan::workload::caller::one_of;

const LEASE: LeaseId = LeaseId(7);
/// The checkpoint interval in seconds, and so the longest TTL without checkpoints.
const SHORT: u32 = 2;
/// A TTL with one checkpoint.
const LONG: u32 = 3;

/// Runs episodes that reuse one lease ID, so that any leftover of one episode disturbs the next. Between episodes, member 0
/// leads and the lease does not exist.
pub(super) fn run(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |_, it| it.lease_checkpoint = SHORT * SECOND);
    for _ in 0..5 {
        let episodes = [just_in_time, too_late, too_late, unapplied, checkpointed, checkpointed, new_leader, transfer];
        one_of(rng, &episodes)(&mut group, rng)?;
        group.nodes[0].loses = NOTHING;
        group.nodes.iter().for_each(|node| node.replica.check_deep());
    }
    for (ttl, error) in [(9_000_000_001, Some(Error::LeaseTtlTooLarge)), (9_000_000_000, None)] {
        same!("a grant for {ttl} s", group.submit(1, Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(ttl) })), error);
    }
    Ok(())
}

fn grant(group: &mut Group, ttl: u32) {
    group.submit(0, Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(ttl.into()) }));
}

/// Sends one to three keep-alives to random members.
fn keep_alive(group: &mut Group, rng: &mut Rng) -> Vec<RequestId> {
    (0..=rng.below(3)).map(|_| group.request(below(rng, 3), Request::KeepAlive(LEASE))).collect()
}

fn renewed(group: &Group, requests: &[RequestId], ttl: Option<u32>, when: &str) -> Outcome {
    let response = Response::KeptAlive(ttl.map(|it| Ttl(it.into())));
    for request in requests {
        same!("a keep-alive {when}", group.answer(*request), Some(Ok(response.clone())));
    }
    Ok(())
}

fn waiting(group: &Group, requests: &[RequestId], reason: &str) -> Outcome {
    same!("a keep-alive that must wait for {reason}", requests.iter().find_map(|it| group.answer(*it)), None);
    Ok(())
}

fn expires_after(group: &mut Group, span: Duration, cause: &str) -> Outcome {
    for (wait, leases) in [(span - NANO, 1), (NANO, 0)] {
        group.run(wait);
        same!("the number of leases {span:?} after {cause}", group.nodes[0].store.leases().len(), leases);
    }
    Ok(())
}

/// A keep-alive holds its lease while the leader waits for a quorum, also for the keep-alives that follow it.
fn just_in_time(group: &mut Group, rng: &mut Rng) -> Outcome {
    grant(group, SHORT);
    group.run(SHORT * SECOND - NANO);
    group.nodes[0].holds = HEARTBEATS;
    let mut requests = keep_alive(group, rng);
    group.run(Duration::from_millis(rng.below(600)));
    requests.extend(keep_alive(group, rng));
    waiting(group, &requests, "a quorum")?;
    group.resume(0);
    renewed(group, &requests, Some(SHORT), "just before the expiry")?;
    expires_after(group, SHORT * SECOND, "a delayed renewal")
}

/// A keep-alive for an expired lease waits until the expiry is applied, refused by the store, or lost with the leader.
fn too_late(group: &mut Group, rng: &mut Rng) -> Outcome {
    let (ending, alarm) = (rng.below(3), Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) });
    grant(group, SHORT);
    if ending == 1 {
        group.submit(0, Command::RaiseAlarm(alarm));
    }
    group.nodes[0].holds = APPENDS;
    group.run(SHORT * SECOND);
    if ending == 2 {
        // These entries are lost too, so the log becomes shorter.
        let command = proposal(Provenance::Followed(LogIndex(1)), put(1));
        group.receive(0, 1, PeerMessage::Forward { commands: vec![command; 8], hops: 0 });
        group.run(SECOND / 100);
    }
    let requests = keep_alive(group, rng);
    waiting(group, &requests, "the expiry")?;
    match ending {
        0 => {
            group.resume(0);
            renewed(group, &requests, None, "after the expiry")
        }
        1 => {
            group.resume(0);
            renewed(group, &requests, Some(SHORT), "after a refused expiry")?;
            let last = group.status(0).last;
            group.run(SHORT * SECOND);
            same!("the index of the second expiry", group.status(0).last, last.next());
            group.submit(0, Command::ClearAlarm(alarm));
            expires_after(group, 5 * SECOND, "a refused expiry")
        }
        _ => {
            group.depose()?;
            renewed(group, &requests, Some(SHORT), "after a lost expiry")?;
            (group.nodes[0].held, group.nodes[0].holds) = (Vec::new(), NOTHING);
            group.appoint(0)?;
            unapplied(group, rng)
        }
    }
}

/// A keep-alive waits for the applier only if a committed entry changes its lease.
fn unapplied(group: &mut Group, rng: &mut Rng) -> Outcome {
    if rng.chance(1, 2) {
        grant(group, SHORT);
    }
    let (mut ttl, mut has_changed) = (group.nodes[0].store.leases().first().map(|_| SHORT), false);
    let requests = keep_alive(group, rng);
    renewed(group, &requests, ttl, "in an idle cluster")?;
    group.nodes[0].holds = APPLIES;
    let mut delayed = Vec::new();
    for new in LONG..LONG + 4 {
        let before = ttl;
        match rng.below(3) {
            0 => _ = group.submit(0, put(1)),
            1 => {
                grant(group, new);
                ttl = ttl.or(Some(new));
            }
            _ => {
                group.submit(0, Command::LeaseRevoke(LEASE));
                ttl = None;
            }
        }
        has_changed |= ttl != before;
        let requests = keep_alive(group, rng);
        if has_changed {
            waiting(group, &requests, "the applier")?;
            delayed.push((requests, ttl));
        } else {
            renewed(group, &requests, ttl, "behind entries without an effect on it")?;
        }
    }
    group.resume(0);
    group.submit(0, Command::LeaseRevoke(LEASE));
    delayed.iter().try_for_each(|(requests, ttl)| renewed(group, requests, *ttl, "behind a change of its lease"))
}

/// Keep-alives share one entry that clears the checkpoint, and wait for its commit. The wait does not count against the TTL.
fn checkpointed(group: &mut Group, rng: &mut Rng) -> Outcome {
    grant(group, LONG);
    let times_out = rng.chance(1, 4);
    group.nodes[0].holds = if times_out { NOTHING } else { one_of(rng, &[NOTHING, APPLIES]) };
    group.run(SHORT * SECOND);
    group.nodes[1..].iter_mut().for_each(|node| node.holds = SYNCS);
    let last = group.status(0).last;
    let requests = if times_out { vec![group.request(0, Request::KeepAlive(LEASE))] } else { keep_alive(group, rng) };
    group.run(SECOND / 2);
    waiting(group, &requests, "the checkpoint to be cleared")?;
    if times_out {
        group.run(REQUEST_TIMEOUT - SECOND / 2);
        same!("a keep-alive without a commit", group.answer(requests[0]), Some(Err(Error::Timeout)));
        group.run(SECOND);
        (1..3).for_each(|member| group.resume(member));
        return expires_after(group, (LONG - 1) * SECOND, "the timeout of a keep-alive");
    }
    (1..3).for_each(|member| group.resume(member));
    renewed(group, &requests, Some(LONG), "after a checkpoint")?;
    same!("the timer after the wait", group.nodes[0].replica.lease_timer(LEASE), Some(group.now + LONG * SECOND));
    group.resume(0);
    keep_alive(group, rng);
    same!("the last index after clearing a checkpoint", group.status(0).last, last.next());
    expires_after(group, LONG * SECOND, "the clearing of a checkpoint")
}

/// A new leader resumes from the checkpoint, unless it has renewed the lease before it could start its timers.
fn new_leader(group: &mut Group, rng: &mut Rng) -> Outcome {
    group.appoint(1)?;
    grant(group, LONG);
    group.run(SHORT * SECOND);
    group.nodes[0].holds = APPLIES;
    group.appoint(0)?;
    let requests = if rng.chance(2, 3) { keep_alive(group, rng) } else { Vec::new() };
    renewed(group, &requests, Some(LONG), "before the timers run")?;
    group.resume(0);
    let left = if requests.is_empty() { LONG - SHORT } else { LONG };
    expires_after(group, (left + 1) * SECOND, "a change of the leader")
}

/// A failing transfer blocks the log. Expiries and clearings are retried at each heartbeat interval, and checkpoints are skipped.
fn transfer(group: &mut Group, rng: &mut Rng) -> Outcome {
    let (ttl, is_checkpointed) = one_of(rng, &[(SHORT, false), (LONG, false), (LONG, true)]);
    grant(group, ttl);
    group.run(if is_checkpointed { SHORT * SECOND } else { SHORT * SECOND - SECOND / 2 });
    group.nodes[0].loses = TRANSFERS;
    group.step(0, Input::StepDown);
    group.run(SECOND / 2);
    let retry = 3 * SECOND / 5;
    if ttl == SHORT {
        return expires_after(group, retry, "an expiry during a transfer");
    }
    let requests = keep_alive(group, rng);
    if is_checkpointed {
        group.run(retry - NANO);
        waiting(group, &requests, "the end of a transfer")?;
        group.run(NANO);
    }
    renewed(group, &requests, Some(LONG), "during a transfer")?;
    expires_after(group, LONG * SECOND, "a renewal during a transfer")
}
