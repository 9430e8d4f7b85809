//! When the leadership moves to a member with a higher priority. (`docs/guides/regions.md`)

use quorate_core::NodeId;
use quorate_core::raft::succession::Streams;
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::replica::{HandoverReason, PeerMessage};
use quorate_core::rng::Rng;

use super::steps::{ONE, THREE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::SECOND;
use crate::components::in_memory::replica::{APPLIES, Cluster};
use crate::plan::draw::one_of;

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

/// A reason why member 2 must not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Disk,
    Applier,
    Flapping,
    Link,
    AllLinks,
    ShortDisk,
}

/// Gives member 2 exactly these faults, apart from flapping.
fn impair(cluster: &mut Cluster, faults: &[Fault]) {
    let has = |fault| faults.contains(&fault);
    if has(Fault::Disk) {
        cluster[TWO].slow_disk = true;
    } else {
        cluster.resume_disk(TWO);
    }
    if has(Fault::Applier) {
        cluster[TWO].holds = APPLIES;
    } else {
        cluster.resume(TWO);
    }
    for (peer, is_dead) in [(ONE, has(Fault::AllLinks)), (THREE, has(Fault::AllLinks) || has(Fault::Link))] {
        cluster.step(TWO, Input::Streams { peer, streams: if is_dead { Streams::DEAD } else { Streams::OPEN } });
    }
    let room = if has(Fault::ShortDisk) { Room::Short } else { Room::Enough };
    cluster.step(TWO, Input::DiskMeasured(Measurement { room, ..Measurement::default() }));
}

/// A member that hangs, flaps, misses a link or lacks room does not lead until it has recovered from each of its faults.
pub(super) fn health(rng: &mut Rng) -> Outcome {
    use Fault::{AllLinks, Applier, Disk, Flapping, Link, ShortDisk};
    const FAULTS: [Fault; 6] = [Disk, Applier, Flapping, Link, AllLinks, ShortDisk];
    for last in FAULTS {
        let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
        prefer(&mut cluster, TWO, 1);
        let both = [last, one_of(rng, &FAULTS)];
        for faults in [&both[..], &[last], &[last]] {
            impair(&mut cluster, faults);
            cluster.submit(ONE, put(1));
            cluster.run(15 * SECOND);
            cluster.cut_off.extend(faults.contains(&Flapping).then_some(TWO));
            cluster.run(4 * SECOND);
            cluster.cut_off.clear();
        }
        same!("the handover to a member with {both:?}", cluster[ONE].replica.last_handover(), None);
        impair(&mut cluster, &[]);
        cluster.run(25 * SECOND);
        same!("the leader after {both:?}", cluster.leader(), TWO);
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
