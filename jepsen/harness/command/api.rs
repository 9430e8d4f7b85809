//! Represents every unary call of etcd's API as data: its request, method and reply.

use std::time::Duration;

use quorate_api::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

/// The timeout of a call. It is long enough that a server which has not answered by then never will.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A server's answer to a call.
pub(crate) type Answer = Result<Reply, Refusal>;

/// A failed call, with the code and the text by which clients recognise the error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// gRPC's status code; -1 if there was no answer.
    pub(crate) code: i32,
    pub(crate) message: String,
}

impl From<tonic::Status> for Refusal {
    fn from(status: tonic::Status) -> Self {
        let is_broken = std::error::Error::source(&status).is_some_and(|it| it.is::<tonic::transport::Error>());
        let code = if is_broken && status.code() == tonic::Code::Unknown { -1 } else { status.code() as i32 };
        Self { code, message: status.message().to_owned() }
    }
}

/// The request of a unary method.
pub(crate) trait Method: prost::Message + Clone + 'static {
    const PATH: &'static str;
    type Reply: prost::Message + Default + 'static;
}

macro_rules! calls {
    ($($name:ident($request:ty) -> $reply:ty, $path:literal;)*) => {
        /// A request of any unary method.
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) enum Request { $($name($request)),* }

        /// The reply of any unary method.
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) enum Reply { $($name($reply)),* }

        $(impl Method for $request {
            const PATH: &'static str = $path;
            type Reply = $reply;
        })*

        $(impl From<$request> for Request {
            fn from(request: $request) -> Self {
                Self::$name(request)
            }
        })*

        impl Request {
            /// Returns the method's name.
            pub(crate) fn name(&self) -> &'static str {
                match self { $(Self::$name(_) => stringify!($name)),* }
            }

            /// Decodes a request for the method at `path`. Returns `None` for an unknown method or malformed bytes.
            pub(crate) fn decode(path: &str, bytes: &[u8]) -> Option<Self> {
                match path { $($path => prost::Message::decode(bytes).ok().map(Self::$name),)* _ => None }
            }

            /// Calls the server behind `channel`.
            pub(crate) async fn send(self, channel: &Channel, token: Option<&str>) -> Answer {
                match self { $(Self::$name(request) => call(channel, request, token).await.map(Reply::$name)),* }
            }
        }

        impl Reply {
            /// Returns the response header, if this kind of reply has one.
            pub(crate) fn header(&mut self) -> Option<&mut pb::ResponseHeader> {
                match self { $(Self::$name(reply) => reply.header.as_mut()),* }
            }
        }
    };
}

