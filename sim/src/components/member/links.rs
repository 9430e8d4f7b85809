//! Tests the two ends of one link against each other, tick by tick.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::NodeId;
use quorate_core::raft::succession::Streams;
use quorate_core::rng::Rng;
use quorate_member::driver::Frame;
use quorate_member::peer::link::{DialEnd, Handshake, Kind, Link, Output, Route, Side, StreamId};

use crate::components::Outcome;

/// The ends of the link. Each is also the ID of its member.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const HEARTBEAT: &[u8] = &[0; 20];
const RENEWAL: &[u8] = &[0, 4];
const DATA: &[u8] = &[0; 20_000];

/// Returns the stream of `kind` that this end dials.
fn stream(dialler: usize, kind: Kind) -> StreamId {
    StreamId(2 * dialler as u64 + kind as u64)
}

fn handshake(kind: Kind, side: Side) -> Handshake {
    Handshake { kind, side, is_duplex: true, has_tls: true, election_timeout: Some(ELECTION_TIMEOUT) }
}

fn link(end: usize) -> Link {
    Link::new(NodeId(end as u64), NodeId(1 - end as u64), 2 * ELECTION_TIMEOUT)
}

struct Pair {
    links: [Link; 2],
    /// The leader that each end knows.
    leaders: [Option<NodeId>; 2],
    /// The ends and streams whose messages are lost.
    stuck: BTreeSet<(usize, StreamId)>,
    is_trusted: bool,
    keep_alives: [u64; 2],
    /// The outputs of each end, apart from keep-alives.
    outputs: [Vec<Output>; 2],
}

impl Pair {
    /// Opens all four streams at different ticks, so that their keep-alives have any phases.
    fn new(rng: &mut Rng) -> Self {
        let mut pair = Self {
            links: [LEADER, FOLLOWER].map(link),
            leaders: [Some(NodeId(LEADER as u64)); 2],
            stuck: BTreeSet::new(),
            is_trusted: true,
            keep_alives: [0; 2],
            outputs: Default::default(),
        };
        for (dialler, kind) in [LEADER, FOLLOWER].into_iter().flat_map(|end| Kind::ALL.map(|kind| (end, kind))) {
            for (end, side) in [(dialler, Side::Dialled), (1 - dialler, Side::Accepted)] {
                pair.links[end].opened(stream(dialler, kind), handshake(kind, side), &mut Vec::new());
                pair.run(rng.below(3));
            }
        }
        pair.run(10 + rng.below(8));
        Self { keep_alives: [0; 2], outputs: Default::default(), ..pair }
    }

    fn run(&mut self, ticks: u64) {
        for end in (0..ticks).flat_map(|_| [LEADER, FOLLOWER]) {
            let mut outputs = Vec::new();
            self.links[end].tick(self.leaders[end], |_| self.is_trusted, &mut outputs);
            for output in outputs {
                if let Output::KeepAlive { stream, is_spare } = output {
                    self.keep_alives[end] += 1;
                    self.carry(end, Some(stream), is_spare);
                } else {
                    self.outputs[end].push(output);
                }
            }
        }
    }

    fn carry(&mut self, from: usize, stream: Option<StreamId>, is_spare: bool) {
        if let Some(stream) = stream.filter(|stream| !self.stuck.contains(&(from, *stream))) {
            self.links[1 - from].arrived(stream, is_spare);
        }
    }

    fn send(&mut self, from: usize, kind: Kind, bytes: &'static [u8]) -> Route {
        let frame = Frame { to: NodeId(1 - from as u64), bytes: Bytes::from_static(bytes), bulk: kind == Kind::Bulk };
        let route = self.links[from].route(&frame);
        self.carry(from, route.main, false);
        self.carry(from, route.spare, true);
        route
    }

    fn kill(&mut self, stream: StreamId) {
        self.stuck.extend([(LEADER, stream), (FOLLOWER, stream)]);
    }

    fn has_stalled(&self) -> bool {
        self.outputs.iter().flatten().any(|output| matches!(output, Output::Report(streams) if streams.is_stalled))
    }
}

pub(super) fn run(rng: &mut Rng) -> Outcome {
    idle(Pair::new(rng))?;
    changing_leaders(Pair::new(rng), rng)?;
    outage(Pair::new(rng))?;
    renewals(Pair::new(rng))?;
    loaded_stream(Pair::new(rng))?;
    dead_direction(Pair::new(rng))?;
    end_of_outage(Pair::new(rng))?;
    busy_detour(Pair::new(rng), rng)?;
    for kind in Kind::ALL {
        dead_stream(Pair::new(rng), kind)?;
        black_hole(Pair::new(rng), kind)?;
    }
    unknown_timeout()?;
    dialling()
}

