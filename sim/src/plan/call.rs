//! Client calls. Each passes an encoded protobuf request to the member's real handlers, and returns an encoded response
//! or an error status.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::store::Allowance;
use quorate_member::service::authenticate::AuthenticateCall;
use quorate_member::service::call::{Attempt, Call, Event, MethodCall, Step};
use quorate_member::service::{Method, ServerState};
use quorate_member::status::{Code, Status};

mod streamed_range;

use streamed_range::StreamedRange;

/// The gRPC methods that clients call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Rpc {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseLeases,
    LeaseKeepAlive,
    Authenticate,
    AuthStatus,
    AuthEnable,
    AuthDisable,
    UserAdd,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    UserGet,
    UserList,
    RoleAdd,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
    RoleGet,
    RoleList,
    Alarm,
    HashKv,
    Defragment,
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    Status,
    Hash,
    Downgrade,
    MoveLeader,
}

/// The reason why a call returned no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// The member returned an error status.
    Status(Status),
    /// The connection was refused, so the member never received the request.
    Refused,
    /// The connection broke. The member may or may not have received the request.
    Broken,
}

/// The result of a call.
pub type Answer = Result<Bytes, CallError>;

/// A [`Call`] with an encoded reply.
pub trait AnyCall {
    /// See [`Call::step`].
    ///
    /// # Errors
    /// The status that ends the call.
    fn step(&mut self, event: Event, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Step, Status>;

    /// See [`Call::password`].
    fn password(&self) -> &str;

    /// Reads the next part of a reply that is streamed. Returns whether more follows, later.
    ///
    /// # Errors
    /// The status that ends the call.
    fn read_part(&mut self, _state: &ServerState<'_>, _author: &AuthorLookup<'_>) -> Result<bool, Status> {
        Ok(false)
    }

    /// See [`Call::reply`].
    ///
    /// # Errors
    /// The status to answer.
    fn reply(self: Box<Self>, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Bytes, Status>;

    /// See [`Call::try_reply`]. By default, the reply needs no allowance.
    ///
    /// # Errors
    /// The status to answer.
    fn try_reply(
        self: Box<Self>,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
        _allowance: &mut Allowance,
    ) -> Result<Attempt<Bytes, Box<dyn AnyCall>>, Status> {
        self.reply(state, author).map(Attempt::Built)
    }
}

/// Looks up the caller's identity.
pub type AuthorLookup<'a> = dyn Fn() -> Result<Author, Error> + 'a;

impl<C: Call<Reply: prost::Message> + 'static> AnyCall for C {
    fn step(&mut self, event: Event, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Step, Status> {
        Call::step(self, event, state, author)
    }

    fn password(&self) -> &str {
        Call::password(self)
    }

    fn reply(self: Box<Self>, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Bytes, Status> {
        Ok(Call::reply(*self, state, author)?.encode_to_vec().into())
    }

    fn try_reply(
        self: Box<Self>,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
        allowance: &mut Allowance,
    ) -> Result<Attempt<Bytes, Box<dyn AnyCall>>, Status> {
        Ok(match Call::try_reply(*self, state, author, allowance)? {
            Attempt::Built(reply) => Attempt::Built(reply.encode_to_vec().into()),
            Attempt::Short(shortfall, call) => Attempt::Short(shortfall, Box::new(call)),
        })
    }
}

/// Decodes a request into a call. `is_anonymous` is true if the client sent no token.
///
/// # Errors
/// Returns gRPC's status for a malformed message.
pub fn decode_call(rpc: Rpc, request: Bytes, is_anonymous: bool) -> Result<Box<dyn AnyCall>, Status> {
    match rpc {
        Rpc::Range => boxed::<pb::RangeRequest>(request, is_anonymous),
        Rpc::RangeStream => Ok(Box::new(StreamedRange::new(decode(request)?))),
        Rpc::Put => boxed::<pb::PutRequest>(request, is_anonymous),
        Rpc::DeleteRange => boxed::<pb::DeleteRangeRequest>(request, is_anonymous),
        Rpc::Txn => boxed::<pb::TxnRequest>(request, is_anonymous),
        Rpc::Compact => boxed::<pb::CompactionRequest>(request, is_anonymous),
        Rpc::LeaseGrant => boxed::<pb::LeaseGrantRequest>(request, is_anonymous),
        Rpc::LeaseRevoke => boxed::<pb::LeaseRevokeRequest>(request, is_anonymous),
        Rpc::LeaseTimeToLive => boxed::<pb::LeaseTimeToLiveRequest>(request, is_anonymous),
        Rpc::LeaseLeases => boxed::<pb::LeaseLeasesRequest>(request, is_anonymous),
        Rpc::MemberList => boxed::<pb::MemberListRequest>(request, is_anonymous),
        Rpc::MemberAdd => boxed::<pb::MemberAddRequest>(request, is_anonymous),
        Rpc::MemberRemove => boxed::<pb::MemberRemoveRequest>(request, is_anonymous),
        Rpc::MemberUpdate => boxed::<pb::MemberUpdateRequest>(request, is_anonymous),
        Rpc::MemberPromote => boxed::<pb::MemberPromoteRequest>(request, is_anonymous),
        Rpc::LeaseKeepAlive => boxed::<pb::LeaseKeepAliveRequest>(request, is_anonymous),
        Rpc::Authenticate => Ok(Box::new(AuthenticateCall::new(decode(request)?))),
        Rpc::AuthStatus => boxed::<pb::AuthStatusRequest>(request, is_anonymous),
        Rpc::AuthEnable => boxed::<pb::AuthEnableRequest>(request, is_anonymous),
        Rpc::AuthDisable => boxed::<pb::AuthDisableRequest>(request, is_anonymous),
        Rpc::UserAdd => boxed::<pb::AuthUserAddRequest>(request, is_anonymous),
        Rpc::UserDelete => boxed::<pb::AuthUserDeleteRequest>(request, is_anonymous),
        Rpc::UserChangePassword => boxed::<pb::AuthUserChangePasswordRequest>(request, is_anonymous),
        Rpc::UserGrantRole => boxed::<pb::AuthUserGrantRoleRequest>(request, is_anonymous),
        Rpc::UserRevokeRole => boxed::<pb::AuthUserRevokeRoleRequest>(request, is_anonymous),
        Rpc::UserGet => boxed::<pb::AuthUserGetRequest>(request, is_anonymous),
        Rpc::UserList => boxed::<pb::AuthUserListRequest>(request, is_anonymous),
        Rpc::RoleAdd => boxed::<pb::AuthRoleAddRequest>(request, is_anonymous),
        Rpc::RoleDelete => boxed::<pb::AuthRoleDeleteRequest>(request, is_anonymous),
        Rpc::RoleGrantPermission => boxed::<pb::AuthRoleGrantPermissionRequest>(request, is_anonymous),
        Rpc::RoleRevokePermission => boxed::<pb::AuthRoleRevokePermissionRequest>(request, is_anonymous),
        Rpc::RoleGet => boxed::<pb::AuthRoleGetRequest>(request, is_anonymous),
        Rpc::RoleList => boxed::<pb::AuthRoleListRequest>(request, is_anonymous),
        Rpc::Alarm => boxed::<pb::AlarmRequest>(request, is_anonymous),
        Rpc::Status => boxed::<pb::StatusRequest>(request, is_anonymous),
        Rpc::Hash => boxed::<pb::HashRequest>(request, is_anonymous),
        Rpc::Downgrade => boxed::<pb::DowngradeRequest>(request, is_anonymous),
        Rpc::MoveLeader => boxed::<pb::MoveLeaderRequest>(request, is_anonymous),
        Rpc::HashKv => boxed::<pb::HashKvRequest>(request, is_anonymous),
        Rpc::Defragment => boxed::<pb::DefragmentRequest>(request, is_anonymous),
    }
}

fn boxed<M: Method>(request: Bytes, is_anonymous: bool) -> Result<Box<dyn AnyCall>, Status> {
    Ok(Box::new(MethodCall::new(decode::<M>(request)?, is_anonymous)))
}

/// Decodes a request.
///
/// # Errors
/// Returns gRPC's status for a malformed message.
fn decode<M: prost::Message + Default>(request: Bytes) -> Result<M, Status> {
    M::decode(request).map_err(|error| Status::new(Code::Internal, error.to_string()))
}
