//! gRPC calls on an [`Attempt`]. A call or a stream fails with `Unavailable` when the policy abandons the attempt.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Body as HttpBody, Bytes, Frame};
use hyper::client::conn::TrySendError;
use hyper::{Request, Response};
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_member::client::{Outcome, Report, probe_request};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::metadata::MetadataValue;

use crate::{Attempt, Boxed};

/// The metadata key that marks a status whose request no server has accepted.
const NOT_SENT: &str = "not-sent";

/// A frame of this many bytes counts as bulk data. Smaller frames, such as progress notifications, do not explain a late
/// probe.
const BULK_BYTES: usize = 512;

/// Marks `status` as the failure of a request that no server has accepted.
#[must_use]
pub fn unsent(mut status: Status) -> Status {
    status.metadata_mut().insert(NOT_SENT, MetadataValue::from_static("true"));
    status
}

/// Whether `status` was marked with [`unsent`].
#[must_use]
pub fn is_unsent(status: &Status) -> bool {
    status.metadata().contains_key(NOT_SENT)
}

/// Converts a failure to send a request with `describe`, and marks the status if the server has not accepted the request.
pub fn send_failure(mut failure: TrySendError<Request<Body>>, describe: fn(hyper::Error) -> Status) -> Status {
    // h2 returns this error only for streams after the last stream that the server's GOAWAY accepts.
    let is_refusal = |it: &h2::Error| it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR);
    let mut causes = std::iter::successors(failure.error().source(), |&error| error.source());
    let is_refused = causes.any(|error| error.downcast_ref().is_some_and(is_refusal));
    let is_unsent = is_refused || failure.take_message().is_some();
    let status = describe(failure.into_error());
    if is_unsent { unsent(status) } else { status }
}

/// Classifies the status of a failed attempt.
#[must_use]
pub fn outcome(status: &Status) -> Outcome {
    if is_unsent(status) { Outcome::NotExecuted } else { Outcome::of_status(status.code().into(), status.message()) }
}

/// Sends the policy's probe on `connection`.
pub async fn probe<C, B>(connection: C) -> Report
where
    C: Service<Request<Body>, Response = Response<B>, Error = Status>,
    B: HttpBody<Data = Bytes, Error = Status> + Send + 'static,
{
    let mut request = tonic::Request::new(probe_request());
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    match KvClient::new(connection).range(request).await {
        Ok(_) => Report::Current,
        Err(status) if is_unsent(&status) => Report::Broken,
        Err(status) => Report::of_status(status.code().into(), status.message()),
    }
}

fn abandoned() -> Status {
    Status::unavailable("the member does not respond, or has lost contact with the cluster")
}

impl<C, B> Service<Request<Body>> for Attempt<C>
where
    C: Service<Request<Body>, Response = Response<B>, Error = Status, Future: Send> + Clone + Send + Sync + 'static,
    B: HttpBody<Data = Bytes, Error = Status> + Unpin + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Status;
    type Future = Boxed<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (attempt, response) = (self.clone(), self.connection().clone().call(request));
        Box::pin(async move {
            let response = tokio::select! {
                biased;
                response = response => response,
                () = attempt.abandoned() => Err(abandoned()),
            };
            if response.as_ref().is_err_and(is_unsent) {
                attempt.discard();
            }
            Ok(response?.map(|body| Body::new(Reply { body: Some(body), attempt, abandoned: None })))
        })
    }
}

/// The body of a response, which ends with an error if its attempt is abandoned.
struct Reply<C, B> {
    /// `None` after the attempt was abandoned.
    body: Option<B>,
    attempt: Attempt<C>,
    /// Started when the body has to wait, and reset by bulk data.
    abandoned: Option<Boxed<'static, ()>>,
}

impl<C, B> HttpBody for Reply<C, B>
where
    C: Clone + Send + Sync + 'static,
    B: HttpBody<Data = Bytes, Error = Status> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
            if matches!(&frame, Some(Ok(frame)) if frame.data_ref().is_some_and(|data| data.len() >= BULK_BYTES)) {
                this.abandoned = None;
            }
            return Poll::Ready(frame);
        }
        std::task::ready!(this.abandoned.get_or_insert_with(|| this.attempt.abandoned()).as_mut().poll(context));
        this.body = None;
        Poll::Ready(Some(Err(abandoned())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }
}
