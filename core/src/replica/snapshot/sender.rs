//! The leader's side of a snapshot transfer.
//!
//! Only one chunk per follower is in flight. A timer cannot tell a lost chunk from one on a slow link, so the sender
//! repeats a chunk only when it has evidence of a loss. Chunk 0 has no rows, and copies of it serve as *probes* that
//! follow the chunk on its stream. A receiver of any release acknowledges such a duplicate, unless it is busy storing a
//! chunk. If a probe is acknowledged before the chunk, the chunk or its acknowledgement was therefore lost.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::CHUNK_TIMEOUT;
use crate::replica::io::Output;
use crate::replica::{ChunkAck, PeerMessage, Replica, SnapshotChunk, SnapshotId};
use crate::{Blob, Instant, LogIndex, NodeId, Term, raft};

/// The interval between probes while a chunk is unacknowledged.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The sender abandons the snapshot after this many failures for one chunk. A failure is a loss of the chunk, or a probe
/// to a follower that answers no heartbeats. Raft requests a new snapshot when it hears from the follower again.
const FAILURES_MAX: u32 = 15;

/// A leader hands over if its disk has not returned a chunk's rows after this time. It cannot cancel the read, so a retry
/// would only queue behind it.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of the first chunk with rows, and the size to which chunks shrink on a slow link.
const CHUNK_BYTES_MIN: usize = 64 << 10;

/// Chunks grow while they take less than this time plus two round trips, and shrink if they take twice as long. Larger
/// chunks would fill the link's queue, and delay heartbeats.
const CHUNK_TIME: Duration = Duration::from_millis(250);

/// The state of a snapshot transfer to one follower.
#[derive(Debug)]
pub(in crate::replica) struct SnapshotSender {
    id: SnapshotId,
    /// Chunk 0. It is `None` until the first rows have been read.
    probe: Option<SnapshotChunk>,
    /// The sequence number of the chunk that is being read or sent.
    sequence: u64,
    /// The rows that have been read, but not sent.
    rows: VecDeque<(Blob, Blob)>,
    /// Whether `rows` ends with the snapshot's final row.
    is_read: bool,
    /// The chunk that is waiting for an acknowledgement, or `None` while rows are being read.
    in_flight: Option<InFlight>,
    /// When rows were last requested.
    read_began: Instant,
    /// A chunk takes no further row once it has this many bytes.
    chunk_bytes: usize,
    /// The shortest time in which a chunk was acknowledged.
    round_trip: Duration,
}

#[derive(Debug)]
struct InFlight {
    chunk: SnapshotChunk,
    /// When the chunk was last sent.
    sent: Instant,
    /// When the latest probe after `sent` was sent.
    probed: Option<Instant>,
    failures: u32,
}

impl SnapshotSender {
    fn new(id: SnapshotId, now: Instant) -> Self {
        Self {
            id,
            probe: None,
            sequence: 0,
            rows: VecDeque::new(),
            is_read: false,
            in_flight: None,
            read_began: now,
            chunk_bytes: CHUNK_BYTES_MIN,
            round_trip: CHUNK_TIMEOUT,
        }
    }

    pub(in crate::replica) fn deadline(&self) -> Instant {
        self.in_flight.as_ref().map_or(Instant::FAR, |it| it.probed.unwrap_or(it.sent) + PROBE_INTERVAL)
    }

    /// Returns the output that sends the next chunk, or that reads its rows.
    fn advance(&mut self, to: NodeId, now: Instant) -> Output {
        let Some(mut chunk) = self.probe.clone().filter(|_| self.is_read || !self.rows.is_empty()) else {
            self.read_began = now;
            return Output::ReadSnapshot { snapshot: self.id, to };
        };
        if self.sequence > 0 {
            let mut bytes = 0;
            while bytes < self.chunk_bytes
                && let Some(row) = self.rows.pop_front()
            {
                bytes += row_bytes(&row);
                chunk.rows.push(row);
            }
            (chunk.sequence, chunk.last) = (self.sequence, self.is_read && self.rows.is_empty());
        }
        self.in_flight = Some(InFlight { chunk: chunk.clone(), sent: now, probed: None, failures: 0 });
        Output::Send { to, message: PeerMessage::Snapshot(chunk) }
    }

    /// Records that the chunk in flight, which has `bytes` bytes, was acknowledged after `took`.
    fn acknowledged(&mut self, bytes: usize, took: Duration) {
        (self.in_flight, self.sequence) = (None, self.sequence + 1);
        self.round_trip = self.round_trip.min(took);
        let target = CHUNK_TIME + 2 * self.round_trip;
        if took < target {
            self.chunk_bytes = self.chunk_bytes.max(2 * bytes);
        } else if took > 2 * target {
            self.chunk_bytes = CHUNK_BYTES_MIN.max(self.chunk_bytes / 2);
        }
    }
}

fn row_bytes((key, value): &(Blob, Blob)) -> usize {
    key.len() + value.len()
}

impl Replica {
    /// Starts a snapshot transfer to a follower that needs entries which the log no longer has. Does nothing if a
    /// transfer to that follower is in progress.
    pub(in crate::replica) fn send_snapshot(&mut self, to: NodeId, out: &mut Vec<Output>) {
        if self.senders.contains_key(&to) {
            return;
        }
        self.snapshots_sent += 1;
        let id = SnapshotId { member: self.member, boot_id: self.config.boot_id, number: self.snapshots_sent };
        self.senders.insert(to, SnapshotSender::new(id, self.now));
        out.push(Output::ReadSnapshot { snapshot: id, to });
    }

