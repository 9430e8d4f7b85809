//! Chooses the stream that carries one kind of frames to a peer.
//!
//! A member prefers the stream that it has dialled. If that stream is closed or silent, the member takes a *detour*: it
//! sends on a duplex stream that the peer has dialled. Both sides of a duplex stream send at a known [`Pace`], so a stream
//! on which nothing arrives is broken, not idle.

use super::pace::Pace;
use super::stall::DEAD_TICKS;
use super::stream::Stream;
use super::{Handshake, Kind, Output, Side, StreamId};

/// A stream is avoided once it has been silent for this many ticks longer than another, plus those that the peer may skip.
/// One more tick and two heartbeat intervals may pass without a message, and the sum must stay below the election timeout.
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

/// The best accepted stream while there is no detour.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spare {
    pub(super) id: StreamId,
    /// Whether the peer uses the stream. It stops doing so if nothing comes back.
    pub(super) is_proven: bool,
}

/// The streams of one kind between this member and one peer.
#[derive(Debug)]
pub(super) struct Routes {
    kind: Kind,
    dialled: Option<Stream>,
    /// The streams that the peer has dialled, oldest first. All but one are usually about to time out.
    accepted: Vec<Stream>,
    /// The accepted stream that was chosen at the latest tick. It may have closed since.
    detour: Option<StreamId>,
    spare: Option<Spare>,
    /// The lowest limit for the dialled stream's current silence. It stays low if another stream ends an outage first.
    redial_ticks: u32,
    /// The data that was sent during this tick.
    recent_bytes: usize,
    /// The data that was sent since the start of the dialled stream's last tick with an arrival.
    unconfirmed_bytes: usize,
    /// Whether frames took the bulk stream since the dialled stream's last tick with an arrival.
    pub(super) is_bypassed: bool,
}

