//! Early commits, and the number of round trips of a call. (`docs/internals/early-commit.md`)

use quorate_core::command::Command;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::request::MemberChange;
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, NodeId, RequestId};

use super::steps::{ONE, THREE, TWO, any_member, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND, command};
use crate::components::in_memory::replica::{APPLIES, Cluster, Filter};

const OFFERS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::Offer { .. }, .. });
pub(super) const DONE: Option<Result<(), quorate_core::error::Error>> = Some(Ok(()));

fn three(rng: &mut Rng) -> Cluster {
    Cluster::elect(3, SECOND, rng, |_, _| {})
}

/// Lets half a round trip pass, and delivers the messages that were in flight.
pub(super) fn hop(cluster: &mut Cluster) {
    cluster.now = cluster.now + 2 * MILLI;
    let mut arrivals =
        Vec::from_iter(cluster.messages.drain(..).map(|(from, to, message)| (to, Input::Receive { from, message })));
    arrivals.retain(|(to, _)| !cluster.cut_off.contains(to));
    arrivals.into_iter().for_each(|(to, input)| cluster.step(to, input));
}

/// Under a light load, each put and each read takes one round trip, whichever calls are in flight.
pub(super) fn round_trip(rng: &mut Rng) -> Outcome {
    let mut cluster = three(rng);
    let mut previous: Option<(NodeId, RequestId)> = None;
    for _ in 0..40 {
        let (at, request) = (any_member(rng, 3), if rng.chance(1, 2) { command(put(1)) } else { Request::ReadIndex });
        let id = cluster.ask(at, request);
        hop(&mut cluster);
        if let Some((at, id)) = previous.replace((at, id)) {
            same!("request {id} through {at:?} after one round trip", cluster.outcome(id), DONE);
        }
    }
    Ok(())
}

/// A burst of puts or reads is batched.
pub(super) fn burst(rng: &mut Rng) -> Outcome {
    for (at, request) in [(ONE, command(put(1))), (ONE, Request::ReadIndex), (TWO, Request::ReadIndex)] {
        let mut cluster = three(rng);
        let ids = Vec::from_iter((0..100).map(|_| cluster.ask(at, request.clone())));
        require!(cluster.messages.len() < 40, "100 times {request:?} cause {} messages", cluster.messages.len());
        cluster.deliver();
        require!(ids.iter().all(|id| cluster.outcome(*id) == DONE), "a batched {request:?} is not answered");
    }
    Ok(())
}

/// Reads work while syncs hang, also after the holder of an offer has died.
pub(super) fn hung_syncs(rng: &mut Rng) -> Outcome {
    let check_reads = |cluster: &mut Cluster, members: &[NodeId], when: &str| -> Outcome {
        for &at in members {
            let read = cluster.request(at, Request::ReadIndex);
            same!("a read through {at:?} {when}", cluster.outcome(read), DONE);
        }
        Ok(())
    };
    let mut cluster = three(rng);
    (cluster[TWO].slow_disk, cluster[THREE].slow_disk) = (true, true);
    cluster.submit(TWO, put(1));
    same!("the offers", cluster[ONE].count(OFFERS), 1);
    cluster[ONE].slow_disk = rng.chance(1, 2);
    check_reads(&mut cluster, &[THREE, TWO, ONE], "while syncs hang")?;
    for _ in 0..8 {
        cluster.run(SECOND / 5);
        cluster.submit(TWO, put(1));
    }
    cluster.cut_off.insert(TWO);
    check_reads(&mut cluster, &[THREE, ONE], "after the offers have lapsed")?;
    cluster.submit(ONE, put(1));
    cluster.cut_off.remove(&TWO);
    cluster.run(SECOND / 2);
    check_reads(&mut cluster, &[THREE, TWO, ONE], "after the holder of a lapsed offer has missed an append")?;
    cluster.resume_disk(TWO);
    same!("the commit index after a lapse", cluster.status(TWO).commit, cluster.status(ONE).commit);

    // The put is offered just before a configuration that cannot commit.
    let mut cluster = three(rng);
    (cluster[ONE].holds, cluster[THREE].slow_disk) = (APPLIES, true);
    cluster.submit(ONE, Command::Members(MemberChange::Remove { id: TWO, strict: false }));
    cluster[TWO].slow_disk = true;
    cluster.submit(TWO, put(1));
    cluster.resume(ONE);
    cluster.resume_disk(TWO);
    require!(!cluster.status(ONE).config.outgoing.is_empty(), "the configuration is not joint");
    check_reads(&mut cluster, &[ONE], "during the removal of the holder")?;

    let mut cluster = three(rng);
    (cluster[TWO].slow_disk, cluster[THREE].slow_disk) = (true, true);
    cluster.submit(TWO, put(1));
    cluster.cut_off.insert(TWO);
    cluster[ONE].slow_disk = true;
    cluster.resume_disk(THREE);
    check_reads(&mut cluster, &[THREE, ONE], "while the leader's syncs hang, and the holder is dead")
}

/// A leader makes offers only if all builds can decode them, and two members are a quorum.
pub(super) fn conditions(rng: &mut Rng) -> Outcome {
    for (size, level, offers) in [(2, 9, 1), (3, 9, 1), (3, 8, 0), (4, 9, 0)] {
        let mut cluster = Cluster::elect(size, SECOND, rng, |_, it| it.raft.feature_level_max = FeatureLevel(level));
        cluster.submit(TWO, put(1));
        same!("the offers among {size} voters at level {level}", cluster[ONE].count(OFFERS), offers);
    }
    Ok(())
}
