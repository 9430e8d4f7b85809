//! The driver: feeds all pending events to consensus and returns the resulting effects as values.
//!
//! The driver is synchronous and does no I/O. The server carries out the effects with threads, files and sockets. The
//! simulator calls the same [`Driver::run_turn`] and carries them out on its models.

mod bundles;
pub mod io;

use std::time::Duration;

use bytes::Bytes;
use quorate_core::format::codec;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::store::View;
use quorate_core::{Instant, NodeId, RequestId};

use crate::lifecycle::{Gate, Lifecycle, START_READ};
use crate::quota_alarm::{self, QuotaAlarm};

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

/// One member's replica, from its start to its stop.
#[derive(Debug)]
pub struct Driver {
    replica: Replica,
    lifecycle: Lifecycle,
    outputs: Vec<Output>,
    requests: Vec<(RequestId, Request)>,
    /// The number of read index requests that the start has made.
    start_reads: u64,
    bundles: bundles::Bundles,
    /// `None` unless [`Driver::with_quota`] was called.
    quota_alarm: Option<QuotaAlarm>,
}

quorate_core::at_rest! {
    Driver {
        temporary: outputs, requests;
        parts: replica, lifecycle, bundles;
        lasting: start_reads, quota_alarm;
    }
}

impl Driver {
    /// Creates a driver for `replica`.
    #[must_use]
    pub fn new(replica: Replica) -> Self {
        Self {
            lifecycle: Lifecycle::new(&replica),
            replica,
            outputs: Vec::new(),
            requests: Vec::new(),
            start_reads: 0,
            bundles: bundles::Bundles::default(),
            quota_alarm: None,
        }
    }

    /// Makes the member clear the NOSPACE alarm that its quota has raised, once there is room. `view` is the state with which
    /// it starts.
    #[must_use]
    pub fn with_quota(self, view: &View) -> Self {
        Self { quota_alarm: Some(QuotaAlarm::new(&self.replica, view)), ..self }
    }

    /// [`quorate_core::raft::Raft::reseed`]
    pub fn reseed(&mut self, number: u64) {
        self.replica.reseed(number);
    }

    /// See [`Replica::set_leader_priority`].
    pub fn set_leader_priority(&mut self, priority: u64) {
        self.replica.set_leader_priority(priority);
    }

    /// Returns the replica.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns whether a request with which the driver clears this member's NOSPACE alarm waits for its answer.
    #[must_use]
    pub fn is_clearing_alarm(&self) -> bool {
        self.quota_alarm.as_ref().is_some_and(QuotaAlarm::is_waiting)
    }

    /// The latest time at which the next turn must run.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let alarm = self.quota_alarm.as_ref().map_or(Instant::FAR, QuotaAlarm::deadline);
        self.replica.deadline().min(self.lifecycle.deadline()).min(self.bundles.deadline()).min(alarm)
    }

    /// Returns the rules for admitting clients, as of the last turn.
    #[must_use]
    pub fn gate(&self) -> Gate {
        self.lifecycle.gate()
    }

    /// Makes the member go through the [phases](crate::lifecycle::Phase) of a stop, from the next turn on. A leader waits
    /// at most `handover_timeout` for its successor. Later calls change nothing.
    pub fn stop(&mut self, handover_timeout: Duration) {
        self.set_leader_priority(0); // The leadership must not come back.
        self.lifecycle.stop(handover_timeout);
    }

    /// See [`Replica::stream_opened`]. Takes effect in the next turn.
    pub fn stream_opened(&mut self, to: NodeId) {
        self.replica.stream_opened(to);
    }

    /// See [`Replica::move_to`]. Takes effect in the next turn.
    pub fn move_to(&mut self, peer_urls: Option<Vec<String>>) {
        self.replica.move_to(peer_urls);
    }

    /// Reports that the last client of a stopping member has disconnected. Takes effect in the next turn.
    pub fn clients_gone(&mut self) {
        self.lifecycle.clients_gone();
    }

    /// Processes all `events` at time `now` and appends the results to `effects`.
    ///
    /// All records of a turn need one write and one sync. All requests of a turn form one proposal and one read round.
    pub fn run_turn(&mut self, now: Instant, events: &mut Vec<io::Event>, effects: &mut io::Effects) {
        let mut abandoned = Vec::new();
        for event in events.drain(..) {
            match event {
                // The replica must get the request first, which may have arrived in this turn.
                io::Event::Input(input @ Input::Abandoned(_)) => abandoned.push(input),
                io::Event::Request(id, request) => self.requests.push((id, request)),
                io::Event::Input(input) => {
                    self.quota_alarm.iter_mut().for_each(|alarm| alarm.observe(&input));
                    self.replica.handle(now, input, &mut self.outputs);
                }
                // A stored value shares the memory of its entry, so the entry must not keep a whole frame alive.
                io::Event::Frame(from, bytes) => match codec::decode_copying::<PeerMessage>(&bytes) {
                    Ok(message) => {
                        self.replica.handle(now, Input::Receive { from, message }, &mut self.outputs);
                    }
                    Err(error) => effects.malformed.push((from, error)),
                },
            }
        }
        if self.lifecycle.begin_read(now) {
            self.requests.push((RequestId(START_READ.0 + self.start_reads), Request::ReadIndex));
            self.start_reads += 1;
        }
        self.requests.extend(self.quota_alarm.as_mut().and_then(|alarm| alarm.next_request(now, &self.replica)));
        if !self.requests.is_empty() {
            let requests = std::mem::take(&mut self.requests);
            self.replica.handle(now, Input::Requests(requests), &mut self.outputs);
        }
        abandoned.into_iter().for_each(|input| self.replica.handle(now, input, &mut self.outputs));
        if now >= self.replica.deadline() {
            self.replica.handle(now, Input::Wake, &mut self.outputs);
        }
        self.collect_outputs(now, effects);
        if self.lifecycle.advance(now, &self.replica) {
            self.replica.handle(now, Input::StepDown, &mut self.outputs);
            self.collect_outputs(now, effects);
        }
    }

    /// Calls `step` with the replica between two turns, and appends the outputs that it produces to `effects`. The
    /// adapter for etcd's protocol uses it.
    pub fn step_replica<R>(
        &mut self,
        now: Instant,
        effects: &mut io::Effects,
        step: impl FnOnce(&mut Replica, &mut Vec<Output>) -> R,
    ) -> R {
        let result = step(&mut self.replica, &mut self.outputs);
        self.collect_outputs(now, effects);
        result
    }

    fn collect_outputs(&mut self, now: Instant, effects: &mut io::Effects) {
        let first = effects.frames.len();
        for output in self.outputs.drain(..) {
            match output {
                Output::Respond { id, result } if id >= quota_alarm::FIRST_REQUEST => {
                    self.quota_alarm.iter_mut().for_each(|alarm| alarm.answered(now, result.is_ok()));
                }
                Output::Respond { id, result } if id >= START_READ => {
                    self.lifecycle.read_answered(now, result.map(drop), &self.replica);
                }
                Output::Excluded => {
                    self.lifecycle.excluded();
                    effects.add(output, &self.replica);
                }
                output => effects.add(output, &self.replica),
            }
        }
        let (raft, wait) = (self.replica.raft(), self.replica.config().raft.heartbeat);
        self.bundles.exchange((now, wait), &mut effects.frames, first, |to| raft.is_overloaded(to));
    }
}
