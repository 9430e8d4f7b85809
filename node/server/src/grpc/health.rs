//! The standard gRPC health service. As in etcd, the only service name is the empty string, which stands for the
//! server. It reports `NOT_SERVING` while the member starts or stops.

use std::sync::Arc;

use axum::Router;
use quorate_api::grpc::health::v1::health_check_response::ServingStatus;
use quorate_api::grpc::health::v1::health_server::{Health, HealthServer};
use quorate_api::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use quorate_member::lifecycle::{Gate, StreamKind};
use tonic::{Request, Response, Status};

use super::stream::Replies;
use super::{Server, add_service, wants_leader};

/// The paths of the health service begin with this.
pub(super) const PREFIX: &str = "/grpc.health.v1.Health/";

pub(super) fn routes(router: Router, server: &Arc<Server>) -> Router {
    add_service(router, &HealthServer::new(Checks(Arc::clone(server))))
}

struct Checks(Arc<Server>);

fn status(gate: Gate) -> ServingStatus {
    if gate.is_healthy() { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for Checks {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        match request.get_ref().service.as_str() {
            "" => Ok(Response::new(answer(status(self.0.catch_up.gate())))),
            _ => Err(Status::not_found("unknown service")),
        }
    }

    async fn list(&self, _: Request<HealthListRequest>) -> Result<Response<HealthListResponse>, Status> {
        let statuses = [(String::new(), answer(status(self.0.catch_up.gate())))].into();
        Ok(Response::new(HealthListResponse { statuses }))
    }

    type WatchStream = Replies<HealthCheckResponse>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let is_known = request.get_ref().service.is_empty();
        let status = move |gate| if is_known { status(gate) } else { ServingStatus::ServiceUnknown };
        let wanted = wants_leader(request.metadata().as_ref());
        Ok(Arc::clone(&self.0).run_stream(wanted, 2, |server, sender| {
            let mut sent = status(server.catch_up.gate());
            sender.try_send(Ok(answer(sent))).expect("nothing was sent yet, and the receiver is still here");
            async move {
                loop {
                    // A change that ends the stream is reported only as its end, whichever of the two is polled first.
                    let changed = server.catch_up.decided(move |gate| {
                        let is_open = gate.interruption(StreamKind::Endless, wanted).is_none();
                        Some(status(gate)).filter(|new| is_open && *new != sent)
                    });
                    tokio::select! {
                        Some(new) = changed => sent = new,
                        () = sender.closed() => return Ok(()),
                    }
                    let _ = sender.send(Ok(answer(sent))).await; // The client may have gone.
                }
            }
        }))
    }
}
