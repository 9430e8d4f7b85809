//! One step of a script, and its outcome.

use prost_reflect::DynamicMessage;
use quorate_api::etcdserverpb as pb;

use crate::api::{Answer, Refusal, Request};
use crate::differential::streams::Received;
use crate::differential::topology::Change;

/// A step that both clusters execute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Op {
    /// A unary call to a member, with or without a user.
    Call { member: usize, user: Option<&'static str>, request: Request },
    /// A streamed range.
    RangeStream { member: usize, user: Option<&'static str>, range: pb::RangeRequest },
    /// Keep-alives on a new stream, which the client then ends.
    KeepAlive { member: usize, user: Option<&'static str>, ids: Vec<i64> },
    /// Opens the watch stream with this number.
    WatchOpen { stream: usize, user: Option<&'static str>, member: usize },
    /// Sends a message on an open watch stream.
    WatchSend { stream: usize, request: pb::WatchRequest },
    /// Closes a watch stream.
    WatchClose { stream: usize },
    /// Waits until the watch streams of both clusters have received the same messages.
    WatchSync,
    /// Waits until a watcher has had this many progress notifications for the newest revision.
    WatchAwait { stream: usize, watcher: i64, notifications: usize },
    /// Calls the method at `path`, and reads only its first response.
    First { member: usize, path: String, request: DynamicMessage },
    /// Changes the leader, or the links between the members.
    Arrange(Change),
}

/// The result of a step, with normalised identities.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Answer(Answer),
    KeptAlive(Result<Vec<pb::LeaseKeepAliveResponse>, Refusal>),
    Chunks(Result<Vec<pb::RangeStreamResponse>, Refusal>),
    First(Result<String, Refusal>),
    /// The compared messages of a watch stream that is now closed.
    Watched(Received),
    /// A member without a quorum is still waiting for one.
    Unanswered,
    /// There is nothing to compare yet.
    Done,
}

impl Outcome {
    pub(crate) fn is_refusal(&self) -> bool {
        self.refusal().is_some()
    }

    /// Whether the step was refused with a message that ends in `text`.
    pub(crate) fn is_error(&self, text: &str) -> bool {
        self.refusal().is_some_and(|it| it.message.ends_with(text))
    }

    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Answer(Err(it)) | Self::KeptAlive(Err(it)) | Self::Chunks(Err(it)) | Self::First(Err(it)) => Some(it),
            _ => None,
        }
    }
}

impl Op {
    /// Returns the caller, unless the step is anonymous or has none.
    pub(crate) fn user(&self) -> Option<&'static str> {
        match self {
            Self::Call { user, .. }
            | Self::RangeStream { user, .. }
            | Self::KeepAlive { user, .. }
            | Self::WatchOpen { user, .. } => *user,
            _ => None,
        }
    }

    /// Returns the name under which the step is counted.
    pub(crate) fn name(&self) -> &'static str {
        use pb::watch_request::RequestUnion;
        match self {
            Self::Call { request, .. } => request.name(),
            Self::RangeStream { .. } => "RangeStream",
            Self::KeepAlive { .. } => "LeaseKeepAlive",
            Self::WatchOpen { .. } => "WatchOpen",
            Self::WatchClose { .. } => "WatchClose",
            Self::WatchSync => "WatchSync",
            Self::WatchAwait { .. } => "WatchAwait",
            Self::First { .. } => "First",
            Self::Arrange(_) => "Arrange",
            Self::WatchSend { request, .. } => match &request.request_union {
                Some(RequestUnion::CreateRequest(_)) => "WatchCreate",
                Some(RequestUnion::CancelRequest(_)) => "WatchCancel",
                Some(RequestUnion::ProgressRequest(_)) => "WatchProgress",
                None => "WatchNothing",
            },
        }
    }

    /// Returns the member that receives the step. Messages on a watch stream do not name one.
    pub(crate) fn member(&self) -> Option<usize> {
        match self {
            Self::Call { member, .. }
            | Self::RangeStream { member, .. }
            | Self::KeepAlive { member, .. }
            | Self::First { member, .. }
            | Self::WatchOpen { member, .. } => Some(*member),
            Self::WatchSend { .. }
            | Self::WatchClose { .. }
            | Self::WatchSync
            | Self::WatchAwait { .. }
            | Self::Arrange(_) => None,
        }
    }

    /// Returns whether the member answers the step from its own state, without a quorum.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Self::Call { request, .. } => match request {
                Request::Range(range) => range.serializable,
                Request::Txn(txn) => is_local(txn),
                Request::LeaseTimeToLive(_)
                | Request::LeaseLeases(_)
                | Request::MemberList(_)
                | Request::Status(_)
                | Request::Hash(_)
                | Request::HashKv(_)
                | Request::Defragment(_)
                | Request::MoveLeader(_)
                | Request::Downgrade(_)
                | Request::AuthStatus(_) => true,
                _ => false,
            },
            _ => true,
        }
    }
}

/// A read-only txn is answered without a quorum if all of its ranges are serializable.
fn is_local(txn: &pb::TxnRequest) -> bool {
    use pb::request_op::Request::RequestRange;
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| matches!(&op.request, Some(RequestRange(range)) if range.serializable))
}
