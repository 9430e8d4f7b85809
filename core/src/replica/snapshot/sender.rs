//! The leader's side of a snapshot transfer.
//!
//! Several chunks can be in flight (`window.rs`). A timer cannot tell a lost chunk from one on a slow link, so the sender
//! repeats chunks only when it has evidence of a loss. Chunk 0 has no rows, and copies of it serve as *probes* that
//! follow the chunks on their stream. A receiver of any release acknowledges such a duplicate, unless it is busy storing a
//! chunk. If a probe is acknowledged before an earlier chunk, that chunk or its acknowledgement was therefore lost.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::report::{Reporter, TransferStage};
use super::window::Window;
use super::{CHUNK_TIMEOUT, memory_bytes};
use crate::replica::io::Output;
use crate::replica::{ChunkAck, PeerMessage, Replica, SnapshotChunk, SnapshotId};
use crate::{Blob, Instant, LogIndex, NodeId, Term, raft};

/// The interval between probes while a chunk is unacknowledged.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The sender abandons the snapshot after this many failures for one chunk. A failure is a loss of the chunk, or a probe
/// to a follower that answers no heartbeats. Raft requests a new snapshot when it hears from the follower again.
const FAILURES_MAX: u32 = 15;
/// The reason for abandoning a snapshot from which the follower could not catch up.
const OUTDATED: &str = "the log no longer has the entries that follow the snapshot";

/// The state of a snapshot transfer to one follower.
#[derive(Clone, Debug)]
pub(in crate::replica) struct SnapshotSender {
    id: SnapshotId,
    /// Chunk 0. It is `None` until the first rows have been read.
    probe: Option<SnapshotChunk>,
    /// The sequence number of the next new chunk.
    sequence: u64,
    /// The rows that have been read, but not sent.
    rows: VecDeque<(Blob, Blob)>,
    /// Whether `rows` ends with the snapshot's final row.
    is_read: bool,
    /// When rows were requested, until they arrive.
    read_began: Option<Instant>,
    window: Window,
    /// Set while a chunk or the installation is unacknowledged.
    wait: Option<Wait>,
    reporter: Reporter,
}

/// The wait for the follower's next acknowledgement.
#[derive(Clone, Debug)]
struct Wait {
    began: Instant,
    /// When the latest probe after `began` was sent.
    probed: Option<Instant>,
    /// When a stream to the follower was reopened, until the next probe. Chunks may have been lost with the old stream.
    reopened: Option<Instant>,
    failures: u32,
}

impl SnapshotSender {
    fn new(id: SnapshotId, reporter: Reporter) -> Self {
        Self {
            id,
            probe: None,
            sequence: 0,
            rows: VecDeque::new(),
            is_read: false,
            read_began: None,
            window: Window::new(),
            wait: None,
            reporter,
        }
    }

    pub(in crate::replica) fn deadline(&self) -> Instant {
        let Some(wait) = &self.wait else { return Instant::FAR };
        wait.reopened.unwrap_or(wait.probed.unwrap_or(wait.began) + PROBE_INTERVAL)
    }

    /// Makes the next probe due at once.
    pub(in crate::replica) fn stream_opened(&mut self, now: Instant) {
        if let Some(wait) = &mut self.wait {
            wait.reopened = Some(now);
        }
    }

    /// Returns whether the final chunk has been built.
    fn is_exhausted(&self) -> bool {
        self.is_read && self.rows.is_empty() && self.sequence > 1
    }

    /// Returns whether the follower has kept chunk 0 waiting, and the log has moved beyond the snapshot in that time.
    fn is_outdated_before_start(&self, log_start: LogIndex) -> bool {
        let has_waited = self.window.oldest() == Some(0) && self.wait.as_ref().is_some_and(|it| it.probed.is_some());
        has_waited && self.probe.as_ref().is_some_and(|probe| probe.index < log_start)
    }