impl Routes {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            dialled: None,
            accepted: Vec::new(),
            detour: None,
            spare: None,
            redial_ticks: u32::MAX,
            recent_bytes: 0,
            unconfirmed_bytes: 0,
            is_bypassed: false,
        }
    }

    pub(super) fn add(&mut self, id: StreamId, handshake: Handshake) {
        match handshake.side {
            Side::Dialled => self.dialled = Some(Stream::new(id, handshake)),
            Side::Accepted => self.accepted.push(Stream::new(id, handshake)),
        }
    }

    pub(super) fn remove(&mut self, id: StreamId) {
        self.dialled.take_if(|stream| stream.id == id);
        self.accepted.retain(|stream| stream.id != id);
        self.spare.take_if(|spare| spare.id == id);
    }

    fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.dialled.iter().chain(&self.accepted)
    }

    pub(super) fn streams_mut(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.dialled.iter_mut().chain(&mut self.accepted)
    }

    pub(super) fn stream_mut(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.streams_mut().find(|stream| stream.id == id)
    }

    /// Returns the stream that carries the frames.
    fn current(&self) -> Option<&Stream> {
        self.detour.map_or(self.dialled.as_ref(), |id| self.accepted.iter().find(|stream| stream.id == id))
    }

    /// Returns the side of the stream that was chosen for the frames.
    pub(super) fn side(&self) -> Option<Side> {
        self.detour.map(|_| Side::Accepted).or(self.dialled.as_ref().map(|_| Side::Dialled))
    }

    pub(super) fn spare(&self) -> Option<Spare> {
        self.spare
    }

    pub(super) fn has(&self, side: Side) -> bool {
        self.streams().any(|stream| stream.handshake.side == side)
    }

    /// Returns whether the peer's frames could arrive during the latest tick. An accepted stream without keep-alives is
    /// assumed to work.
    pub(super) fn is_receiving(&self) -> bool {
        self.streams().any(|stream| {
            let is_in_use = stream.silent_ticks == 0 && stream.is_used_by_peer;
            if stream.is_duplex() { is_in_use } else { stream.handshake.side == Side::Accepted }
        })
    }

    /// Records a frame of this size, and returns the stream for it.
    pub(super) fn send(&mut self, bytes: usize) -> Option<StreamId> {
        if bytes >= DATA_FRAME_BYTES_MIN {
            self.recent_bytes += bytes;
        }
        let id = self.current()?.id;
        self.stream_mut(id)?.sent_frame();
        Some(id)
    }

    /// Counts a tick of each stream, and closes those that have been silent for too long.
    pub(super) fn close_silent(&mut self, redial_ticks: u32, out: &mut Vec<Output>) {
        self.streams_mut().for_each(Stream::count_silence);
        let stays_silent = self.dialled.as_ref().is_some_and(|stream| stream.silent_ticks > 1);
        self.redial_ticks = if stays_silent { self.redial_ticks.min(redial_ticks) } else { redial_ticks };
        let dialled = self.dialled.take_if(|stream| stream.silent_ticks >= self.redial_ticks);
        let accepted = self.accepted.extract_if(.., |stream| stream.silent_ticks >= DEAD_TICKS);
        out.extend(accepted.chain(dialled).map(|stream| Output::Close(stream.id)));
    }

    /// Chooses among the streams. Returns the reason if the frames take another stream from now on.
    ///
    /// With `is_suspect`, the other dialled stream has already failed, so one missing keep-alive is enough for a detour.
    pub(super) fn choose(&mut self, pace: Pace, is_suspect: bool, is_trusted: impl Fn(bool) -> bool) -> Option<Change> {
        let is_loaded = self.measure_load();
        let skips = Pace::leader_skips(self.kind);
        let is_usable = |stream: &&Stream| stream.age_ticks >= WAIT_TICKS && is_trusted(stream.handshake.has_tls);
        let usable = self.accepted.iter().filter(is_usable);
        let least_silence = usable.clone().map(|stream| stream.silent_ticks).min().unwrap_or(0);
        let lag_ticks = LAG_TICKS + pace.peer_skips(self.kind);
        let keeps_up = |stream: &Stream| stream.silent_ticks < least_silence + lag_ticks;
        let has_failed_too =
            |it: &Stream| is_suspect && it.silent_ticks > least_silence.max(pace.peer_skips(self.kind));
        let detour = match &self.dialled {
            Some(dialled) if keeps_up(dialled) && !has_failed_too(dialled) => None,
            Some(dialled) if is_loaded && dialled.silent_ticks < LOADED_LAG_TICKS => None,
            // A stream that has gone silent too is no reason to begin a detour.
            _ if self.detour.is_none() && least_silence >= lag_ticks => None,
            _ => usable.clone().find(|stream| keeps_up(stream)).map(|stream| stream.id),
        };
        let spare = usable.filter(|it| detour.is_none() && it.marks_spare()).min_by_key(|it| it.silent_ticks);
        self.spare = spare.map(|it| Spare { id: it.id, is_proven: it.is_used_by_peer && it.silent_ticks <= skips });
        let change = match self.current() {
            None => Change::Closed,
            Some(previous) if previous.silent_ticks > skips.max(1) => Change::Silent,
            Some(_) => Change::Recovered,
        };
        let has_changed = std::mem::replace(&mut self.detour, detour) != detour;
        (has_changed && self.current().is_some()).then_some(change)
    }

    /// Adds up the data of this tick. Returns whether a detour would repeat much of it.
    fn measure_load(&mut self) -> bool {
        if self.dialled.as_ref().is_none_or(|stream| stream.silent_ticks == 0) {
            self.unconfirmed_bytes = 0;
            self.is_bypassed = false;
        }
        self.unconfirmed_bytes += std::mem::take(&mut self.recent_bytes);
        match self.kind {
            _ if self.detour.is_some() => false,
            Kind::Urgent => self.is_bypassed && self.unconfirmed_bytes > LOADED_URGENT_BYTES,
            Kind::Bulk => self.unconfirmed_bytes > 0,
        }
    }

    /// Sends the keep-alives that are due. Their marks show the peer which stream carries this member's frames.
    pub(super) fn keep_alive(&mut self, pace: Pace, out: &mut Vec<Output>) {
        let current = self.current().map(|stream| stream.id);
        for stream in self.streams_mut() {
            let is_used = current == Some(stream.id);
            if stream.needs_keep_alive(is_used, pace.period_ticks(stream.handshake.kind, is_used)) {
                out.push(Output::KeepAlive { stream: stream.id, is_spare: stream.marks_spare() && !is_used });
            }
        }
    }
}
