//! The driver: feeds all pending events to consensus and returns the resulting effects as values.
//!
//! The driver is synchronous and does no I/O. The server carries out the effects with threads, files and sockets. The
//! simulator calls the same [`Driver::turn`] and carries them out on its models.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::entry::Record;
use quorate_core::error::Error;
use quorate_core::format::codec::{self, CodecError};
use quorate_core::replica::{self, PeerMessage, Replica, Request, Response};
use quorate_core::store::Members;
use quorate_core::{Instant, NodeId, RequestId, WriteId, raft};

use crate::applier;
use crate::lifecycle::{Gate, Lifecycle, START_READ};

/// Something that happened to this member.
#[derive(Debug)]
pub enum Event {
    /// A frame from a peer. It may be late, duplicated or out of order.
    Frame(NodeId, Bytes),
    /// A client's request. Its answer comes in [`Effects::responses`]. IDs from 2^63 on are reserved for the driver.
    Request(RequestId, Request),
    /// Any other input, such as a report from the log writer or the applier.
    Input(replica::Input),
}

/// A message for a peer. It may be lost; on one link and lane, frames should mostly keep their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The receiver.
    pub to: NodeId,
    /// An encoded [`PeerMessage`].
    pub bytes: Bytes,
    /// Whether the frame uses the snapshot lane. See [`Replica::takes_bulk_stream`].
    pub bulk: bool,
}

/// The results of one turn. The caller may carry them out concurrently and in any order, unless a field says otherwise.
#[derive(Debug, Default)]
pub struct Effects {
    /// Frames to send.
    pub frames: Vec<Frame>,
    /// Records to append to the log in order and sync. Afterwards, report [`replica::Input::Persisted`] with
    /// `persist_through`.
    pub records: Vec<Record>,
    /// The last write in `records`.
    pub persist_through: Option<WriteId>,
    /// Inputs for the applier, in order.
    pub applier: Vec<applier::Input>,
    /// Responses for clients.
    pub responses: Vec<(RequestId, Result<Response, Error>)>,
    /// Changes of the consensus status, newest last.
    pub status_changes: Vec<raft::Status>,
    /// Set if this member's state differs from the majority's: the index, this member's hash and the majority's hash.
    /// The state must not be read.
    pub diverged: Option<(quorate_core::LogIndex, u64, u64)>,
    /// The diverged state was replaced. If `diverged` is also set, the repair happened first.
    pub is_repaired: bool,
    /// The cluster has excluded this incarnation. The member must start over with a new one.
    pub is_excluded: bool,
    /// Set if the peers belong to a different cluster than this member's data, with the ID of their leader. The member
    /// must stop.
    pub other_cluster: Option<NodeId>,
    /// The new member list, if it changed. Frames go to these members from now on.
    pub members: Option<Arc<Members>>,
    /// Other members that were removed from the cluster. Frames to them will soon stop.
    pub removed_peers: Vec<NodeId>,
    /// This member was removed from the cluster and must stop.
    pub is_removed: bool,
    /// The sender and the error of each frame that could not be decoded.
    pub malformed: Vec<(NodeId, CodecError)>,
}

/// One member's replica, from its start to its stop.
#[derive(Debug)]
pub struct Driver {
    replica: Replica,
    lifecycle: Lifecycle,
    outputs: Vec<replica::Output>,
    requests: Vec<(RequestId, Request)>,
    /// The number of read index requests that the start has made.
    start_reads: u64,
}

impl Driver {
    /// Creates a driver for `replica`.
    #[must_use]
    pub fn new(replica: Replica) -> Self {
        Self { lifecycle: Lifecycle::new(&replica), replica, outputs: Vec::new(), requests: Vec::new(), start_reads: 0 }
    }

    /// [`quorate_core::raft::Raft::reseed`]
    pub fn reseed(&mut self, number: u64) {
        self.replica.reseed(number);
    }