    /// Fills the window with chunks, and requests more rows if they run out.
    fn advance(&mut self, to: NodeId, now: Instant, out: &mut Vec<Output>) {
        while self.window.has_room() {
            if let Some(chunk) = self.window.send(now) {
                out.push(Output::Send { to, message: PeerMessage::Snapshot(chunk) });
            } else if self.is_exhausted() || self.read_began.is_some() {
                break;
            } else if let Some(chunk) = self.next_chunk() {
                self.window.push(chunk);
            } else {
                self.read_began = Some(now);
                out.push(Output::ReadSnapshot { snapshot: self.id, to });
            }
        }
        if self.window.oldest().is_some() || self.is_exhausted() {
            self.wait.get_or_insert(Wait { began: now, probed: None, reopened: None, failures: 0 });
        }
    }

    /// Builds the next chunk, unless its rows have yet to be read.
    fn next_chunk(&mut self) -> Option<SnapshotChunk> {
        let mut chunk = self.probe.clone().filter(|_| self.is_read || !self.rows.is_empty())?;
        if self.sequence > 0 {
            let mut bytes = 0;
            while bytes < self.window.chunk_bytes()
                && let Some(row) = self.rows.pop_front()
            {
                bytes += memory_bytes(&row);
                chunk.rows.push(row);
            }
            (chunk.sequence, chunk.last) = (self.sequence, self.is_read && self.rows.is_empty());
        }
        self.sequence += 1;
        Some(chunk)
    }

    fn end(self, stage: TransferStage, now: Instant) -> [Output; 2] {
        [self.reporter.report(stage, now), Output::DropSnapshot { snapshot: self.id }]
    }
}

impl Replica {
    /// Starts a snapshot transfer to a follower that needs entries which the log no longer has. Does nothing if a
    /// transfer to that follower is in progress.
    pub(in crate::replica) fn send_snapshot(&mut self, to: NodeId, out: &mut Vec<Output>) {
        if self.is_sending_snapshot(to) {
            return;
        }
        self.announce_snapshot(to, out);
        self.snapshots_sent += 1;
        let id = SnapshotId { member: self.member, boot_id: self.config.boot_id, number: self.snapshots_sent };
        let mut sender = SnapshotSender::new(id, Reporter::sending(to, self.now));
        out.push(sender.reporter.report(TransferStage::Started, self.now));
        sender.advance(to, self.now, out);
        self.leading.as_mut().expect("only a leader sends snapshots").senders.insert(to, sender);
    }

