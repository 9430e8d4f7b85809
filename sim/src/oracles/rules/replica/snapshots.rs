//! The rules for both sides of a snapshot transfer. (Raft thesis §5.1)

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{ChunkAck, PeerMessage, Replica, SnapshotChunk, SnapshotId, TransferStage};
use quorate_core::{Instant, LogIndex, NodeId, raft};

use super::{RaftStep, Step, leads};
use crate::oracles::rules::{Check, require};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const WINDOW_CHUNKS: u64 = 64;

/// An output that the current step must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    Acknowledge { is_installed: bool },
    Store,
    Abandon,
    Continue,
    Release,
}

#[derive(Debug)]
struct Outgoing {
    to: NodeId,
    /// The snapshot's last entry, once a chunk has been sent.
    index: LogIndex,
    /// The highest chunk that was sent, and whether it is the final one.
    chunk: Option<(u64, bool)>,
    /// The size of the rows in each chunk that was sent, but not acknowledged.
    unacknowledged: BTreeMap<u64, u64>,
    /// The bytes that the follower has offered to hold.
    window: u64,
    /// The time of the latest chunk, probe or acknowledgement.
    active: Instant,
    is_reading: bool,
    /// The highest chunk that had been sent when a probe was last answered.
    may_be_lost: u64,
    /// Whether an acknowledgement has arrived in this step.
    is_acknowledged: bool,
}

impl Outgoing {
    fn new(to: NodeId, active: Instant) -> Self {
        let unacknowledged = BTreeMap::new();
        Self {
            to,
            index: LogIndex(0),
            chunk: None,
            unacknowledged,
            window: 0,
            active,
            is_reading: false,
            may_be_lost: 0,
            is_acknowledged: false,
        }
    }

    fn check_sent(&mut self, step: &Step<'_>, chunk: &SnapshotChunk) {
        if self.chunk.is_some_and(|(highest, _)| chunk.sequence <= highest) {
            step.policies
                .expect(chunk.sequence <= self.may_be_lost, "a chunk is repeated only after a probe was answered");
            return;
        }
        let (count, bytes) = (self.unacknowledged.len() as u64, self.unacknowledged.values().sum::<u64>());
        self.index = chunk.index;
        self.chunk = Some((chunk.sequence, chunk.last));
        self.unacknowledged.insert(chunk.sequence, chunk.rows.iter().map(|it| (it.0.len() + it.1.len()) as u64).sum());
        step.policies.expect(
            count == 0 || (chunk.sequence - count > 1 && count < WINDOW_CHUNKS && bytes < self.window),
            "several chunks are in flight only after chunk 1, and within the follower's window",
        );
    }
}

#[derive(Debug)]
struct Incoming {
    id: SnapshotId,
    next: u64,
    is_storing: bool,
    is_complete: bool,
}

impl Incoming {
    /// Returns whether the follower must keep chunk `sequence` until its turn.
    fn holds(&self, sequence: u64) -> bool {
        let stored = self.next - u64::from(self.is_storing);
        stored > 1 && sequence > stored && sequence < stored + WINDOW_CHUNKS
    }
}

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    outgoing: BTreeMap<SnapshotId, Outgoing>,
    incoming: Option<Incoming>,
    due: Vec<(SnapshotId, Reaction, &'static str)>,
    /// The followers for which Raft has requested a snapshot, and has not been told the result.
    requested: Vec<NodeId>,
    /// The chunks that have arrived before their turn.
    early: BTreeSet<(SnapshotId, u64)>,
    /// The transfers whose start was reported, but not their end.
    reported: usize,
}

impl Snapshots {
    pub(super) fn observe(&mut self, replica: &Replica, input: &Input) {
        let status = replica.raft().status();
        match input {
            Input::Receive { from, message: PeerMessage::Snapshot(chunk) }
                if status.leader == Some(*from)
                    && chunk.term == status.term
                    && !replica.members().is_removed(*from) =>
            {
                let next = self.incoming.as_ref().filter(|it| it.id == chunk.snapshot).map_or(0, |it| it.next);
                let reaction = match &self.incoming {
                    _ if status.commit >= chunk.index => Reaction::Acknowledge { is_installed: true },
                    Some(incoming) if incoming.id == chunk.snapshot && incoming.holds(chunk.sequence) => {
                        self.early.insert((chunk.snapshot, chunk.sequence));
                        return;
                    }
                    Some(incoming) if incoming.is_storing || incoming.is_complete => return,
                    _ if chunk.sequence == next => Reaction::Store,
                    _ => Reaction::Acknowledge { is_installed: false },
                };
                self.due.push((
                    chunk.snapshot,
                    reaction,
                    "an idle follower stores the leader's next chunk, and answers any that it does not hold",
                ));
            }
            Input::Receive { from, message: PeerMessage::SnapshotAck { snapshot, sequence, installed } } => {
                let Some(outgoing) = self.outgoing.get_mut(snapshot) else { return };
                outgoing.is_acknowledged = true;
                let already_due = self.due.len();
                if installed.is_some() || ChunkAck::from(*sequence) == ChunkAck::StartOver {
                    self.due.push((
                        *snapshot,
                        Reaction::Release,
                        "a transfer ends when the follower has installed or lost the snapshot",
                    ));
                } else if outgoing.unacknowledged.contains_key(sequence) {
                    outgoing.unacknowledged.retain(|other, _| other > sequence);
                    // A leader may replace a snapshot that is outdated before its first row is sent.
                    let is_outdated = *sequence == 0 && outgoing.index < replica.raft().log_start();
                    if !outgoing.is_reading && !is_outdated && outgoing.chunk == Some((*sequence, false)) {
                        self.due.push((
                            *snapshot,
                            Reaction::Continue,
                            "an acknowledged chunk is followed by the next one",
                        ));
                    }
                } else if *sequence == 0 {
                    outgoing.may_be_lost = outgoing.chunk.map_or(0, |(highest, _)| highest);
                }
                // A leader may use the acknowledgement of a removed member, or ignore it.
                if replica.members().is_removed(*from) {
                    self.due.truncate(already_due);
                }
            }
            Input::Receive { message: PeerMessage::SnapshotWindow { snapshot, bytes }, .. } => {
                self.outgoing.entry(*snapshot).and_modify(|it| it.window = it.window.max(*bytes));
            }
            Input::SnapshotRead { snapshot, .. } => {
                self.outgoing.entry(*snapshot).and_modify(|it| it.is_reading = false);
            }
            Input::SnapshotWritten { snapshot, .. } => {
                if let Some(incoming) = self.incoming.as_mut().filter(|it| it.id == *snapshot) {
                    incoming.is_storing = false;
                    if self.early.remove(&(*snapshot, incoming.next)) {
                        self.due.push((*snapshot, Reaction::Store, "an early chunk is stored in its turn"));
                    }
                    self.due.push((
                        *snapshot,
                        Reaction::Acknowledge { is_installed: false },
                        "a stored chunk is acknowledged",
                    ));
                }
            }
            Input::Restored { .. } => {
                let reaction = Reaction::Acknowledge { is_installed: true };
                self.due
                    .extend(self.incoming.take().map(|it| (it.id, reaction, "an installed snapshot is acknowledged")));
            }
            _ => {}
        }
    }

