//! The table of the gRPC methods on the client port. This module is internal to Quorate's packages.
//!
//! The server's routes and metrics, the JSON gateway, the gRPC proxy, `quoratectl` and the simulator all read it.

mod row;

use quorate_api::etcdserverpb as pb;
use quorate_api::quorate::archive::v1 as archive;
use quorate_api::quorate::overrides::v1 as overrides;
use quorate_api::quorate::quota::v1 as quota;
use quorate_api::quorate::restore::v1 as restore;
use quorate_api::quorate::upgrade::v1 as upgrade;
use quorate_api::quorate::usage::v1 as usage;

use self::row::Outdated::{Keys, Permissions};
use self::row::Shape::{BidiStream, ServerStream};
pub use self::row::{Outdated, Row, Shape};
use self::row::{READ, RENEWAL, STREAM, WRITE};
use crate::client::restore::Request as RestoreRequest;
use crate::service::Method;
use crate::service::authenticate::AUTHENTICATE;

/// Defines [`Rpc`]. A row begins with `Name(Request)` if the request implements [`Method`], and otherwise with
/// `Name = path`.
macro_rules! rpcs {
    ($($name:ident $(($request:ty))? $(= $path:expr)? => $row:expr,)*) => {
        /// A gRPC method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum Rpc {
            $($name,)*
        }

        impl Rpc {
            /// All methods.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the path of the method's HTTP/2 requests.
            #[must_use]
            pub const fn path(self) -> &'static str {
                match self {
                    $(Self::$name => $(<$request>::PATH)? $($path)?,)*
                }
            }

            /// Returns the method's properties.
            #[must_use]
            pub const fn row(self) -> Row {
                match self {
                    $(Self::$name => const { $row },)*
                }
            }

            /// Returns the handler of the method, or `None` if its request does not implement [`Method`].
            #[must_use]
            pub fn handler<H: Handler>(self) -> Option<H> {
                match self {
                    $($(Self::$name => Some(H::of::<$request>()),)?)*
                    _ => None,
                }
            }
        }
    };
}

