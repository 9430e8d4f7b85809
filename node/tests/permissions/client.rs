//! Sends any request to any port, whether or not the port speaks that protocol.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures_util::StreamExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::routes::Route;
use crate::process::TIMEOUT;

/// An endless reply is read until it has been silent this long. No expected effect depends on such a reply alone.
const SILENCE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Http1,
    /// HTTP/2 with the content type of gRPC.
    Grpc,
}

pub(super) struct Client {
    port: u16,
    authorization: String,
    http2: Option<http2::SendRequest<Body>>,
}

impl Client {
    pub(super) fn new(port: u16, authorization: String) -> Self {
        Self { port, authorization, http2: None }
    }

    /// Returns the status and the body of the reply. The status is 0 if there is no reply.
    pub(super) async fn send(&mut self, protocol: Protocol, route: &Route) -> (u16, String) {
        let limit = if route.is_endless() { SILENCE } else { TIMEOUT };
        let Ok(Ok(response)) = timeout(limit, self.exchange(protocol, route)).await else { return (0, String::new()) };
        let status = response.status().as_u16();
        let (mut chunks, mut body) = (Body::new(response.into_body()).into_data_stream(), Vec::new());
        while let Ok(Some(Ok(chunk))) = timeout(limit, chunks.next()).await {
            body.extend_from_slice(&chunk);
        }
        (status, String::from_utf8_lossy(&body).into_owned())
    }

    async fn exchange(&mut self, protocol: Protocol, route: &Route) -> hyper::Result<Response<Incoming>> {
        let (host, body) = (format!("127.0.0.1:{}", self.port), Body::from(route.body.clone()));
        let mut request = Request::builder().method(route.method.as_str());
        if !self.authorization.is_empty() {
            request = request.header("authorization", &self.authorization);
        }
        let connect = async || {
            let stream = TcpStream::connect(&host).await.unwrap();
            stream.set_nodelay(true).unwrap();
            TokioIo::new(stream)
        };
        if let Protocol::Http1 = protocol {
            let (mut sender, connection) = http1::handshake(connect().await).await?;
            tokio::spawn(connection);
            return sender.send_request(request.uri(&route.path).header("host", &host).body(body).unwrap()).await;
        }
        if self.http2.as_ref().is_none_or(http2::SendRequest::is_closed) {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), connect().await).await?;
            tokio::spawn(connection);
            self.http2 = Some(sender);
        }
        let request = request.uri(format!("http://{host}{}", route.path)).header("content-type", "application/grpc");
        self.http2.as_mut().unwrap().send_request(request.body(body).unwrap()).await
    }
}

/// Returns the `Authorization` header for `name:password`.
pub(super) fn basic(credentials: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(credentials))
}

/// Returns whether `body` contains `secret`, either as it is or inside a base64 string of JSON.
pub(super) fn reveals(body: &str, secret: &str) -> bool {
    let strings = body.starts_with('{').then(|| body.split('"')).into_iter().flatten();
    let mut decoded = strings.filter_map(|text| BASE64_STANDARD.decode(text).ok());
    body.contains(secret) || decoded.any(|bytes| String::from_utf8_lossy(&bytes).contains(secret))
}
