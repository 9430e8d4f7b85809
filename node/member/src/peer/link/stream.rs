//! The state of one stream between two members.

use std::time::Duration;

/// The driver's number for a stream. A link must never see one number for two streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// The frames that a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// All messages that are not bulk data.
    Urgent,
    /// Snapshots and forwarded proposals.
    Bulk,
}

impl Kind {
    /// Both kinds, in the order of their indexes.
    pub const ALL: [Self; 2] = [Self::Urgent, Self::Bulk];
}

/// The side of a stream that this member is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// This member has opened the connection.
    Dialled,
    /// The peer has opened the connection.
    Accepted,
}

/// The properties of a stream, which are known once the hellos have been exchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// The frames that the stream is for.
    pub kind: Kind,
    /// Which member has dialled it.
    pub side: Side,
    /// Whether both sides have agreed to send frames and keep-alives. Otherwise the accepting side sends only its hello, so
    /// silence means nothing.
    pub is_duplex: bool,
    /// Whether the connection uses TLS.
    pub has_tls: bool,
    /// The peer's election timeout. A peer that announces it also understands the mark for spare messages.
    pub election_timeout: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) id: StreamId,
    pub(super) handshake: Handshake,
    /// The ticks since the last tick with an arrival. It stays 0 unless the stream is duplex.
    pub(super) silent_ticks: u32,
    /// The ticks since the stream opened. It stays 0 unless the stream is duplex.
    pub(super) age_ticks: u32,
    /// Whether the peer sends its frames here, according to the latest arrival.
    pub(super) is_used_by_peer: bool,
    has_arrival: bool,
    has_sent_frame: bool,
    /// The ticks that have ended since this member's latest message.
    idle_ticks: u32,
    /// Whether this member's frames took this stream at the previous tick, or `None` before the first.
    was_used: Option<bool>,
}

impl Stream {
    pub(super) fn new(id: StreamId, handshake: Handshake) -> Self {
        Self {
            id,
            handshake,
            silent_ticks: 0,
            age_ticks: 0,
            is_used_by_peer: handshake.side == Side::Accepted,
            has_arrival: false,
            has_sent_frame: false,
            idle_ticks: 0,
            was_used: None,
        }
    }

    pub(super) fn is_duplex(&self) -> bool {
        self.handshake.is_duplex
    }

    pub(super) fn marks_spare(&self) -> bool {
        self.handshake.election_timeout.is_some()
    }

    pub(super) fn arrived(&mut self, is_spare: bool) {
        self.has_arrival = true;
        self.is_used_by_peer = !is_spare;
    }

    pub(super) fn sent_frame(&mut self) {
        if self.is_duplex() {
            self.has_sent_frame = true;
            self.idle_ticks = 0;
        }
    }

    pub(super) fn idle(&mut self, ticks: u32) {
        self.idle_ticks = self.idle_ticks.saturating_add(ticks);
    }

    /// Ends a tick of the incoming direction.
    pub(super) fn count_silence(&mut self) {
        if self.is_duplex() {
            let has_arrival = std::mem::take(&mut self.has_arrival);
            self.silent_ticks = if has_arrival { 0 } else { self.silent_ticks.saturating_add(1) };
            self.age_ticks = self.age_ticks.saturating_add(1);
        }
    }

    /// Ends a tick of the outgoing direction, and returns whether to send a keep-alive. The peer learns at once when this
    /// member begins or ceases to use the stream.
    pub(super) fn needs_keep_alive(&mut self, is_used: bool, period_ticks: u32) -> bool {
        self.idle(1);
        let has_sent_frame = std::mem::take(&mut self.has_sent_frame);
        let has_changed = self.was_used.replace(is_used) != Some(is_used);
        let is_due = has_changed || (self.idle_ticks >= period_ticks && !has_sent_frame);
        if is_due {
            // The notice is repeated, because a spare message in the same tick of the peer would override it.
            self.idle_ticks = if has_changed { period_ticks } else { 0 };
        }
        is_due && self.is_duplex()
    }
}
