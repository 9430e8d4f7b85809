//! Forwards calls without decoding them. Messages, headers and trailers pass through unchanged.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::Method;
use axum::response::Response;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use quorate_client::grpc::outcome;
use quorate_member::budget::Charge;
use quorate_member::client::{Call, Kind, Outcome};
use quorate_member::proxy::Token;
use quorate_member::proxy::cache::{Change, revision_of_reply};
use quorate_member::proxy::confinement::inspect;
use quorate_member::rpc::{Rpc, Shape};
use tonic::Status;
use tonic::metadata::MetadataMap;
use tower_service::Service as _;
use tracing::info;

use super::kv::PendingChange;
use super::messages::Messages;
use super::upstream::Attempt;
use super::{Proxy, confined};
use crate::grpc::{is_grpc, unknown};
use crate::http2::grpc_message::PREFIX_BYTES;
use crate::timeouts::limit_silence;

/// Sends a gRPC request to a member, and its reply to the client.
pub(super) async fn forward(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let Some(rpc) = called_rpc(&request) else { return unknown(request).await };
    match inspect(&proxy.namespace, rpc) {
        Ok(None) => {}
        Ok(Some(call)) => return Box::pin(confined::serve(proxy, call, request)).await,
        Err(refusal) => return Status::from(refusal).into_http(),
    }
    // These replies describe one member.
    if rpc == Rpc::ListFlags {
        return Status::failed_precondition("the gRPC proxy does not list flags: connect to a member").into_http();
    }
    if rpc == Rpc::Sample {
        return Status::failed_precondition("the gRPC proxy does not serve top: connect to a member").into_http();
    }
    let change = Change::of_method(rpc.path()).map(|change| PendingChange::new(&proxy, change));
    let (parts, body) = match send(&proxy, rpc, request).await {
        Ok(response) => response.into_parts(),
        Err(status) => return status.into_http(),
    };
    let body = Reply(Messages::new(body, proxy.recv_bytes_max, "received message"));
    // A failed call may have its status in the headers. Such a response must stay without a body.
    let Some(change) = change.filter(|_| !body.is_end_stream()) else {
        return Response::from_parts(parts, Body::new(body));
    };
    // The cache must be updated before the client gets the reply. All methods that change something are unary.
    let Ok(reply) = body.collect().await;
    let (trailers, message) = (reply.trailers().cloned(), reply.to_bytes());
    change.finish(message.get(PREFIX_BYTES..).and_then(revision_of_reply));
    let frames = std::iter::once(Frame::data(message)).chain(trailers.map(Frame::trailers));
    Response::from_parts(parts, Body::new(StreamBody::new(tokio_stream::iter(frames.map(Ok::<_, Status>)))))
}

/// Returns the gRPC method that `request` calls, if any.
///
/// A member's client port also serves the v2 API, the JSON gateway and debug pages. A request for one of those would
/// bypass the proxy's namespace and use the proxy's certificate, so only the exact paths of gRPC methods pass.
fn called_rpc(request: &Request) -> Option<Rpc> {
    let rpc = Rpc::at(request.uri().path_and_query()?.as_str())?;
    (request.method() == Method::POST && is_grpc(request.headers())).then_some(rpc)
}

/// Buffers the request's message, and sends it to a member. A stream of requests is neither buffered nor repeated.
async fn send(proxy: &Proxy, rpc: Rpc, request: Request) -> Result<Response<tonic::body::Body>, Status> {
    if rpc.row().shape == Shape::BidiStream {
        let mut member = proxy.upstream.attempt(Call::new(Kind::Stream, None), None).await?;
        return member.call(request.map(tonic::body::Body::new)).await;
    }
    let client = proxy.resources.client(request.extensions()).clone();
    let (parts, body) = limit_silence(request).into_parts();
    let mut body = Messages::new(body, proxy.send_bytes_max, "trying to send message");
    let (mut message, mut charge) = (Vec::new(), None);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| match error.downcast::<Status>() {
            Ok(status) => *status,
            Err(error) => Status::cancelled(error.to_string()),
        })?;
        message.extend_from_slice(&frame.into_data().unwrap_or_default());
        if message.len() > proxy.send_bytes_max.saturating_add(PREFIX_BYTES) {
            return Err(Status::cancelled("length limit exceeded"));
        }
        if charge.is_none() {
            charge = proxy.resources.charge_request(&client, message.len() + body.rest()).await?;
        }
    }
    charge.iter_mut().for_each(Charge::conceal);
    let message = Bytes::from(message);
    let send = |mut member: Attempt| {
        let request = Request::from_parts(parts.clone(), tonic::body::Body::new(Full::new(message.clone())));
        // etcd answers no probes while it defragments, so that call must not be abandoned.
        let response =
            if rpc == Rpc::Defragment { member.connection().clone().call(request) } else { member.call(request) };
        async {
            let response = response.await?;
            let status = Status::from_header_map(response.headers());
            status.filter(|status| outcome(status) != Outcome::Rejected).map_or(Ok(response), Err)
        }
    };
    proxy.upstream.call(rpc.row().kind, send).await
}

/// The client's token, found in the way that members find it.
pub(super) fn token(metadata: &MetadataMap) -> Option<Token> {
    let text = |name| metadata.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let bearer = || text("authorization").map(|value| value.strip_prefix("Bearer ").unwrap_or(&value).into());
    text("token").map(Token::from).or_else(bearer)
}

/// Builds a request to a member with the client's metadata, such as its token, leader requirement and deadline.
pub(super) fn onward<T>(metadata: &MetadataMap, message: T) -> tonic::Request<T> {
    let mut metadata = metadata.clone();
    // These headers apply only to the connection with the client.
    for name in ["accept-encoding", "grpc-accept-encoding", "grpc-encoding", "content-length"] {
        metadata.remove(name);
    }
    tonic::Request::from_parts(metadata, tonic::Extensions::default(), message)
}

/// Logs each call. (etcd: `--experimental-enable-grpc-logging`)
pub(super) async fn log_call(request: Request, next: axum::middleware::Next) -> Response {
    let (path, began) = (request.uri().path().to_owned(), std::time::Instant::now());
    let response = next.run(request).await;
    let status = Status::from_header_map(response.headers());
    let (code, took) = (status.map_or(tonic::Code::Ok, |status| status.code()), began.elapsed());
    info!(method = path, code = format!("{code:?}"), took = format!("{took:?}"), "gRPC call");
    response
}

/// The body of a member's reply. If it is cut off, the client receives an error status.
struct Reply(Messages<tonic::body::Body>);

impl HttpBody for Reply {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = std::task::ready!(Pin::new(&mut self.0).poll_frame(context));
        Poll::Ready(frame.map(|frame| {
            Ok(frame.unwrap_or_else(|error| {
                let status = Status::from_error(error);
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers).expect("a text can be encoded");
                Frame::trailers(trailers)
            }))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}