    pub(in crate::replica) fn is_sending_snapshot(&self, to: NodeId) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.senders.contains_key(&to))
    }

    /// Returns whether a transfer has been waiting for this member's disk for `timeout`.
    pub(in crate::replica) fn is_snapshot_read_stuck(&self, timeout: Duration) -> bool {
        let senders = self.leading.iter().flat_map(|leading| leading.senders.values());
        senders.filter_map(|sender| sender.read_began).any(|began| self.now >= began + timeout)
    }

    /// Cancels all outgoing snapshot transfers, because this member is no longer the leader.
    pub(in crate::replica) fn cancel_snapshots(
        &self,
        senders: BTreeMap<NodeId, SnapshotSender>,
        out: &mut Vec<Output>,
    ) {
        for sender in senders.into_values() {
            out.extend(sender.end(TransferStage::Failed("this member is no longer the leader"), self.now));
        }
    }

    /// Handles [`crate::replica::Input::SnapshotRead`] by sending the next chunks to the follower.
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
        let Some(leading) = &mut self.leading else { return };
        let Some(sender) = leading.senders.get_mut(&to).filter(|sender| sender.id == snapshot) else { return };
        let Some(config) = config else {
            reach!(SnapshotTooOld);
            // The log has been compacted past the snapshot's index, so the follower could not catch up from this
            // snapshot. Start over with a newer snapshot.
            self.give_up_snapshot(to, OUTDATED, out);
            return;
        };
        let probe =
            SnapshotChunk { snapshot, term, sequence: 0, index, index_term, config, rows: Vec::new(), last: false };
        (sender.probe, sender.rows, sender.is_read) = (Some(probe), rows.into(), last);
        (sender.read_began, sender.reporter.index) = (None, Some(index));
        sender.advance(to, self.now, out);
    }

    /// Handles [`crate::replica::PeerMessage::SnapshotWindow`].
    pub(in crate::replica) fn on_snapshot_window(&mut self, from: NodeId, snapshot: SnapshotId, bytes: u64) {
        let bytes = bytes.min(self.config.snapshot_window_bytes);
        let Some(leading) = &mut self.leading else { return };
        if let Some(sender) = leading.senders.get_mut(&from).filter(|sender| sender.id == snapshot) {
            sender.window.offer = bytes;
        }
    }

    /// Cancels the snapshot transfer to `to`, and reports the failure to Raft.
    pub(in crate::replica) fn give_up_snapshot(&mut self, to: NodeId, reason: &'static str, out: &mut Vec<Output>) {
        if let Some(sender) = self.leading.as_mut().and_then(|leading| leading.senders.remove(&to)) {
            out.extend(sender.end(TransferStage::Failed(reason), self.now));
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
        let Some(leading) = &mut self.leading else { return };
        let Some(sender) = leading.senders.get_mut(&from).filter(|sender| sender.id == snapshot) else { return };
        if installed.is_some() {
            out.extend(
                leading.senders.remove(&from).into_iter().flat_map(|it| it.end(TransferStage::Finished, self.now)),
            );
            self.hashes.discard(from); // These hashes describe the state that the snapshot replaced.
            self.consensus(raft::Input::SnapshotSent { to: from, index: installed }, out);
            return;
        }
        let ChunkAck::Stored(sequence) = ack else {
            return self.give_up_snapshot(from, "the transfer was interrupted, and must start over", out);
        };
        if sender.is_outdated_before_start(self.raft.log_start()) {
            // A follower ignores chunk 0 while it loads the previous snapshot. If it then got this outdated one, the next
            // snapshot would have to wait in the same way, and so would all later ones.
            return self.give_up_snapshot(from, OUTDATED, out);
        }
        let Some(wait) = &mut sender.wait else { return };
        let oldest = sender.window.oldest();
        if oldest.is_some_and(|oldest| (oldest..sender.sequence).contains(&sequence)) {
            // Chunks are stored in order, so this also stands for the earlier acknowledgements.
            let bytes = sender.window.acknowledge(sequence, self.now);
            sender.wait = None;
            sender.reporter.advance(bytes, self.now, out);
            sender.advance(from, self.now, out);
            self.consensus(raft::Input::SnapshotProgress { to: from, bytes }, out);
        } else if sequence == 0 && wait.probed.take().is_some() {
            if oldest.is_none() {
                // A follower answers no probes while it installs the snapshot.
                return self.give_up_snapshot(from, "the follower has not installed the snapshot", out);
            }
            reach!(ChunkResent);
            (wait.began, wait.failures) = (self.now, wait.failures + 1);
            sender.window.rewind();
            sender.advance(from, self.now, out);
        }
    }

    /// Sends the probes that are due, and abandons the transfers that have failed.
    pub(in crate::replica) fn retry_snapshots(&mut self, out: &mut Vec<Output>) {
        let Some(leading) = &mut self.leading else { return };
        let mut failed = Vec::new();
        for (&to, sender) in leading.senders.iter_mut().filter(|(_, sender)| self.now >= sender.deadline()) {
            let (Some(wait), Some(probe)) = (&mut sender.wait, &sender.probe) else { continue };
            if wait.failures >= FAILURES_MAX || self.now >= wait.began + CHUNK_TIMEOUT {
                reach!(SnapshotAbandoned);
                failed.push(to);
                continue;
            }
            wait.failures += u32::from(!self.raft.recently_active_members().contains(&to));
            wait.probed = Some(self.now);
            wait.reopened = None;
            sender.reporter.advance(0, self.now, out);
            out.push(Output::Send { to, message: PeerMessage::Snapshot(probe.clone()) });
        }
        for to in failed {
            self.give_up_snapshot(to, "the follower does not acknowledge the snapshot", out);
        }
    }
}
