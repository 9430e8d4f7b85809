//! Chooses the stream that carries one kind of frames to a peer.
//!
//! A member prefers the stream that it has dialled. If that stream is closed or silent, the member takes a *detour*: it
//! sends on a duplex stream that the peer has dialled. Both sides of a duplex stream send a message per *tick*, or at
//! the [`Pace`] of two followers, so a stream on which nothing arrives is broken, not idle.
//!
//! Lease renewals and their replies go back on the bulk stream that the peer has dialled. No entry or proposal takes
//! that direction, so none can hold them up on a slow link or on a path that drops large packets.
//!
//! The keep-alives also show which stream the peer uses for its frames, which
//! [`quorate_member::peer::stall`] needs to know.
//!
//! Silence is counted in ticks instead of time, so that a member which was paused does not blame its connections.

use std::sync::Arc;

use bytes::Bytes;
use quorate_member::peer::pace::Pace;
use quorate_member::peer::stall::{DEAD_TICKS, Stall};

use super::{Lane, SPARE};
use crate::listener::Pulse;

/// A stream is avoided once it has been silent for this many ticks longer than another. One more tick and two heartbeat
/// intervals may pass without a message, and the sum must stay below the election timeout.
const LAG_TICKS: u32 = 3;
/// The lag that is allowed instead if a change of streams would repeat much data. On an overloaded link, lost packets
/// cause short silences, and repetitions would add to the load. The detour still comes before the peer sees a stall.
const LOADED_LAG_TICKS: u32 = 9;
/// Smaller frames, such as heartbeats, do not count as data.
const DATA_FRAME_BYTES_MIN: usize = 100;
/// An urgent stream is loaded with this much data, provided that the heartbeats also take the bulk stream. A bulk stream
/// is loaded with any data, because all unanswered proposals would enter the log again.
const LOADED_URGENT_BYTES: usize = 16 << 10;
/// An accepted stream is not used during this many ticks, in which dialling usually succeeds too. A change of streams
/// reorders frames, which makes a leader repeat entries.
const WAIT_TICKS: u32 = 3;

/// Which of a peer's two streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// All messages that are not bulk data.
    Urgent,
    /// Snapshots and forwarded proposals.
    Bulk,
}

/// A stream whose hellos have been exchanged.
#[derive(Debug)]
pub(super) struct Route {
    lane: Arc<Lane>,
    /// `None` unless the stream is duplex.
    pulse: Option<Arc<Pulse>>,
    has_tls: bool,
    /// Whether the peer understands [`super::SPARE`].
    marks_spare: bool,
    /// Whether bytes have arrived during the latest tick, and the peer uses this stream for its frames.
    is_receiving: bool,
    /// The pulse's count at the latest tick.
    reads: u64,
    silent_ticks: u32,
    age_ticks: u32,
}

impl Route {
    pub(super) fn new(lane: Arc<Lane>, pulse: Option<Arc<Pulse>>, has_tls: bool) -> Self {
        Self { lane, pulse, has_tls, marks_spare: false, is_receiving: false, reads: 0, silent_ticks: 0, age_ticks: 0 }
    }

    pub(super) fn marking_spare(self, marks_spare: bool) -> Self {
        Self { marks_spare, ..self }
    }

    fn tick(&mut self, dead_ticks: u32) {
        let Some(pulse) = &self.pulse else { return };
        let reads = pulse.reads();
        self.is_receiving = !pulse.take_spare() && reads != self.reads;
        self.silent_ticks = if reads == self.reads { self.silent_ticks.saturating_add(1) } else { 0 };
        (self.reads, self.age_ticks) = (reads, self.age_ticks.saturating_add(1));
        if self.silent_ticks >= dead_ticks {
            pulse.declare_dead();
        }
    }

    fn keep_alive(&self, is_used: bool) {
        if self.pulse.is_some() {
            self.lane.keep_alive(self.marks_spare && !is_used);
        }
    }
}

/// The streams of one kind between this member and one peer.
#[derive(Debug, Default)]
pub(super) struct Routes {
    pub(super) dialled: Option<Route>,
    /// The streams that the peer has dialled, oldest first. All but one are usually about to time out.
    pub(super) accepted: Vec<Route>,
    detour: Option<Arc<Lane>>,
    /// The best accepted stream while there is no detour, and whether the peer uses it. The peer stops doing so
    /// if nothing comes back.
    spare: Option<(Arc<Lane>, bool)>,
    /// The data that was sent during this tick, and since the start of the dialled stream's last tick with an arrival.
    data_bytes: (usize, usize),
    /// Whether frames took the bulk stream since the dialled stream's last tick with an arrival.
    pub(super) is_bypassed: bool,
}

/// Why frames take another stream from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The previous stream is closed, or there was none.
    Closed,
    /// The previous stream is silent.
    Silent,
    /// The detour still works, but so does the dialled stream.
    Recovered,
}

impl Routes {
    /// Records frames that are about to be sent.
    pub(super) fn count(&mut self, frames: &[Bytes]) {
        self.data_bytes.0 +=
            frames.iter().map(Bytes::len).filter(|bytes| *bytes >= DATA_FRAME_BYTES_MIN).sum::<usize>();
    }

