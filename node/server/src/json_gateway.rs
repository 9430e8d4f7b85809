//! The JSON gateway, which serves the API as JSON over HTTP under etcd's paths. (etcd: grpc-gateway)
//!
//! It converts each request using the API's protobuf descriptors and passes it to the gRPC router in the same process.
//! JSON requests therefore go through the same checks as gRPC calls.
//!
// Differs from etcd: the messages for malformed JSON.

mod arrival;
mod exchange;
mod json;
mod message;
mod paths;
mod split;
mod websocket;
mod writer;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{Extensions, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use axum::{Extension, Router};
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use prost_reflect::MethodDescriptor;
use quorate_member::budget::Charge;
use quorate_member::rpc::Rpc;
use quorate_member::status::{Code, Status};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::arrival::Arrival;
use self::exchange::{Exchange, Reply};
use self::json::Converter;
use self::paths::METHODS;
use self::split::Splitter;
use crate::grpc::{Prepaid, Resources};
use crate::listener::fallback;
use crate::task;
use crate::telemetry::metrics::refusals::{Limit, count_refusal};

/// How many times larger than the protobuf message its JSON form may be, to allow for base64, escapes and field names.
const JSON_FACTOR_MAX: usize = 4;

/// Converts the first JSON value in `text` to the protobuf request of `rpc`. Returns `None` if it is malformed.
pub fn to_protobuf(rpc: Rpc, text: &[u8]) -> Option<Bytes> {
    json::decode(&METHODS.get(rpc.row().json_paths.first()?)?.input(), text).ok()
}

/// Parses the JSON form of a reply of `rpc`. Returns `None` if it is malformed.
pub(crate) fn parse_reply<M: prost::Message + Default>(rpc: Rpc, text: &[u8]) -> Option<M> {
    M::decode(json::decode(&METHODS.get(rpc.row().json_paths.first()?)?.output(), text).ok()?).ok()
}

/// Returns routes that forward JSON requests to the `grpc` router, which accepts messages of up to `message_bytes_max`.
pub(crate) fn routes(grpc: Router, message_bytes_max: usize, resources: Resources) -> Router {
    let gateway = Arc::new(Gateway { grpc, message_bytes_max, resources });
    let serve = |State(gateway): State<Arc<Gateway>>, request: Request| async move { gateway.serve(request).await };
    let add_slash = async |request: Request| fallback::redirect_to(request.method(), "/v3/");
    Router::new()
        .route("/v3/", any(serve))
        .route("/v3/{*path}", any(serve))
        .route("/v3beta/{*path}", any(serve))
        .with_state(gateway)
        .route("/v3", any(add_slash))
}

/// Translates between JSON and gRPC.
struct Gateway {
    grpc: Router,
    message_bytes_max: usize,
    resources: Resources,
}

/// How the requests of a call arrive.
#[derive(Clone, Copy)]
enum Framing {
    /// In the body of an HTTP request.
    Http,
    /// In WebSocket messages. They end only with the connection, so a call with one request does not wait for their end.
    WebSocket,
}

/// Marks a response whose frames are the pieces of one message. In other responses, each frame is one message.
#[derive(Clone, Copy)]
struct InPieces;

impl Gateway {
    async fn serve(self: Arc<Self>, request: Request) -> Response {
        if let Some(redirect) = fallback::redirect(request.method(), request.uri()) {
            return redirect;
        }
        if websocket::is_requested(request.headers()) {
            return websocket::accept(self, request);
        }
        self.call(request, Framing::Http).await
    }

    /// Returns the size limit for one request as JSON.
    fn json_bytes_max(&self) -> usize {
        self.message_bytes_max.saturating_mul(JSON_FACTOR_MAX)
    }