    pub(super) fn observe_raft(&mut self, step: &RaftStep<'_>) {
        if let raft::Input::SnapshotSent { to, .. } = step.input {
            self.requested.retain(|other| other != to);
        }
        for output in step.outputs {
            match (output, &self.incoming) {
                (raft::Output::NeedsSnapshot { to }, _) => self.requested.push(*to),
                (raft::Output::DiscardSnapshot { .. }, Some(it)) => {
                    self.due.push((it.id, Reaction::Abandon, "a discarded snapshot is deleted"))
                }
                _ => {}
            }
        }
    }

    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        for output in step.outputs {
            if let Some(done) = self.check_output(step, output)? {
                self.due.retain(|(id, reaction, _)| (*id, *reaction) != done);
            }
        }
        self.due.drain(..).for_each(|(.., rule)| step.policies.expect(false, rule));
        let running = self.outgoing.len() + usize::from(self.incoming.is_some());
        step.policies.expect(self.reported == running, "the start and the end of each transfer are reported");
        if !leads(step.replica) {
            self.requested.clear();
            return require(self.outgoing.is_empty(), "a leader that steps down releases its snapshots");
        }
        let is_running = |to: &NodeId| self.outgoing.values().any(|it| it.to == *to);
        step.policies.expect(
            self.requested.iter().all(is_running),
            "a requested snapshot is sent, and its result is reported to Raft",
        );
        for outgoing in self.outgoing.values_mut() {
            if std::mem::take(&mut outgoing.is_acknowledged) {
                outgoing.active = step.now;
            }
            if !outgoing.unacknowledged.is_empty() || !outgoing.is_reading {
                step.expect_by(
                    outgoing.active + PROBE_INTERVAL,
                    "an unacknowledged chunk is followed by a probe every second",
                );
            }
        }
        Ok(())
    }

    fn check_output(
        &mut self,
        step: &Step<'_>,
        output: &Output,
    ) -> Result<Option<(SnapshotId, Reaction)>, &'static str> {
        let now = step.now;
        Ok(Some(match *output {
            Output::ReadSnapshot { snapshot, to } => {
                let outgoing = self.outgoing.entry(snapshot).or_insert_with(|| Outgoing::new(to, now));
                require(!std::mem::replace(&mut outgoing.is_reading, true), "a snapshot has one read at a time")?;
                (snapshot, Reaction::Continue)
            }
            Output::Send { message: PeerMessage::Snapshot(ref chunk), .. } => {
                let outgoing = self.outgoing.get_mut(&chunk.snapshot).ok_or("a released snapshot is not sent")?;
                outgoing.check_sent(step, chunk);
                outgoing.active = now;
                (chunk.snapshot, Reaction::Continue)
            }
            Output::DropSnapshot { snapshot } => {
                self.outgoing.remove(&snapshot);
                (snapshot, Reaction::Release)
            }
            Output::WriteSnapshot { snapshot, sequence, last, .. } => {
                self.early.retain(|_| sequence > 0);
                let earlier = self.incoming.replace(Incoming {
                    id: snapshot,
                    next: sequence + 1,
                    is_storing: true,
                    is_complete: last,
                });
                require(
                    earlier.as_ref().is_none_or(|it| !it.is_storing && !it.is_complete),
                    "a follower stores no chunk while it stores another or installs a snapshot",
                )?;
                require(
                    sequence == earlier.filter(|it| it.id == snapshot).map_or(0, |it| it.next),
                    "chunks are stored in order",
                )?;
                (snapshot, Reaction::Store)
            }
            Output::AbandonSnapshot { snapshot } => {
                self.incoming = None;
                (snapshot, Reaction::Abandon)
            }
            Output::Send { message: PeerMessage::SnapshotAck { snapshot, installed, .. }, .. } => {
                (snapshot, Reaction::Acknowledge { is_installed: installed.is_some() })
            }
            Output::Transfer(report) => {
                self.reported = match report.stage {
                    TransferStage::Started => self.reported + 1,
                    TransferStage::Running => self.reported,
                    _ => self.reported.checked_sub(1).ok_or("a transfer ends only once")?,
                };
                return Ok(None);
            }
            _ => return Ok(None),
        }))
    }
}
