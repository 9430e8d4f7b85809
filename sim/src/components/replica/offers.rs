//! Early commits, and the number of round trips of a call. (`docs/internals/early-commit.md`)

use quorate_core::command::Command;
use quorate_core::raft::offer::Offer;
use quorate_core::raft::{Body, Message};
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{ExtensionMessage, PeerMessage};
use quorate_core::request::MemberChange;
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, Incarnation, NodeId, RequestId};

use super::steps::{ONE, THREE, TWO, any_member, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND, command};
use crate::components::in_memory::replica::{APPLIES, Cluster, Filter, NOTHING, TRANSFERS, body};

const OFFERS: Filter = |it| matches!(it, Output::SendExtension { message: ExtensionMessage::Offer { .. }, .. });
const ACKNOWLEDGEMENTS: Filter = |it| matches!(body(it), Some(Body::Accepted { .. }));
const DONE: Option<Result<(), quorate_core::error::Error>> = Some(Ok(()));

fn three(rng: &mut Rng) -> Cluster {
    Cluster::elect(3, SECOND, rng, |_, _| {})
}

/// Lets half a round trip pass, and delivers the messages that were in flight. [`ONE`] must hold its offers.
fn hop(cluster: &mut Cluster) {
    cluster.now = cluster.now + 2 * MILLI;
    let offers = std::mem::take(&mut cluster[ONE].held);
    for (from, to, message) in std::mem::take(&mut cluster.messages) {
        cluster.step(to, Input::Receive { from, message });
    }
    for offer in offers {
        let Output::SendExtension { to, message } = offer else { unreachable!("only offers are held") };
        cluster.step(to, Input::ReceiveExtension { from: ONE, message });
    }
}

