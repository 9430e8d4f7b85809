//! Decides how a member uses its streams with one peer. The server and the simulator both run this state machine.
//!
//! Each member dials one stream of each [`Kind`], so a healthy link has four. The driver owns the connections. It reports
//! what happens to them, asks [`Link::route`] where each frame goes, and performs the [`Output`]s.
//!
//! Time passes in *ticks*. Silence is counted in ticks, so that a member which was paused does not blame its connections.
//!
//! | File | Decision |
//! |---|---|
//! | `redial.rs` | when to dial again, and at which URL |
//! | `stream.rs` | whether a stream is silent, and whether it needs a keep-alive |
//! | `pace.rs` | how far apart the keep-alives are |
//! | `routes.rs` | which stream carries the frames of one kind |
//! | `stall.rs` | whether one kind has stopped arriving, and when a silent stream is closed |

mod pace;
mod redial;
mod routes;
mod stall;
mod stream;

use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::raft::succession::Streams;
use quorate_core::replica::PeerMessage;

use self::pace::Pace;
use self::redial::Redial;
pub use self::redial::{ATTEMPTS_MAX, Attempt, DialEnd};
use self::routes::{Change, Routes};
use self::stall::Stall;
pub use self::stream::{Handshake, Kind, Side, StreamId};
use crate::driver::Frame;

/// How long the link to a removed member stays open. The member may need the last entries to learn of its removal.
pub const CLOSE_DELAY: Duration = Duration::from_secs(5);

/// With the default election timeout, a tick lasts 143 ms.
const TICKS_PER_DIAL_TIMEOUT: u32 = 14;

/// Returns the dial timeout of a member with this election timeout. (etcd: PeerDialTimeout)
#[must_use]
pub fn dial_timeout(election_timeout: Duration) -> Duration {
    const MARGIN: Duration = Duration::from_secs(1);
    election_timeout.max(MARGIN) + MARGIN
}

/// A request of a [`Link`] to its driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message without frames, unless another one is waiting.
    KeepAlive {
        /// The stream to send it on.
        stream: StreamId,
        /// Whether to mark the message as *spare*, which means that this member's frames take another stream.
        is_spare: bool,
    },
    /// Close this silent stream. The link has already forgotten it.
    Close(StreamId),
    /// End the pause before the next attempt to dial the stream of this kind.
    DialNow(Kind),
    /// Call [`Driver::stream_opened`](crate::driver::Driver::stream_opened), because earlier requests may have been lost.
    Resend,
    /// Pass this new state of the streams to consensus.
    Report(Streams),
}

/// The streams on which to send one frame. The frame is dropped if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The stream that carries the frames of its kind.
    pub main: Option<StreamId>,
    /// A stream on which the message must be marked as spare. Otherwise the peer would take it as proof that this member's
    /// entries or proposals arrive.
    pub spare: Option<StreamId>,
}

/// The signs of life of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Contact {
    /// Whether any stream is open.
    pub is_open: bool,
    /// The number of ticks so far in which bytes have arrived.
    pub live_ticks: u64,
}

/// One member's view of its streams with one peer.
#[derive(Debug)]
pub struct Link {
    /// This member and the peer.
    ends: [NodeId; 2],
    dial_timeout: Duration,
    /// The election timeout that the peer has announced on its latest stream.
    peer_timeout: Option<Duration>,
    /// Indexed by [`Kind`].
    routes: [Routes; 2],
    /// Indexed by [`Kind`].
    redials: [Redial; 2],
    pace: Pace,
    stall: Stall,
    has_failed: bool,
    is_stalled: bool,
    /// Whether bytes have arrived during this tick.
    has_arrival: bool,
    live_ticks: u64,
    /// The latest [`Output::Report`].
    reported: Streams,
}

quorate_core::at_rest! {
    Link {
        temporary: has_failed, is_stalled;
        lasting: ends, dial_timeout, peer_timeout, routes, redials, pace, stall, has_arrival, live_ticks, reported;
    }
}

impl Link {
    /// Returns a link without streams. The driver begins by dialling both kinds at the peer's first URL.
    #[must_use]
    pub fn new(own: NodeId, peer: NodeId, dial_timeout: Duration) -> Self {
        Self {
            ends: [own, peer],
            dial_timeout,
            peer_timeout: None,
            routes: Kind::ALL.map(Routes::new),
            redials: Default::default(),
            pace: Pace::default(),
            stall: Stall::default(),
            has_failed: false,
            is_stalled: false,
            has_arrival: false,
            live_ticks: 0,
            reported: Streams::default(),
        }
    }

    /// Returns the time until the next [`Link::tick`]. Both members tick at the faster one's rate.
    #[must_use]
    pub fn tick_interval(&self) -> Duration {
        self.peer_timeout.map_or(self.dial_timeout, dial_timeout).min(self.dial_timeout) / TICKS_PER_DIAL_TIMEOUT
    }

    /// Returns the latest [`Output::Report`].
    #[must_use]
    pub fn streams(&self) -> Streams {
        self.reported
    }

    /// Returns the side of the stream that carries the urgent frames, or `None` if they are dropped.
    #[must_use]
    pub fn urgent_side(&self) -> Option<Side> {
        self.routes[Kind::Urgent as usize].side()
    }

    /// Returns the signs of life of the peer.
    #[must_use]
    pub fn contact(&self) -> Contact {
        Contact { is_open: self.reported.has_dialled || self.reported.has_accepted, live_ticks: self.live_ticks }
    }

