//! Forwards calls without decoding them. Messages, headers and trailers pass through unchanged.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::Method;
use axum::response::{IntoResponse as _, Response};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::Frame;
use quorate_client::grpc::outcome;
use quorate_member::client::{Call, Kind, Outcome};
use quorate_member::proxy::Token;
use quorate_member::proxy::cache::{Change, revision_of_reply};
use quorate_member::rpc::{Rpc, Shape};
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic_prost::ProstCodec;
use tower_service::Service as _;
use tracing::info;

use super::Proxy;
use super::kv::PendingChange;
use super::upstream::Attempt;
use crate::grpc::{is_grpc, messages, transport_error, unknown};
use crate::timeouts::limit_silence;

/// The bytes before each gRPC message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// Sends a gRPC request to a member, and its reply to the client.
pub(super) async fn forward(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let Some(rpc) = called_rpc(&request) else { return unknown(request).await };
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
    let (parts, body) = limit_silence(request).into_parts();
    let message = Messages::new(body, proxy.send_bytes_max, "trying to send message");
    let message = Limited::new(message, proxy.send_bytes_max.saturating_add(PREFIX_BYTES)).collect().await;
    let message = message.map_err(|error| match error.downcast::<Status>() {
        Ok(status) => *status,
        Err(error) => Status::cancelled(error.to_string()),
    })?;
    let message = message.to_bytes();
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

/// Answers a unary call whose messages the proxy understands.
pub(super) async fn unary<Q, R, F>(
    request: Request,
    bytes_max: usize,
    answer: impl FnOnce(MetadataMap, Q) -> F + Send,
) -> Response
where
    Q: prost::Message + Default + 'static,
    R: prost::Message + Default + 'static,
    F: Future<Output = Result<R, Status>> + Send,
{
    let mut grpc = messages(ProstCodec::<R, Q>::default(), bytes_max, request.headers());
    let mut answer = Some(answer);
    let service = tower::service_fn(|request: tonic::Request<Q>| {
        let (metadata, _, message) = request.into_parts();
        let answered = answer.take().expect("a unary call has one request")(metadata, message);
        async move { answered.await.map(tonic::Response::new) }
    });
    let response = grpc.unary(service, limit_silence(request)).await;
    match Status::from_header_map(response.headers()).as_ref().and_then(transport_error) {
        Some(status) => Status::from(status).into_http(),
        None => response.into_response(),
    }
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

/// A body that ends with an error at a message that is too large.
struct Messages<B> {
    body: B,
    bytes_max: usize,
    /// The start of the error message.
    what: &'static str,
    /// The bytes received so far of the next message's prefix.
    prefix: Vec<u8>,
    /// The number of bytes remaining in the current message.
    rest: usize,
}

impl<B> Messages<B> {
    fn new(body: B, bytes_max: usize, what: &'static str) -> Self {
        Self { body, bytes_max, what, prefix: Vec::new(), rest: 0 }
    }

    fn check(&mut self, mut bytes: &[u8]) -> Result<(), Status> {
        while !bytes.is_empty() {
            if self.rest > 0 {
                let some = self.rest.min(bytes.len());
                (self.rest, bytes) = (self.rest - some, &bytes[some..]);
                continue;
            }
            let some = (PREFIX_BYTES - self.prefix.len()).min(bytes.len());
            self.prefix.extend_from_slice(&bytes[..some]);
            bytes = &bytes[some..];
            if let [_, a, b, c, d] = self.prefix[..] {
                self.rest = u32::from_be_bytes([a, b, c, d]) as usize;
                self.prefix.clear();
                if self.rest > self.bytes_max {
                    let text = format!("{} larger than max ({} vs. {})", self.what, self.rest, self.bytes_max);
                    return Err(Status::resource_exhausted(text));
                }
            }
        }
        Ok(())
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Messages<B>
where
    B::Error: Into<tonic::codegen::StdError>,
{
    type Data = Bytes;
    type Error = tonic::codegen::StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(frame) = std::task::ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        let frame = frame.map_err(Into::into)?;
        if let Some(bytes) = frame.data_ref() {
            self.check(bytes)?;
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_is_too_large_is_found_however_it_is_cut() {
        let stream = [&[0, 0, 0, 0, 2, b'a', b'b'][..], &[0, 0, 0, 0, 0], &[0, 0, 0, 0, 4, b'c']].concat();
        for piece in 1..stream.len() {
            let check = |bytes_max| {
                let mut messages = Messages::new((), bytes_max, "received message");
                stream.chunks(piece).try_for_each(|bytes| messages.check(bytes))
            };
            assert!(check(4).is_ok());
            assert_eq!(check(3).unwrap_err().message(), "received message larger than max (4 vs. 3)");
        }
    }
}
