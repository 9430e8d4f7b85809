//! A client of a member's JSON gateway. It translates to and from protobuf, so histories look the same as over gRPC.

use std::fmt::Display;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _, TryStreamExt as _, future};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode, header};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::Value;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;
use tonic::{Code, Status};

use crate::run::connection::{CONNECT_TIMEOUT, Replies, never_sent};

/// The gateway of one member.
#[derive(Debug)]
pub(crate) struct Gateway {
    address: String,
    client: Client<HttpConnector, Full<Bytes>>,
    /// Streams alternate between WebSocket and plain HTTP.
    uses_websocket: AtomicBool,
}

impl Gateway {
    /// Returns a client of the gateway at `host:port`.
    pub(crate) fn new(address: &str) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        connector.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new()).build(connector);
        Self { address: address.to_owned(), client, uses_websocket: AtomicBool::new(false) }
    }

    /// Makes the unary call whose gRPC path is `path`.
    pub(crate) async fn call(&self, path: &str, request: Bytes, token: Option<&str>) -> Result<Bytes, Status> {
        let method = method(path);
        let response = self.post(&method, request, token).await?;
        let is_success = response.status().is_success();
        let body = parse(&response.into_body().collect().await.map_err(broken)?.to_bytes())?;
        if is_success { Ok(from_json(method.output(), &body)) } else { Err(status(&body)) }
    }

    /// Returns the JSON document at `path`, such as `/version`.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, Status> {
        let response = self.send(Request::get(format!("http://{}{path}", self.address)), Bytes::new()).await?;
        parse(&response.into_body().collect().await.map_err(broken)?.to_bytes())
    }

    /// Starts the streaming call whose gRPC path is `path`, with one request.
    pub(crate) async fn stream(&self, path: &str, request: Bytes, token: Option<&str>) -> Result<Replies, Status> {
        let method = method(path);
        let lines = if self.uses_websocket.fetch_not(Ordering::Relaxed) {
            self.websocket(&method, request, token).await?
        } else {
            let body = self.post(&method, request, token).await?.into_body().into_data_stream();
            let lines = FramedRead::new(StreamReader::new(body.map_err(std::io::Error::other)), LinesCodec::new());
            Box::pin(lines.map_ok(Bytes::from).map_err(broken))
        };
        Ok(Box::pin(lines.map(move |line| {
            let line = parse(&line?)?;
            match line.get("result") {
                Some(reply) => Ok(from_json(method.output(), reply)),
                None => Err(status(line.get("error").unwrap_or(&line))),
            }
        })))
    }

    async fn post(
        &self,
        method: &MethodDescriptor,
        request: Bytes,
        token: Option<&str>,
    ) -> Result<Response<Incoming>, Status> {
        let mut head = Request::post(self.url(method));
        if let Some(token) = token {
            head = head.header(header::AUTHORIZATION, token);
        }
        self.send(head, to_json(method.input(), request).into()).await
    }

    /// Sends `request` over a new WebSocket, and returns the text messages that follow.
    async fn websocket(
        &self,
        method: &MethodDescriptor,
        request: Bytes,
        token: Option<&str>,
    ) -> Result<Replies, Status> {
        let mut head = Request::get(self.url(method))
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_VERSION, "13")
            .header(header::SEC_WEBSOCKET_KEY, "AAAAAAAAAAAAAAAAAAAAAA==");
        if let Some(token) = token {
            head = head.header(header::SEC_WEBSOCKET_PROTOCOL, format!("Bearer, {token}"));
        }
        let response = self.send(head, Bytes::new()).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(Status::unimplemented(format!("no WebSocket: {}", response.status())));
        }
        let connection = TokioIo::new(hyper::upgrade::on(response).await.map_err(broken)?);
        let mut socket = WebSocketStream::from_raw_socket(connection, Role::Client, None).await;
        socket.send(Message::text(to_json(method.input(), request))).await.map_err(broken)?;
        Ok(Box::pin(
            socket.try_filter(|message| future::ready(message.is_text())).map_ok(Message::into_data).map_err(broken),
        ))
    }

    async fn send(&self, head: Builder, body: Bytes) -> Result<Response<Incoming>, Status> {
        let response = self.client.request(head.body(Full::new(body)).map_err(broken)?).await;
        response.map_err(|error| if error.is_connect() { never_sent(error.to_string()) } else { broken(error) })
    }

    fn url(&self, method: &MethodDescriptor) -> String {
        let path = match method.name() {
            "Range" => "kv/range",
            "Put" => "kv/put",
            "DeleteRange" => "kv/deleterange",
            "Txn" => "kv/txn",
            "Compact" => "kv/compaction",
            "Watch" => "watch",
            "LeaseGrant" => "lease/grant",
            "LeaseRevoke" => "lease/revoke",
            "LeaseKeepAlive" => "lease/keepalive",
            "Authenticate" => "auth/authenticate",
            other => unreachable!("no client calls {other}"),
        };
        format!("http://{}/v3/{path}", self.address)
    }
}

/// Returns the method at a gRPC path.
fn method(path: &str) -> MethodDescriptor {
    static API: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(quorate_api::DESCRIPTORS).expect("the descriptors are valid"));
    let find = |(service, name)| API.get_service_by_name(service)?.methods().find(|method| method.name() == name);
    path[1..].split_once('/').and_then(find).expect("clients call methods of the API")
}

fn to_json(descriptor: MessageDescriptor, message: Bytes) -> String {
    let message = DynamicMessage::decode(descriptor, message).expect("clients encode valid requests");
    serde_json::to_string(&message).expect("every request can be written as JSON")
}

/// Encodes a reply as protobuf.
///
/// # Panics
/// If `json` is not such a message, like [`quorate_jepsen::wire::message`].
fn from_json(descriptor: MessageDescriptor, json: &Value) -> Bytes {
    let message = DynamicMessage::deserialize(descriptor, json);
    message.unwrap_or_else(|error| panic!("a member sent the invalid reply {json}: {error}")).encode_to_vec().into()
}

/// Parses a response. The last line of a member that was killed can be incomplete.
fn parse(text: &[u8]) -> Result<Value, Status> {
    serde_json::from_slice(text).map_err(broken)
}

/// Returns the status that the gateway reports in `error`.
fn status(error: &Value) -> Status {
    let code = error["code"].as_i64().and_then(|code| i32::try_from(code).ok()).map_or(Code::Unknown, Code::from);
    Status::new(code, error["message"].as_str().map_or_else(|| error.to_string(), str::to_owned))
}

/// Returns the status of a call whose outcome is unknown.
fn broken(error: impl Display) -> Status {
    Status::unavailable(error.to_string())
}
