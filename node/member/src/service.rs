//! What every call does, over protobuf messages and without I/O: the server and the simulator run the same code.
//!
//! Each unary call is a [`Method`]: [`Method::prepare`] checks the request and says what to send to consensus, and
//! [`Method::reply`] makes the reply. [`call`] takes any of them from the request to the reply, [`authenticate`] does
//! so for `Authenticate`. Streams are in [`watch`], [`kv`] and [`snapshot`].

pub mod auth;
pub mod authenticate;
pub mod authorization;
pub mod call;
pub mod cluster;
pub mod kv;
pub mod lease;
pub mod maintenance;
pub mod subject;
pub mod watch;

use std::time::{Duration, SystemTime};

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::replica::{Request, Response};
use quorate_core::request::Member;
use quorate_core::rows::Rows;
use quorate_core::store::{Need, View};
use quorate_core::{LogIndex, Revision, raft};

use self::call::Step;
use self::subject::Subject;
use crate::applier::Published;
use crate::status::Status;
use crate::wire::{Limits, Responder};

/// The version of etcd whose behaviour this server has.
pub const ETCD_VERSION: &str = "3.7.5";
/// The cluster version that all members agree on.
pub const CLUSTER_VERSION: &str = "3.7.0";
/// The cluster version before it.
pub const DOWNGRADE_VERSION: &str = "3.6.0";

/// What a member knows of itself, beside its replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Consensus; its indexes are as of the last change of role, term or leader.
    pub raft: raft::Status,
    /// Everything up to here is applied and published.
    pub applied: LogIndex,
    /// Bytes the applied state takes on disk.
    pub disk_bytes: u64,
    /// Its state is not the majority's: nothing is read from it.
    pub is_diverged: bool,
}

/// What does not change while a member serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The constant part of response headers.
    pub responder: Responder,
    /// How large requests may be.
    pub limits: Limits,
    /// The quota of history; `None` is no limit.
    pub quota_bytes: Option<u64>,
    /// Silence after which a follower campaigns.
    pub election_timeout: Duration,
    /// The initial members as the command line names them, for as long as they are not recorded.
    pub initial_cluster: Vec<Member>,
    /// Whether changes of the membership that risk the quorum are refused. (etcd: --strict-reconfig-check)
    pub strict_reconfig_check: bool,
    /// Learners there may be. (etcd: --max-learners)
    pub learners_max: u32,
    /// The time of day: members that are added at different times get different IDs.
    pub wall_clock: WallClock,
}

/// Where the time of day comes from. It may be wrong and jump either way: no promise depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WallClock {
    /// The system's clock.
    #[default]
    System,
    /// A simulated clock that shows this, in Unix seconds.
    Simulated(u64),
}

impl WallClock {
    /// Seconds since 1970, or 0 before.
    #[must_use]
    pub fn unix_seconds(self) -> u64 {
        match self {
            Self::System => SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs()),
            Self::Simulated(seconds) => seconds,
        }
    }
}

/// The member's state of one moment, to check a request by and to make its reply from.
#[derive(Clone, Copy)]
pub struct ServerState<'a> {
    /// What does not change.
    pub settings: &'a Settings,
    /// Consensus and sizes.
    pub status: &'a MemberStatus,
    /// The published state.
    pub view: &'a View,
    /// The rows it was published with.
    pub rows: &'a dyn Rows,
}

impl<'a> ServerState<'a> {
    /// The state of a member that has published `published`.
    #[must_use]
    pub fn new<S: Rows>(settings: &'a Settings, status: &'a MemberStatus, published: &'a Published<S>) -> Self {
        Self { settings, status, view: &published.view, rows: &published.rows }
    }
}

impl ServerState<'_> {
    /// The header of a reply about `revision`.
    #[must_use]
    pub fn header(&self, revision: Revision) -> pb::ResponseHeader {
        self.settings.responder.header(self.status.raft.term, revision)
    }

    /// The header of a reply that is not about keys. It has the store's revision.
    #[must_use]
    pub fn header_now(&self) -> pb::ResponseHeader {
        self.header(self.view.revision())
    }

    /// Bytes of the whole state: on disk, or more if part of it is still in memory only. Never 0, and never less than
    /// [`ServerState::db_bytes_in_use`].
    #[must_use]
    pub fn db_bytes(&self) -> u64 {
        self.status.disk_bytes.max(self.db_bytes_in_use())
    }

    /// Logical bytes of history, and at least a page for what an empty state has: members and settings. etcdctl and
    /// other tools divide by these sizes.
    #[must_use]
    pub fn db_bytes_in_use(&self) -> u64 {
        const PAGE_BYTES: u64 = 4096;
        self.view.logical_bytes().max(PAGE_BYTES)
    }

    /// Whether `cost` more bytes of state are beyond the quota. Logical bytes decide: they are the same on every member
    /// and shrink at once when history is compacted.
    fn is_beyond_quota(&self, cost: u64) -> bool {
        let quota = self.settings.quota_bytes.unwrap_or(u64::MAX);
        cost > 0 && self.view.logical_bytes().saturating_add(cost) >= quota
    }

    /// Whether this member is a learner.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        let own = self.settings.responder.member;
        match self.view.members().get(own) {
            // A voter that was added serves as one, although its vote does not count before it has caught up.
            Some(member) => member.is_learner,
            None => self.status.raft.config.learners.contains_key(&own),
        }
    }
}

