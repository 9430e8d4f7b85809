//! Overloaded members and links.

use quorate_core::error::Error;
use quorate_core::raft::succession::Streams;
use quorate_core::raft::{Body, Message};
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::rest::{Leftovers, Rest as _};
use quorate_core::rng::Rng;
use quorate_core::{BootId, Incarnation, LeaseId, LogIndex, NodeId, Term};

use super::steps::{ONE, SHORT_LOG, THREE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{REQUEST_TIMEOUT, SECOND, command};
use crate::components::in_memory::replica::{APPLIES, Cluster, FORWARDS, NOTHING, TRANSFERS};
use crate::plan::draw::one_of;

const BUSY: Option<Error> = Some(Error::TooManyRequests);
const MIB: usize = 1 << 20;
/// The size of a value that counts as large.
const LARGE: usize = 20_000;

/// A follower whose applier hangs stops taking entries, and catches up afterwards.
pub(super) fn backlog(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.raft.inflight_bytes_max = 100);
    cluster[TWO].holds = APPLIES;
    cluster.submit_puts(60, 1_000);
    cluster.run(SECOND);
    let last = cluster.status(ONE).last;
    require!(cluster.status(TWO).last.0 + 30 < last.0, "the follower takes most of 60 entries that it cannot apply");
    cluster.resume(TWO);
    cluster.run(SECOND);
    same!("the follower's log after the backlog", cluster.status(TWO).last, last);
    Ok(())
}

/// A member refuses writes beyond the configured limits on its applier's lag and on its queue.
pub(super) fn queue(rng: &mut Rng) -> Outcome {
    let (lag_max, held_max) = (rng.below(4), one_of(rng, &[1, 2, 10]));
    let mut cluster = Cluster::elect(2, SECOND, rng, |_, it| (it.apply_lag_max, it.held_max) = (lag_max, held_max));
    cluster[TWO].holds = APPLIES;
    for lag in 0..=lag_max {
        same!("a put with {lag} unapplied entries", cluster.submit(TWO, put(1)), None);
    }
    same!("a put beyond the limit on the lag", cluster.submit(TWO, put(1)), BUSY);

    // A leader queues all commands during a transfer.
    cluster[ONE].loses = TRANSFERS;
    cluster.request(ONE, Request::Transfer(TWO));
    for queued in 0..held_max {
        same!("a put behind {queued} others", cluster.submit(ONE, put(1)), None);
    }
    same!("a put in a full queue", cluster.submit(ONE, put(1)), BUSY);

    let commands = vec![vec![0; MIB].into(); 8];
    (0..20).for_each(|_| cluster.receive(ONE, TWO, PeerMessage::Forward { commands: commands.clone(), hops: 0 }));
    let (bytes, _) = cluster[ONE].replica.memory_for_clients();
    require!(bytes < 80 * MIB as u64, "the leader keeps {bytes} bytes of the 160 MiB that a follower has forwarded");
    Ok(())
}

/// A follower relays commands to its leader, but neither back to their sender nor in circles.
pub(super) fn relay(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
    cluster[TWO].holds = FORWARDS;
    let forward = |hops| PeerMessage::Forward { commands: vec!["a command".into()], hops };
    for (from, hops, is_relayed) in [(ONE, 0, false), (THREE, 0, true), (THREE, 1, true), (THREE, 2, false)] {
        cluster.receive(TWO, from, forward(hops));
        let expected = Vec::from_iter(is_relayed.then(|| Output::Send { to: ONE, message: forward(hops + 1) }));
        same!("the relay from {from} after {hops} hops", std::mem::take(&mut cluster[TWO].held), expected);
    }
    Ok(())
}

