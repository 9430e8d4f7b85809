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

use super::steps::{NANO, ONE, THREE, TWO, any_member, proposal, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{REQUEST_TIMEOUT, SECOND};
use crate::components::in_memory::replica::{APPENDS, APPLIES, Cluster, HEARTBEATS, NOTHING, TRANSFERS};
use crate::plan::draw::one_of;

const FOLLOWERS: [NodeId; 2] = [TWO, THREE];
const LEASE: LeaseId = LeaseId(7);
/// The checkpoint interval in seconds, and so the longest TTL without checkpoints.
const SHORT: u32 = 2;
/// A TTL with one checkpoint.
const LONG: u32 = 3;

/// Runs episodes that reuse one lease ID, so that any leftover of one episode disturbs the next. Between episodes, [`ONE`]
/// leads and the lease does not exist.
pub(super) fn run(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.lease_checkpoint = SHORT * SECOND);
    for _ in 0..5 {
        let episodes = [
            just_in_time,
            too_late,
            refused_expiry,
            lost_expiry,
            unapplied,
            checkpointed,
            uncommitted_clearing,
            new_leader,
            transfer,
        ];
        one_of(rng, &episodes)(&mut cluster, rng)?;
        cluster[ONE].loses = NOTHING;
        cluster.members.values().for_each(|member| member.replica.check_deep());
    }
    Ok(())
}

fn grant(cluster: &mut Cluster, ttl: u32) {
    cluster.submit(ONE, Command::LeaseGrant(Lease { id: LEASE, ttl: Ttl(ttl.into()) }));
}

/// Sends one to three keep-alives to random members.
fn keep_alive(cluster: &mut Cluster, rng: &mut Rng) -> Vec<RequestId> {
    (0..=rng.below(3)).map(|_| cluster.request(any_member(rng, 3), Request::KeepAlive(LEASE))).collect()
}

fn renewed(cluster: &Cluster, requests: &[RequestId], ttl: Option<u32>, when: &str) -> Outcome {
    let response = Response::KeptAlive(ttl.map(|it| Ttl(it.into())));
    for request in requests {
        same!("a keep-alive {when}", cluster.result(*request), Some(Ok(response.clone())));
    }
    Ok(())
}

fn waiting(cluster: &Cluster, requests: &[RequestId], reason: &str) -> Outcome {
    same!("a keep-alive that must wait for {reason}", requests.iter().find_map(|it| cluster.result(*it)), None);
    Ok(())
}

fn expires_after(cluster: &mut Cluster, span: Duration, cause: &str) -> Outcome {
    for (wait, leases) in [(span - NANO, 1), (NANO, 0)] {
        cluster.run(wait);
        same!("the number of leases {span:?} after {cause}", cluster[ONE].store.leases().len(), leases);
    }
    Ok(())
}

/// A keep-alive holds its lease while the leader waits for a quorum, also for the keep-alives that follow it.
fn just_in_time(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    grant(cluster, SHORT);
    cluster.run(SHORT * SECOND - NANO);
    cluster[ONE].holds = HEARTBEATS;
    let mut requests = keep_alive(cluster, rng);
    cluster.run(Duration::from_millis(rng.below(600)));
    requests.extend(keep_alive(cluster, rng));
    waiting(cluster, &requests, "a quorum")?;
    cluster.resume(ONE);
    renewed(cluster, &requests, Some(SHORT), "just before the expiry")?;
    expires_after(cluster, SHORT * SECOND, "a delayed renewal")
}

/// Lets the lease expire on a leader that holds its appends, and sends keep-alives, which must wait for the expiry.
fn race_with_expiry(cluster: &mut Cluster, rng: &mut Rng) -> Outcome<Vec<RequestId>> {
    cluster[ONE].holds = APPENDS;
    cluster.run(SHORT * SECOND);
    let requests = keep_alive(cluster, rng);
    waiting(cluster, &requests, "the expiry")?;
    Ok(requests)
}

/// A keep-alive for an expired lease fails once the expiry is applied.
fn too_late(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    grant(cluster, SHORT);
    let requests = race_with_expiry(cluster, rng)?;
    cluster.resume(ONE);
    renewed(cluster, &requests, None, "after the expiry")
}

/// A keep-alive succeeds if the store refuses the expiry. The leader retries a refused expiry after a pause.
fn refused_expiry(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    let alarm = Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) };
    grant(cluster, SHORT);
    cluster.submit(ONE, Command::RaiseAlarm(alarm));
    let requests = race_with_expiry(cluster, rng)?;
    cluster.resume(ONE);
    renewed(cluster, &requests, Some(SHORT), "after a refused expiry")?;
    let last = cluster.status(ONE).last;
    cluster.run(SHORT * SECOND);
    same!("the index of the second expiry", cluster.status(ONE).last, last.next());
    cluster.submit(ONE, Command::ClearAlarm(alarm));
    expires_after(cluster, 5 * SECOND, "a refused expiry")
}

/// A keep-alive succeeds if the expiry is lost with its leader.
fn lost_expiry(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    grant(cluster, SHORT);
    let requests = race_with_expiry(cluster, rng)?;
    // These entries are lost too, so the log becomes shorter.
    let command = proposal(Provenance::Followed(LogIndex(1)), put(1));
    cluster.receive(ONE, TWO, PeerMessage::Forward { commands: vec![command; 8], hops: 0 });
    cluster.run(SECOND / 100);
    cluster.depose()?;
    renewed(cluster, &requests, Some(SHORT), "after a lost expiry")?;
    cluster[ONE].held.clear();
    cluster.resume(ONE);
    cluster.appoint(ONE)?;
    unapplied(cluster, rng)
}

