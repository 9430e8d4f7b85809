//! The election service. (etcd: `v3electionpb`)

use std::sync::Arc;

use axum::Router;
use quorate_api::etcdserverpb as pb;
use quorate_api::v3electionpb::election_server::{Election, ElectionServer};
use quorate_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_core::rows::Rows;
use quorate_member::status::{Code, Status};
use tonic::{Request, Response};

use super::election_observer::ElectionObserver;
use super::queue::{self, QueuedKey, created_at, op, prefix, without_code};
use super::stream::Replies;
use super::{Caller, Server, add_service, wants_leader};

pub(super) fn routes<S: Rows + Send + Sync + 'static>(router: Router, server: &Arc<Server<S>>) -> Router {
    let service = ElectionServer::new(Elections(Arc::clone(server)));
    add_service(router, &service.max_decoding_message_size(server.message_bytes_max()))
}

struct Elections<S>(Arc<Server<S>>);

#[tonic::async_trait]
impl<S: Rows + Send + Sync + 'static> Election for Elections<S> {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, tonic::Status> {
        let caller = Caller::from(&request);
        Ok(Response::new(campaign(&self.0, &caller, request.into_inner()).await.map_err(without_code)?))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, tonic::Status> {
        let caller = Caller::from(&request);
        let ProclaimRequest { leader, value } = request.into_inner();
        let header =
            proclaim(&self.0, &caller, &leader.ok_or_else(leader_missing)?, value).await.map_err(without_code)?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, tonic::Status> {
        let caller = Caller::from(&request);
        let reply =
            self.0.call(&caller, queue::oldest(&prefix(&request.into_inner().name))).await.map_err(without_code)?;
        let Some(kv) = reply.kvs.into_iter().next() else {
            return Err(Status::new(Code::Unknown, "election: no leader").into());
        };
        Ok(Response::new(LeaderResponse { header: reply.header, kv: Some(kv) }))
    }

    type ObserveStream = Replies<LeaderResponse>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, tonic::Status> {
        let wanted = wants_leader(request.metadata().as_ref());
        let (server, caller) = (Arc::clone(&self.0), Caller::from(&request));
        let prefix = prefix(&request.into_inner().name);
        Ok(server.run_stream(wanted, 1, |server, sender| async move {
            tokio::select! {
                biased;
                end = ElectionObserver::new(&server, &caller, &prefix, &sender).run() => end.map_err(without_code),
                () = sender.closed() => Ok(()),
            }
        }))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, tonic::Status> {
        let caller = Caller::from(&request);
        let leader = request.into_inner().leader.ok_or_else(leader_missing)?;
        let resign = queue::remove(leader.key, leader.rev);
        let header = self.0.call(&caller, resign).await.map_err(without_code)?.header;
        Ok(Response::new(ResignResponse { header }))
    }
}

fn leader_missing() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}

async fn campaign<S: Rows + Send + Sync + 'static>(
    server: &Arc<Server<S>>,
    caller: &Caller,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let mut queued = QueuedKey::enqueue(server, caller, &name, lease, value.clone()).await?;
    let leader = LeaderKey { name, key: queued.key.clone(), rev: queued.revision, lease: queued.lease };
    if queued.existing.as_ref().is_some_and(|existing| existing.value != value) {
        proclaim(server, caller, &leader, value).await?;
    }
    queued.wait_turn().await?;
    let header = queued.header.take();
    queued.keep();
    Ok(CampaignResponse { header, leader: Some(leader) })
}

/// Publishes `value` if the leader's key still exists.
async fn proclaim<S: Rows + Send + Sync + 'static>(
    server: &Server<S>,
    caller: &Caller,
    leader: &LeaderKey,
    value: bytes::Bytes,
) -> Result<Option<pb::ResponseHeader>, Status> {
    let put = pb::PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..Default::default() };
    let txn = pb::TxnRequest {
        compare: vec![created_at(leader.key.clone(), leader.rev)],
        success: vec![op(pb::request_op::Request::RequestPut(put))],
        failure: vec![],
    };
    let reply = server.call(caller, txn).await?;
    if reply.succeeded { Ok(reply.header) } else { Err(Status::new(Code::Unknown, "election: not leader")) }
}
