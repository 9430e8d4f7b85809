//! The interface of [`Driver`] in release 0.1.0.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::entry::Record;
use quorate_core::error::Error;
use quorate_core::format::codec::CodecError;
use quorate_core::replica::{Input, Output, Replica, Request, Response};
use quorate_core::store::Members;
use quorate_core::{Instant, LogIndex, NodeId, RequestId, WriteId, raft, released};

use super::with_current;
use crate::applier;
use crate::driver::{Driver, Frame, io};

released! {
    #[derive(Debug)]
    enum Event for io::Event {
        Frame(from: NodeId, bytes: Bytes),
        Request(id: RequestId, request: Request = request.into()),
        Input(input: Input = input.into()),
    }
}

released! {
    #[derive(Debug, Default)]
    struct Effects for io::Effects {
        frames: Vec<Frame>,
        records: Vec<Record>,
        persist_through: Option<WriteId>,
        applier: Vec<applier::Input>,
        responses: Vec<(RequestId, Result<Response, Error>)> =
            responses.into_iter().map(|(id, result)| (id, result.map(Into::into))).collect(),
        status_changes: Vec<raft::Status>,
        diverged: Option<(LogIndex, u64, u64)>,
        is_repaired: bool,
        is_excluded: bool,
        other_cluster: Option<NodeId>,
        members: Option<Arc<Members>>,
        removed_peers: Vec<NodeId>,
        is_removed: bool,
        malformed: Vec<(NodeId, CodecError)>,
    } except log_reads, transfers
}

impl Driver {
    /// Calls [`Driver::run_turn`] with the types of release 0.1.0.
    pub fn turn(&mut self, now: Instant, events: &mut Vec<Event>, effects: &mut Effects) {
        with_current(effects, |effects| self.run_turn(now, &mut events.drain(..).map(Into::into).collect(), effects));
    }

    /// Calls `step` with the replica between two turns, and appends the outputs that it produces to `effects`.
    pub fn with_replica<R>(
        &mut self,
        now: Instant,
        effects: &mut Effects,
        step: impl FnOnce(&mut Replica, &mut Vec<Output>) -> R,
    ) -> R {
        with_current(effects, |effects| {
            self.step_replica(now, effects, |replica, out| {
                let mut outputs = Vec::new();
                let result = step(replica, &mut outputs);
                out.extend(outputs.into_iter().map(Into::into));
                result
            })
        })
    }
}