    async fn call(&self, request: Request, framing: Framing) -> Response {
        let path = request.uri().path();
        let path = path.strip_prefix("/v3beta/").or_else(|| path.strip_prefix("/v3/")).unwrap_or_default();
        let Some(method) = METHODS.get(path) else {
            return error_response(&Status::new(Code::NotFound, "Not Found"));
        };
        if request.method() != Method::POST {
            return error_response(&Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        let answer = match (method.is_client_streaming(), method.is_server_streaming()) {
            (true, _) => self.stream(method, request).await,
            (false, true) => self.server_stream(method, request, framing).await,
            (false, false) => self.unary(method, request, framing).await,
        };
        answer.unwrap_or_else(|status| error_response(&status))
    }

    async fn unary(&self, method: &MethodDescriptor, request: Request, framing: Framing) -> Result<Response, Status> {
        Ok(match self.send_one(method, request, framing).await?.only_reply().await? {
            Reply::Whole(text) => (HEADERS, text).into_response(),
            Reply::InPieces(body) => (HEADERS, Extension(InPieces), body).into_response(),
        })
    }

    async fn server_stream(
        &self,
        method: &MethodDescriptor,
        request: Request,
        framing: Framing,
    ) -> Result<Response, Status> {
        let exchange = self.send_one(method, request, framing).await?;
        Ok(replies(exchange).await)
    }

    /// Sends the one message in the request's body. An empty body is a message with default fields.
    async fn send_one(
        &self,
        method: &MethodDescriptor,
        request: Request,
        framing: Framing,
    ) -> Result<Exchange, Status> {
        let (mut parts, body) = request.into_parts();
        let converter = self.converter(method, &parts.extensions);
        let (message, charge) = match framing {
            Framing::Http => {
                let (text, charge) = self.read_body(body, &parts.extensions).await?;
                (converter.decode(text).await?, charge)
            }
            Framing::WebSocket => {
                let message = self.messages(converter.clone(), body, &parts.extensions).next().await?;
                message.ok_or_else(|| Status::new(Code::Cancelled, "gone"))?
            }
        };
        let frame = exchange::frame(&message);
        drop(message);
        if let Some(charge) = charge {
            parts.extensions.insert(Prepaid::new(charge));
        }
        Exchange::open(&self.grpc, converter, &parts, frame.into()).await
    }

    /// Reads a whole body.
    async fn read_body(&self, body: Body, extensions: &Extensions) -> Result<(Bytes, Option<Charge>), Status> {
        let limit = self.json_bytes_max();
        let (text, charge) = self.resources.read_body(body, extensions, limit).await?;
        if text.len() > limit {
            let text = format!("grpc: received message larger than max ({limit} vs. {})", self.message_bytes_max);
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        Ok((text, charge))
    }

    fn converter(&self, method: &MethodDescriptor, extensions: &Extensions) -> Converter {
        let (workers, client) = (self.resources.workers.clone(), self.resources.client(extensions).clone());
        Converter { method: method.clone(), workers, client }
    }

    fn arrival(&self, extensions: &Extensions) -> Arrival {
        Arrival::new(self.resources.clone(), self.resources.client(extensions).clone(), self.json_bytes_max())
    }

    fn messages(&self, converter: Converter, body: Body, extensions: &Extensions) -> Messages {
        // A WebSocket has already begun to charge for its call.
        let arrival = extensions.get().cloned().unwrap_or_else(|| self.arrival(extensions));
        Messages { body, splitter: Splitter::new(self.json_bytes_max()), converter, arrival }
    }

    /// Handles a client-streaming call, whose body is a sequence of JSON objects.
    async fn stream(&self, method: &MethodDescriptor, request: Request) -> Result<Response, Status> {
        let (parts, body) = request.into_parts();
        let converter = self.converter(method, &parts.extensions);
        let mut messages = self.messages(converter.clone(), body, &parts.extensions);
        // Read the first message before responding, so that an error in it can set the HTTP status.
        let mut next = messages.next().await?;
        let (sender, frames) = mpsc::channel(1);
        task::spawn(async move {
            while let Some((message, charge)) = next {
                drop(charge); // The call charges for the converted message.
                if sender.send(Ok::<_, Infallible>(exchange::frame(&message))).await.is_err() {
                    return;
                }
                // An invalid later message ends the request stream, but replies continue. (etcd)
                next = messages.next().await.unwrap_or_default();
            }
        });
        let frames = Body::from_stream(ReceiverStream::new(frames));
        Ok(replies(Exchange::open(&self.grpc, converter, &parts, frames).await?).await)
    }
}

/// Responds with one line for each reply. An error is the last line, and also the status if there is no reply before it.
///
/// Each line is one frame, and therefore one HTTP chunk. Clients such as etcd3gw parse each chunk as one message.
async fn replies(mut exchange: Exchange) -> Response {
    let first = match exchange.next().await {
        Err(status) => return (http_status(status.code), HEADERS, json::error_line(&status)).into_response(),
        Ok(Some(first)) => first,
        Ok(None) => return (HEADERS, Body::empty()).into_response(),
    };
    let rest = stream::unfold(Some(exchange), async |exchange| {
        let mut exchange = exchange?;
        match exchange.next().await {
            Ok(line) => Some((line?, Some(exchange))),
            Err(status) => Some((json::error_line(&status), None)),
        }
    });
    (HEADERS, Body::from_stream(stream::iter([first]).chain(rest).map(Ok::<_, Infallible>))).into_response()
}

/// The messages in a request's body.
struct Messages {
    body: Body,
    splitter: Splitter,
    converter: Converter,
    arrival: Arrival,
}

impl Messages {
    /// Returns the next message as protobuf, with its charge if it is large. Returns `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<(Bytes, Option<Charge>)>, Status> {
        loop {
            if let Some(text) = self.splitter.next().inspect_err(count_oversized)? {
                let charge = self.arrival.complete(text.len());
                return Ok(Some((self.converter.decode(text).await?, charge)));
            }
            if self.arrival.is_due(self.splitter.buffered_bytes()) {
                self.arrival.clone().charge().await?;
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.splitter.push(frame.data_ref().map_or(&[][..], |data| data)),
                // An incomplete body counts as ended.
                Some(Err(_)) | None => return Ok(None),
            }
        }
    }
}

fn count_oversized(status: &Status) {
    if status.code == Code::ResourceExhausted {
        count_refusal(Limit::RequestBytes);
    }
}

/// The headers of every successful response. (etcd: grpc-gateway adds the content type of the gRPC reply)
const HEADERS: [(&str, &str); 2] =
    [("content-type", "application/json"), ("grpc-metadata-content-type", "application/grpc")];

/// The response to a failed call.
pub(crate) fn error_response(status: &Status) -> Response {
    (http_status(status.code), [("content-type", "application/json")], json::error(status)).into_response()
}

/// Maps a gRPC code to an HTTP status.
fn http_status(code: Code) -> StatusCode {
    let number = match code {
        Code::Ok => 200,
        Code::Cancelled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unauthenticated => 401,
    };
    StatusCode::from_u16(number).expect("all are valid")
}
