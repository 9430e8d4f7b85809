//! The rules for both sides of a snapshot transfer. (Raft thesis §5.1)

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{ChunkAck, PeerMessage, Replica, SnapshotId};
use quorate_core::{Instant, NodeId, raft};

use super::{RaftStep, Step, leads};
use crate::oracles::rules::{Check, require};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The highest chunk that was sent, and whether it is the final one.
    chunk: Option<(u64, bool)>,
    /// The time of the latest chunk, probe or acknowledgement, unless rows are being read.
    active: Option<Instant>,
    is_acknowledged: bool,
}

#[derive(Debug)]
struct Incoming {
    id: SnapshotId,
    next: u64,
    is_storing: bool,
    is_complete: bool,
}

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    outgoing: BTreeMap<SnapshotId, Outgoing>,
    incoming: Option<Incoming>,
    due: Vec<(SnapshotId, Reaction, &'static str)>,
    /// The followers for which Raft has requested a snapshot, and has not been told the result.
    requested: Vec<NodeId>,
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
                    Some(incoming) if incoming.is_storing || incoming.is_complete => return,
                    _ if chunk.sequence == next => Reaction::Store,
                    _ => Reaction::Acknowledge { is_installed: false },
                };
                self.due.push((
                    chunk.snapshot,
                    reaction,
                    "an idle follower stores the leader's next chunk, and answers any other",
                ));
            }
            Input::Receive { from, message: PeerMessage::SnapshotAck { snapshot, sequence, installed } } => {
                let Some(outgoing) = self.outgoing.get_mut(snapshot) else { return };
                outgoing.is_acknowledged = true;
                if replica.members().is_removed(*from) {
                    return;
                }
                if installed.is_some() || ChunkAck::from(*sequence) == ChunkAck::StartOver {
                    self.due.push((
                        *snapshot,
                        Reaction::Release,
                        "a transfer ends when the follower has installed or lost the snapshot",
                    ));
                } else if outgoing.active.is_some() && outgoing.chunk == Some((*sequence, false)) {
                    self.due.push((*snapshot, Reaction::Continue, "an acknowledged chunk is followed by the next one"));
                }
            }
            Input::SnapshotWritten { snapshot, .. } => {
                if let Some(incoming) = self.incoming.as_mut().filter(|it| it.id == *snapshot) {
                    incoming.is_storing = false;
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
            if let Some(done) = self.check_output(step.now, output)? {
                self.due.retain(|(id, reaction, _)| (*id, *reaction) != done);
            }
        }
        self.due.first().map_or(Ok(()), |(.., rule)| Err(*rule))?;
        if !leads(step.replica) {
            self.requested.clear();
            return require(self.outgoing.is_empty(), "a leader that steps down releases its snapshots");
        }
        let is_running = |to: &NodeId| self.outgoing.values().any(|it| it.to == *to);
        require(
            self.requested.iter().all(is_running),
            "a requested snapshot is sent, and its result is reported to Raft",
        )?;
        for outgoing in self.outgoing.values_mut() {
            let is_acknowledged = std::mem::take(&mut outgoing.is_acknowledged);
            let Some(active) = &mut outgoing.active else { continue };
            *active = if is_acknowledged { step.now } else { *active };
            step.require_by(*active + PROBE_INTERVAL, "an unacknowledged chunk is followed by a probe every second")?;
        }
        Ok(())
    }

    fn check_output(&mut self, now: Instant, output: &Output) -> Result<Option<(SnapshotId, Reaction)>, &'static str> {
        Ok(Some(match *output {
            Output::ReadSnapshot { snapshot, to } => {
                self.outgoing
                    .entry(snapshot)
                    .or_insert(Outgoing { to, chunk: None, active: None, is_acknowledged: false })
                    .active = None;
                (snapshot, Reaction::Continue)
            }
            Output::Send { message: PeerMessage::Snapshot(ref chunk), .. } => {
                let outgoing = self.outgoing.get_mut(&chunk.snapshot).ok_or("a released snapshot is not sent")?;
                let is_due = chunk.sequence == 0 || outgoing.is_acknowledged || outgoing.active.is_none();
                require(is_due, "a chunk is sent or repeated only after an acknowledgement")?;
                (outgoing.chunk, outgoing.active) = (outgoing.chunk.max(Some((chunk.sequence, chunk.last))), Some(now));
                (chunk.snapshot, Reaction::Continue)
            }
            Output::DropSnapshot { snapshot } => {
                self.outgoing.remove(&snapshot);
                (snapshot, Reaction::Release)
            }
            Output::WriteSnapshot { snapshot, sequence, last, .. } => {
                let earlier = self.incoming.replace(Incoming {
                    id: snapshot,
                    next: sequence + 1,
                    is_storing: true,
                    is_complete: last,
                });
                require(
                    earlier.as_ref().is_none_or(|it| !it.is_storing && !it.is_complete),
                    "a follower accepts no chunk while it stores one or installs a snapshot",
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
            _ => return Ok(None),
        }))
    }
}
