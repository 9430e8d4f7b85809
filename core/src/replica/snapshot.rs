//! Sending and receiving snapshots. (Raft §7: InstallSnapshot)
//!
//! The leader reads a consistent view of its applied state in chunks. The follower stores the chunks next to its
//! current state, and Raft switches to the snapshot once all chunks are durable. Only one chunk per follower is in
//! flight at a time, and it is resent until it is acknowledged.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Output, PeerMessage, Replica, SnapshotChunk, SnapshotId, raft};
use crate::entry::{Configuration, RecoveryState};
use crate::{Blob, Generation, Instant, LogIndex, NodeId, Term};

/// The time after which an unacknowledged chunk is resent.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// The number of times that a chunk is resent before the sender abandons the snapshot. Raft requests a new snapshot
/// when it hears from the follower again.
const RESENDS_MAX: u32 = 15;

/// The time that a receiver waits for the next chunk before it abandons the snapshot. It is longer than the time for
/// which the sender retries.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
const _: () =
    assert!(RECEIVE_TIMEOUT.as_secs() > RESEND_INTERVAL.as_secs() * RESENDS_MAX as u64, "a sender gives up first");

/// The sequence number that a receiver acknowledges if it lacks the earlier chunks, for example after a restart. It
/// makes the sender start over. Older builds ignore it, because no chunk has this number.
const START_OVER: u64 = u64::MAX;

/// The state of a snapshot transfer to one follower.
#[derive(Debug)]
pub(super) struct SnapshotSender {
    id: SnapshotId,
    /// The sequence number of the chunk that is being read or sent.
    sequence: u64,
    /// The chunk that is waiting for an acknowledgement, or `None` while the next chunk is being read.
    chunk: Option<SnapshotChunk>,
    sent: Instant,
    resends: u32,
}

impl SnapshotSender {
    pub(super) fn deadline(&self) -> Instant {
        if self.chunk.is_some() { self.sent + RESEND_INTERVAL } else { Instant::FAR }
    }
}

/// The state of an incoming snapshot transfer.
#[derive(Debug)]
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
}

impl SnapshotReceiver {
    pub(super) fn deadline(&self) -> Instant {
        if self.is_busy() { Instant::FAR } else { self.heard + RECEIVE_TIMEOUT }
    }

    /// Returns whether a chunk is being stored or the snapshot is being installed. A busy receiver accepts no chunks.
    fn is_busy(&self) -> bool {
        self.storing.is_some() || self.is_complete
    }
}

impl Replica {
    /// Starts a snapshot transfer to a follower that needs entries which the log no longer has. Does nothing if a
    /// transfer to that follower is in progress.
    pub(super) fn send_snapshot(&mut self, to: NodeId, out: &mut Vec<Output>) {
        if self.senders.contains_key(&to) {
            return;
        }
        self.snapshots_sent += 1;
        let id = SnapshotId { member: self.member, boot_id: self.config.boot_id, number: self.snapshots_sent };
        let sender = SnapshotSender { id, sequence: 0, chunk: None, sent: self.now, resends: 0 };
        self.senders.insert(to, sender);
        out.push(Output::ReadSnapshot { snapshot: id, to });
    }

    /// Cancels all outgoing snapshot transfers, because this member is no longer the leader.
    pub(super) fn stop_sending_snapshots(&mut self, out: &mut Vec<Output>) {
        for sender in core::mem::take(&mut self.senders).into_values() {
            out.push(Output::DropSnapshot { snapshot: sender.id });
        }
    }

    /// Handles [`super::Input::SnapshotRead`] by sending the chunk to the follower.
    pub(super) fn snapshot_read(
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
        let sequence = sender.sequence;
        let chunk = SnapshotChunk { snapshot, term, sequence, index, index_term, config, rows, last };
        sender.chunk = Some(chunk.clone());
        sender.sent = self.now;
        sender.resends = 0;
        out.push(Output::Send { to, message: PeerMessage::Snapshot(chunk) });
    }

    /// Cancels the snapshot transfer to `to`, and reports the failure to Raft.
    fn give_up_snapshot(&mut self, to: NodeId, out: &mut Vec<Output>) {
        if let Some(sender) = self.senders.remove(&to) {
            out.push(Output::DropSnapshot { snapshot: sender.id });
        }
        self.consensus(raft::Input::SnapshotSent { to, index: None }, out);
    }

    /// Handles [`PeerMessage::SnapshotAck`] by reading the next chunk, or by ending the transfer.
    pub(super) fn on_snapshot_ack(
        &mut self,
        from: NodeId,
        snapshot: SnapshotId,
        sequence: u64,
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
        if sequence == START_OVER {
            return self.give_up_snapshot(from, out);
        }
        let is_acknowledged = sender.chunk.as_ref().is_some_and(|chunk| chunk.sequence == sequence);
        if !is_acknowledged {
            return;
        }
        if sender.chunk.as_ref().is_some_and(|chunk| chunk.last) {
            // The snapshot is stored but not yet installed. Keep resending the final chunk until the follower reports
            // the installation.
            sender.sent = self.now;
            sender.resends = 0;
            return;
        }
        let chunk = sender.chunk.take().expect("it was just acknowledged");
        sender.sequence += 1;
        out.push(Output::ReadSnapshot { snapshot, to: from });
        let bytes = chunk.rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        self.consensus(raft::Input::SnapshotProgress { to: from, bytes }, out);
    }

