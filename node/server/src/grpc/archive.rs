//! The service behind `quoratectl archive base` and `archive expire`. etcd does not have it.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use quorate_api::quorate::archive::v1::archive_server::{Archive, ArchiveServer};
use quorate_api::quorate::archive::v1::{JobRequest, JobResponse};
use quorate_core::store::Need;
use quorate_member::archive::{Job, WallTime};
use quorate_member::lifecycle::StreamKind;
use quorate_member::rpc::Rpc;
use quorate_member::service::Access;
use quorate_member::status::{Code, Status};
use tonic::{Request, Response};

use super::{Caller, Server, add_service, describe};
use crate::telemetry::activity::record::Verdict;

/// The longest time that a call waits for its job.
const WAIT_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The size limit of a request, which is not charged to the memory budget.
const REQUEST_BYTES_MAX: usize = 1 << 10;

pub(super) fn routes(router: Router, server: &Arc<Server>) -> Router {
    add_service(router, &ArchiveServer::new(Service(Arc::clone(server))).max_decoding_message_size(REQUEST_BYTES_MAX))
}

struct Service(Arc<Server>);

#[tonic::async_trait]
impl Archive for Service {
    async fn archive_base(&self, request: Request<JobRequest>) -> Result<Response<JobResponse>, tonic::Status> {
        Ok(Response::new(self.0.audit_job(Rpc::ArchiveBase, Job::Base, &Caller::from(&request)).await?))
    }

    async fn archive_expire(&self, request: Request<JobRequest>) -> Result<Response<JobResponse>, tonic::Status> {
        let job = Job::Expire(callers_time(&request)?);
        Ok(Response::new(self.0.audit_job(Rpc::ArchiveExpire, job, &Caller::from(&request)).await?))
    }

    async fn archive_preview(&self, request: Request<JobRequest>) -> Result<Response<JobResponse>, tonic::Status> {
        let job = Job::Preview(callers_time(&request)?);
        Ok(Response::new(self.0.audit_job(Rpc::ArchivePreview, job, &Caller::from(&request)).await?))
    }
}

fn callers_time(request: &Request<JobRequest>) -> Result<WallTime, Status> {
    match request.get_ref().time {
        0 => Err(Status::new(Code::InvalidArgument, "the request needs the caller's time")),
        time => Ok(WallTime(time)),
    }
}

impl Server {
    async fn audit_job(&self, rpc: Rpc, job: Job, caller: &Caller) -> Result<JobResponse, Status> {
        let permission = self.authorize(caller, Access::State(Need::Root)).await;
        permission.inspect_err(|refusal| self.record_check(rpc, caller, None, Some(refusal)))?;
        let mut recording = self.recording(caller, describe::method(rpc));
        // A job continues after an error, and after its client has disconnected.
        recording.record.result = Verdict::Unknown;
        let result = self.run_job(job).await;
        match &result {
            Ok(_) => recording.record.succeeded(0),
            Err(status) => {
                if status.code == Code::FailedPrecondition {
                    recording.record.result = Verdict::Failed;
                }
                recording.record.failed(status);
            }
        }
        result
    }

    async fn run_job(&self, job: Job) -> Result<JobResponse, Status> {
        let Some(orders) = &self.archive_orders else {
            return Err(Status::new(Code::FailedPrecondition, "this member runs without --archive"));
        };
        tokio::select! {
            result = orders.run(job) => result,
            why = self.interrupted(StreamKind::Endless, false) => Err(why.into()),
            () = tokio::time::sleep(WAIT_MAX) => Err(Status::new(Code::DeadlineExceeded, "the job is still running")),
        }
    }
}