rpcs! {
    Range(pb::RangeRequest) => READ.json(&["kv/range"]).timed("Range"),
    RangeStream = "/etcdserverpb.KV/RangeStream" => READ.shape(ServerStream),
    Put(pb::PutRequest) => WRITE.json(&["kv/put"]).timed("Put"),
    DeleteRange(pb::DeleteRangeRequest) => WRITE.json(&["kv/deleterange"]).timed("DeleteRange"),
    Txn(pb::TxnRequest) => WRITE.json(&["kv/txn"]).timed("Txn"),
    Compact(pb::CompactionRequest) => WRITE.json(&["kv/compaction"]).timed("Compaction"),

    Watch = "/etcdserverpb.Watch/Watch" => STREAM.shape(BidiStream).json(&["watch"]),

    LeaseGrant(pb::LeaseGrantRequest) => WRITE.json(&["lease/grant"]).timed("LeaseGrant"),
    LeaseRevoke(pb::LeaseRevokeRequest)
        => WRITE.json(&["lease/revoke", "kv/lease/revoke"]).timed("LeaseRevoke").outdates(Keys),
    LeaseKeepAlive(pb::LeaseKeepAliveRequest) => RENEWAL.shape(BidiStream).json(&["lease/keepalive"]),
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest) => READ.json(&["lease/timetolive", "kv/lease/timetolive"]),
    LeaseLeases(pb::LeaseLeasesRequest) => READ.json(&["lease/leases", "kv/lease/leases"]),

    MemberAdd(pb::MemberAddRequest) => WRITE.json(&["cluster/member/add"]),
    MemberRemove(pb::MemberRemoveRequest) => WRITE.json(&["cluster/member/remove"]),
    MemberUpdate(pb::MemberUpdateRequest) => WRITE.json(&["cluster/member/update"]),
    MemberList(pb::MemberListRequest) => READ.json(&["cluster/member/list"]),
    MemberPromote(pb::MemberPromoteRequest) => WRITE.json(&["cluster/member/promote"]),

    Alarm(pb::AlarmRequest) => WRITE.json(&["maintenance/alarm"]).timed("Alarm"),
    Status(pb::StatusRequest) => READ.json(&["maintenance/status"]),
    Defragment(pb::DefragmentRequest) => WRITE.json(&["maintenance/defragment"]),
    Hash(pb::HashRequest) => READ.json(&["maintenance/hash"]),
    HashKv(pb::HashKvRequest) => READ.json(&["maintenance/hashkv"]),
    Snapshot = "/etcdserverpb.Maintenance/Snapshot" => STREAM.shape(ServerStream).json(&["maintenance/snapshot"]),
    MoveLeader(pb::MoveLeaderRequest) => WRITE.json(&["maintenance/transfer-leadership"]),
    Downgrade(pb::DowngradeRequest) => WRITE.json(&["maintenance/downgrade"]),

    AuthEnable(pb::AuthEnableRequest) => WRITE.json(&["auth/enable"]).timed("AuthEnable").outdates(Permissions),
    AuthDisable(pb::AuthDisableRequest) => WRITE.json(&["auth/disable"]).timed("AuthDisable").outdates(Permissions),
    AuthStatus(pb::AuthStatusRequest) => READ.json(&["auth/status"]).timed("AuthStatus"),
    Authenticate = AUTHENTICATE => READ.json(&["auth/authenticate"]).timed("Authenticate"),
    UserAdd(pb::AuthUserAddRequest) => WRITE.json(&["auth/user/add"]).timed("AuthUserAdd").outdates(Permissions),
    UserGet(pb::AuthUserGetRequest) => READ.json(&["auth/user/get"]).timed("AuthUserGet"),
    UserList(pb::AuthUserListRequest) => READ.json(&["auth/user/list"]).timed("AuthUserList"),
    UserDelete(pb::AuthUserDeleteRequest)
        => WRITE.json(&["auth/user/delete"]).timed("AuthUserDelete").outdates(Permissions),
    UserChangePassword(pb::AuthUserChangePasswordRequest)
        => WRITE.json(&["auth/user/changepw"]).timed("AuthUserChangePassword").outdates(Permissions),
    UserGrantRole(pb::AuthUserGrantRoleRequest)
        => WRITE.json(&["auth/user/grant"]).timed("AuthUserGrantRole").outdates(Permissions),
    UserRevokeRole(pb::AuthUserRevokeRoleRequest)
        => WRITE.json(&["auth/user/revoke"]).timed("AuthUserRevokeRole").outdates(Permissions),
    RoleAdd(pb::AuthRoleAddRequest) => WRITE.json(&["auth/role/add"]).timed("AuthRoleAdd").outdates(Permissions),
    RoleGet(pb::AuthRoleGetRequest) => READ.json(&["auth/role/get"]).timed("AuthRoleGet"),
    RoleList(pb::AuthRoleListRequest) => READ.json(&["auth/role/list"]).timed("AuthRoleList"),
    RoleDelete(pb::AuthRoleDeleteRequest)
        => WRITE.json(&["auth/role/delete"]).timed("AuthRoleDelete").outdates(Permissions),
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest)
        => WRITE.json(&["auth/role/grant"]).timed("AuthRoleGrantPermission").outdates(Permissions),
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest)
        => WRITE.json(&["auth/role/revoke"]).timed("AuthRoleRevokePermission").outdates(Permissions),

    Lock = "/v3lockpb.Lock/Lock" => WRITE.json(&["lock/lock"]).unmeasured().outdates(Keys),
    Unlock = "/v3lockpb.Lock/Unlock" => WRITE.json(&["lock/unlock"]).unmeasured().outdates(Keys),

    Campaign = "/v3electionpb.Election/Campaign" => WRITE.json(&["election/campaign"]).unmeasured().outdates(Keys),
    Proclaim = "/v3electionpb.Election/Proclaim" => WRITE.json(&["election/proclaim"]).unmeasured().outdates(Keys),
    Leader = "/v3electionpb.Election/Leader" => READ.json(&["election/leader"]).unmeasured(),
    Observe = "/v3electionpb.Election/Observe" => STREAM.shape(ServerStream).json(&["election/observe"]).unmeasured(),
    Resign = "/v3electionpb.Election/Resign" => WRITE.json(&["election/resign"]).unmeasured().outdates(Keys),

    // `WRITE` means that the proxy does not repeat a failed check.
    HealthCheck = "/grpc.health.v1.Health/Check" => WRITE.unmeasured(),
    HealthList = "/grpc.health.v1.Health/List" => WRITE.unmeasured(),
    HealthWatch = "/grpc.health.v1.Health/Watch" => STREAM.shape(ServerStream).unmeasured(),

    Reflection = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
        => STREAM.shape(BidiStream).unmeasured(),
    ReflectionAlpha = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
        => STREAM.shape(BidiStream).unmeasured(),

    Levels(upgrade::LevelsRequest) => READ,
    Finalize(upgrade::FinalizeRequest) => WRITE,
    Usage(usage::UsageRequest) => READ.json(&["quorate/usage"]),

    SetQuota(quota::SetQuotaRequest) => WRITE.json(&["quorate/quota/set"]),
    RemoveQuota(quota::RemoveQuotaRequest) => WRITE.json(&["quorate/quota/remove"]),
    ListQuotas(quota::ListQuotasRequest) => READ.json(&["quorate/quota/list"]),

    SetOverrides(overrides::SetOverridesRequest) => WRITE,

    // `READ` means that these calls may be repeated.
    BeginRestore(restore::BeginRestoreRequest) => READ,
    CheckRestore(restore::CheckRestoreRequest) => READ,
    StageRestore(restore::StageRestoreRequest) => READ,
    PauseRestore(restore::PauseRestoreRequest) => READ.outdates(Permissions),
    CommitRestore(restore::CommitRestoreRequest) => READ.outdates(Permissions),
    AbortRestore(restore::AbortRestoreRequest) => READ,
    RestoreStatus(restore::RestoreStatusRequest) => READ.outdates(Permissions),

    Sample = "/quorate.traffic.v1.Traffic/Sample" => READ.unmeasured(),
    ListFlags = "/quorate.flags.v1.Flags/ListFlags" => READ.json(&["quorate/flags"]).unmeasured(),

    ArchiveBase = "/quorate.archive.v1.Archive/ArchiveBase" => WRITE.unmeasured(),
    ArchiveExpire = "/quorate.archive.v1.Archive/ArchiveExpire" => WRITE.unmeasured(),
    ArchivePreview = "/quorate.archive.v1.Archive/ArchivePreview" => READ.unmeasured(),
    ArchivePolicy(archive::ArchivePolicyRequest) => READ,
    EndEncryption(archive::EndEncryptionRequest) => WRITE,
}

impl Rpc {
    /// Returns the method with exactly this path.
    #[must_use]
    pub fn at(path: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|rpc| rpc.path() == path)
    }

    /// Returns the full name of the method's service, such as `etcdserverpb.KV`.
    #[must_use]
    pub fn service(self) -> &'static str {
        self.path()[1..].split_once('/').expect("a path is a service and a method").0
    }
}

/// The code with which the server or the simulator runs a [`Method`].
pub trait Handler {
    /// Returns the handler for requests of type `M`.
    fn of<M: Method>() -> Self;
}

impl From<&RestoreRequest> for Rpc {
    fn from(request: &RestoreRequest) -> Self {
        match request {
            RestoreRequest::Check(_) => Self::CheckRestore,
            RestoreRequest::Begin(_) => Self::BeginRestore,
            RestoreRequest::Stage(_) => Self::StageRestore,
            RestoreRequest::Pause(_) => Self::PauseRestore,
            RestoreRequest::Commit(_) => Self::CommitRestore,
            RestoreRequest::Abort(_) => Self::AbortRestore,
            RestoreRequest::Status(_) => Self::RestoreStatus,
        }
    }
}
