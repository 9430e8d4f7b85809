//! The chunks that a leader has in flight to one follower.
//!
//! The *window* is the number of bytes that may be unacknowledged. It starts at one chunk, doubles with each round trip while
//! acknowledgements are prompt, and never exceeds the follower's offer. Until that offer arrives, one chunk is in flight.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::{CHUNK_TIMEOUT, WINDOW_CHUNKS, data_bytes, memory_bytes};
use crate::Instant;
use crate::knob::Knob;
use crate::replica::SnapshotChunk;

/// The size of the first chunk with rows, and the size to which chunks shrink on a slow link.
const CHUNK_BYTES_MIN: u64 = 64 << 10;

/// Chunks are sized so that at least this many fill the window.
const CHUNKS_MIN: u64 = 4;

/// The window grows while chunks take less than this time plus two round trips, and shrinks if they take twice as long. A
/// larger window would fill the link's queue, and delay heartbeats.
const CHUNK_TIME: Duration = Duration::from_millis(250);

#[derive(Clone, Debug)]
pub(super) struct Window {
    /// The unacknowledged chunks in order. Those in flight come first.
    chunks: VecDeque<Pending>,
    bytes: u64,
    /// The limit on the memory of the chunks in flight, as the follower has offered it.
    pub(super) offer: u64,
    /// The shortest time in which a chunk was acknowledged.
    round_trip: Duration,
}

#[derive(Clone, Debug)]
struct Pending {
    chunk: SnapshotChunk,
    memory_bytes: u64,
    /// While the chunk is in flight: when it was sent, and the bytes that were in flight afterwards.
    sent: Option<(Instant, u64)>,
    /// How often the chunk was sent. A repeated chunk measures no round trip, because any copy may be acknowledged.
    copies: u32,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { chunks: VecDeque::new(), bytes: 0, offer: 0, round_trip: CHUNK_TIMEOUT }
    }

    /// Returns the sequence number of the oldest unacknowledged chunk.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.chunks.front().map(|it| it.chunk.sequence)
    }

    fn in_flight(&self) -> impl Iterator<Item = u64> {
        self.chunks.iter().map_while(|it| it.sent.map(|_| it.memory_bytes))
    }

    /// Returns whether another chunk may be sent.
    pub(super) fn has_room(&self) -> bool {
        let (count, bytes) = (self.in_flight().count() as u64, self.in_flight().sum::<u64>());
        count == 0 || (count < WINDOW_CHUNKS && bytes < self.bytes.min(self.offer))
    }

    /// Returns the memory size at which a new chunk takes no further row.
    pub(super) fn chunk_bytes(&self) -> u64 {
        (self.bytes.min(self.offer) / CHUNKS_MIN).max(Knob::SnapshotChunkBytes.or(CHUNK_BYTES_MIN))
    }

    pub(super) fn push(&mut self, chunk: SnapshotChunk) {
        self.chunks.push_back(Pending {
            memory_bytes: chunk.rows.iter().map(memory_bytes).sum(),
            chunk,
            sent: None,
            copies: 0,
        });
    }

    /// Returns the first chunk that is not in flight, and counts it as sent.
    pub(super) fn send(&mut self, now: Instant) -> Option<SnapshotChunk> {
        let ahead: u64 = self.in_flight().sum();
        let next = self.chunks.iter_mut().find(|it| it.sent.is_none())?;
        next.sent = Some((now, ahead + next.memory_bytes));
        next.copies += 1;
        Some(next.chunk.clone())
    }

    /// Removes the chunks up to `sequence`, and returns the size of their rows.
    pub(super) fn acknowledge(&mut self, sequence: u64, now: Instant) -> u64 {
        let (count, mut stored) = (self.chunks.partition_point(|it| it.chunk.sequence <= sequence), 0);
        for Pending { chunk, sent, copies, .. } in self.chunks.drain(..count) {
            stored += chunk.rows.iter().map(data_bytes).sum::<u64>();
            let Some((took, load)) = sent.map(|(time, load)| (now.since(time), load)) else { continue };
            if copies == 1 {
                self.round_trip = self.round_trip.min(took);
            }
            let target = CHUNK_TIME + 2 * self.round_trip;
            if took < target {
                self.bytes = self.bytes.max(2 * load);
            } else if took > 2 * target {
                self.bytes = self.bytes.min(load / 2);
            }
        }
        stored
    }

    /// Treats all chunks as lost, as they are when a stream breaks, and shrinks the window to one chunk.
    pub(super) fn rewind(&mut self) {
        reach!(WindowRewound if self.in_flight().count() > 1);
        self.chunks.iter_mut().for_each(|it| it.sent = None);
        self.bytes = 0;
    }
}
