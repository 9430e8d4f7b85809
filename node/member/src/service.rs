//! The API's request handlers. They work on protobuf messages and do no I/O, so the server and the simulator run the
//! same code.
//!
//! Each unary call is a [`Method`]. [`Method::begin`] checks the request and returns the request for consensus, and
//! [`Method::finish`] builds the reply. [`call`] drives a method from request to reply, and [`authenticate`] drives
//! `Authenticate`. Streams are in [`watch`] and [`kv`].

mod archive;
pub mod auth;
pub mod authenticate;
pub mod authorization;
pub mod call;
pub mod cluster;
pub mod grant;
pub mod io;
pub mod kv;
pub mod lease;
pub mod maintenance;
pub mod overrides;
pub mod overrun;
pub mod quota;
mod range_stream;
mod reply_size;
mod restore;
pub mod subject;
mod upgrade;
pub mod usage;
pub mod watch;

use std::time::{Duration, SystemTime};

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{Alarm, AlarmKind, Member};
use quorate_core::rows::Rows;
use quorate_core::store::{Allowance, Need, View};
use quorate_core::{LogIndex, Revision, raft};

use self::io::Step;
pub use self::reply_size::{reply_too_large, write_reply_too_large};
use self::subject::Subject;
use crate::applier::Published;
use crate::space;
use crate::status::Status;
use crate::wire::{Limits, Responder};

/// The version of etcd whose behaviour this server has.
pub const ETCD_VERSION: &str = "3.7.5";
/// The cluster version that all members agree on.
pub const CLUSTER_VERSION: &str = "3.7.0";
/// The previous cluster version, which is the target of a downgrade.
pub const DOWNGRADE_VERSION: &str = "3.6.0";

/// A member's local status, which is not part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The consensus status. Its indexes date from the last change of role, term or leader.
    pub raft: raft::Status,
    /// The last index that is applied and published.
    pub applied: LogIndex,
    /// Bytes the applied state takes on disk.
    pub disk_bytes: u64,
    /// Whether the member's state differs from the majority's. If so, it serves no reads.
    pub is_diverged: bool,
}

/// The settings that are fixed while a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The constant part of response headers.
    pub responder: Responder,
    /// The limits on request size.
    pub limits: Limits,
    /// The quota according to the flags, or `None` for no limit. [`ServerState::quota_bytes`] returns the one in effect.
    pub quota_bytes: Option<u64>,
    /// How long a follower waits for its leader before it campaigns.
    pub election_timeout: Duration,
    /// The initial members from the command line. They are used until the members are recorded in the state.
    pub initial_cluster: Vec<Member>,
    /// Whether changes of the membership that risk the quorum are refused. (etcd: --strict-reconfig-check)
    pub strict_reconfig_check: bool,
    /// The maximum number of learners. (etcd: --max-learners)
    pub learners_max: u32,
    /// The wall clock. It gives different IDs to members that are added at different times.
    pub wall_clock: WallClock,
}

/// The source of wall-clock time. No guarantee depends on it, so it may be wrong or jump in either direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WallClock {
    /// The system's clock.
    #[default]
    System,
    /// A simulated clock with this value in Unix seconds.
    Simulated(u64),
}

impl WallClock {
    /// Seconds since 1970, or 0 before.
    #[must_use]
    pub(crate) fn unix_seconds(self) -> u64 {
        match self {
            Self::System => SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs()),
            Self::Simulated(seconds) => seconds,
        }
    }
}

