//! HTTP requests on this machine: from the parent to the members, and from `quorate dev ACTION` to the parent.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use quorate_system::net;
use quorate_tls::{Stream, http1};
use serde_json::Value;
use tokio::net::UnixStream;

/// A member that does not answer a probe within this time counts as unhealthy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `quorate dev ACTION` waits for the parent.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the parent waits for the reply to an API call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a response that is read into memory.
const BODY_BYTES_MAX: usize = 8 << 20;

/// A server that listens without TLS.
pub(super) enum Address {
    /// A port on the loopback address.
    Port(u16),
    Socket(PathBuf),
}

/// Why `quorate dev ACTION` has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error(
        "cannot reach 'quorate dev' at 127.0.0.1:{port}: {error}\n\
         Start it first. If it uses other ports, pass the same --port or --console-port."
    )]
    Unreachable { port: u16, error: io::Error },
    #[error("the program on port {0} is not the console of 'quorate dev'")]
    OtherProgram(u16),
    #[error("{0}")]
    Refused(String),
}

/// Sends `request` on a new connection. Dropping the future or the response's body closes the connection.
pub(super) async fn send(address: Address, mut request: Request<Body>) -> io::Result<Response<Body>> {
    let (host, stream): (_, Stream) = match address {
        Address::Port(port) => (format!("127.0.0.1:{port}"), Box::new(net::dial("127.0.0.1", port).await?)),
        Address::Socket(path) => ("127.0.0.1".to_owned(), Box::new(UnixStream::connect(path).await?)),
    };
    request
        .headers_mut()
        .insert(header::HOST, HeaderValue::from_str(&host).expect("an address is a valid header value"));
    let (mut sender, _) = http1::start(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    Ok(sender.send_request(request).await.map_err(io::Error::other)?.map(Body::new))
}

/// Sends a request without a body, and returns the status and the text of the response.
async fn fetch(address: Address, method: Method, path: &str, timeout: Duration) -> io::Result<(StatusCode, String)> {
    let request = Request::builder().method(method).uri(path).body(Body::empty()).map_err(io::Error::other)?;
    exchange(address, request, timeout).await
}

/// Sends `request`, and returns the status and the text of the response.
async fn exchange(address: Address, request: Request<Body>, timeout: Duration) -> io::Result<(StatusCode, String)> {
    let exchange = async {
        let (head, body) = send(address, request).await?.into_parts();
        let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(io::Error::other)?;
        Ok((head.status, String::from_utf8_lossy(&body).into_owned()))
    };
    tokio::time::timeout(timeout, exchange).await?
}

/// Calls `method`, such as `kv/put`, on the JSON gateway of the member at `address`.
pub(super) async fn call(address: Address, method: &str, token: Option<&str>, body: &Value) -> io::Result<Value> {
    let mut request = Request::post(format!("/v3/{method}"));
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, token);
    }
    let request = request.body(Body::from(body.to_string())).map_err(io::Error::other)?;
    let (status, text) = exchange(address, request, CALL_TIMEOUT).await?;
    let reply: Value = serde_json::from_str(&text)?;
    if status.is_success() { Ok(reply) } else { Err(io::Error::other(reply["message"].as_str().unwrap_or(&text))) }
}

/// Returns whether the member at `address` serves clients and can reach a quorum.
pub(super) async fn is_ready(address: Address) -> bool {
    let response = fetch(address, Method::GET, "/readyz/linearizable_read", PROBE_TIMEOUT).await;
    response.is_ok_and(|(status, _)| status.is_success())
}

/// Returns whether the member at `address` considers itself the leader.
pub(super) async fn is_leader(address: Address) -> bool {
    let response = fetch(address, Method::GET, "/metrics", PROBE_TIMEOUT).await;
    response.is_ok_and(|(_, metrics)| metrics.lines().any(|line| line == "etcd_server_is_leader 1"))
}

/// Asks the parent that serves the console on `port` to run the action at `path`, and returns its report.
pub(super) async fn command(port: u16, path: &str) -> Result<String, CommandError> {
    let response = fetch(Address::Port(port), Method::POST, path, COMMAND_TIMEOUT).await;
    let (status, body) = response.map_err(|error| CommandError::Unreachable { port, error })?;
    let body: Value = serde_json::from_str(&body).unwrap_or_default();
    let message = body["message"].as_str().ok_or(CommandError::OtherProgram(port))?.to_owned();
    if status.is_success() { Ok(message) } else { Err(CommandError::Refused(message)) }
}
