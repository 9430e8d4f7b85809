//! The protobuf messages of the v3 requests in etcd's log.

use quorate_api::etcdserverpb as pb;

/// A request that was replicated. (etcd: InternalRaftRequest)
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Replicated {
    #[prost(message, tag = "100")]
    pub(crate) header: Option<Header>,
    #[prost(message, tag = "3")]
    pub(crate) range: Option<NoEffect>,
    #[prost(message, tag = "4")]
    pub(crate) put: Option<pb::PutRequest>,
    #[prost(message, tag = "5")]
    pub(crate) delete_range: Option<pb::DeleteRangeRequest>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub(crate) txn: Option<bytes::Bytes>,
    #[prost(message, tag = "7")]
    pub(crate) compaction: Option<pb::CompactionRequest>,
    #[prost(message, tag = "8")]
    pub(crate) lease_grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, tag = "9")]
    pub(crate) lease_revoke: Option<pb::LeaseRevokeRequest>,
    #[prost(message, tag = "10")]
    pub(crate) alarm: Option<pb::AlarmRequest>,
    #[prost(message, tag = "11")]
    pub(crate) lease_checkpoint: Option<pb::LeaseCheckpointRequest>,
    #[prost(message, tag = "1000")]
    pub(crate) auth_enable: Option<NoEffect>,
    #[prost(message, tag = "1011")]
    pub(crate) auth_disable: Option<NoEffect>,
    #[prost(message, tag = "1012")]
    pub(crate) authenticate: Option<Authenticate>,
    #[prost(message, tag = "1013")]
    pub(crate) auth_status: Option<NoEffect>,
    #[prost(message, tag = "1100")]
    pub(crate) user_add: Option<pb::AuthUserAddRequest>,
    #[prost(message, tag = "1101")]
    pub(crate) user_delete: Option<pb::AuthUserDeleteRequest>,
    #[prost(message, tag = "1102")]
    pub(crate) user_get: Option<NoEffect>,
    #[prost(message, tag = "1103")]
    pub(crate) user_change_password: Option<pb::AuthUserChangePasswordRequest>,
    #[prost(message, tag = "1104")]
    pub(crate) user_grant_role: Option<pb::AuthUserGrantRoleRequest>,
    #[prost(message, tag = "1105")]
    pub(crate) user_revoke_role: Option<pb::AuthUserRevokeRoleRequest>,
    #[prost(message, tag = "1106")]
    pub(crate) user_list: Option<NoEffect>,
    #[prost(message, tag = "1107")]
    pub(crate) role_list: Option<NoEffect>,
    #[prost(message, tag = "1200")]
    pub(crate) role_add: Option<pb::AuthRoleAddRequest>,
    #[prost(message, tag = "1201")]
    pub(crate) role_delete: Option<pb::AuthRoleDeleteRequest>,
    #[prost(message, tag = "1202")]
    pub(crate) role_get: Option<NoEffect>,
    #[prost(message, tag = "1203")]
    pub(crate) role_grant: Option<pb::AuthRoleGrantPermissionRequest>,
    #[prost(message, tag = "1204")]
    pub(crate) role_revoke: Option<pb::AuthRoleRevokePermissionRequest>,
    #[prost(message, tag = "1300")]
    pub(crate) cluster_version: Option<ClusterVersion>,
    #[prost(message, tag = "1301")]
    pub(crate) member_attributes: Option<MemberAttributes>,
    #[prost(message, tag = "1302")]
    pub(crate) downgrade: Option<NoEffect>,
    #[prost(message, tag = "9900")]
    pub(crate) downgrade_test: Option<NoEffect>,
}

/// The ID and the author of a request. (etcd: RequestHeader)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Header {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) user: String,
    #[prost(uint64, tag = "3")]
    pub(crate) auth_revision: u64,
    /// Set if a Quorate member proposed the request. etcd does not know this field, and ignores it.
    #[prost(message, tag = "7100")]
    pub(crate) proposal: Option<Proposal>,
}

/// Identifies the proposal of a Quorate member, so that its process can answer the client.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Proposal {
    #[prost(fixed64, tag = "1")]
    pub(crate) boot_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
    /// Whether the txn's `success` ends in an operation that only makes etcd check permissions, and has no reply.
    #[prost(bool, tag = "3")]
    pub(crate) has_guard: bool,
}

/// A login whose password was verified. (etcd: InternalAuthenticateRequest)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Authenticate {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The random part of the token. It is empty if the cluster uses JSON Web Tokens.
    #[prost(string, tag = "3")]
    pub(crate) simple_token: String,
}

/// A request whose content does not matter: it changes nothing that is converted, or has no content.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct NoEffect {}

/// (etcd: membershippb.ClusterVersionSetRequest)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ClusterVersion {
    #[prost(string, tag = "1")]
    pub(crate) version: String,
}

/// (etcd: membershippb.ClusterMemberAttrSetRequest)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct MemberAttributes {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(message, tag = "2")]
    pub(crate) attributes: Option<Attributes>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Attributes {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "2")]
    pub(crate) client_urls: Vec<String>,
}