    /// Returns whether both streams that this member dials are open.
    #[must_use]
    pub fn has_dialled_both(&self) -> bool {
        self.routes.iter().all(|routes| routes.has(Side::Dialled))
    }

    /// Adds a stream on which the peer's hello has arrived.
    pub fn opened(&mut self, id: StreamId, handshake: Handshake, out: &mut Vec<Output>) {
        let Handshake { kind, side, .. } = handshake;
        self.has_failed = false;
        self.peer_timeout = handshake.election_timeout;
        self.routes[kind as usize].add(id, handshake);
        match side {
            Side::Dialled => {
                self.redials[kind as usize].opened();
                out.push(Output::Resend);
            }
            Side::Accepted if self.redials[kind as usize].hurry() => out.push(Output::DialNow(kind)),
            Side::Accepted => {}
        }
        self.report(out);
    }

    /// Removes a stream. Call this after its last frame has been delivered, because a later frame would show that the peer
    /// is alive.
    pub fn closed(&mut self, id: StreamId, out: &mut Vec<Output>) {
        self.routes.iter_mut().for_each(|routes| routes.remove(id));
        self.report(out);
    }

    /// Records the end of an attempt to dial a peer that has this many URLs, or of its stream. Returns the next attempt.
    pub fn dial_ended(&mut self, kind: Kind, end: DialEnd, urls: usize, out: &mut Vec<Output>) -> Attempt {
        let redial = &mut self.redials[kind as usize];
        self.has_failed |= redial.suggests_death(end);
        let attempt = redial.next(end, urls);
        self.report(out);
        attempt
    }

    /// Forgets the earlier attempts, because the driver begins again at the first of the peer's new URLs.
    pub fn urls_changed(&mut self) {
        self.redials = Default::default();
    }

    /// Records that bytes have arrived on a stream during this tick, and whether any message was marked as spare.
    pub fn arrived(&mut self, id: StreamId, is_spare: bool) {
        self.has_arrival = true;
        self.routes.iter_mut().filter_map(|routes| routes.stream_mut(id)).for_each(|it| it.arrived(is_spare));
    }

    /// Records that this tick ends late, as on a starved machine. The peer's ticks may be on time, so the lost ones count
    /// towards the next keep-alives.
    pub fn delayed(&mut self, delay: Duration) {
        let interval = self.tick_interval();
        let ticks = u32::try_from((delay + interval / 2).as_nanos() / interval.as_nanos()).unwrap_or(u32::MAX);
        self.routes.iter_mut().flat_map(Routes::streams_mut).for_each(|stream| stream.idle(ticks));
    }

    /// Ends a tick. `leader` is the leader that this member knows. `is_trusted` returns whether an accepted stream with or
    /// without TLS may carry this member's frames.
    pub fn tick(&mut self, leader: Option<NodeId>, is_trusted: impl Fn(bool) -> bool, out: &mut Vec<Output>) {
        self.live_ticks += u64::from(std::mem::take(&mut self.has_arrival));
        self.pace = self.pace.next(self.ends, leader);
        self.redials.iter_mut().for_each(Redial::tick);
        for kind in Kind::ALL {
            let is_suspect = kind == Kind::Bulk && self.urgent_side() == Some(Side::Accepted);
            let routes = &mut self.routes[kind as usize];
            routes.close_silent(self.stall.redial_ticks(), out);
            let change = routes.choose(self.pace, is_suspect, &is_trusted);
            routes.keep_alive(self.pace, out);
            // This repeats all proposals. They take the bulk stream, and urgent messages have their own retries.
            if matches!((change, kind), (Some(Change::Closed), _) | (Some(Change::Silent), Kind::Bulk)) {
                out.push(Output::Resend);
            }
        }
        // Silence proves a stall only if the peer has announced the length of its ticks.
        let shares_ticks = self.peer_timeout.is_some();
        self.is_stalled = self.stall.tick(self.routes.each_ref().map(Routes::is_receiving), self.pace) && shares_ticks;
        self.report(out);
    }

    /// Chooses the streams for a frame that is sent now.
    ///
    /// Lease renewals and their replies go back on the bulk stream that the peer has dialled. No entry or proposal takes
    /// that direction, so none can hold them up on a slow link or on a path that drops large packets.
    pub fn route(&mut self, frame: &Frame) -> Route {
        let [urgent, bulk] = &mut self.routes;
        let spare = bulk.spare().filter(|_| PeerMessage::is_for_leases(&frame.bytes));
        let mut route = Route { main: None, spare: spare.map(|spare| spare.id) };
        urgent.is_bypassed |= frame.bulk;
        let routes = if frame.bulk { bulk } else { urgent };
        // A silent spare stream gets a copy, because only its other direction may be stuck.
        if !spare.is_some_and(|spare| spare.is_proven) {
            route.main = routes.send(frame.bytes.len());
        }
        route
    }

    /// Reports the state of the streams if it has changed.
    fn report(&mut self, out: &mut Vec<Output>) {
        let has = |side| self.routes.iter().any(|routes| routes.has(side));
        let is_open = has(Side::Dialled) || has(Side::Accepted);
        let streams = Streams {
            has_dialled: has(Side::Dialled),
            has_accepted: has(Side::Accepted),
            has_failed: self.has_failed,
            is_stalled: self.is_stalled && is_open,
            election_timeout: self.peer_timeout.filter(|_| is_open),
        };
        if std::mem::replace(&mut self.reported, streams) != streams {
            out.push(Output::Report(streams));
        }
    }
}