/// A leader sends one keep-alive per tick in total, and followers send each other fewer.
fn idle(mut pair: Pair) -> Outcome {
    for _ in 0..40 {
        pair.send(LEADER, Kind::Urgent, HEARTBEAT);
        pair.run(1);
    }
    same!("the leader's keep-alives in 40 ticks", std::mem::take(&mut pair.keep_alives[LEADER]), 40);
    pair.leaders = [Some(NodeId(9)); 2];
    pair.run(40);
    same!("the keep-alives between followers in 40 ticks", std::mem::take(&mut pair.keep_alives[LEADER]), 20);
    pair.links[LEADER].delayed(ELECTION_TIMEOUT);
    pair.run(1);
    same!("the keep-alives after a late tick", pair.keep_alives[LEADER], 4);
    Ok(())
}

/// A healthy link keeps its streams under any traffic, even if its ends learn of a leader at different times.
fn changing_leaders(mut pair: Pair, rng: &mut Rng) -> Outcome {
    for _ in 0..20 {
        let leader = rng.chance(3, 4).then(|| NodeId(rng.below(4)));
        for (end, ticks) in [(LEADER, rng.below(2)), (FOLLOWER, 4 + rng.below(30))] {
            pair.leaders[end] = leader;
            for _ in 0..ticks {
                let sender = usize::from(rng.chance(1, 2));
                let kind = Kind::ALL[usize::from(rng.chance(1, 8))];
                same!("the stream of a frame", pair.send(sender, kind, HEARTBEAT).main, Some(stream(sender, kind)));
                pair.run(1);
            }
        }
    }
    same!("the outputs on a healthy link", pair.outputs.concat(), []);
    Ok(())
}

/// A detour comes before an election or a stall, needs a trusted stream, and ends when the dialled stream recovers.
fn dead_stream(mut pair: Pair, kind: Kind) -> Outcome {
    let [dialled, accepted] = [LEADER, FOLLOWER].map(|end| stream(end, kind));
    pair.kill(dialled);
    pair.run(if kind == Kind::Urgent { 5 } else { 10 });
    same!("the {kind:?} detour", pair.send(LEADER, kind, HEARTBEAT).main, Some(accepted));
    same!("whether proposals are repeated", pair.outputs[LEADER].contains(&Output::Resend), kind == Kind::Bulk);
    pair.stuck.clear();
    pair.run(5);
    same!("the stream after a recovery", pair.send(LEADER, kind, HEARTBEAT).main, Some(dialled));
    pair.kill(dialled);
    for (end, ticks) in [(LEADER, 26), (FOLLOWER, 10)] {
        pair.run(ticks);
        require!(pair.outputs[end].contains(&Output::Close(dialled)), "end {end} of the link keeps a dead stream");
    }
    require!(!pair.has_stalled(), "a link has stalled although its detour works");
    pair.is_trusted = false;
    pair.run(1);
    same!("the stream without a trusted one", pair.send(LEADER, kind, HEARTBEAT).main, None);
    Ok(())
}

/// If both dialled streams die, proposals take their detour as early as urgent frames.
fn dead_direction(mut pair: Pair) -> Outcome {
    Kind::ALL.into_iter().for_each(|kind| pair.kill(stream(FOLLOWER, kind)));
    for ticks in [5, 10] {
        pair.run(ticks);
        same!("the outputs after a direction has died", &pair.outputs[FOLLOWER][..], [Output::Resend]);
    }
    Ok(())
}

/// A short silence does not make a leader repeat many entries while its heartbeats take the bulk stream.
fn loaded_stream(mut pair: Pair) -> Outcome {
    pair.kill(stream(LEADER, Kind::Urgent));
    for (ticks, expected) in [(7, Side::Dialled), (3, Side::Accepted)] {
        for _ in 0..ticks {
            pair.send(LEADER, Kind::Urgent, DATA);
            pair.send(LEADER, Kind::Bulk, HEARTBEAT);
            pair.run(1);
        }
        same!("the side of a loaded stream", pair.links[LEADER].urgent_side(), Some(expected));
    }
    Ok(())
}

/// The receiver reports a stuck pipe as a stall, although keep-alives arrive on the spare stream of that kind.
fn black_hole(mut pair: Pair, kind: Kind) -> Outcome {
    pair.stuck.insert((LEADER, stream(LEADER, kind)));
    pair.run(11);
    require!(!pair.has_stalled(), "a few retransmissions count as a stall");
    pair.run(if kind == Kind::Urgent { 1 } else { 4 });
    for _ in 0..10 {
        require!(pair.links[FOLLOWER].streams().is_stalled, "stuck {kind:?} frames do not count as a stall");
        pair.run(1);
        pair.leaders[FOLLOWER] = None;
    }
    pair.stuck.clear();
    pair.run(4);
    require!(!pair.links[FOLLOWER].streams().is_stalled, "a stall outlasts its cause");
    Ok(())
}

/// If nothing arrives at all, there is neither a detour nor a stall, and the dialled streams are replaced early.
fn outage(mut pair: Pair) -> Outcome {
    (0..4).for_each(|id| pair.kill(StreamId(id)));
    pair.run(14);
    same!("the outputs during an outage", pair.outputs.concat(), []);
    pair.run(5);
    require!(!pair.links[LEADER].streams().has_dialled, "the streams outlast an outage of 19 ticks");
    same!("the stream during an outage", pair.links[LEADER].urgent_side(), None);
    Ok(())
}

