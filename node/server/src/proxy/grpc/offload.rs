//! Moves the decoding and encoding of large messages from the proxy's network threads to its thread pool.

use std::future::Future;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::Response;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message;
use quorate_api::etcdserverpb as pb;
use quorate_member::budget::{Client, Cost};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::forward;
use crate::listener::new_client;
use crate::workers::Workers;

/// A request whose reply may hold any number of keys.
pub(super) trait Unbounded {
    /// Returns whether the request covers a range of keys.
    fn is_unbounded(&self) -> bool;
}

impl Unbounded for pb::RangeRequest {
    fn is_unbounded(&self) -> bool {
        !self.range_end.is_empty()
    }
}

impl Unbounded for pb::PutRequest {
    fn is_unbounded(&self) -> bool {
        false
    }
}

impl Unbounded for pb::DeleteRangeRequest {
    fn is_unbounded(&self) -> bool {
        self.prev_kv && !self.range_end.is_empty()
    }
}

impl Unbounded for pb::TxnRequest {
    fn is_unbounded(&self) -> bool {
        use pb::request_op::Request;
        /// Each operation may return a value of the maximum size.
        const OPS_MAX: usize = 4;
        let is_unbounded = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestRange(range)) => range.is_unbounded(),
            Some(Request::RequestDeleteRange(delete)) => delete.is_unbounded(),
            Some(Request::RequestTxn(_)) => true,
            Some(Request::RequestPut(_)) | None => false,
        };
        [&self.success, &self.failure].iter().any(|ops| ops.len() > OPS_MAX || ops.iter().any(is_unbounded))
    }
}

/// Returns the connection on which `request` arrived.
pub(super) fn client(request: &Request) -> Client {
    request.extensions().get().cloned().unwrap_or_else(new_client)
}

/// Answers a call as [`forward::unary`] does. The pool runs `answer` and encodes the reply if the request is
/// unbounded. It also compresses replies.
pub(super) async fn unary<Q, R, F>(
    workers: &Workers,
    request: Request,
    bytes_max: usize,
    answer: impl FnOnce(MetadataMap, Q) -> F + Send,
) -> Response
where
    Q: Message + Default + Unbounded + 'static,
    R: Message + Default + 'static,
    F: Future<Output = Result<R, Status>> + Send + 'static,
{
    let client = client(&request);
    let mut is_heavy = request.headers().contains_key("grpc-encoding");
    let response = forward::unary(request, bytes_max, |metadata, message: Q| {
        let is_unbounded = message.is_unbounded();
        is_heavy |= is_unbounded;
        let (answered, client) = (answer(metadata, message), &client);
        async move {
            if is_unbounded { workers.drive(client, Cost::Long, Box::pin(answered)).await } else { answered.await }
        }
    })
    .await;
    if is_heavy { response.map(|frames| body(workers.clone(), client, frames)) } else { response }
}

/// Returns a body that polls `frames` on the pool, because tonic encodes a message when its body is polled.
pub(super) fn body(workers: Workers, client: Client, frames: Body) -> Body {
    // A failed call has its status in the headers. Such a response must stay without a body.
    if frames.is_end_stream() {
        return frames;
    }
    Body::new(StreamBody::new(stream::unfold(frames, move |mut frames| {
        let (workers, client) = (workers.clone(), client.clone());
        let next = Box::pin(async move { Some((frames.frame().await?, frames)) });
        async move { workers.drive(&client, Cost::Long, next).await }
    })))
}