    /// Returns whether a transfer has been waiting for this member's disk for [`READ_TIMEOUT`].
    pub(in crate::replica) fn is_snapshot_read_stuck(&self) -> bool {
        self.senders.values().any(|sender| sender.in_flight.is_none() && self.now >= sender.read_began + READ_TIMEOUT)
    }

    /// Cancels all outgoing snapshot transfers, because this member is no longer the leader.
    pub(in crate::replica) fn stop_sending_snapshots(&mut self, out: &mut Vec<Output>) {
        for sender in core::mem::take(&mut self.senders).into_values() {
            out.push(Output::DropSnapshot { snapshot: sender.id });
        }
    }

    /// Handles [`crate::replica::Input::SnapshotRead`] by sending the next chunk to the follower.
    pub(in crate::replica) fn snapshot_read(
        &mut self,
        snapshot: SnapshotId,
        to: NodeId,
        (index, index_term): (LogIndex, Term),
        rows: Vec<(Blob, Blob)>,
        last: bool,
        out: &mut Vec<Output>,
    ) {
        let term = self.status.term;
        let config = self.raft.config_at(index);
        let Some(sender) = self.senders.get_mut(&to).filter(|sender| sender.id == snapshot) else { return };
        let Some(config) = config else {
            reach!(SnapshotTooOld);
            // The log has been compacted past the snapshot's index, so the follower could not catch up from this
            // snapshot. Start over with a newer snapshot.
            self.give_up_snapshot(to, out);
            return;
        };
        let probe =
            SnapshotChunk { snapshot, term, sequence: 0, index, index_term, config, rows: Vec::new(), last: false };
        (sender.probe, sender.rows, sender.is_read) = (Some(probe), rows.into(), last);
        out.push(sender.advance(to, self.now));
    }

    /// Cancels the snapshot transfer to `to`, and reports the failure to Raft.
    fn give_up_snapshot(&mut self, to: NodeId, out: &mut Vec<Output>) {
        if let Some(sender) = self.senders.remove(&to) {
            out.push(Output::DropSnapshot { snapshot: sender.id });
        }
        self.consensus(raft::Input::SnapshotSent { to, index: None }, out);
    }

    /// Handles [`PeerMessage::SnapshotAck`] by continuing or ending the transfer, or by resending a lost chunk.
    pub(in crate::replica) fn on_snapshot_ack(
        &mut self,
        from: NodeId,
        snapshot: SnapshotId,
        ack: ChunkAck,
        installed: Option<LogIndex>,
        out: &mut Vec<Output>,
    ) {
        let Some(sender) = self.senders.get_mut(&from).filter(|sender| sender.id == snapshot) else { return };
        if installed.is_some() {
            self.senders.remove(&from);
            self.hashes.discard(from); // These hashes describe the state that the snapshot replaced.
            out.push(Output::DropSnapshot { snapshot });
            self.consensus(raft::Input::SnapshotSent { to: from, index: installed }, out);
            return;
        }
        let ChunkAck::Stored(sequence) = ack else { return self.give_up_snapshot(from, out) };
        let Some(in_flight) = &mut sender.in_flight else { return };
        if sequence != sender.sequence {
            if sequence == 0 && in_flight.probed.take().is_some() {
                reach!(ChunkResent);
                (in_flight.sent, in_flight.failures) = (self.now, in_flight.failures + 1);
                out.push(Output::Send { to: from, message: PeerMessage::Snapshot(in_flight.chunk.clone()) });
            }
        } else if in_flight.chunk.last {
            // The snapshot is stored but not yet installed. Keep probing until the follower reports the installation.
            (in_flight.sent, in_flight.probed, in_flight.failures) = (self.now, None, 0);
        } else {
            let (bytes, took) = (in_flight.chunk.rows.iter().map(row_bytes).sum(), self.now.since(in_flight.sent));
            sender.acknowledged(bytes, took);
            out.push(sender.advance(from, self.now));
            self.consensus(raft::Input::SnapshotProgress { to: from, bytes: bytes as u64 }, out);
        }
    }

    /// Sends the probes that are due, and abandons the transfers that have failed.
    pub(in crate::replica) fn retry_snapshots(&mut self, out: &mut Vec<Output>) {
        let mut failed = Vec::new();
        for (&to, sender) in self.senders.iter_mut().filter(|(_, sender)| self.now >= sender.deadline()) {
            let (Some(in_flight), Some(probe)) = (&mut sender.in_flight, &sender.probe) else { continue };
            if in_flight.failures >= FAILURES_MAX || self.now >= in_flight.sent + CHUNK_TIMEOUT {
                reach!(SnapshotAbandoned);
                failed.push(to);
                continue;
            }
            in_flight.failures += u32::from(!self.raft.recently_active_members().contains(&to));
            in_flight.probed = Some(self.now);
            out.push(Output::Send { to, message: PeerMessage::Snapshot(probe.clone()) });
        }
        for to in failed {
            self.give_up_snapshot(to, out);
        }
    }
}
