//! The lock service. (etcd: `v3lockpb`)

use std::sync::Arc;

use axum::Router;
use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::v3lockpb::lock_server::{Lock, LockServer};
use quorate_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_core::rows::Rows;
use quorate_member::status::{Code, Status};
use tonic::{Request, Response};

use super::queue::{QueuedKey, without_code};
use super::{Caller, Server, add_service};

pub(super) fn routes<S: Rows + Send + Sync + 'static>(router: Router, server: &Arc<Server<S>>) -> Router {
    let service = LockServer::new(Locks(Arc::clone(server))).max_decoding_message_size(server.message_bytes_max());
    add_service(router, &service)
}

struct Locks<S>(Arc<Server<S>>);

#[tonic::async_trait]
impl<S: Rows + Send + Sync + 'static> Lock for Locks<S> {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, tonic::Status> {
        let caller = Caller::from(&request);
        Ok(Response::new(lock(&self.0, &caller, request.into_inner()).await.map_err(without_code)?))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, tonic::Status> {
        let caller = Caller::from(&request);
        let key = request.into_inner().key;
        let reply =
            self.0.call(&caller, pb::DeleteRangeRequest { key, ..Default::default() }).await.map_err(without_code)?;
        Ok(Response::new(UnlockResponse { header: reply.header }))
    }
}

async fn lock<S: Rows + Send + Sync + 'static>(
    server: &Arc<Server<S>>,
    caller: &Caller,
    request: LockRequest,
) -> Result<LockResponse, Status> {
    let mut queued = QueuedKey::enqueue(server, caller, &request.name, request.lease, Bytes::new()).await?;
    if !queued.is_first {
        queued.wait_turn().await?;
        // The lease may have expired meanwhile.
        let (exists, header) = queued.exists().await?;
        if !exists {
            return Err(Status::new(Code::Unknown, "mutex: session is expired"));
        }
        queued.header = header;
    }
    let response = LockResponse { header: queued.header.take(), key: queued.key.clone() };
    queued.keep();
    Ok(response)
}