/// A large put that has timed out on its way to the leader blocks other large puts, but never forever.
pub(super) fn stuck(rng: &mut Rng) -> Outcome {
    type Ending = fn(&mut Cluster) -> Outcome;
    let endings: [(&str, Ending); 3] = [
        ("a change of the leader", |cluster| cluster.appoint(THREE)),
        ("a snapshot", |cluster| cluster.send_snapshot(TWO)),
        ("a long silence", |cluster| {
            cluster.run(4 * REQUEST_TIMEOUT);
            Ok(())
        }),
    ];
    for (name, end) in endings {
        let mut cluster = Cluster::elect(3, 5 * SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
        cluster[TWO].loses = FORWARDS;
        cluster.submit(TWO, put(LARGE));
        cluster.run(REQUEST_TIMEOUT);
        same!("a large put after a timeout", cluster.submit(TWO, put(LARGE)), BUSY);
        same!("a small put after a timeout", cluster.submit(TWO, put(1)), None);
        end(&mut cluster)?;
        same!("a large put after {name}", cluster.submit(TWO, put(LARGE)), None);
        let mut leftovers = Leftovers::new();
        cluster[TWO].replica.leftovers(&mut leftovers);
        require!(!leftovers.contains("Proposals.stuck"), "the follower remembers its stuck put after {name}");
    }

    let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
    cluster[TWO].loses = FORWARDS;
    let lost = cluster.request(TWO, command(put(LARGE)));
    cluster[TWO].loses = NOTHING;
    cluster.submit(TWO, put(1));
    cluster.run(REQUEST_TIMEOUT);
    same!("the lost put", cluster.outcome(lost), Some(Err(Error::Timeout)));
    same!("a large put after a later put has overtaken a lost one", cluster.submit(TWO, put(LARGE)), None);
    Ok(())
}

/// While large entries delay a follower's heartbeats, replies to its reads and some heartbeats take the other stream.
pub(super) fn congest(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
    let bytes = one_of(rng, &[1, LARGE]);
    cluster.cut_off.insert(TWO);
    cluster.submit(ONE, put(bytes));
    cluster.run(SECOND / 2);
    same!("the detours behind a put of {bytes} bytes", detours(&cluster, TWO), if bytes == LARGE { 2 } else { 0 });
    // An overload needs a delay of two heartbeat intervals more than the shortest one.
    cluster.run(SECOND / 2);
    let overloaded = |cluster: &Cluster| [TWO, THREE].map(|to| cluster[ONE].replica.raft().is_overloaded(to));
    same!("the overloaded links", overloaded(&cluster), [bytes == LARGE, false]);
    same!("the detours to another follower", detours(&cluster, THREE), 0);
    cluster.cut_off.clear();
    cluster.run(SECOND);
    same!("the overloaded links after the follower has caught up", overloaded(&cluster), [false; 2]);
    same!("the detours after the follower has caught up", detours(&cluster, TWO), 0);
    for (at, peer) in one_of(rng, &[[(TWO, ONE), (THREE, ONE)], [(ONE, TWO), (ONE, THREE)]]) {
        cluster.step(at, Input::Streams { peer, streams: Streams { is_stalled: true, ..Streams::OPEN } });
    }
    cluster.run(3 * SECOND);
    same!("whether a leader with stalled links is replaced", cluster.find_leader().is_some_and(|it| it != ONE), true);
    let renewal = cluster.request(ONE, Request::KeepAlive(LeaseId(1)));
    cluster.run(SECOND);
    same!("a renewal through the former leader", cluster.result(renewal), Some(Ok(Response::KeptAlive(None))));
    Ok(())
}

/// Returns how many of three messages would take the bulk stream: the reply to a read, and the latest two heartbeats.
fn detours(cluster: &Cluster, to: NodeId) -> usize {
    let (leader, incarnation) = (&cluster[ONE].replica, Incarnation(ONE.0));
    let heartbeat = |back| {
        let body = Body::Heartbeat { round: leader.raft().next_heartbeat_round() - back, commit: LogIndex(0) };
        PeerMessage::Raft(Message { term: Term(0), incarnation, is_normal: true, body })
    };
    let reply = PeerMessage::ReadIndexReply { read: 1, boot_id: BootId(1), index: None };
    [reply, heartbeat(1), heartbeat(2)].iter().filter(|it| leader.takes_bulk_stream(to, it)).count()
}