    /// Returns the lane to use instead of the dialled one.
    pub(super) fn detour(&self) -> Option<&Arc<Lane>> {
        self.detour.as_ref()
    }

    /// Sends small frames on an accepted stream that carries no others. Returns whether that stream is known to work. A
    /// silent one is used too, because only its other direction may be stuck.
    pub(super) fn send_on_spare(&self, frames: &[Bytes]) -> bool {
        let Some((lane, is_alive)) = &self.spare else { return false };
        // Without the mark, the peer would take these frames as proof that its entries or proposals arrive.
        let batch = Vec::from_iter(frames.iter().cloned().chain([Bytes::from_static(SPARE)]));
        let bytes = batch.iter().map(Bytes::len).sum();
        lane.send(batch, bytes) && *is_alive
    }

    /// Returns whether the peer has agreed to a duplex stream.
    pub(super) fn has_duplex(&self) -> bool {
        self.dialled.iter().chain(&self.accepted).any(|route| route.pulse.is_some())
    }

    /// Returns whether the peer's frames could arrive during the latest tick. An accepted stream without keep-alives is
    /// assumed to work.
    pub(super) fn is_receiving(&self) -> bool {
        self.dialled.as_ref().is_some_and(|route| route.is_receiving)
            || self.accepted.iter().any(|route| route.is_receiving || route.pulse.is_none())
    }