    /// Resends overdue chunks, and abandons outgoing and incoming transfers that have timed out.
    pub(super) fn retry_snapshots(&mut self, out: &mut Vec<Output>) {
        let mut unreachable = Vec::new();
        for (&to, sender) in &mut self.senders {
            if self.now < sender.deadline() {
                continue;
            }
            let Some(chunk) = &mut sender.chunk else { continue };
            if sender.resends >= RESENDS_MAX {
                reach!(SnapshotAbandoned);
                unreachable.push(to);
                continue;
            }
            reach!(ChunkResent);
            chunk.term = self.status.term;
            sender.resends += 1;
            sender.sent = self.now;
            out.push(Output::Send { to, message: PeerMessage::Snapshot(chunk.clone()) });
        }
        for to in unreachable {
            self.give_up_snapshot(to, out);
        }
        if self.receiver.as_ref().is_some_and(|receiver| self.now >= receiver.deadline()) {
            reach!(SnapshotReceiveTimesOut);
            self.abandon_snapshot(out);
        }
    }

    /// Discards the incoming snapshot, if there is one.
    pub(super) fn abandon_snapshot(&mut self, out: &mut Vec<Output>) {
        if let Some(receiver) = self.receiver.take() {
            out.push(Output::AbandonSnapshot { snapshot: receiver.id });
        }
    }

    /// Handles [`PeerMessage::Snapshot`]. Stores the chunk if it is the next one expected, and acknowledges a duplicate
    /// again.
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
                self.abandon_snapshot(out);
            }
            return out.push(Output::Send { to: from, message });
        }
        if !is_known {
            if self.receiver.as_ref().is_some_and(SnapshotReceiver::is_busy) {
                return;
            }
            if chunk.sequence != 0 {
                let message =
                    PeerMessage::SnapshotAck { snapshot: chunk.snapshot, sequence: START_OVER, installed: None };
                return out.push(Output::Send { to: from, message });
            }
            reach!(SnapshotReplaced if self.receiver.is_some());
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
            });
        }
        let Some(receiver) = &mut self.receiver else { return };
        receiver.heard = self.now;
        if receiver.is_busy() {
            return;
        }
        if chunk.sequence < receiver.stored {
            reach!(ChunkRepeated);
            let message = PeerMessage::SnapshotAck { snapshot: receiver.id, sequence: chunk.sequence, installed: None };
            out.push(Output::Send { to: from, message });
        } else if chunk.sequence == receiver.stored {
            receiver.storing = Some(chunk.last);
            out.push(Output::WriteSnapshot {
                snapshot: chunk.snapshot,
                sequence: chunk.sequence,
                rows: chunk.rows,
                last: chunk.last,
            });
        }
    }

    /// Handles [`super::Input::SnapshotWritten`] by acknowledging the chunk. After the final chunk, asks Raft to
    /// install the snapshot.
    pub(super) fn snapshot_written(
        &mut self,
        snapshot: SnapshotId,
        sequence: u64,
        generation: Generation,
        out: &mut Vec<Output>,
    ) {
        let Some(receiver) = self.receiver.as_mut().filter(|receiver| receiver.id == snapshot) else { return };
        assert_eq!(sequence, receiver.stored, "chunk {sequence} was stored after {}", receiver.stored);
        let last = receiver.storing.take().expect("a stored chunk was being stored");
        receiver.stored += 1;
        receiver.heard = self.now;
        let (to, index) = (receiver.from, receiver.index);
        let message = PeerMessage::SnapshotAck { snapshot, sequence, installed: None };
        out.push(Output::Send { to, message });
        if !last {
            return;
        }
        if self.raft.status().commit >= index {
            reach!(SnapshotOvertakenWhileWritten);
            // The snapshot's entries arrived through the log in the meantime. The leader finds out when it resends the
            // final chunk.
            return self.abandon_snapshot(out);
        }
        receiver.is_complete = true;
        let (term, config) = (receiver.index_term, receiver.config.clone());
        self.consensus(raft::Input::Install { index, term, config, generation }, out);
    }

    /// Notifies the sender that the snapshot has replaced this member's applied state.
    pub(super) fn snapshot_installed(&mut self, index: LogIndex, out: &mut Vec<Output>) {
        let Some(receiver) = self.receiver.take() else { return };
        assert!(receiver.is_complete, "a snapshot was installed before it was complete");
        let message = PeerMessage::SnapshotAck {
            snapshot: receiver.id,
            sequence: receiver.stored.saturating_sub(1),
            installed: Some(index),
        };
        out.push(Output::Send { to: receiver.from, message });
    }
}
