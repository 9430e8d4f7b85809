//! Sending and receiving snapshots. (Raft §7: InstallSnapshot)
//!
//! The leader reads a consistent view of its applied state in chunks. The follower stores the chunks next to its
//! current state, and Raft switches to the snapshot once all chunks are durable. This file has the follower's side,
//! and `snapshot/sender.rs` has the leader's.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::io::Output;
use super::{ChunkAck, PeerMessage, Replica, SnapshotChunk, SnapshotId, raft};
use crate::entry::{Configuration, RecoveryState};
use crate::{Blob, Generation, Instant, LogIndex, NodeId, Term};

mod report;
mod sender;
mod window;

use report::Reporter;
pub use report::{TransferReport, TransferStage};
pub(super) use sender::SnapshotSender;

/// The time that both sides allow for one chunk while they exchange heartbeats. A chunk contains at least one row, and a
/// value of 1.5 MiB takes 100 s at 128 kbit/s.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(300);

/// The time that a receiver waits for the next chunk if the sender is no longer its leader.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of unacknowledged chunks.
const WINDOW_CHUNKS: u64 = 64;

/// The minimum for [`super::Config::snapshot_window_bytes`].
pub(super) const WINDOW_BYTES_MIN: u64 = 4 << 20;

/// The reason for abandoning a snapshot that is no longer needed.
const OVERTAKEN: &str = "this member has caught up through the log";

fn data_bytes((key, value): &(Blob, Blob)) -> u64 {
    (key.len() + value.len()) as u64
}

/// Returns the size with which a row counts in a window. Both sides must agree on it.
fn memory_bytes(row: &(Blob, Blob)) -> u64 {
    const OVERHEAD_BYTES: u64 = 128;
    data_bytes(row) + OVERHEAD_BYTES
}

/// The state of an incoming snapshot transfer.
#[derive(Clone, Debug)]
pub(super) struct SnapshotReceiver {
    id: SnapshotId,
    from: NodeId,
    index: LogIndex,
    index_term: Term,
    config: Configuration,
    /// The number of chunks stored so far.
    stored: u64,
    /// `Some` while a chunk is being stored. The value is whether that chunk is the final one.
    storing: Option<bool>,
    /// Whether all chunks are stored and Raft is installing the snapshot.
    is_complete: bool,
    /// The time at which a chunk last arrived or was stored.
    heard: Instant,
    /// The chunks that have arrived before their turn, by sequence number, with their sizes in memory.
    early: BTreeMap<u64, (SnapshotChunk, u64)>,
    reporter: Reporter,
}

impl SnapshotReceiver {
    /// Returns whether a chunk is being stored or the snapshot is being installed.
    fn is_busy(&self) -> bool {
        self.storing.is_some() || self.is_complete
    }

    /// Returns whether chunk `sequence` lies ahead of the next one, but within the sender's window.
    ///
    /// The window opens only after chunk 1. An earlier gap therefore shows that this member has lost chunks.
    fn is_early(&self, sequence: u64) -> bool {
        self.stored > 1 && (self.stored + 1..self.stored + WINDOW_CHUNKS).contains(&sequence)
    }

    /// Keeps `chunk` until its turn, unless `window_bytes` are waiting already.
    fn hold(&mut self, chunk: SnapshotChunk, window_bytes: u64) {
        if self.early.values().map(|(_, bytes)| bytes).sum::<u64>() < window_bytes {
            let bytes = chunk.rows.iter().map(memory_bytes).sum();
            self.early.insert(chunk.sequence, (chunk, bytes));
        }
    }

    fn store(&mut self, chunk: SnapshotChunk, now: Instant, out: &mut Vec<Output>) {
        let SnapshotChunk { snapshot, sequence, rows, last, .. } = chunk;
        self.storing = Some(last);
        self.reporter.advance(rows.iter().map(data_bytes).sum(), now, out);
        out.push(Output::WriteSnapshot { snapshot, sequence, rows, last });
    }

    /// Acknowledges the chunks up to `sequence`. At the start of a transfer, also offers a window.
    fn acknowledge(&self, sequence: u64, window_bytes: u64, out: &mut Vec<Output>) {
        let (to, snapshot) = (self.from, self.id);
        if self.stored == 1 {
            let message = PeerMessage::SnapshotWindow { snapshot, bytes: window_bytes };
            out.push(Output::Send { to, message });
        }
        out.push(Output::Send { to, message: PeerMessage::SnapshotAck { snapshot, sequence, installed: None } });
    }
}

impl Replica {
    /// Returns whether some chunks of an incoming snapshot have yet to be stored.
    pub(super) fn is_receiving_snapshot(&self) -> bool {
        self.receiver.as_ref().is_some_and(|receiver| !receiver.is_complete)
    }

    /// Returns the time at which the incoming snapshot is abandoned, unless another chunk arrives.
    pub(super) fn receiver_deadline(&self) -> Instant {
        let Some(receiver) = self.receiver.as_ref().filter(|it| !it.is_busy()) else { return Instant::FAR };
        let is_awaited = self.status.leader == Some(receiver.from) && self.raft.status().commit < receiver.index;
        receiver.heard + if is_awaited { CHUNK_TIMEOUT } else { RECEIVE_TIMEOUT }
    }

    /// Abandons the incoming snapshot if it has timed out.
    pub(super) fn expire_incoming_snapshot(&mut self, out: &mut Vec<Output>) {
        if self.now >= self.receiver_deadline() {
            reach!(SnapshotReceiveTimesOut);
            self.abandon_snapshot("no more chunks have arrived", out);
        }
    }

