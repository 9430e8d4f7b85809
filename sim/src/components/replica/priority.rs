//! When the leadership moves to a member with a higher priority. (`docs/guides/regions.md`)

use quorate_core::NodeId;
use quorate_core::raft::succession::Streams;
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{HandoverReason, PeerMessage};
use quorate_core::rng::Rng;

use super::steps::{ONE, THREE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::SECOND;
use crate::components::in_memory::replica::{APPLIES, Cluster};

/// Gives a member that has just started its priority, and opens its streams.
fn prefer(cluster: &mut Cluster, at: NodeId, priority: u64) {
    cluster[at].replica.set_leader_priority(priority);
    for peer in Vec::from_iter(cluster.members.keys().copied().filter(|peer| *peer != at)) {
        cluster.step(at, Input::Streams { peer, streams: Streams::OPEN });
    }
}

/// Requires that `member` becomes the leader after about `seconds`.
fn takes_over(cluster: &mut Cluster, member: NodeId, seconds: u32) -> Outcome {
    cluster.run((seconds - 1) * SECOND);
    require!(cluster.leader() != member, "{member:?} leads before its probation of {seconds} s is over");
    cluster.run(4 * SECOND);
    same!("the leader after a probation of {seconds} s", cluster.leader(), member);
    Ok(())
}

/// Lets member 2 crash, and return after an election.
fn crash_favourite(cluster: &mut Cluster) {
    cluster.cut_off.insert(TWO);
    cluster.run(5 * SECOND);
    cluster.restart(TWO);
    cluster.cut_off.remove(&TWO);
    prefer(cluster, TWO, 2);
}

/// A member waits twice as long after each failure, although it forgets them. A long reign ends that.
pub(super) fn probation(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
    prefer(&mut cluster, TWO, 2);
    takes_over(&mut cluster, TWO, 20)?;
    for seconds in [40, 80] {
        crash_favourite(&mut cluster);
        takes_over(&mut cluster, TWO, seconds)?;
    }
    cluster.run(600 * SECOND);
    crash_favourite(&mut cluster);
    takes_over(&mut cluster, TWO, 20)
}

/// One handover reaches the highest priority. The next one follows a failure at once, and equal priorities cause none.
pub(super) fn order(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(5, SECOND, rng, |_, _| {});
    let term = cluster.status(ONE).term;
    let deputies = [THREE, NodeId(4)];
    deputies.iter().for_each(|at| prefer(&mut cluster, *at, 1));
    cluster.run(2 * SECOND);
    prefer(&mut cluster, TWO, 2);
    takes_over(&mut cluster, TWO, 20)?;
    same!("the term after one handover", cluster.status(ONE).term, term.next());
    if rng.chance(1, 2) {
        cluster.step(TWO, Input::StepDown);
        cluster.deliver();
        require!(deputies.contains(&cluster.leader()), "a leader that stops ignores the priorities");
    }
    cluster.cut_off.insert(TWO);
    cluster.run(8 * SECOND);
    require!(deputies.contains(&cluster.leader()), "{:?} leads instead of the next priority", cluster.leader());
    let term = cluster.status(ONE).term;
    cluster.run(45 * SECOND);
    same!("the term among equal priorities", cluster.status(ONE).term, term);
    Ok(())
}

/// A member that hangs, flaps or misses a link does not lead until it has recovered.
pub(super) fn health(rng: &mut Rng) -> Outcome {
    for fault in ["disk", "applier", "flapping", "link", "all links"] {
        let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
        prefer(&mut cluster, TWO, 1);
        match fault {
            "disk" => cluster[TWO].slow_disk = true,
            "applier" => cluster[TWO].holds = APPLIES,
            "link" => cluster.step(TWO, Input::Streams { peer: THREE, streams: Streams::DEAD }),
            "all links" => {
                for peer in [ONE, THREE] {
                    cluster.step(TWO, Input::Streams { peer, streams: Streams::DEAD });
                }
            }
            _ => {}
        }
        for _ in 0..2 {
            cluster.submit(ONE, put(1));
            cluster.run(15 * SECOND);
            cluster.cut_off.extend((fault == "flapping").then_some(TWO));
            cluster.run(4 * SECOND);
            cluster.cut_off.clear();
        }
        same!("the handover to a member with the fault {fault}", cluster[ONE].replica.last_handover(), None);
        cluster.resume_disk(TWO);
        cluster.resume(TWO);
        prefer(&mut cluster, TWO, 1);
        cluster.run(25 * SECOND);
        same!("the leader after the fault {fault}", cluster.leader(), TWO);
    }
    Ok(())
}

/// An offer to lead that arrives after its leader has been replaced causes no handover.
pub(super) fn late_volunteer(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
    prefer(&mut cluster, TWO, 1);
    cluster[TWO].holds = |it| matches!(it, Output::Send { message: PeerMessage::Priority(_), .. });
    cluster.run(25 * SECOND);
    require!(!cluster[TWO].held.is_empty(), "a member with a priority does not offer to lead");
    cluster.appoint(THREE)?;
    cluster.run(10 * SECOND);
    cluster.release(TWO);
    let last = cluster[ONE].replica.last_handover().map(|it| it.reason);
    same!("the last handover of the former leader", last, Some(HandoverReason::Requested));
    Ok(())
}
