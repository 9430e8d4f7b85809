//! An HTTP/1.1 client for peer URLs. It reuses connections, and never sends a request twice.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use axum::http::header::{CONTENT_TYPE, HOST};
use axum::http::{HeaderMap, HeaderValue, Request, Response, Uri};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use quorate_core::ClusterId;
use quorate_core::request::Member;
use quorate_etcd::peer::http::{self, header};
use quorate_etcd::peer::{Answer, Question};
use quorate_member::url::{Address, Url};
use quorate_tls::Connector;
use quorate_tls::http1::{self, SendRequest};
use tower_service::Service as _;

use super::error::LinkError;
use crate::peer::dial::target;

/// How long an unused connection may be reused. etcd closes it after 5 s, which would fail a request on its way.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// The header with which Quorate marks its requests and responses in etcd's protocol. A member may still take a peer
/// for an etcd after Quorate has replaced it, and must not take that peer's 410 for its own removal.
pub(in crate::peer) const QUORATE: &str = "x-quorate";

type Connection = SendRequest<Full<Bytes>>;

/// Sends requests to peer URLs.
pub(super) struct Client {
    connector: Connector,
    /// The unused connections to each URL with the time of their last use, oldest first.
    idle: Mutex<HashMap<Url, Vec<(Connection, Instant)>>>,
}

impl Client {
    pub(super) fn new(connector: &Connector) -> Self {
        Self { connector: connector.clone().for_http1(), idle: Mutex::default() }
    }

    /// Sends `question` to the member at `url`. Only [`Question::HashKv`] needs the right `cluster`.
    pub(super) async fn ask(
        &self,
        url: &Url,
        cluster: ClusterId,
        question: Question,
        timeout: Duration,
    ) -> Result<Answer, LinkError> {
        let response = self.call(url, request(cluster, question), timeout).await?;
        let answer = http::answer(question, response.status().as_u16(), response.body());
        answer.ok_or(LinkError::UnexpectedResponse(response.status()))
    }

    /// Returns the cluster's ID and the member records that the member at `url` reports.
    pub(super) async fn members(&self, url: &Url, timeout: Duration) -> Option<(ClusterId, Vec<Member>)> {
        let response = self.call(url, request(ClusterId(0), Question::Members), timeout).await.ok()?;
        let Answer::Members(members) = http::answer(Question::Members, response.status().as_u16(), response.body())?
        else {
            return None;
        };
        Some((ClusterId(hex(response.headers(), header::CLUSTER_ID)?), members))
    }

    /// Sends `request`, and reads the whole response within `timeout`.
    pub(super) async fn call(
        &self,
        url: &Url,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, LinkError> {
        let exchange = async {
            let mut connection = match self.reuse(url).await {
                Some(connection) => connection,
                None => self.connect(url).await?,
            };
            let (head, body) = send(&mut connection, url, request).await?.into_parts();
            let body = Limited::new(body, http::ANSWER_BYTES_MAX).collect().await.map_err(LinkError::Http)?;
            self.idle().entry(url.clone()).or_default().push((connection, Instant::now()));
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        within(timeout, exchange).await
    }

    /// Sends `request` on a new connection, and waits at most `timeout` for the response's headers. Dropping the body
    /// closes the connection.
    pub(super) async fn stream(
        &self,
        url: &Url,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Incoming>, LinkError> {
        within(timeout, async { send(&mut self.connect(url).await?, url, request).await }).await
    }

    /// Returns an unused connection to `url` that is still open. Closes the connections that were unused for too long.
    async fn reuse(&self, url: &Url) -> Option<Connection> {
        self.idle().retain(|_, connections| {
            connections.retain(|(_, used)| used.elapsed() < IDLE_MAX);
            !connections.is_empty()
        });
        loop {
            let (mut connection, _) = self.idle().get_mut(url)?.pop()?;
            if connection.ready().await.is_ok() {
                return Some(connection);
            }
        }
    }

    async fn connect(&self, url: &Url) -> Result<Connection, LinkError> {
        let (uri, mut connector) = target(url, &self.connector);
        let uri: Uri = uri.parse().map_err(LinkError::http)?;
        let stream = connector.call(uri).await.map_err(LinkError::http)?;
        let (sender, _) = http1::start(stream).await.map_err(LinkError::http)?;
        Ok(sender)
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<Url, Vec<(Connection, Instant)>>> {
        self.idle.lock().expect("no holder panics")
    }
}

fn request(cluster: ClusterId, question: Question) -> Request<Bytes> {
    let http::Request { method, path, content_type, body } = http::request(question);
    let mut request =
        Request::builder().method(method).uri(path).header(header::CLUSTER_ID, format!("{:x}", cluster.0));
    if let Some(content_type) = content_type {
        request = request.header(CONTENT_TYPE, content_type);
    }
    request.body(body).expect("the method, the path and the headers are well-formed")
}

/// Returns the ID in the header `name`.
pub(super) fn hex(headers: &HeaderMap, name: &str) -> Option<u64> {
    u64::from_str_radix(headers.get(name)?.to_str().ok()?, 16).ok()
}

async fn send(
    connection: &mut Connection,
    url: &Url,
    request: Request<Bytes>,
) -> Result<Response<Incoming>, LinkError> {
    let host = match url.address() {
        address @ Address::Tcp { .. } => HeaderValue::try_from(address.to_string()).map_err(LinkError::http)?,
        Address::Unix(_) => HeaderValue::from_static("localhost"),
    };
    let mut request = request.map(Full::new);
    request.headers_mut().insert(HOST, host);
    request.headers_mut().insert(QUORATE, HeaderValue::from_static("1"));
    connection.send_request(request).await.map_err(LinkError::http)
}

/// Runs `work`, and fails if it takes longer than `timeout`.
pub(super) async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, LinkError>>,
) -> Result<T, LinkError> {
    tokio::time::timeout(timeout, work).await.map_err(|_| LinkError::Timeout(timeout))?
}