    /// Returns the replica.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The latest time at which the next turn must run.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.replica.deadline().min(self.lifecycle.deadline())
    }

    /// Returns the rules for admitting clients, as of the last turn.
    #[must_use]
    pub fn gate(&self) -> Gate {
        self.lifecycle.gate()
    }

    /// Makes the member go through the [phases](crate::lifecycle::Phase) of a stop, from the next turn on. A leader waits
    /// at most `handover_timeout` for its successor. Later calls change nothing.
    pub fn stop(&mut self, handover_timeout: Duration) {
        self.lifecycle.stop(handover_timeout);
    }

    /// See [`Replica::stream_opened`]. Takes effect in the next turn.
    pub fn stream_opened(&mut self, to: NodeId) {
        self.replica.stream_opened(to);
    }

    /// Reports that the last client of a stopping member has disconnected. Takes effect in the next turn.
    pub fn clients_gone(&mut self) {
        self.lifecycle.clients_gone();
    }

    /// Processes all `events` at time `now` and appends the results to `effects`.
    ///
    /// All records of a turn need one write and one sync. All requests of a turn form one proposal and one read round.
    pub fn turn(&mut self, now: Instant, events: &mut Vec<Event>, effects: &mut Effects) {
        for event in events.drain(..) {
            match event {
                Event::Request(id, request) => self.requests.push((id, request)),
                Event::Input(input) => self.replica.step(now, input, &mut self.outputs),
                Event::Frame(from, bytes) => match codec::decode::<PeerMessage>(bytes) {
                    Ok(message) => {
                        self.replica.step(now, replica::Input::Receive { from, message }, &mut self.outputs);
                    }
                    Err(error) => effects.malformed.push((from, error)),
                },
            }
        }
        if self.lifecycle.begin_read(now) {
            self.requests.push((RequestId(START_READ.0 + self.start_reads), Request::ReadIndex));
            self.start_reads += 1;
        }
        if !self.requests.is_empty() {
            let requests = std::mem::take(&mut self.requests);
            self.replica.step(now, replica::Input::Requests(requests), &mut self.outputs);
        }
        if now >= self.replica.deadline() {
            self.replica.step(now, replica::Input::Wake, &mut self.outputs);
        }
        self.collect_outputs(now, effects);
        if self.lifecycle.advance(now, &self.replica) {
            self.replica.step(now, replica::Input::StepDown, &mut self.outputs);
            self.collect_outputs(now, effects);
        }
    }

    /// Calls `step` with the replica between two turns, and appends the outputs that it produces to `effects`. The
    /// adapter for etcd's protocol uses it.
    pub fn with_replica<R>(
        &mut self,
        now: Instant,
        effects: &mut Effects,
        step: impl FnOnce(&mut Replica, &mut Vec<replica::Output>) -> R,
    ) -> R {
        let result = step(&mut self.replica, &mut self.outputs);
        self.collect_outputs(now, effects);
        result
    }

    fn collect_outputs(&mut self, now: Instant, effects: &mut Effects) {
        for output in self.outputs.drain(..) {
            match output {
                replica::Output::Respond { id, result } if id >= START_READ => {
                    self.lifecycle.read_answered(now, result.map(drop), &self.replica);
                }
                replica::Output::Excluded => {
                    self.lifecycle.excluded();
                    effects.add(output, &self.replica);
                }
                output => effects.add(output, &self.replica),
            }
        }
    }
}

impl Effects {
    fn add(&mut self, output: replica::Output, replica: &Replica) {
        use replica::Output;
        match output {
            Output::Send { to, message } => {
                let bulk = replica.takes_bulk_stream(to, &message);
                self.frames.push(Frame { to, bytes: codec::encode(&message).into(), bulk });
            }
            Output::Persist { write, records } => {
                self.records.extend(records);
                self.persist_through = Some(write);
            }
            Output::Apply { entries } => self.applier.push(applier::Input::Apply(entries)),
            Output::Restore { index, generation } => self.applier.push(applier::Input::Restore { index, generation }),
            Output::ReadSnapshot { snapshot, to } => self.applier.push(applier::Input::ReadSnapshot { snapshot, to }),
            Output::DropSnapshot { snapshot } => self.applier.push(applier::Input::DropSnapshot(snapshot)),
            Output::WriteSnapshot { snapshot, sequence, rows, last } => {
                self.applier.push(applier::Input::WriteSnapshot { snapshot, sequence, rows, last });
            }
            Output::AbandonSnapshot { snapshot } => self.applier.push(applier::Input::AbandonSnapshot(snapshot)),
            Output::Respond { id, result } => self.responses.push((id, result)),
            Output::Changed(status) => self.status_changes.push(status),
            Output::Diverged { index, ours, theirs } => self.diverged = Some((index, ours, theirs)),
            Output::Repaired => (self.diverged, self.is_repaired) = (None, true),
            Output::Excluded => self.is_excluded = true,
            Output::OtherCluster { leader } => self.other_cluster = Some(leader),
            Output::Members(members) => self.members = Some(members),
            Output::MemberRemoved(id) => self.removed_peers.push(id),
            Output::Removed => self.is_removed = true,
        }
    }
}
