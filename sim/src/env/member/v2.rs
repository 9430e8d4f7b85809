//! The state of the v2 API in a member's process. `host/v2.rs` runs its tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::error::Error;
use quorate_core::operation::OperationResult;
use quorate_core::replica::io::Response;
use quorate_core::v2::{Reply, State, Ticker, Watchers};
use quorate_core::{Blob, RequestId};
use quorate_member::v2::io::Event;
use quorate_member::v2::{Call, WatchBody};
use serde_json::Value;

use super::CallId;
use crate::devices::time::Nanos;
use crate::plan::workload::v2::{Op, Watch};

/// A client's request.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    /// The number of the call is unique among all v2 clients.
    pub(crate) id: CallId,
    pub(crate) op: Op,
    pub(crate) at: Nanos,
    /// The highest index that any client had seen by then.
    pub(crate) seen: u64,
}

/// A reply, or a line of a watch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Received {
    /// The header `X-Etcd-Index`.
    pub(crate) index: Option<u64>,
    /// The JSON of the body or the line, or null.
    pub(crate) body: Value,
    /// More lines may follow.
    pub(crate) continues: bool,
}

/// A request that has no reply yet.
pub(crate) struct ActiveCall {
    pub(crate) sent: Sent,
    pub(crate) call: Call,
    /// The encoded v2 command, once the call has proposed one.
    pub(crate) proposed: Option<Blob>,
}

/// The position of a watch, as the oracle tracks it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) watch: Watch,
    /// The member's index when it created the watch.
    pub(crate) created: u64,
    /// The client has been sent all its events before this index.
    pub(crate) next: u64,
}

/// A watch whose body has not ended.
pub(crate) struct OpenWatch {
    pub(crate) id: CallId,
    pub(crate) body: WatchBody,
    pub(crate) position: Position,
    /// The watch is in [`V2::watchers`].
    pub(crate) is_waiting: bool,
}

/// Work that the server does in a task of its own, so that anything may happen between two of them.
pub(crate) enum Task {
    /// A request arrives.
    Arrive(Sent),
    /// A call continues.
    Resume(Box<ActiveCall>, Event),
    /// The watch with this call number looks for its next event.
    Poll(u64),
    /// The watch with this call number has found no event, and begins to wait.
    Wait(u64),
    /// The client of the watch with this call number has gone.
    Close(u64),
    /// Wakes the watches and polls the ticker, unless it is no longer scheduled for this time.
    Background(Nanos),
    /// The proposed tick has been answered. The field says whether it took effect.
    Ticked(bool),
}

/// The calls, the watches and the ticker of a process.
#[derive(Default)]
pub(crate) struct V2 {
    pub(crate) ticker: Ticker,
    pub(crate) watchers: Watchers<u64>,
    pub(crate) watches: BTreeMap<u64, OpenWatch>,
    /// The number of calls that have no reply yet.
    pub(crate) calls: usize,
    /// The requests that wait for consensus. `None` is a tick.
    pub(crate) asked: BTreeMap<RequestId, Option<Box<ActiveCall>>>,
    /// The tasks that consensus has answered, and that are not scheduled yet.
    pub(crate) answered: Vec<Task>,
    /// The state of the last [`Task::Background`], and whether the member led then.
    pub(crate) seen: (Arc<State>, bool),
    /// The time of the next [`Task::Background`].
    pub(crate) next_background: Option<Nanos>,
}

impl Task {
    /// Returns the task for the answer to a request in [`V2::asked`].
    pub(super) fn answered(call: Option<Box<ActiveCall>>, answer: Result<Response, Error>) -> Self {
        match call {
            Some(call) => Self::Resume(call, Event::Answered(answer.map_err(Into::into))),
            None => Self::Ticked(
                matches!(answer, Ok(Response::Outcome(OperationResult::V2(it))) if *it == Reply::Ticked(true)),
            ),
        }
    }
}
