//! The methods of [`Client`] for etcd's RPCs.

use prost::Message as _;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::*;
use quorate_api::quorate::archive::v1::archive_client::ArchiveClient;
use quorate_api::quorate::archive::v1::policy_client::PolicyClient;
use quorate_api::quorate::archive::v1::{
    ArchivePolicyRequest, ArchivePolicyResponse, EndEncryptionRequest, EndEncryptionResponse, JobRequest, JobResponse,
};
use quorate_api::quorate::flags::v1::flags_client::FlagsClient;
use quorate_api::quorate::flags::v1::{ListFlagsRequest, ListFlagsResponse};
use quorate_api::quorate::overrides::v1::overrides_client::OverridesClient;
use quorate_api::quorate::overrides::v1::{SetOverridesRequest, SetOverridesResponse};
use quorate_api::quorate::quota::v1::quotas_client::QuotasClient;
use quorate_api::quorate::quota::v1::{
    ListQuotasRequest, ListQuotasResponse, RemoveQuotaRequest, RemoveQuotaResponse, SetQuotaRequest, SetQuotaResponse,
};
use quorate_api::quorate::restore::v1::restore_client::RestoreClient;
use quorate_api::quorate::restore::v1::{
    AbortRestoreRequest, BeginRestoreRequest, CheckRestoreRequest, CommitRestoreRequest, PauseRestoreRequest,
    RestoreResponse, RestoreStatusRequest, StageRestoreRequest,
};
use quorate_api::quorate::traffic::v1::traffic_client::TrafficClient;
use quorate_api::quorate::traffic::v1::{SampleRequest, SampleResponse};
use quorate_api::quorate::upgrade::v1::upgrade_client::UpgradeClient;
use quorate_api::quorate::upgrade::v1::{FinalizeRequest, FinalizeResponse, LevelsRequest, LevelsResponse};
use quorate_api::quorate::usage::v1::usage_client::UsageClient;
use quorate_api::quorate::usage::v1::{UsageRequest, UsageResponse};
use quorate_member::archive::Job;
use quorate_member::client::{Call, Kind};
use quorate_member::rpc::Rpc;
use quorate_member::service::Method as _;
use tonic::{Code, Request, Response, Status};

use super::{Attempt, Client, Progress};

/// The metadata that marks the error for an oversized response. A server rejects an oversized request with the same text.
const OVERSIZED_RESPONSE: &str = "quorate-oversized-response";

/// Whether the server has executed the request, but its response exceeds `--max-recv-bytes`.
pub(crate) fn is_response_oversized(status: &Status) -> bool {
    status.metadata().contains_key(OVERSIZED_RESPONSE)
}

/// Translates tonic's error for an oversized response into grpc-go's. Other errors are returned unchanged.
pub(super) fn too_long(status: Status) -> Status {
    let Some(text) = quorate_member::status::too_large_as_in_go(status.message()) else { return status };
    let mut translated = Status::resource_exhausted(text);
    translated.metadata_mut().insert(OVERSIZED_RESPONSE, tonic::metadata::MetadataValue::from_static("true"));
    translated
}

