//! The outputs of a member's process.

use bytes::Bytes;
use quorate_core::error::Error;
use quorate_core::replica;
use quorate_core::store::RevisionEvents;
use quorate_core::{LogIndex, NodeId, Term, raft};
use quorate_member::applier::HistoryRead;
use quorate_member::driver;
use quorate_member::status::Status;

use super::{CallId, ResumedCall, Subscription, WatchDecision, WatchDelivery, WatchRevocation};
use crate::devices::backend::SimSnapshot;
use crate::plan::workload::Token;

/// Work that consensus has passed to the applier.
pub(crate) enum Committed {
    /// Committed entries, and the member's term when they are handed over.
    Entries(Term, Vec<quorate_core::entry::Entry>),
    /// A snapshot up to this index replaces the applied state.
    Snapshot(LogIndex),
}

/// The outputs of a member's process, which the simulation performs.
#[derive(Default)]
pub(crate) struct Actions {
    /// Frames to send.
    pub frames: Vec<driver::Frame>,
    /// Calls that continue in tasks of their own.
    pub resumed_calls: Vec<ResumedCall>,
    /// Calls that are answered.
    pub answers: Vec<(CallId, Result<Bytes, Status>)>,
    /// Watch messages, in order, each with its size for flow control.
    pub watch: Vec<(Subscription, Bytes, u64)>,
    /// Tokens of watchers that were looked up.
    pub used_tokens: Vec<Token>,
    /// The watches that were allowed or refused.
    pub watch_decisions: Vec<WatchDecision>,
    /// The events behind `watch`.
    pub watch_deliveries: Vec<WatchDelivery>,
    /// The watch streams that end, because their clients have lost their access.
    pub revoked_streams: Vec<WatchRevocation>,
    /// Reads of history, each for a task of its own.
    pub history: Vec<HistoryRead<SimSnapshot>>,
    /// Answers to [`Process::transfer`](super::Process::transfer).
    pub transfers: Vec<TransferAnswer>,
    /// The changes of the Raft status.
    pub changed: Vec<raft::Status>,
    /// The applier's reports to consensus.
    pub applied: Vec<replica::io::Input>,
    /// The changes of each new revision.
    pub changes: Vec<RevisionEvents>,
    /// The entries and snapshots that were passed to the applier, in order.
    pub committed: Vec<Committed>,
    /// The state differs from the majority's.
    pub diverged: Option<(LogIndex, u64, u64)>,
    /// The cluster has excluded this incarnation.
    pub is_excluded: bool,
    /// This member's data belongs to another cluster than its peers, so it must stop.
    pub is_other_cluster: bool,
    /// Members that were removed from the cluster. This member ignores them from now on.
    pub removed_peers: Vec<NodeId>,
    /// This member was removed from the cluster.
    pub is_removed: bool,
    /// The entry whose value was changed on its way to the applied state.
    pub tampered: Option<LogIndex>,
    /// Frames that could not be decoded.
    pub malformed: usize,
}

/// A member's answer to a request to transfer leadership.
#[derive(Clone, Debug)]
pub(crate) struct TransferAnswer {
    /// The member that was to lead.
    pub to: NodeId,
    /// The answer.
    pub answer: Result<replica::io::Response, Error>,
    /// Each status that the member had during the turn in which it answered.
    pub statuses: Vec<raft::Status>,
}