/// A dead stream is still replaced early if another stream ends the outage first.
fn end_of_outage(mut pair: Pair) -> Outcome {
    (0..4).for_each(|id| pair.kill(StreamId(id)));
    pair.run(12);
    pair.stuck.retain(|(_, id)| *id != stream(FOLLOWER, Kind::Bulk));
    pair.run(7);
    require!(!pair.links[LEADER].streams().has_dialled, "dead streams stay open for longer because another one works");
    Ok(())
}

/// A dead bulk stream causes no stall beside renewals, or beside the urgent frames of two followers.
fn busy_detour(mut pair: Pair, rng: &mut Rng) -> Outcome {
    pair.leaders = [Some(NodeId(rng.below(3))); 2];
    pair.run(rng.below(16));
    pair.kill(stream(LEADER, Kind::Bulk));
    for _ in 0..30 {
        pair.send(LEADER, Kind::Urgent, HEARTBEAT);
        pair.send(LEADER, Kind::Urgent, RENEWAL);
        pair.run(1);
    }
    require!(!pair.has_stalled(), "a busy link has stalled although its detour works");
    Ok(())
}

/// A peer that announces no timeout gets no spare messages, and never stalls.
fn unknown_timeout() -> Outcome {
    let bulk = handshake(Kind::Bulk, Side::Accepted);
    let mut link = Link::new(NodeId(0), NodeId(1), 14 * ELECTION_TIMEOUT);
    let out = &mut Vec::new();
    link.opened(StreamId(0), Handshake { election_timeout: None, ..bulk }, out);
    link.opened(StreamId(1), Handshake { side: Side::Dialled, election_timeout: None, ..bulk }, out);
    for _ in 0..20 {
        (0..2).for_each(|id| link.arrived(StreamId(id), false));
        link.tick(Some(NodeId(0)), |_| true, out);
    }
    let renewal = Frame { to: NodeId(1), bytes: Bytes::from_static(RENEWAL), bulk: false };
    same!("a renewal's route without an urgent stream", link.route(&renewal), Route::default());
    require!(!link.streams().is_stalled, "a peer with unknown ticks has stalled");
    same!("the member's own tick", link.tick_interval().as_millis(), 1_000);
    link.opened(StreamId(2), bulk, out);
    same!("the tick beside a faster peer", link.tick_interval().as_millis(), 142);
    Ok(())
}

/// Renewals take the unused direction of a bulk stream, and also the usual stream while that direction is in doubt.
fn renewals(mut pair: Pair) -> Outcome {
    let spare = stream(LEADER, Kind::Bulk);
    for _ in 0..4 {
        same!(
            "a renewal's route",
            pair.send(FOLLOWER, Kind::Urgent, RENEWAL),
            Route { main: None, spare: Some(spare) }
        );
        pair.run(1);
    }
    let both = Route { main: Some(stream(FOLLOWER, Kind::Urgent)), spare: Some(spare) };
    for (sender, ticks) in [(LEADER, 4), (FOLLOWER, 10)] {
        pair.stuck = [(sender, spare)].into();
        pair.run(ticks);
        same!(
            "a renewal's route while end {sender} of the link is stuck",
            pair.send(FOLLOWER, Kind::Urgent, RENEWAL),
            both
        );
    }
    Ok(())
}

/// Attempts back off and rotate through the URLs. Only a refusal at the URL of the last stream suggests a death.
fn dialling() -> Outcome {
    let mut link = link(FOLLOWER);
    let out = &mut Vec::new();
    let end = |link: &mut Link, end| {
        let attempt = link.dial_ended(Kind::Urgent, end, 2, &mut Vec::new());
        (attempt.pause.as_millis(), attempt.url)
    };
    let first = [DialEnd::Refused; 5].map(|it| end(&mut link, it));
    same!("the first attempts", first, [(50, 1), (100, 0), (200, 1), (250, 0), (250, 1)]);
    same!("the streams of a peer that never answered", link.streams(), Streams::default());
    for (id, side) in [(0, Side::Accepted), (1, Side::Accepted), (2, Side::Dialled)] {
        link.opened(StreamId(id), handshake(Kind::Urgent, side), out);
        link.closed(StreamId(id), out);
    }
    out.retain(|output| !matches!(output, Output::Report(_)));
    same!("the outputs when a peer starts", &out[..], [Output::DialNow(Kind::Urgent), Output::Resend]);
    let later = [DialEnd::Closed(ELECTION_TIMEOUT), DialEnd::Failed, DialEnd::Refused].map(|it| end(&mut link, it));
    same!("the attempts after a stream", later, [(0, 1), (10, 0), (20, 1)]);
    same!("the streams after a timeout", link.streams(), Streams::default());
    end(&mut link, DialEnd::Refused);
    same!("the streams after a refusal", link.streams(), Streams::DEAD);
    same!("the attempt after a short stream", end(&mut link, DialEnd::Closed(Duration::ZERO)), (50, 1));
    Ok(())
}