    /// Keeps the streams alive, and chooses among them. `is_trusted` decides whether an accepted stream with or without TLS
    /// may be used. Returns the reason if the choice has changed.
    pub(super) fn tick(
        &mut self,
        kind: Kind,
        (pace, stall): (Pace, Stall),
        is_trusted: impl Fn(bool) -> bool,
    ) -> Option<Change> {
        self.dialled.iter_mut().for_each(|route| route.tick(stall.redial_ticks()));
        self.accepted.iter_mut().for_each(|route| route.tick(DEAD_TICKS));
        self.accepted.retain(|route| route.lane.is_open() && route.silent_ticks < DEAD_TICKS);
        self.dialled.take_if(|route| !route.lane.is_open());
        let is_silent = self.dialled.as_ref().is_some_and(|route| route.silent_ticks > 0);
        self.data_bytes = (0, self.data_bytes.0 + if is_silent { self.data_bytes.1 } else { 0 });
        self.is_bypassed &= is_silent;
        let is_loaded = match kind {
            _ if self.detour.is_some() => false,
            Kind::Urgent => self.is_bypassed && self.data_bytes.1 > LOADED_URGENT_BYTES,
            Kind::Bulk => self.data_bytes.1 > 0,
        };

        let mut usable =
            self.accepted.iter().filter(|route| route.age_ticks >= WAIT_TICKS && is_trusted(route.has_tls));
        let spare = usable.clone().filter(|route| route.marks_spare).min_by_key(|route| route.silent_ticks);
        let least_silence = usable.clone().map(|route| route.silent_ticks).min().unwrap_or(0);
        let lag_ticks = LAG_TICKS + pace.peer_skips();
        let keeps_up = |route: &Route| route.silent_ticks < least_silence + lag_ticks;
        let detour = match &self.dialled {
            Some(dialled) if keeps_up(dialled) => None,
            Some(dialled) if is_loaded && dialled.silent_ticks < LOADED_LAG_TICKS => None,
            // A stream that has gone silent too is no reason to begin a detour.
            _ if self.detour.is_none() && least_silence >= lag_ticks => None,
            _ => usable.find(|route| keeps_up(route)).map(|route| Arc::clone(&route.lane)),
        };
        self.spare = spare.filter(|_| detour.is_none()).map(|route| (Arc::clone(&route.lane), route.is_receiving));
        let has_changed = detour.as_ref().map(Arc::as_ptr) != self.detour.as_ref().map(Arc::as_ptr);
        if pace.is_due() {
            self.dialled.iter().for_each(|route| route.keep_alive(detour.is_none()));
            for route in &self.accepted {
                route.keep_alive(detour.as_ref().is_some_and(|lane| Arc::ptr_eq(lane, &route.lane)));
            }
        }
        let previous = match std::mem::replace(&mut self.detour, detour) {
            Some(lane) => self.accepted.iter().find(|route| Arc::ptr_eq(&lane, &route.lane)),
            None => self.dialled.as_ref(),
        };
        has_changed.then(|| {
            previous.map_or(Change::Closed, |it| if it.silent_ticks > 1 { Change::Silent } else { Change::Recovered })
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _};
    use quorate_api::quorate::peer::v1 as pb;

    use super::super::outgoing::Outgoing;
    use super::*;

    /// A dialled stream with number 0, and two accepted ones with TLS.
    struct Bench {
        routes: Routes,
        streams: [(Arc<Lane>, Arc<Pulse>, Outgoing); 3],
        is_trusted: bool,
        changes: Vec<Change>,
    }

    impl Bench {
        fn new() -> Self {
            let streams = [(); 3].map(|()| {
                let lane = Arc::default();
                (Arc::clone(&lane), Arc::default(), Outgoing::open(&lane, Default::default()))
            });
            let mut all = streams.iter().map(|it| Route::new(Arc::clone(&it.0), Some(Arc::clone(&it.1)), true));
            let routes = Routes { dialled: all.next(), accepted: all.collect(), ..Routes::default() };
            Self { routes, streams, is_trusted: true, changes: Vec::new() }
        }

        /// Runs `ticks` in which bytes arrive on the streams `alive`, and returns the chosen stream.
        fn run(&mut self, ticks: u32, alive: &[usize]) -> usize {
            for _ in 0..ticks {
                alive.iter().for_each(|n| self.streams[*n].1.count_read());
                self.changes.extend(self.routes.tick(Kind::Urgent, Default::default(), |_| self.is_trusted));
            }
            self.routes.detour().map_or(0, |lane| self.streams.iter().position(|it| Arc::ptr_eq(&it.0, lane)).unwrap())
        }
    }

    #[test]
    fn a_silent_stream_is_avoided_until_bytes_arrive_again() {
        let mut bench = Bench::new();
        assert_eq!(bench.run(10, &[0, 1, 2]), 0);
        assert_eq!(bench.run(2, &[1, 2]), 0);
        assert_eq!(bench.run(1, &[1, 2]), 1);
        assert_eq!(bench.run(3, &[2]), 2);
        assert_eq!(bench.run(1, &[0, 2]), 0);
        assert_eq!(bench.run(10, &[]), 0, "the peer itself is silent");
    }

    #[test]
    fn a_stream_with_much_data_may_be_silent_for_longer() {
        for (frame_bytes, is_bypassed, ticks) in [(20, true, 3), (200, false, 3), (200, true, 9)] {
            let mut bench = Bench::new();
            bench.run(10, &[0, 1]);
            bench.routes.count(&vec![vec![0; frame_bytes].into(); 1000]);
            bench.routes.is_bypassed = is_bypassed;
            assert_eq!([bench.run(ticks - 1, &[1]), bench.run(1, &[1]), bench.run(1, &[0, 1])], [0, 1, 0]);
            assert_eq!(bench.changes, [Change::Silent, Change::Recovered]);
            assert_eq!(bench.run(3, &[1]), 1, "the data has arrived");
        }
    }

    #[test]
    fn small_frames_take_a_spare_stream_without_vouching_for_it() {
        let mut bench = Bench::new();
        let send = |bench: &Bench| bench.routes.send_on_spare(&[Bytes::from_static(b"renewal")]);
        bench.run(3, &[0, 1, 2]);
        assert!(!send(&bench), "an older build would not understand the mark");
        bench.routes.accepted.iter_mut().for_each(|route| route.marks_spare = true);
        for (ticks, alive, is_enough) in [(1, &[0, 2][..], true), (2, &[0], false)] {
            bench.run(ticks, alive);
            assert_eq!(send(&bench), is_enough);
            let Some(Some(pb::Message { message: Some(pb::message::Message::Frames(sent)) })) =
                std::iter::from_fn(|| bench.streams[2].2.next().now_or_never()).last()
            else {
                panic!("nothing was sent");
            };
            assert!(sent.frames.ends_with(&[Bytes::from_static(b"renewal"), Bytes::from_static(SPARE)]));
        }
        bench.streams[2].1.note_spare();
        bench.run(1, &[0, 2]);
        assert!(!send(&bench), "the peer avoids a stream whose way back is stuck");
        assert_eq!(bench.run(3, &[2]), 2);
        assert!(!send(&bench), "a detour is not spare");
    }

    #[test]
    fn a_silent_dialled_stream_is_closed() {
        let mut bench = Bench::new();
        for (ticks, is_dead) in [(24, false), (1, true)] {
            bench.run(ticks, &[1]);
            assert_eq!(bench.streams[0].1.is_dead(), is_dead);
        }
    }

    #[test]
    fn a_spare_stream_does_not_vouch_for_the_stream_in_use() {
        let mut bench = Bench::new();
        for (alive, is_receiving) in [(&[0, 1][..], true), (&[0], false)] {
            bench.streams[0].1.note_spare();
            bench.run(1, alive);
            assert_eq!(bench.routes.is_receiving(), is_receiving);
        }
        bench.run(1, &[0]);
        assert!(bench.routes.is_receiving(), "the peer has taken a detour");
    }

    #[test]
    fn a_detour_needs_a_trusted_stream_that_is_neither_new_nor_closed_nor_dead() {
        let mut bench = Bench::new();
        bench.routes.dialled = None;
        assert_eq!(bench.run(2, &[1, 2]), 0);
        assert_eq!(bench.run(1, &[1, 2]), 1);
        bench.is_trusted = false;
        assert_eq!(bench.run(1, &[1, 2]), 0);
        bench.is_trusted = true;
        bench.streams[1].0.close();
        assert_eq!(bench.run(34, &[]), 2);
        assert_eq!(bench.run(1, &[]), 0);
        assert!(bench.streams[2].1.dead().now_or_never().is_some());
    }
}