    /// Discards the incoming snapshot, if there is one.
    pub(super) fn abandon_snapshot(&mut self, reason: &'static str, out: &mut Vec<Output>) {
        if let Some(receiver) = self.receiver.take() {
            out.push(receiver.reporter.report(TransferStage::Failed(reason), self.now));
            out.push(Output::AbandonSnapshot { snapshot: receiver.id });
        }
    }

    /// Handles [`PeerMessage::Snapshot`]. Stores the chunk if it is the next one expected, keeps a later one until its
    /// turn, and acknowledges a duplicate again.
    pub(super) fn on_snapshot_chunk(&mut self, from: NodeId, chunk: SnapshotChunk, out: &mut Vec<Output>) {
        if chunk.term < self.status.term || self.leads() {
            return;
        }
        let is_known = self.receiver.as_ref().is_some_and(|receiver| receiver.id == chunk.snapshot);
        // A member in state `Normal` accepts a new snapshot only from the leader that it follows. This ensures that
        // only a leader of its own cluster can replace its log.
        if !is_known && self.status.recovery_state == RecoveryState::Normal && self.status.leader != Some(from) {
            return;
        }
        if self.raft.status().commit >= chunk.index {
            reach!(SnapshotOvertaken);
            let installed = Some(self.raft.status().commit);
            let message = PeerMessage::SnapshotAck { snapshot: chunk.snapshot, sequence: chunk.sequence, installed };
            if self.receiver.as_ref().is_some_and(|receiver| receiver.id == chunk.snapshot && !receiver.is_complete) {
                self.abandon_snapshot(OVERTAKEN, out);
            }
            return out.push(Output::Send { to: from, message });
        }
        if !is_known {
            if self.receiver.as_ref().is_some_and(SnapshotReceiver::is_busy) {
                return;
            }
            if chunk.sequence != 0 {
                let message = PeerMessage::SnapshotAck {
                    snapshot: chunk.snapshot,
                    sequence: ChunkAck::StartOver.into(),
                    installed: None,
                };
                return out.push(Output::Send { to: from, message });
            }
            reach!(SnapshotReplaced if self.receiver.is_some());
            let replaced = TransferStage::Failed("another transfer has started");
            out.extend(self.receiver.as_ref().map(|earlier| earlier.reporter.report(replaced, self.now)));
            let reporter = Reporter::receiving(from, chunk.index, self.now);
            out.push(reporter.report(TransferStage::Started, self.now));
            self.receiver = Some(SnapshotReceiver {
                id: chunk.snapshot,
                from,
                index: chunk.index,
                index_term: chunk.index_term,
                config: chunk.config.clone(),
                stored: 0,
                storing: None,
                is_complete: false,
                heard: self.now,
                early: BTreeMap::new(),
                reporter,
            });
        }
        let window_bytes = self.config.snapshot_window_bytes;
        let Some(receiver) = &mut self.receiver else { return };
        receiver.heard = self.now;
        if receiver.is_early(chunk.sequence) {
            return receiver.hold(chunk, window_bytes);
        }
        if receiver.is_busy() {
            return;
        }
        if chunk.sequence < receiver.stored {
            reach!(ChunkRepeated);
            // The answer to a probe must be recognizable. Any other answer spares the sender further repetitions.
            receiver.acknowledge(if chunk.sequence == 0 { 0 } else { receiver.stored - 1 }, window_bytes, out);
        } else if chunk.sequence == receiver.stored {
            receiver.store(chunk, self.now, out);
        } else {
            // This member has lost the earlier chunks, and a probe has started the transfer again.
            let message = PeerMessage::SnapshotAck {
                snapshot: receiver.id,
                sequence: ChunkAck::StartOver.into(),
                installed: None,
            };
            out.push(Output::Send { to: from, message });
        }
    }

    /// Handles [`super::io::Input::SnapshotWritten`] by acknowledging the chunk. After the final chunk, asks Raft to
    /// install the snapshot.
    pub(super) fn snapshot_written(
        &mut self,
        snapshot: SnapshotId,
        sequence: u64,
        generation: Generation,
        out: &mut Vec<Output>,
    ) {
        let window_bytes = self.config.snapshot_window_bytes;
        let Some(receiver) = self.receiver.as_mut().filter(|receiver| receiver.id == snapshot) else { return };
        assert_eq!(sequence, receiver.stored, "chunk {sequence} was stored after {}", receiver.stored);
        let last = receiver.storing.take().expect("a stored chunk was being stored");
        receiver.stored += 1;
        receiver.heard = self.now;
        receiver.acknowledge(sequence, window_bytes, out);
        if !last {
            if let Some((next, _)) = receiver.early.remove(&receiver.stored) {
                receiver.store(next, self.now, out);
            }
            return;
        }
        let index = receiver.index;
        if self.raft.status().commit >= index {
            reach!(SnapshotOvertakenWhileWritten);
            // The snapshot's entries arrived through the log in the meantime. The leader finds out with its next
            // probe.
            return self.abandon_snapshot(OVERTAKEN, out);
        }
        receiver.is_complete = true;
        let (term, config) = (receiver.index_term, receiver.config.clone());
        self.consensus(raft::Input::Install { index, term, config, generation }, out);
    }

    /// Notifies the sender that the snapshot has replaced this member's applied state.
    pub(super) fn snapshot_installed(&mut self, index: LogIndex, out: &mut Vec<Output>) {
        let Some(receiver) = self.receiver.take() else { return };
        assert!(receiver.is_complete, "a snapshot was installed before it was complete");
        out.push(receiver.reporter.report(TransferStage::Finished, self.now));
        let message = PeerMessage::SnapshotAck {
            snapshot: receiver.id,
            sequence: receiver.stored.saturating_sub(1),
            installed: Some(index),
        };
        out.push(Output::Send { to: receiver.from, message });
    }
}
