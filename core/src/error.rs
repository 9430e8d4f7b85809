//! The errors that clients receive. Their `Display` texts match etcd's, because clients identify errors by their text.

use bincode::{Decode, Encode};

use crate::Revision;
use crate::restore::{AWAITED, PAUSED};

/// The reason why a request failed. All variants except the last three correspond to an etcd error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum Error {
    /// The request's key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// A put with `ignore_value` or `ignore_lease` names a key that does not exist, or a txn operation contains no
    /// request.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A put has both a value and `ignore_value`.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A put has both a lease and `ignore_lease`.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A txn has more compares or operations than `--max-txn-ops` allows.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A txn would write the same key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The sort order or sort target is not one of etcd's values.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The requested revision has been compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted {
        /// The oldest revision that can still be read.
        oldest: Revision,
    },
    /// The store has not reached the requested revision.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The storage quota is exceeded, or the NOSPACE alarm is active.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The lease does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with the requested ID already exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The requested TTL is above 9,000,000,000 seconds.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The request is larger than `--max-request-bytes`, or would make a user or role too large.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The member has reached a limit on queued work.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// The member knows of no leader.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// This member is not the leader.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The leader changed while a read was waiting, so the read was not served.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// The member is stopping.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The request timed out. Its outcome is unknown, and it may still take effect.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// The request timed out, and there was an election while it waited. Its outcome is unknown.
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailed,
    /// The request timed out, and the leader was unreachable while it waited. Its outcome is unknown.
    #[error("etcdserver: request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// The member did not apply the entries that the request depends on in time.
    #[error("etcdserver: request timed out, waiting for the applied index took too long")]
    TimeoutWaitApplied,
    /// The CORRUPT alarm is active.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// Learners do not serve this request.
    #[error("etcdserver: rpc not supported for learner")]
    NotSupportedForLearner,
    /// The member does not exist.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// The target of a leadership transfer is not eligible to lead.
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    /// A leadership transfer did not finish in time.
    #[error("etcdserver: request timed out, leader transfer took too long")]
    TimeoutLeaderTransfer,
    /// The downgrade target is not a valid version.
    #[error("etcdserver: wrong downgrade target version format")]
    WrongDowngradeVersionFormat,
    /// The downgrade target is not the minor version just before the cluster's version.
    #[error("etcdserver: invalid downgrade target version")]
    InvalidDowngradeTargetVersion,
    /// A downgrade is already in progress.
    #[error("etcdserver: cluster has a downgrade job in progress")]
    DowngradeInProcess,
    /// The user name is empty, or authentication is enabled and the client is not authenticated.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// The user does not exist.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// A user with this name already exists.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// The role name is empty.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// The role does not exist.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// A role with this name already exists.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// The user does not have the role that the request revokes.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// A grant request contains no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The role does not have the permission that the request revokes.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// The user's roles do not allow the request.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The user does not exist, or the password is wrong.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A password was given for a user that has none, or is missing for a user that needs one.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// Authentication is disabled.
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    /// The token is unknown to this member, or has expired.
    #[error("etcdserver: invalid auth token")]
    InvalidAuthToken,
    /// The request would remove root access while authentication is enabled, or grants a permission on an empty range.
    #[error("etcdserver: invalid auth management")]
    InvalidAuthManagement,
    /// Users or roles have changed since the client was authenticated.
    #[error("etcdserver: revision of auth store is old")]
    AuthOldRevision,
    /// Authentication cannot be enabled, because the `root` user does not exist.
    #[error("etcdserver: root user does not exist")]
    RootUserNotExist,
    /// Authentication cannot be enabled, because the `root` user does not have the `root` role.
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotExist,
    /// A member with this ID already exists.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// Another member already uses one of the peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// After the membership change, too few voters would have started to form a quorum.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The peer URLs are invalid.
    #[error("etcdserver: given member URLs are invalid")]
    BadMemberUrls,
    /// The member to promote is not a learner.
    #[error("etcdserver: can only promote a learner member")]
    MemberNotLearner,
    /// The learner to promote has not caught up with the leader.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The cluster already has as many learners as `--max-learners` allows.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// Too few voters are reachable for this membership change.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    /// Some members do not support the command yet. etcd has no such error, because it checks the cluster version
    /// beforehand.
    #[error("etcdserver: not supported until all members of the cluster are upgraded")]
    FeatureLevelTooLow,
    /// The cluster was started with `--await-restore`, and has not been restored yet.
    #[error("{AWAITED}, and serves no data until `quoratectl restore` has run")]
    AwaitsRestore,
    /// A restore has paused the cluster. The request has had no effect.
    #[error("{PAUSED}")]
    PausedForRestore,
}
