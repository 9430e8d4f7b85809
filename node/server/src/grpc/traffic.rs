//! The service behind `quoratectl top`. etcd does not have it.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use quorate_api::quorate::traffic::v1::traffic_server::{Traffic, TrafficServer};
use quorate_api::quorate::traffic::v1::{SampleRequest, SampleResponse};
use quorate_core::store::Need;
use quorate_member::lifecycle::StreamKind;
use quorate_member::rpc::Rpc;
use quorate_member::service::Access;
use quorate_member::status::{Code, Status};
use tonic::{Request, Response};

use super::{Caller, Server, add_service};
use crate::telemetry::activity::traffic::{NAME_BYTES_MAX, SAMPLES_MAX};

/// The longest time that one call may count.
const DURATION_MAX: Duration = Duration::from_secs(60);
/// The size limit of a request, which is not charged to the memory budget.
const REQUEST_BYTES_MAX: usize = 16 << 10;

pub(super) fn routes(router: Router, server: &Arc<Server>) -> Router {
    add_service(router, &TrafficServer::new(Service(Arc::clone(server))).max_decoding_message_size(REQUEST_BYTES_MAX))
}

struct Service(Arc<Server>);

#[tonic::async_trait]
impl Traffic for Service {
    async fn sample(&self, request: Request<SampleRequest>) -> Result<Response<SampleResponse>, tonic::Status> {
        Ok(Response::new(self.0.sample(&Caller::from(&request), request.get_ref()).await?))
    }
}

impl Server {
    async fn sample(&self, caller: &Caller, request: &SampleRequest) -> Result<SampleResponse, Status> {
        self.authorize_sample(caller).await?;
        let duration = Duration::from_millis(request.milliseconds.into());
        if duration > DURATION_MAX {
            return Err(Status::new(Code::InvalidArgument, format!("a sample can take at most {DURATION_MAX:?}")));
        }
        if request.prefix.len() > NAME_BYTES_MAX {
            return Err(Status::new(
                Code::InvalidArgument,
                format!("the prefix is longer than {NAME_BYTES_MAX} bytes"),
            ));
        }
        let sampling = self.activity.samples.start(&request.prefix, request.depth as usize).ok_or_else(|| {
            Status::new(Code::ResourceExhausted, format!("{SAMPLES_MAX} other clients are already running top"))
        })?;
        if let Ok(why) = tokio::time::timeout(duration, self.interrupted(StreamKind::Endless, false)).await {
            return Err(why.into());
        }
        let sample = SampleResponse { holders: self.memory.holders(), ..sampling.finish() };
        // The caller may have lost the permission in the meantime.
        self.authorize_sample(caller).await?;
        Ok(sample)
    }

    async fn authorize_sample(&self, caller: &Caller) -> Result<(), Status> {
        let result = self.authorize(caller, Access::State(Need::Root)).await;
        result.inspect_err(|refusal| self.record_check(Rpc::Sample, caller, None, Some(refusal)))
    }
}