/// Under a light load, each put and each read takes one round trip, whichever calls are in flight.
pub(super) fn round_trip(rng: &mut Rng) -> Outcome {
    let mut cluster = three(rng);
    cluster[ONE].holds = OFFERS;
    let mut previous: Option<(NodeId, RequestId)> = None;
    for _ in 0..40 {
        let (at, request) = (any_member(rng, 3), if rng.chance(1, 2) { command(put(1)) } else { Request::ReadIndex });
        let id = cluster.ask(at, request);
        hop(&mut cluster);
        if let Some((at, id)) = previous.replace((at, id)) {
            same!("request {id} through member {at} after one round trip", cluster.outcome(id), DONE);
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

/// Reads see a put that only a follower knows to be committed, whatever happens to that follower.
pub(super) fn freshness(rng: &mut Rng) -> Outcome {
    type Fate = fn(&mut Cluster);
    let fates: [(&str, Fate); 5] = [
        ("runs", |_| {}),
        ("is cut off", |cluster| _ = cluster.cut_off.insert(TWO)),
        ("restarts", |cluster| cluster.restart(TWO)),
        ("is rolled back", |cluster| {
            cluster[TWO].log.entries.pop();
            cluster[TWO].slow_disk = true;
            cluster.lose_state(TWO);
        }),
        ("loses its disk", |cluster| {
            cluster.rebuild(TWO, Incarnation(22));
            cluster[TWO].loses = |it| matches!(body(it), Some(Body::Accepted { .. } | Body::Refused { .. }));
        }),
    ];
    for (name, fate) in fates {
        let mut cluster = three(rng);
        (cluster[TWO].loses, cluster[THREE].slow_disk) = (ACKNOWLEDGEMENTS, true);
        let write = cluster.request(TWO, command(put(1)));
        same!("a put whose acknowledgement is lost", cluster.outcome(write), DONE);
        cluster.allow_divergence();
        fate(&mut cluster);
        let index = cluster.status(ONE).last;
        let reads = [THREE, ONE].map(|at| (at, cluster.request(at, Request::ReadIndex)));
        for (at, read) in reads {
            let is_stale = cluster.outcome(read).is_some() && cluster[at].replica.applied_index() < index;
            require!(!is_stale, "a read through member {at} misses the put of a follower that {name}");
        }
        cluster.resume_disk(THREE);
        same!("the reads if the follower {name}", reads.map(|(_, read)| cluster.outcome(read)), [DONE; 2]);
    }

    for restarts in [false, true] {
        let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.raft.inflight_bytes_max = 100);
        (cluster[TWO].loses, cluster[TWO].holds, cluster[THREE].slow_disk) = (ACKNOWLEDGEMENTS, APPLIES, true);
        cluster.submit(TWO, put(10_000));
        let index = cluster.status(TWO).commit;
        if restarts {
            cluster[TWO].log.hard_state.commit = index;
            cluster.restart(TWO);
            cluster.step(TWO, Input::Wake);
        }
        cluster.request(ONE, Request::ReadIndex);
        same!("the state for a read after a backlogged follower's commit", cluster[ONE].replica.applied_index(), index);
    }
    Ok(())
}

/// Reads work while syncs hang, also after the holder of an offer has died.
pub(super) fn hung_syncs(rng: &mut Rng) -> Outcome {
    let check_reads = |cluster: &mut Cluster, members: &[NodeId], when: &str| -> Outcome {
        for &at in members {
            let read = cluster.request(at, Request::ReadIndex);
            same!("a read through member {at} {when}", cluster.outcome(read), DONE);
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

/// A leader withholds offers, and a follower ignores them, unless all their conditions hold.
pub(super) fn conditions(rng: &mut Rng) -> Outcome {
    for (size, level, offers) in [(2, 5, 1), (3, 5, 1), (3, 4, 0), (4, 5, 0)] {
        let mut cluster = Cluster::elect(size, SECOND, rng, |_, it| it.raft.feature_level_max = FeatureLevel(level));
        cluster.submit(TWO, put(1));
        same!("the offers among {size} voters at level {level}", cluster[ONE].count(OFFERS), offers);
    }

    let mut cluster = three(rng);
    (cluster[ONE].slow_disk, cluster[ONE].loses, cluster[THREE].slow_disk) = (true, TRANSFERS, true);
    cluster[TWO].loses = ACKNOWLEDGEMENTS;
    cluster.submit(TWO, put(1));
    cluster.request(ONE, Request::Transfer(THREE));
    cluster.resume_disk(ONE);
    same!("the offers during a transfer", cluster[ONE].count(OFFERS), 0);

    let mut cluster = three(rng);
    cluster.rebuild(TWO, Incarnation(22));
    cluster[TWO].loses = |it| matches!(body(it), Some(Body::HeartbeatReply { .. }));
    cluster.submit(ONE, put(1));
    let write = cluster.request(TWO, command(put(1)));
    same!("a recovering member's put and offers", (cluster.outcome(write), cluster[ONE].count(OFFERS)), (DONE, 0));

    // An offer of the next term overtakes the append that would replace the follower's entry.
    let mut cluster = three(rng);
    (cluster[TWO].loses, cluster[THREE].slow_disk) = (ACKNOWLEDGEMENTS, true);
    cluster.submit(ONE, put(1));
    let (term, commit) = (cluster.status(ONE).term.next(), cluster.status(ONE).commit);
    let message = Message { term, incarnation: Incarnation(THREE.0), is_normal: true, body: Body::Commit { commit } };
    cluster.receive(TWO, THREE, PeerMessage::Raft(message));
    let (incarnation, boot_id) = (Incarnation(TWO.0), cluster[TWO].config.boot_id());
    let offer = Offer { term, index: commit.next(), lapse_round: 9, incarnation, boot_id };
    cluster.step(TWO, Input::ReceiveExtension { from: THREE, message: ExtensionMessage::Offer { offer, read: None } });
    same!("the commit index after an offer of other entries", cluster.status(TWO).commit, commit);

    for is_restarted in [false, true] {
        let mut cluster = three(rng);
        (cluster[ONE].holds, cluster[TWO].loses, cluster[THREE].slow_disk) = (OFFERS, ACKNOWLEDGEMENTS, true);
        cluster.submit(TWO, put(1));
        let (mut term, commit) = (cluster.status(ONE).term, cluster.status(ONE).commit);
        let (prev_index, prev_term) = (cluster.status(ONE).last, term);
        if is_restarted {
            cluster.restart(TWO);
        } else {
            term = term.next();
        }
        let body = Body::Append { prev_index, prev_term, entries: Vec::new(), commit };
        let message = Message { term, incarnation: Incarnation(ONE.0), is_normal: true, body };
        cluster.receive(TWO, ONE, PeerMessage::Raft(message));
        cluster[ONE].holds = NOTHING;
        cluster.release(ONE);
        same!("the commit index after an offer to an earlier process or term", cluster.status(TWO).commit, commit);
    }
    Ok(())
}