macro_rules! calls {
    ($($(#[$about:meta])* $name:ident($request:ty) -> $response:ty = $client:ident;)*) => {
        impl Client {
            $(
                $(#[$about])*
                ///
                /// # Errors
                /// The server rejects the request, or no endpoint responds before the timeout.
                pub async fn $name(&self, message: $request) -> Result<$response, Status> {
                    let (limit, receive) = (self.config.max_request_bytes, self.config.max_recv_bytes);
                    let rpc = Rpc::at(<$request>::PATH).expect("every method is in the table");
                    self.call(rpc.row().kind, message, |attempt, request| async move {
                        let size = request.get_ref().encoded_len();
                        if size > limit {
                            let text = format!("trying to send message larger than max ({size} vs. {limit})");
                            return Err(Status::resource_exhausted(text));
                        }
                        $client::new(attempt).max_decoding_message_size(receive).$name(request).await.map_err(too_long)
                    })
                    .await
                }
            )*
        }
    };
}

calls! {
    /// Reads keys. (etcd: Range)
    range(RangeRequest) -> RangeResponse = KvClient;
    /// Writes a key. (etcd: Put)
    put(PutRequest) -> PutResponse = KvClient;
    /// Deletes keys. (etcd: DeleteRange)
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse = KvClient;
    /// Runs a transaction. (etcd: Txn)
    txn(TxnRequest) -> TxnResponse = KvClient;
    /// Discards history. (etcd: Compact)
    compact(CompactionRequest) -> CompactionResponse = KvClient;
    /// Creates a lease. (etcd: LeaseGrant)
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse = LeaseClient;
    /// Revokes a lease. (etcd: LeaseRevoke)
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse = LeaseClient;
    /// Returns the remaining TTL of a lease. (etcd: LeaseTimeToLive)
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse = LeaseClient;
    /// Lists all leases. (etcd: LeaseLeases)
    lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse = LeaseClient;
    /// Lists all members. (etcd: MemberList)
    member_list(MemberListRequest) -> MemberListResponse = ClusterClient;
    /// Adds a member. (etcd: MemberAdd)
    member_add(MemberAddRequest) -> MemberAddResponse = ClusterClient;
    /// Removes a member. (etcd: MemberRemove)
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse = ClusterClient;
    /// Changes a member's peer URLs. (etcd: MemberUpdate)
    member_update(MemberUpdateRequest) -> MemberUpdateResponse = ClusterClient;
    /// Promotes a learner to a voter. (etcd: MemberPromote)
    member_promote(MemberPromoteRequest) -> MemberPromoteResponse = ClusterClient;
    /// Turns authentication on. (etcd: AuthEnable)
    auth_enable(AuthEnableRequest) -> AuthEnableResponse = AuthClient;
    /// Turns authentication off. (etcd: AuthDisable)
    auth_disable(AuthDisableRequest) -> AuthDisableResponse = AuthClient;
    /// Returns whether authentication is enabled. (etcd: AuthStatus)
    auth_status(AuthStatusRequest) -> AuthStatusResponse = AuthClient;
    /// Adds a user. (etcd: UserAdd)
    user_add(AuthUserAddRequest) -> AuthUserAddResponse = AuthClient;
    /// Deletes a user. (etcd: UserDelete)
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse = AuthClient;
    /// Returns a user's roles. (etcd: UserGet)
    user_get(AuthUserGetRequest) -> AuthUserGetResponse = AuthClient;
    /// Lists all users. (etcd: UserList)
    user_list(AuthUserListRequest) -> AuthUserListResponse = AuthClient;
    /// Changes a user's password. (etcd: UserChangePassword)
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse = AuthClient;
    /// Grants a role to a user. (etcd: UserGrantRole)
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = AuthClient;
    /// Revokes a role from a user. (etcd: UserRevokeRole)
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = AuthClient;
    /// Adds a role. (etcd: RoleAdd)
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = AuthClient;
    /// Deletes a role. (etcd: RoleDelete)
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = AuthClient;
    /// Returns a role's permissions. (etcd: RoleGet)
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse = AuthClient;
    /// Lists all roles. (etcd: RoleList)
    role_list(AuthRoleListRequest) -> AuthRoleListResponse = AuthClient;
    /// Adds a permission to a role. (etcd: RoleGrantPermission)
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse = AuthClient;
    /// Revokes a permission from a role. (etcd: RoleRevokePermission)
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse = AuthClient;
    /// Returns one member's status. (etcd: Status)
    status(StatusRequest) -> StatusResponse = MaintenanceClient;
    /// Returns a hash of one member's key-value history. (etcd: HashKV)
    hash_kv(HashKvRequest) -> HashKvResponse = MaintenanceClient;
    /// Lists, raises or clears alarms. (etcd: Alarm)
    alarm(AlarmRequest) -> AlarmResponse = MaintenanceClient;
    /// Releases one member's unused disk space. (etcd: Defragment)
    defragment(DefragmentRequest) -> DefragmentResponse = MaintenanceClient;
    /// Checks, begins or cancels a downgrade of the cluster. (etcd: Downgrade)
    downgrade(DowngradeRequest) -> DowngradeResponse = MaintenanceClient;
    /// Transfers leadership to another member. (etcd: MoveLeader)
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse = MaintenanceClient;
    /// Returns one member's feature levels.
    levels(LevelsRequest) -> LevelsResponse = UpgradeClient;
    /// Raises the cluster's feature level.
    finalize(FinalizeRequest) -> FinalizeResponse = UpgradeClient;
    /// Returns the space that the keys below a prefix use.
    usage(UsageRequest) -> UsageResponse = UsageClient;
    /// Adds or changes a prefix quota.
    set_quota(SetQuotaRequest) -> SetQuotaResponse = QuotasClient;
    /// Removes a prefix quota.
    remove_quota(RemoveQuotaRequest) -> RemoveQuotaResponse = QuotasClient;
    /// Lists the prefix quotas with their usage.
    list_quotas(ListQuotasRequest) -> ListQuotasResponse = QuotasClient;
    /// Changes the settings that override flags.
    set_overrides(SetOverridesRequest) -> SetOverridesResponse = OverridesClient;
    /// Returns the archive's replicated settings.
    archive_policy(ArchivePolicyRequest) -> ArchivePolicyResponse = PolicyClient;
    /// Stops encrypting the archive.
    end_encryption(EndEncryptionRequest) -> EndEncryptionResponse = PolicyClient;
    /// Begins a restore, and ends any other one.
    begin_restore(BeginRestoreRequest) -> RestoreResponse = RestoreClient;
    /// Begins a restore that only lets the members check their room, unless another one is in progress.
    check_restore(CheckRestoreRequest) -> RestoreResponse = RestoreClient;
    /// Pauses the cluster for a restore, or renews the pause.
    pause_restore(PauseRestoreRequest) -> RestoreResponse = RestoreClient;
    /// Uploads one chunk of a restore.
    stage_restore(StageRestoreRequest) -> RestoreResponse = RestoreClient;
    /// Replaces the cluster's data with the uploaded chunks.
    commit_restore(CommitRestoreRequest) -> RestoreResponse = RestoreClient;
    /// Ends a restore unless it has been committed.
    abort_restore(AbortRestoreRequest) -> RestoreResponse = RestoreClient;
    /// Returns the phase of a restore, and whether the cluster awaits one.
    restore_status(RestoreStatusRequest) -> RestoreResponse = RestoreClient;
}

impl Client {
    /// Has the leader do `job` on its archive, and waits for the result.
    pub(crate) async fn archive_job(&self, job: Job) -> Result<JobResponse, Status> {
        let time = if let Job::Expire(time) | Job::Preview(time) = job { time.0 } else { 0 };
        self.call(Kind::Write, JobRequest { time }, |attempt, request| async move {
            let mut client = ArchiveClient::new(attempt);
            match job {
                Job::Base => client.archive_base(request).await,
                Job::Expire(_) => client.archive_expire(request).await,
                _ => client.archive_preview(request).await,
            }
        })
        .await
    }

    /// Lists one member's flags.
    pub(crate) async fn list_flags(&self) -> Result<ListFlagsResponse, Status> {
        self.call(Kind::Read, ListFlagsRequest {}, |attempt, request| async {
            FlagsClient::new(attempt).list_flags(request).await
        })
        .await
    }

    /// Counts one member's calls for the duration in `message`.
    pub(crate) async fn sample(&self, message: SampleRequest) -> Result<SampleResponse, Status> {
        self.call(Kind::Read, message, |attempt, request| async { TrafficClient::new(attempt).sample(request).await })
            .await
    }

    /// Renews a lease once. The TTL in the response is 0 if the lease does not exist. (etcd: LeaseKeepAlive)
    ///
    /// # Errors
    /// The server rejects the request, or no endpoint responds before the timeout.
    pub(crate) async fn keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        self.call(Kind::Renewal, id, |attempt, request| async move {
            let (metadata, extensions, id) = request.into_parts();
            let message = tokio_stream::once(LeaseKeepAliveRequest { id });
            let request = Request::from_parts(metadata, extensions, message);
            let mut responses = LeaseClient::new(attempt).lease_keep_alive(request).await?.into_inner();
            let response = responses.message().await?;
            response.map(Response::new).ok_or_else(|| Status::unavailable("the stream ended without a response"))
        })
        .await
    }

    /// Revokes a lease that only this process uses. A missing lease counts as success, so the call is safe to retry.
    /// (etcd: LeaseRevoke)
    ///
    /// # Errors
    /// The server rejects the request, or no endpoint responds before the timeout.
    pub async fn release(&self, id: i64) -> Result<(), Status> {
        let revoked = self.call(Kind::Read, LeaseRevokeRequest { id }, |attempt, request| async move {
            match LeaseClient::new(attempt).lease_revoke(request).await {
                Err(status) if status.code() == Code::NotFound => Ok(Response::new(LeaseRevokeResponse::default())),
                answer => answer,
            }
        });
        revoked.await.map(drop)
    }

    /// Waits for an endpoint for a stream, without a timeout. Returns the attempt and its token.
    pub(crate) async fn attempt_stream(&self) -> Result<(Attempt, Option<String>), Status> {
        self.attempt(&mut Progress::new(Call::new(Kind::Stream, None))).await
    }

    /// Opens a watch stream that requires a leader.
    pub(crate) async fn watch_on(
        &self,
        attempt: Attempt,
        token: Option<&str>,
        requests: impl tokio_stream::Stream<Item = WatchRequest> + Send + 'static,
    ) -> Result<tonic::Streaming<WatchResponse>, Status> {
        let mut request = self.request(token, requests);
        request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        let mut client = WatchClient::new(attempt).max_decoding_message_size(self.config.max_recv_bytes);
        Ok(self.answered(client.watch(request)).await?.into_inner())
    }

    /// Opens a snapshot stream. The command timeout applies to the entire stream. (etcd: Snapshot)
    ///
    /// # Errors
    /// The server rejects the request, or no endpoint responds before the timeout.
    pub async fn snapshot_stream(&self) -> Result<tonic::Streaming<SnapshotResponse>, Status> {
        let (limit, receive) = (self.config.command_timeout, self.config.max_recv_bytes);
        let opened = self.try_call(Kind::Stream, SnapshotRequest {}, |attempt, mut request| async move {
            if let Some(limit) = limit {
                // The server ends the stream at this deadline.
                request.set_timeout(limit);
            }
            MaintenanceClient::new(attempt).max_decoding_message_size(receive).snapshot(request).await
        });
        opened.await.1
    }
}