/// A member's state at one moment, used to check a request and build its reply.
#[derive(Clone, Copy)]
pub struct ServerState<'a> {
    /// The member's settings.
    pub settings: &'a Settings,
    /// The member's consensus status and sizes.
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
    /// The header of a reply about `revision`. As in etcd, it has the term of the last applied entry, by which clients
    /// such as Patroni recognize a stale member.
    #[must_use]
    pub fn header(&self, revision: Revision) -> pb::ResponseHeader {
        self.settings.responder.header(self.view.term(), revision)
    }

    /// The header of a reply that is not about keys. It has the store's revision.
    #[must_use]
    pub fn header_now(&self) -> pb::ResponseHeader {
        self.header(self.view.revision())
    }

    /// The size of the state in bytes: etcd's `dbSize`, which is at most the peak of the logical size. It is never 0
    /// and never less than [`ServerState::db_bytes_in_use`].
    #[must_use]
    pub fn db_bytes(&self) -> u64 {
        self.status.disk_bytes.max(self.db_bytes_in_use())
    }

    /// The logical size of the history in bytes. It is at least one page, for the members and settings of an empty
    /// state, because etcdctl and other tools divide by it.
    #[must_use]
    pub fn db_bytes_in_use(&self) -> u64 {
        const PAGE_BYTES: u64 = 4096;
        self.view.logical_bytes().max(PAGE_BYTES)
    }

    /// The limit for the logical size, or `None` for no limit.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        self.view.overrides().quota_bytes(self.settings.quota_bytes)
    }

    /// Whether a v3 write of `cost` bytes would exceed the quota. The check uses the logical size, because it is the same
    /// on every member and shrinks immediately when history is compacted.
    pub(crate) fn is_beyond_quota(&self, cost: u64) -> bool {
        self.exceeds_quota(self.view.v3_quota_bytes(), cost)
    }

    /// Whether a v2 write of `cost` bytes would exceed the quota.
    pub(crate) fn is_beyond_v2_quota(&self, cost: u64) -> bool {
        let takes_v3_space =
            cost > 0 && self.protects_v3_space() && space::is_nearly_short(self.rows.disk_usage(), cost);
        takes_v3_space || self.exceeds_quota(self.view.logical_bytes(), cost)
    }

    /// Whether v2 clients must be unable to stop v3 writes, because they have no v3 permissions. Their data then does not
    /// count for v3 writes, and their writes raise no alarm. A v2 password makes no difference, because any client of an
    /// open v2 API can create one.
    pub(crate) fn protects_v3_space(&self) -> bool {
        self.view.auth().is_enabled()
    }

    fn exceeds_quota(&self, used: u64, cost: u64) -> bool {
        let quota = self.quota_bytes().unwrap_or(u64::MAX);
        cost > 0 && used.saturating_add(cost) >= quota
    }

    /// Returns the request that raises this member's NOSPACE alarm, unless the alarm is active.
    pub(crate) fn no_space_alarm(&self) -> Option<Request> {
        let alarm = Alarm { kind: AlarmKind::NoSpace, member: self.settings.responder.member };
        let is_raised = self.view.alarms().any(|other| other == alarm);
        (!is_raised).then(|| Request::CommandBy(Author::Member, Command::RaiseAlarm(alarm).into()))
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
pub trait Method: prost::Message + Clone + Default + 'static {
    /// The reply message.
    type Reply: prost::Message + Default + 'static;
    /// The data from the request that [`Method::finish`] needs.
    type Context: Send + Sync;

    /// The full name, as in the path of the HTTP/2 request.
    const PATH: &'static str;

    /// Whether every member answers it, even a learner, and even one whose state has diverged.
    const IS_SERVED_BY_ANY_MEMBER: bool = false;

    /// Whether a cluster that awaits a restore, or is paused for one, answers it.
    const IS_SERVED_BEFORE_RESTORE: bool = false;

    /// Whether a learner answers it too.
    fn is_for_learners(&self) -> bool {
        Self::IS_SERVED_BY_ANY_MEMBER
    }

    /// The number of bytes that the request may add to the state, for the quota. (etcd: quota.Cost)
    fn cost(&self) -> u64 {
        0
    }

    /// Returns the reason why a prefix quota forbids the request in the state `view`, if it does.
    fn overrun(&self, _view: &View) -> Option<overrun::Overrun> {
        None
    }

    /// Describes the request for the slow-request log.
    fn subject(&self) -> Subject {
        Subject::default()
    }

    /// Checks the request. Returns the request to send to consensus, if any, and the context for [`Method::finish`].
    ///
    /// # Errors
    /// The status with which etcd would reject the request.
    fn begin(self, state: &ServerState<'_>) -> Result<(Option<Request>, Self::Context), Status>;

    /// The permission that the caller needs. There is no default, so that no method can omit it by accident.
    fn access(context: &Self::Context) -> Access<'_>;

    /// Whether a call without a request to consensus first tries to get a read index, because `view` may lack a write that
    /// another member has acknowledged. If that fails, the call uses the local state, as it always does in etcd.
    fn tries_read_index(_: &Self::Context, _view: &View) -> bool {
        false
    }

    /// The password that must still be hashed for the command. See `AuthCommand::set_password_hash`.
    fn password(_: &Self::Context) -> Option<&str> {
        None
    }

    /// The step to run between the answer from consensus and the reply, if any.
    fn before_reply(_: &Self::Context) -> Step {
        Step::Reply
    }

    /// Whether making the reply may take long enough to disturb other work on its thread.
    fn is_long(_: &Self::Context) -> bool {
        false
    }

    /// Counts a reply that grows with the state towards `allowance`. Returns the reply if it was built along the way.
    /// After `None`, [`Method::finish`] builds it, unless the allowance has fallen short.
    ///
    /// # Errors
    /// etcd's status for a request that cannot be answered.
    fn reply_within(
        context: &Self::Context,
        _: &ServerState<'_>,
        allowance: &mut Allowance,
    ) -> Result<Option<Self::Reply>, Status> {
        if Self::is_long(context) {
            allowance.block();
        }
        Ok(None)
    }

    /// Builds the reply. `answer` is the answer from consensus, or `None` if no request was sent.
    ///
    /// # Errors
    /// etcd's status for a request that cannot be answered.
    ///
    /// # Panics
    /// If `answer` belongs to a different kind of request.
    fn finish(context: Self::Context, answer: Option<Response>, state: &ServerState<'_>)
    -> Result<Self::Reply, Status>;
}

/// The permission that a call needs when authentication is enabled, and the state that it is checked against.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// The permission that the call's command needs. It is checked when the command is applied.
    Command,
    /// This permission, checked against the state that the reply is built from.
    State(Need<'a>),
    /// This permission, checked only before the call takes effect, because the effect cannot be undone.
    Beforehand(Need<'a>),
}

/// Rejects every call if this member's state has diverged. On a learner, also rejects calls unless `is_for_learners` is
/// set. This check precedes all others.
///
/// # Errors
/// [`Error::Stopped`], [`Error::NotSupportedForLearner`].
pub fn admit(is_for_learners: bool, state: &ServerState<'_>) -> Result<(), Error> {
    check_loaded(state.view)?;
    admit_without_index(is_for_learners, state)
}

/// Does the checks of [`admit`] for a call that does not [need the index](waits_for_index).
///
/// # Errors
/// See [`admit`].
pub fn admit_without_index(is_for_learners: bool, state: &ServerState<'_>) -> Result<(), Error> {
    check_not_diverged(state.status)?;
    if state.is_learner() && !is_for_learners {
        return Err(Error::NotSupportedForLearner);
    }
    Ok(())
}

/// Fails if the cluster awaits a restore, so that no client takes its empty store for the real one, or is paused for one.
///
/// # Errors
/// [`Error::AwaitsRestore`], [`Error::PausedForRestore`].
pub fn check_restored(view: &View) -> Result<(), Error> {
    view.restore().refusal().map_or(Ok(()), Err)
}

/// Checks that `author` may download a snapshot of `published`. `quorate-etcd` writes the snapshot file.
///
/// # Errors
/// [`Error::Stopped`] if the member's state has diverged, or an authorization error if the author lacks the root role.
pub fn check_snapshot<S>(author: &Author, published: &Published<S>, status: &MemberStatus) -> Result<(), Error> {
    check_not_diverged(status)?;
    check_loaded(&published.view)?;
    // A paused cluster serves backups, because the restore saves its state then.
    if published.view.restore().is_awaited() {
        return Err(Error::AwaitsRestore);
    }
    published.view.authorize_call(author, &Need::Root)
}

/// Fails if this member's state has diverged, so that the client tries another member.
///
/// # Errors
/// [`Error::Stopped`].
pub fn check_not_diverged(status: &MemberStatus) -> Result<(), Error> {
    if status.is_diverged { Err(Error::Stopped) } else { Ok(()) }
}

/// Returns whether `view` lacks an index that a call of the method at `path` needs. A large delete must not let healthy leases
/// expire, so a renewal waits only if its permission depends on the lease's keys.
pub fn waits_for_index(path: &str, view: &View, author: &dyn Fn() -> Result<Author, Error>) -> bool {
    let may_renew_all = || author().is_ok_and(|author| view.authorize(&author, &Need::Root).is_ok());
    view.is_unloaded() && !(path == <pb::LeaseKeepAliveRequest as Method>::PATH && may_renew_all())
}

/// Fails if `view` lacks its keys and leases, because the member is loading a snapshot or applying a large delete.
fn check_loaded(view: &View) -> Result<(), Error> {
    if view.is_unloaded() { Err(Error::Stopped) } else { Ok(()) }
}

/// Panics because consensus returned an answer of the wrong kind, which is a bug.
fn mismatch(answer: Option<&Response>) -> ! {
    panic!("consensus answered another request: {answer:?}")
}

#[cfg(test)]
mod tests;
