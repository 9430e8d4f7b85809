//! The arguments, the requests for I/O and the results of a [`Restore`](super::Restore).

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::quorate::restore::v1::{
    AbortRestoreRequest, BeginRestoreRequest, CheckRestoreRequest, CommitRestoreRequest, PauseRestoreRequest,
    RestoreResponse, RestoreStatusRequest, StageRestoreRequest,
};
use quorate_core::Revision;
use quorate_core::restore::{SESSION_TTL_MAX, Size};

use crate::status::Status;

/// The arguments of a restore.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// A random number other than 0, which names this attempt.
    pub id: u64,
    /// The room that the backup needs.
    pub size: Size,
    /// The restore ends once the members have accepted the size, and disturbs no other restore.
    pub only_checks: bool,
    /// The user has not agreed to lose any data, so the cluster must still await a restore.
    pub needs_awaiting: bool,
    /// The cluster continues at this revision or later.
    pub lowest_revision: Revision,
    /// The backup's users replace the present ones even if authentication is enabled.
    pub replaces_users: bool,
    /// The commit waits until the paused state is [saved](Action::Save).
    pub saves: bool,
    /// The shortest pause.
    pub pause: Pause,
    /// A call is not repeated after it has failed for this long.
    pub call_timeout: Duration,
}

/// The shortest time for which a restore pauses the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    /// The time if no client holds a lease or a watch.
    pub without_sessions: Duration,
    /// The time otherwise.
    pub with_sessions: Duration,
    /// The pause also outlasts every lease whose TTL is at most this long.
    pub ttl_max: Duration,
}

impl Pause {
    /// Kubernetes' controllers give up their leadership after 10 s, although they hold no lease of etcd. The sessions of etcd's
    /// Go client have a TTL of 60 s.
    pub const DEFAULT: Self = Self {
        without_sessions: Duration::ZERO,
        with_sessions: Duration::from_secs(20),
        ttl_max: Duration::from_secs(SESSION_TTL_MAX.0.unsigned_abs()),
    };

    /// Returns a pause of this `length`, whatever the clients hold.
    #[must_use]
    pub fn fixed(length: Duration) -> Self {
        Self { without_sessions: length, with_sessions: length, ttl_max: length }
    }

    /// Returns the time for the sessions that `reply` reports.
    pub(super) fn length(self, reply: &RestoreResponse) -> Duration {
        let ttls = reply.lease_ttls.iter().map(|ttl| Duration::from_secs(ttl.unsigned_abs()));
        let shortest = if reply.has_sessions { self.with_sessions } else { self.without_sessions };
        ttls.filter(|ttl| *ttl <= self.ttl_max).fold(shortest, Duration::max)
    }
}

/// Work for the caller of [`Restore::poll`](super::Restore::poll). Several actions may run at once.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Make the call, and pass its result to [`Restore::answered`](super::Restore::answered). It must have a timeout.
    Call(Request),
    /// Pass the backup's next chunk to [`Restore::chunk_read`](super::Restore::chunk_read).
    ReadChunk {
        /// The size that a chunk of several keys must not exceed. It is the same for all chunks.
        bytes_max: usize,
    },
    /// Tell the user that the cluster will be paused for at least this long.
    Announce(Duration),
    /// Save the paused state. Call [`Restore::saving`](super::Restore::saving) whenever that makes progress, and
    /// [`Restore::saved`](super::Restore::saved) at the end.
    Save,
}

/// A call of the restore.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Request {
    Check(CheckRestoreRequest),
    Begin(BeginRestoreRequest),
    Stage(StageRestoreRequest),
    Pause(PauseRestoreRequest),
    Commit(CommitRestoreRequest),
    Abort(AbortRestoreRequest),
    /// Send it without a login, because the commit may have replaced the user.
    Status(RestoreStatusRequest),
}

/// Identifies a call. At most one call of each step is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Step {
    Begin,
    Stage(u64),
    Pause,
    Commit,
    Abort,
    Status,
}

impl Request {
    /// Returns the step under which the result is reported.
    #[must_use]
    pub fn step(&self) -> Step {
        match self {
            Self::Check(_) | Self::Begin(_) => Step::Begin,
            Self::Stage(request) => Step::Stage(request.sequence),
            Self::Pause(_) => Step::Pause,
            Self::Commit(_) => Step::Commit,
            Self::Abort(_) => Step::Abort,
            Self::Status(_) => Step::Status,
        }
    }

    /// Returns the encoded message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let message = match self {
            Self::Check(request) => request.encode_to_vec(),
            Self::Begin(request) => request.encode_to_vec(),
            Self::Stage(request) => request.encode_to_vec(),
            Self::Pause(request) => request.encode_to_vec(),
            Self::Commit(request) => request.encode_to_vec(),
            Self::Abort(request) => request.encode_to_vec(),
            Self::Status(request) => request.encode_to_vec(),
        };
        message.into()
    }
}

/// How a restore has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Ending {
    /// A restore that [only checks](Plan::only_checks) has found room on the members.
    Checked {
        /// The pause that the present sessions need.
        pause: Duration,
        /// The largest chunk that the cluster receives.
        chunk_bytes_max: u64,
    },
    /// The backup has replaced the data.
    Done {
        /// The cluster's new revision.
        revision: Revision,
        /// Whether the v3 users are those of the backup.
        replaced_users: bool,
    },
    /// The cluster keeps its data.
    Unchanged(Error),
    /// The cluster has either its previous data or the backup's.
    Unknown(Error),
}

/// The reason why a restore has not succeeded.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The caller has [canceled](super::Restore::cancel) it.
    #[error("the restore was canceled")]
    Canceled,
    /// A call was refused, or has failed for too long.
    #[error("{}", .0.message)]
    Call(Status),
    /// The cluster has ended the restore for this reason.
    #[error("the restore has failed: {0}")]
    Failed(String),
    /// A restore that only checks has met another restore.
    #[error("another restore is in progress")]
    Busy,
    /// A reply shows no trace of the restore.
    #[error("the cluster does not know this restore. Check that all endpoints belong to one cluster")]
    Forgotten,
    /// See [`Plan::needs_awaiting`].
    #[error("another restore has just given the cluster its data")]
    NotAwaited,
    /// The members have neither accepted nor refused the size.
    #[error("the members have not finished checking their disks and memory")]
    Unchecked,
    /// The save has made no progress for so long that the pause has ended.
    #[error("saving the present state makes no progress")]
    SaveStalled,
}