/// A keep-alive waits for the applier only if a committed entry changes its lease.
fn unapplied(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    if rng.chance(1, 2) {
        grant(cluster, SHORT);
    }
    let (mut ttl, mut has_changed) = (cluster[ONE].store.leases().first().map(|_| SHORT), false);
    let requests = keep_alive(cluster, rng);
    renewed(cluster, &requests, ttl, "in an idle cluster")?;
    cluster[ONE].holds = APPLIES;
    let mut delayed = Vec::new();
    for new in LONG..LONG + 4 {
        let before = ttl;
        match rng.below(3) {
            0 => _ = cluster.submit(ONE, put(1)),
            1 => {
                grant(cluster, new);
                ttl = ttl.or(Some(new));
            }
            _ => {
                cluster.submit(ONE, Command::LeaseRevoke(LEASE));
                ttl = None;
            }
        }
        has_changed |= ttl != before;
        let requests = keep_alive(cluster, rng);
        if has_changed {
            waiting(cluster, &requests, "the applier")?;
            delayed.push((requests, ttl));
        } else {
            renewed(cluster, &requests, ttl, "behind entries without an effect on it")?;
        }
    }
    cluster.resume(ONE);
    cluster.submit(ONE, Command::LeaseRevoke(LEASE));
    delayed.iter().try_for_each(|(requests, ttl)| renewed(cluster, requests, *ttl, "behind a change of its lease"))
}

/// Keep-alives share one entry that clears the checkpoint, and wait for its commit. The wait does not count against the TTL.
fn checkpointed(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    grant(cluster, LONG);
    cluster[ONE].holds = one_of(rng, &[NOTHING, APPLIES]);
    cluster.run(SHORT * SECOND);
    FOLLOWERS.into_iter().for_each(|member| cluster[member].slow_disk = true);
    let last = cluster.status(ONE).last;
    let requests = keep_alive(cluster, rng);
    cluster.run(SECOND / 2);
    waiting(cluster, &requests, "the checkpoint to be cleared")?;
    FOLLOWERS.into_iter().for_each(|member| cluster.resume_disk(member));
    renewed(cluster, &requests, Some(LONG), "after a checkpoint")?;
    same!("the timer after the wait", cluster[ONE].replica.lease_timer(LEASE), Some(cluster.now + LONG * SECOND));
    cluster.resume(ONE);
    keep_alive(cluster, rng);
    same!("the last index after clearing a checkpoint", cluster.status(ONE).last, last.next());
    expires_after(cluster, LONG * SECOND, "the clearing of a checkpoint")
}

/// If a keep-alive times out before the clearing is committed, the lease lasts one TTL from that timeout.
fn uncommitted_clearing(cluster: &mut Cluster, _: &mut Rng) -> Outcome {
    grant(cluster, LONG);
    cluster.run(SHORT * SECOND);
    FOLLOWERS.into_iter().for_each(|member| cluster[member].slow_disk = true);
    let request = cluster.request(ONE, Request::KeepAlive(LEASE));
    cluster.run(REQUEST_TIMEOUT);
    same!("a keep-alive without a commit", cluster.result(request), Some(Err(Error::Timeout)));
    cluster.run(SECOND);
    FOLLOWERS.into_iter().for_each(|member| cluster.resume_disk(member));
    expires_after(cluster, (LONG - 1) * SECOND, "the timeout of a keep-alive")
}

/// A new leader resumes from the checkpoint, unless it has renewed the lease before it could start its timers.
fn new_leader(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    cluster.appoint(TWO)?;
    grant(cluster, LONG);
    cluster.run(SHORT * SECOND);
    cluster[ONE].holds = APPLIES;
    cluster.appoint(ONE)?;
    let requests = if rng.chance(2, 3) { keep_alive(cluster, rng) } else { Vec::new() };
    renewed(cluster, &requests, Some(LONG), "before the timers run")?;
    cluster.resume(ONE);
    let left = if requests.is_empty() { LONG - SHORT } else { LONG };
    expires_after(cluster, (left + 1) * SECOND, "a change of the leader")
}

/// A failing transfer blocks the log. Expiries and clearings are retried at each heartbeat interval, and checkpoints are skipped.
fn transfer(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    let (ttl, is_checkpointed) = one_of(rng, &[(SHORT, false), (LONG, false), (LONG, true)]);
    grant(cluster, ttl);
    cluster.run(if is_checkpointed { SHORT * SECOND } else { SHORT * SECOND - SECOND / 2 });
    cluster[ONE].loses = TRANSFERS;
    cluster.step(ONE, Input::StepDown);
    cluster.run(SECOND / 2);
    let retry = 3 * SECOND / 5;
    if ttl == SHORT {
        return expires_after(cluster, retry, "an expiry during a transfer");
    }
    let requests = keep_alive(cluster, rng);
    if is_checkpointed {
        cluster.run(retry - NANO);
        waiting(cluster, &requests, "the end of a transfer")?;
        cluster.run(NANO);
    }
    renewed(cluster, &requests, Some(LONG), "during a transfer")?;
    expires_after(cluster, LONG * SECOND, "a renewal during a transfer")
}
