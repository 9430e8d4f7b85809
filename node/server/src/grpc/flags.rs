//! The service behind `quoratectl config show`. etcd does not have it.

use std::sync::Arc;

use axum::Router;
use quorate_api::quorate::flags::v1::flags_server::{Flags, FlagsServer};
use quorate_api::quorate::flags::v1::{ListFlagsRequest, ListFlagsResponse};
use quorate_core::store::Need;
use quorate_member::budget::Cost;
use quorate_member::rpc::Rpc;
use quorate_member::service::Access;
use quorate_member::status::Status;
use tonic::{Request, Response};

use super::{Caller, Server, add_service};
use crate::overridden::overridden_flags;

/// The size limit of a request, which has no fields.
const REQUEST_BYTES_MAX: usize = 16 << 10;

pub(super) fn routes(router: Router, server: &Arc<Server>) -> Router {
    add_service(router, &FlagsServer::new(Service(Arc::clone(server))).max_decoding_message_size(REQUEST_BYTES_MAX))
}

struct Service(Arc<Server>);

#[tonic::async_trait]
impl Flags for Service {
    async fn list_flags(
        &self,
        request: Request<ListFlagsRequest>,
    ) -> Result<Response<ListFlagsResponse>, tonic::Status> {
        Ok(Response::new(self.0.list_flags(&Caller::from(&request)).await?))
    }
}

impl Server {
    async fn list_flags(&self, caller: &Caller) -> Result<ListFlagsResponse, Status> {
        let allowed = self.authorize(caller, Access::State(Need::Root)).await;
        self.record_check(Rpc::ListFlags, caller, None, allowed.as_ref().err());
        allowed?;
        let read = |server: &Self, _: &Caller| {
            let overridden = overridden_flags(server.member.published().view.overrides());
            server.flags.read(server.settings.responder.cluster, &overridden)
        };
        let flags = self.offload(caller, Cost::Short, read).await?;
        Ok(ListFlagsResponse { flags })
    }
}