calls! {
    Range(pb::RangeRequest) -> pb::RangeResponse, "/etcdserverpb.KV/Range";
    Put(pb::PutRequest) -> pb::PutResponse, "/etcdserverpb.KV/Put";
    DeleteRange(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse, "/etcdserverpb.KV/DeleteRange";
    Txn(pb::TxnRequest) -> pb::TxnResponse, "/etcdserverpb.KV/Txn";
    Compact(pb::CompactionRequest) -> pb::CompactionResponse, "/etcdserverpb.KV/Compact";
    LeaseGrant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse, "/etcdserverpb.Lease/LeaseGrant";
    LeaseRevoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse, "/etcdserverpb.Lease/LeaseRevoke";
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse, "/etcdserverpb.Lease/LeaseTimeToLive";
    LeaseLeases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse, "/etcdserverpb.Lease/LeaseLeases";
    MemberList(pb::MemberListRequest) -> pb::MemberListResponse, "/etcdserverpb.Cluster/MemberList";
    MemberAdd(pb::MemberAddRequest) -> pb::MemberAddResponse, "/etcdserverpb.Cluster/MemberAdd";
    MemberRemove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse, "/etcdserverpb.Cluster/MemberRemove";
    MemberUpdate(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse, "/etcdserverpb.Cluster/MemberUpdate";
    MemberPromote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse, "/etcdserverpb.Cluster/MemberPromote";
    Hash(pb::HashRequest) -> pb::HashResponse, "/etcdserverpb.Maintenance/Hash";
    Status(pb::StatusRequest) -> pb::StatusResponse, "/etcdserverpb.Maintenance/Status";
    Alarm(pb::AlarmRequest) -> pb::AlarmResponse, "/etcdserverpb.Maintenance/Alarm";
    AuthStatus(pb::AuthStatusRequest) -> pb::AuthStatusResponse, "/etcdserverpb.Auth/AuthStatus";
    Authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse, "/etcdserverpb.Auth/Authenticate";
    HashKv(pb::HashKvRequest) -> pb::HashKvResponse, "/etcdserverpb.Maintenance/HashKV";
    Defragment(pb::DefragmentRequest) -> pb::DefragmentResponse, "/etcdserverpb.Maintenance/Defragment";
    MoveLeader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse, "/etcdserverpb.Maintenance/MoveLeader";
    Downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse, "/etcdserverpb.Maintenance/Downgrade";
    AuthEnable(pb::AuthEnableRequest) -> pb::AuthEnableResponse, "/etcdserverpb.Auth/AuthEnable";
    AuthDisable(pb::AuthDisableRequest) -> pb::AuthDisableResponse, "/etcdserverpb.Auth/AuthDisable";
    UserAdd(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse, "/etcdserverpb.Auth/UserAdd";
    UserGet(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse, "/etcdserverpb.Auth/UserGet";
    UserList(pb::AuthUserListRequest) -> pb::AuthUserListResponse, "/etcdserverpb.Auth/UserList";
    UserDelete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse, "/etcdserverpb.Auth/UserDelete";
    UserChangePassword(pb::AuthUserChangePasswordRequest) -> pb::AuthUserChangePasswordResponse,
        "/etcdserverpb.Auth/UserChangePassword";
    UserGrantRole(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse, "/etcdserverpb.Auth/UserGrantRole";
    UserRevokeRole(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse, "/etcdserverpb.Auth/UserRevokeRole";
    RoleAdd(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse, "/etcdserverpb.Auth/RoleAdd";
    RoleGet(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse, "/etcdserverpb.Auth/RoleGet";
    RoleList(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse, "/etcdserverpb.Auth/RoleList";
    RoleDelete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse, "/etcdserverpb.Auth/RoleDelete";
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest) -> pb::AuthRoleGrantPermissionResponse,
        "/etcdserverpb.Auth/RoleGrantPermission";
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest) -> pb::AuthRoleRevokePermissionResponse,
        "/etcdserverpb.Auth/RoleRevokePermission";
    Lock(lock::LockRequest) -> lock::LockResponse, "/v3lockpb.Lock/Lock";
    Unlock(lock::UnlockRequest) -> lock::UnlockResponse, "/v3lockpb.Lock/Unlock";
    Campaign(election::CampaignRequest) -> election::CampaignResponse, "/v3electionpb.Election/Campaign";
    Proclaim(election::ProclaimRequest) -> election::ProclaimResponse, "/v3electionpb.Election/Proclaim";
    Leader(election::LeaderRequest) -> election::LeaderResponse, "/v3electionpb.Election/Leader";
    Resign(election::ResignRequest) -> election::ResignResponse, "/v3electionpb.Election/Resign";
}

/// Calls the server behind `channel`.
pub(crate) async fn call<Q: Method>(channel: &Channel, request: Q, token: Option<&str>) -> Result<Q::Reply, Refusal> {
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let request = authenticated(token, request);
    let call = async {
        grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        grpc.unary(request, PathAndQuery::from_static(Q::PATH), ProstCodec::<Q, Q::Reply>::default()).await
    };
    match tokio::time::timeout(TIMEOUT, call).await {
        Ok(answer) => Ok(answer?.into_inner()),
        Err(_) => Err(Refusal { code: -1, message: format!("no answer within {} s", TIMEOUT.as_secs()) }),
    }
}

/// Wraps `request` and adds the authentication token, if there is one.
pub(crate) fn authenticated<Q>(token: Option<&str>, request: Q) -> tonic::Request<Q> {
    let mut request = tonic::Request::new(request);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("tokens are ASCII"));
    }
    request
}

/// Sends keep-alives on one stream, ends it, and reads all replies.
pub(crate) async fn keep_alive(
    channel: &Channel,
    ids: &[i64],
    token: Option<&str>,
) -> Result<Vec<pb::LeaseKeepAliveResponse>, Refusal> {
    let requests: Vec<_> = ids.iter().map(|&id| pb::LeaseKeepAliveRequest { id }).collect();
    let mut client = pb::lease_client::LeaseClient::new(channel.clone());
    let call = client.lease_keep_alive(authenticated(token, tokio_stream::iter(requests)));
    collect(call).await
}

/// Returns all chunks of a streamed range.
pub(crate) async fn range_stream(
    channel: &Channel,
    range: pb::RangeRequest,
    token: Option<&str>,
) -> Result<Vec<pb::RangeStreamResponse>, Refusal> {
    let mut client = pb::kv_client::KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let call = client.range_stream(authenticated(token, range));
    collect(call).await
}

/// Collects every message of a stream until the server ends it.
async fn collect<R>(
    stream: impl Future<Output = Result<tonic::Response<tonic::Streaming<R>>, tonic::Status>>,
) -> Result<Vec<R>, Refusal> {
    let read = async {
        let mut stream = stream.await?.into_inner();
        let mut messages = Vec::new();
        while let Some(message) = stream.message().await? {
            messages.push(message);
        }
        Ok::<_, tonic::Status>(messages)
    };
    match tokio::time::timeout(TIMEOUT, read).await {
        Ok(messages) => Ok(messages?),
        Err(_) => Err(Refusal { code: -1, message: format!("no end of stream within {} s", TIMEOUT.as_secs()) }),
    }
}
