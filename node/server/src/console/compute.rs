//! The common part of the routes that compute their reply from the request's body: the login, the limits and the reply.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use quorate_member::status::{Code, Status};
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::metadata::{MetadataMap, MetadataValue};

use super::files;
use crate::grpc::Caller;
use crate::json_gateway::error_response;

/// The time limit for receiving a body and waiting for a worker.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Has a permit for each byte of the bodies in memory. A stalled upload holds only the bytes that it has sent.
static BODY_BYTES: Semaphore = Semaphore::const_new(64 << 20);
/// Limits the number of concurrent computations.
static WORKERS: Semaphore = Semaphore::const_new(2);

/// Returns the user of `request`. As in the JSON gateway, only a token logs in, and a certificate does not.
pub(super) fn caller(request: &Request) -> Caller {
    let mut metadata = MetadataMap::from_headers(request.headers().clone());
    metadata.insert("grpcgateway-accept", MetadataValue::from_static("*/*"));
    Caller::of(&metadata, request.extensions())
}

/// Receives `body`, and passes it to `work` on a blocking thread. An error of `work` describes an invalid request.
pub(super) async fn run(
    body: Body,
    bytes_max: usize,
    work: impl FnOnce(&[u8]) -> Result<Value, String> + Send + 'static,
) -> Result<String, Status> {
    let prepare = async {
        let received = receive(body, bytes_max).await?;
        Ok::<_, Status>((received, WORKERS.acquire().await.expect("the semaphore is never closed")))
    };
    let prepared = tokio::time::timeout(TIMEOUT, prepare).await;
    let ((bytes, memory), worker) =
        prepared.map_err(|_| Status::new(Code::DeadlineExceeded, "the request has timed out"))??;
    let result = tokio::task::spawn_blocking(move || {
        // The thread holds the permits, because it continues if the client disconnects.
        let _permits = (memory, worker);
        work(&bytes).map(|reply| reply.to_string())
    });
    let result = result.await.map_err(|_| Status::new(Code::Unavailable, "the server is stopping"))?;
    result.map_err(|reason| Status::new(Code::InvalidArgument, reason))
}

/// Returns the content of `body`, and the permits for its memory.
async fn receive(body: Body, bytes_max: usize) -> Result<(Vec<u8>, SemaphorePermit<'static>), Status> {
    // Waiting for memory could deadlock, because each waiting request already holds some.
    let reserve = |count: usize| {
        let permit = u32::try_from(count).ok().and_then(|count| BODY_BYTES.try_acquire_many(count).ok());
        permit.ok_or_else(|| Status::new(Code::ResourceExhausted, "the server is busy with other requests"))
    };
    let (mut chunks, mut bytes, mut memory) = (body.into_data_stream(), Vec::new(), reserve(0)?);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| Status::new(Code::InvalidArgument, "the request is incomplete"))?;
        if bytes.len() + chunk.len() > bytes_max {
            let text = format!("the request is larger than {} MiB", bytes_max >> 20);
            return Err(Status::new(Code::InvalidArgument, text));
        }
        memory.merge(reserve(chunk.len())?);
        bytes.extend_from_slice(&chunk);
    }
    Ok((bytes, memory))
}

/// Returns the JSON text in `result`, or its error in the format of the JSON gateway.
pub(super) fn respond(result: Result<String, Status>) -> Response {
    let response = match result {
        Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(status) => error_response(&status),
    };
    files::restrict(response, &[])
}
