//! Serves the calls outside the KV and Watch services that a namespace must translate or inspect.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::uri::PathAndQuery;
use axum::response::{IntoResponse as _, Response};
use prost::Message;
use quorate_api::etcdserverpb as pb;
use quorate_api::v3electionpb::election_client::ElectionClient;
use quorate_api::v3electionpb::{CampaignRequest, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest};
use quorate_api::v3lockpb::{LockRequest, UnlockRequest};
use quorate_member::proxy::cache::{Change, revision_of_reply};
use quorate_member::proxy::confinement::{self, Inspected, Named};
use quorate_member::rpc::Rpc;
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic_prost::ProstCodec;

use super::Proxy;
use super::forward::onward;
use super::kv::PendingChange;
use super::unary::{Caller, Unary, unary};
use crate::grpc::messages;
use crate::timeouts::limit_silence;

/// Implements [`Unary`] for requests that change the store.
macro_rules! writes {
    ($($request:ty),*) => {
        $(impl Unary for $request {
            fn is_read(&self) -> bool {
                false
            }
        })*
    };
}

writes!(LockRequest, UnlockRequest, CampaignRequest, ProclaimRequest, ResignRequest);
writes!(pb::LeaseRevokeRequest, pb::CompactionRequest);
impl Unary for LeaderRequest {}
impl Unary for pb::AlarmRequest {}

pub(super) async fn serve(proxy: Arc<Proxy>, call: Inspected, request: Request) -> Response {
    let bytes_max = proxy.send_bytes_max;
    match call {
        Inspected::Lock => unary(proxy, request, bytes_max, translate::<LockRequest>).await,
        Inspected::Unlock => unary(proxy, request, bytes_max, translate::<UnlockRequest>).await,
        Inspected::Campaign => unary(proxy, request, bytes_max, translate::<CampaignRequest>).await,
        Inspected::Proclaim => unary(proxy, request, bytes_max, translate::<ProclaimRequest>).await,
        Inspected::Leader => unary(proxy, request, bytes_max, translate::<LeaderRequest>).await,
        Inspected::Resign => unary(proxy, request, bytes_max, translate::<ResignRequest>).await,
        Inspected::Observe => observe(proxy, request).await,
        Inspected::LeaseRevoke => unary(proxy, request, bytes_max, revoke).await,
        Inspected::Compact => unary(proxy, request, bytes_max, compact).await,
        Inspected::Alarm => unary(proxy, request, bytes_max, alarm).await,
    }
}

async fn translate<Q: Named + Clone>(proxy: Arc<Proxy>, caller: Caller, mut request: Q) -> Result<Q::Reply, Status> {
    request.enter(&proxy.namespace);
    let mut reply = proxy.relay(Q::RPC, &caller.metadata, request).await?;
    Q::leave(&mut reply, &proxy.namespace);
    Ok(reply)
}

async fn observe(proxy: Arc<Proxy>, request: Request) -> Response {
    let codec = ProstCodec::<LeaderResponse, LeaderRequest>::default();
    let mut grpc = messages(codec, proxy.send_bytes_max, request.headers());
    let open = tower::service_fn(|request: tonic::Request<LeaderRequest>| {
        let proxy = Arc::clone(&proxy);
        async move {
            let (metadata, _, mut election) = request.into_parts();
            election.enter(&proxy.namespace);
            let send = |member| {
                let mut client = ElectionClient::new(member).max_decoding_message_size(proxy.recv_bytes_max);
                let request = onward(&metadata, election.clone());
                async move { client.observe(request).await }
            };
            let leaders = proxy.upstream.call(Rpc::Observe.row().kind, send).await?.into_inner();
            let leave = move |leader: Result<LeaderResponse, Status>| {
                leader.map(|mut leader| {
                    LeaderRequest::leave(&mut leader, &proxy.namespace);
                    leader
                })
            };
            Ok::<_, Status>(tonic::Response::new(leaders.map(leave)))
        }
    });
    grpc.server_streaming(open, proxy.charged(limit_silence(request))).await.into_response()
}

async fn revoke(
    proxy: Arc<Proxy>,
    Caller { metadata, .. }: Caller,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Status> {
    let lookup = pb::LeaseTimeToLiveRequest { id: request.id, keys: true };
    let lease: pb::LeaseTimeToLiveResponse = proxy.relay(Rpc::LeaseTimeToLive, &metadata, lookup).await?;
    confinement::check_revoke(&proxy.namespace, &lease)?;
    proxy.relay(Rpc::LeaseRevoke, &metadata, request).await
}

async fn compact(
    proxy: Arc<Proxy>,
    Caller { metadata, .. }: Caller,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, Status> {
    let lookup = confinement::announced_compaction(&proxy.namespace);
    let announced: pb::RangeResponse = proxy.relay(Rpc::Range, &metadata, lookup).await?;
    confinement::check_compaction(&request, &announced)?;
    proxy.relay(Rpc::Compact, &metadata, request).await
}

async fn alarm(proxy: Arc<Proxy>, caller: Caller, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Status> {
    confinement::check_alarm(&request)?;
    proxy.relay(Rpc::Alarm, &caller.metadata, request).await
}

impl Proxy {
    /// Makes the unary call `rpc` on a member, and drops the cached replies that it outdates.
    async fn relay<Q, R>(&self, rpc: Rpc, metadata: &MetadataMap, request: Q) -> Result<R, Status>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let change = Change::of_method(rpc.path()).map(|change| PendingChange::new(self, change));
        let send = |member| {
            let mut grpc = Grpc::new(member).max_decoding_message_size(self.recv_bytes_max);
            let request = onward(metadata, request.clone());
            async move {
                grpc.ready().await?;
                grpc.unary(request, PathAndQuery::from_static(rpc.path()), ProstCodec::<Q, R>::default()).await
            }
        };
        let reply = self.upstream.call(rpc.row().kind, send).await?.into_inner();
        if let Some(change) = change {
            change.finish(revision_of_reply(&reply.encode_to_vec()));
        }
        Ok(reply)
    }
}