/// A unary call, named by its request message.
pub trait Method: prost::Message + Default + 'static {
    /// The reply message.
    type Reply: prost::Message + Default + 'static;
    /// What [`Method::reply`] needs of the request.
    type Context: Send + Sync;

    /// The full name, as in the path of the HTTP/2 request.
    const PATH: &'static str;

    /// Whether every member answers it, even a learner, and even one whose state has diverged.
    const IS_SERVED_BY_ANY_MEMBER: bool = false;

    /// Whether a learner answers it too.
    fn is_for_learners(&self) -> bool {
        Self::IS_SERVED_BY_ANY_MEMBER
    }

    /// Bytes that the request may add to the state, as the quota counts them. (etcd: quota.Cost)
    fn cost(&self) -> u64 {
        0
    }

    /// What the log says of the request if it is slow.
    fn subject(&self) -> Subject {
        Subject::default()
    }

    /// Checks the request. Returns what to send to consensus before [`Method::reply`], and what that needs.
    ///
    /// # Errors
    /// etcd's status for a request it would refuse.
    fn prepare(self, state: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status>;

    /// What a caller must be allowed. There is no default: no call can forget to say.
    fn access(context: &Self::Context) -> Access<'_>;

    /// A password whose hash the command still lacks: see `AuthCommand::set_password_hash`.
    fn password(_: &Self::Context) -> Option<&str> {
        None
    }

    /// What is needed between consensus' answer and the reply, if anything.
    fn before_reply(_: &Self::Context) -> Step {
        Step::Reply
    }

    /// Whether making the reply may take long enough to disturb other work on its thread.
    fn is_long(_: &Self::Context) -> bool {
        false
    }

    /// The reply. `answer` is consensus' answer, or `None` if it was sent no request.
    ///
    /// # Errors
    /// etcd's status for a request that cannot be answered.
    ///
    /// # Panics
    /// If `answer` is to another request.
    fn reply(context: Self::Context, answer: Option<Response>, state: &ServerState<'_>) -> Result<Self::Reply, Status>;
}

/// What a caller must be allowed for a call, when authentication is on, and which state decides that.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// What the call's command needs. The state that the command changes decides, when it is applied.
    Command,
    /// This. The state that the reply is made from decides.
    State(Need<'a>),
    /// This. The state before the call does anything decides, and nothing after: what is done is done.
    Beforehand(Need<'a>),
}

/// Refuses every call if this member's state has diverged. On a learner it refuses all but those that
/// `is_for_learners`. This comes before any other check.
///
/// # Errors
/// [`Error::Stopped`], [`Error::NotSupportedForLearner`].
pub fn admit(is_for_learners: bool, state: &ServerState<'_>) -> Result<(), Error> {
    check_not_diverged(state.status)?;
    if state.is_learner() && !is_for_learners {
        return Err(Error::NotSupportedForLearner);
    }
    Ok(())
}

/// Checks that `author` may download a snapshot of `published`. `quorate-etcd` writes the snapshot file.
///
/// # Errors
/// [`Error::Stopped`] if the member's state has diverged, or an authorization error if the author lacks the root role.
pub fn check_snapshot<S>(author: &Author, published: &Published<S>, status: &MemberStatus) -> Result<(), Error> {
    check_not_diverged(status)?;
    published.view.authorize(author, &Need::Root)
}

/// Refuses everything once this member's state has diverged: a client should turn to another member.
///
/// # Errors
/// [`Error::Stopped`].
pub fn check_not_diverged(status: &MemberStatus) -> Result<(), Error> {
    if status.is_diverged { Err(Error::Stopped) } else { Ok(()) }
}

/// Panics because of an answer of the wrong kind: consensus answers what it was asked.
fn mismatch(answer: Option<&Response>) -> ! {
    panic!("consensus answered another request: {answer:?}")
}

#[cfg(test)]
mod tests;
