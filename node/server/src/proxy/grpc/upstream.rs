//! The proxy's connections to members. It keeps one connection open to each, and distributes calls round-robin.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_core::error::Error;
use quorate_tls::Connector;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::io::InspectReader;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;
use tracing::{info, warn};

use crate::task;

/// How long an attempt to connect may take, and how long a call waits for a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// etcd's clients retry a write only after this error, because it guarantees that the request was not sent.
const UNREACHABLE: &str = "there is no connection available";

/// Why an endpoint cannot be used. Each variant contains the endpoint.
#[derive(Debug, thiserror::Error)]
pub(super) enum EndpointError {
    #[error("endpoint {0:?} is not a valid address: {1}")]
    Malformed(String, axum::http::uri::InvalidUri),
    #[error("endpoint {0:?} has no port")]
    NoPort(String),
    #[error("endpoint {0:?} has an unsupported scheme")]
    Scheme(String),
}

/// Why a plain HTTP request to a member failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum GetError {
    #[error("{}", .0.message())]
    NoMember(Status),
    #[error(transparent)]
    Send(Status),
    #[error(transparent)]
    Connect(io::Error),
    #[error(transparent)]
    Http(hyper::Error),
}

/// How to connect to members.
#[derive(Clone)]
pub(super) struct Dial {
    pub(super) connector: Connector,
    /// Whether endpoints without a scheme are reached with TLS.
    pub(super) is_secure: bool,
    /// The interval between pings to a member. `None` disables pings.
    pub(super) ping_interval: Option<Duration>,
    /// How long to wait for the answer to a ping.
    pub(super) ping_timeout: Duration,
    /// Whether to ping while there are no calls.
    pub(super) pings_idle: bool,
}

/// The members behind the proxy. As a [`Service`], it sends each request to one of them.
#[derive(Clone)]
pub(super) struct Upstream(Arc<Inner>);

/// A request extension that selects the member: this number modulo the number of connected members.
#[derive(Clone, Copy)]
pub(super) struct Turn(pub(super) u64);

struct Inner {
    dial: Dial,
    members: Mutex<Members>,
    /// Marked as changed whenever a connection is made.
    connected: watch::Sender<()>,
}

#[derive(Default)]
struct Members {
    list: Vec<Member>,
    /// The round-robin counter.
    next: u64,
}

struct Member {
    url: Uri,
    connection: Option<SendRequest<Body>>,
}

impl Upstream {
    /// Starts background tasks that connect to `endpoints` and reconnect when necessary.
    ///
    /// # Errors
    /// Fails if an endpoint is not a valid address.
    pub(super) fn new(dial: Dial, endpoints: &[String]) -> Result<Self, EndpointError> {
        let upstream = Self(Arc::new(Inner { dial, members: Mutex::default(), connected: watch::Sender::new(()) }));
        upstream.set_endpoints(endpoints)?;
        Ok(upstream)
    }

    /// Replaces the endpoints. Calls in progress on a removed endpoint are not interrupted.
    ///
    /// # Errors
    /// Fails if an endpoint is not a valid address.
    pub(super) fn set_endpoints(&self, endpoints: &[String]) -> Result<(), EndpointError> {
        let urls: Vec<Uri> = endpoints.iter().map(|it| url(it, self.0.dial.is_secure)).collect::<Result<_, _>>()?;
        let mut members = self.members();
        let is_same = members.list.len() == urls.len() && members.list.iter().all(|member| urls.contains(&member.url));
        if is_same || urls.is_empty() {
            return Ok(());
        }
        info!(endpoints = endpoints.join(","), "updated the cluster's endpoints");
        members.list.retain(|member| urls.contains(&member.url));
        for url in urls {
            if !members.list.iter().any(|member| member.url == url) {
                task::spawn(self.clone().stay_connected(url.clone()));
                members.list.push(Member { url, connection: None });
            }
        }
        Ok(())
    }

    fn members(&self) -> MutexGuard<'_, Members> {
        self.0.members.lock().expect("no holder panics")
    }

    /// Connects to a member again whenever its connection ends, for as long as it is in the list.
    async fn stay_connected(self, url: Uri) {
        const PAUSE_MIN: Duration = Duration::from_millis(50);
        const PAUSE_MAX: Duration = Duration::from_secs(2);
        let mut pause = PAUSE_MIN;
        loop {
            let connecting = timeout(CONNECT_TIMEOUT, self.connect(&url)).await;
            let is_member = match connecting.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok((connection, driver)) => {
                    pause = PAUSE_MIN;
                    let is_member = self.set_connection(&url, Some(connection));
                    driver.await;
                    is_member && self.set_connection(&url, None)
                }
                Err(error) => {
                    if pause == PAUSE_MIN {
                        warn!(endpoint = url.to_string(), error = error.to_string(), "cannot connect to a member");
                    }
                    sleep(pause).await;
                    pause = (2 * pause).min(PAUSE_MAX);
                    self.set_connection(&url, None)
                }
            };
            if !is_member {
                return;
            }
        }
    }

    /// A connection, and the future that drives it until it ends.
    async fn connect(&self, url: &Uri) -> io::Result<(SendRequest<Body>, impl Future<Output = ()> + Send + use<>)> {
        // As large as the server's: round trips must not slow down a connection with many streams.
        const STREAM_WINDOW_BYTES: u32 = 4 << 20;
        const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
        let dial = &self.0.dial;
        let stream = dial.connector.clone().call(url.clone()).await?.into_inner();
        let (greeted, greeting) = oneshot::channel();
        let mut greeted = Some(greeted);
        let stream = TokioIo::new(InspectReader::new(stream, move |bytes: &[u8]| {
            if let Some(greeted) = greeted.take_if(|_| !bytes.is_empty()) {
                let _ = greeted.send(()); // The attempt may have timed out.
            }
        }));
        let (connection, driver) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .keep_alive_interval(dial.ping_interval)
            .keep_alive_timeout(dial.ping_timeout)
            .keep_alive_while_idle(dial.pings_idle)
            .handshake(stream)
            .await
            .map_err(io::Error::other)?;
        // A member that is still starting accepts the connection but sends nothing. It must not be given calls.
        greeting.await.map_err(|_| io::ErrorKind::UnexpectedEof)?;
        // Ignore the connection's error, because the affected calls report it.
        Ok((connection, async move { drop(driver.await) }))
    }

    /// Returns false if the member is not in the list any more.
    fn set_connection(&self, url: &Uri, connection: Option<SendRequest<Body>>) -> bool {
        let mut members = self.members();
        let Some(member) = members.list.iter_mut().find(|member| member.url == *url) else { return false };
        let is_connected = connection.is_some();
        member.connection = connection;
        drop(members);
        if is_connected {
            self.0.connected.send_replace(());
        }
        true
    }

    /// The connected member that `turn` selects, or else the next one.
    fn next(&self, turn: Option<Turn>) -> Option<(Uri, SendRequest<Body>)> {
        let mut members = self.members();
        members.next += u64::from(turn.is_none());
        let connected = members.list.iter().filter_map(|member| {
            Some((&member.url, member.connection.as_ref().filter(|connection| !connection.is_closed())?))
        });
        let at = turn.map_or(members.next, |turn| turn.0).checked_rem(connected.clone().count() as u64)?;
        // A connection may have closed since it was counted.
        let (url, connection) = connected.take(at as usize + 1).last()?;
        Some((url.clone(), connection.clone()))
    }

    /// Waits until a member is connected.
    async fn connection(&self, turn: Option<Turn>) -> Result<(Uri, SendRequest<Body>), Status> {
        let mut connected = self.0.connected.subscribe();
        let found = async {
            loop {
                if let Some(found) = self.next(turn) {
                    return found;
                }
                connected.changed().await.expect("self has the sender");
            }
        };
        timeout(CONNECT_TIMEOUT, found).await.map_err(|_| Status::unavailable(UNREACHABLE))
    }

    /// Sends `request` to the next member, and retries on another member if it could not be sent. An `Err` describes a
    /// connection failure. A member's own errors are in the response.
    pub(super) async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, Status> {
        loop {
            let (url, mut connection) = self.connection(request.extensions().get().copied()).await?;
            let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
            let uri = Uri::builder().scheme(url.scheme_str().unwrap_or("http"));
            let uri = uri.authority(url.authority().expect("every URL has one").clone()).path_and_query(path).build();
            *request.uri_mut() = uri.map_err(|error| Status::internal(error.to_string()))?;
            match connection.try_send_request(request).await {
                Ok(response) => return Ok(response),
                Err(mut failed) => match failed.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(lost(failed.error())),
                },
            }
        }
    }

    /// Sends a GET request to a connected member.
    pub(super) async fn get(&self, path: &'static str) -> Result<Response<Incoming>, GetError> {
        let (url, _) = self.connection(None).await.map_err(GetError::NoMember)?;
        let request = Request::get(path).header("host", url.authority().expect("every URL has one").as_str());
        let request = request.body(Body::empty()).expect("the path is valid");

        if url.scheme_str() == Some("https") {
            return self.send(request).await.map_err(GetError::Send);
        }
        // Use HTTP/1.1, because etcd treats plaintext HTTP/2 as gRPC.
        let stream: TokioIo<_> = self.0.dial.connector.clone().call(url).await.map_err(GetError::Connect)?;
        let handshake = hyper::client::conn::http1::handshake(stream).await;
        let (mut connection, driver) = handshake.map_err(GetError::Http)?;
        task::spawn(async move { drop(driver.await) });
        connection.send_request(request).await.map_err(GetError::Http)
    }
}

/// The status of a call whose connection broke.
pub(super) fn lost(error: &dyn std::error::Error) -> Status {
    Status::unavailable(format!("the connection to the member is lost: {error}"))
}

/// Returns whether a call failed because its connection broke. In that case, the member may have executed it.
pub(super) fn is_lost(status: &Status) -> bool {
    // tonic sets a source on statuses that represent transport errors, such as a truncated reply.
    status.message().starts_with("the connection to the member is lost: ")
        || std::error::Error::source(status).is_some_and(|source| source.is::<hyper::Error>())
}

/// Repeats `call` on the next member if its connection breaks or its member stops. The call must be safe to repeat.
pub(super) async fn with_failover<T, F>(call: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    /// Larger than the number of members in any realistic cluster.
    const RETRIES_MAX: usize = 8;
    for _ in 0..RETRIES_MAX {
        match call().await {
            Err(status) if is_lost(&status) || status.message() == Error::Stopped.to_string() => {}
            answer => return answer,
        }
    }
    call().await
}

/// The URL of `endpoint`, which may lack the scheme.
fn url(endpoint: &str, is_secure: bool) -> Result<Uri, EndpointError> {
    let endpoint = endpoint.trim_end_matches('/');
    let text = match endpoint.contains("://") {
        true => endpoint.to_owned(),
        false if is_secure => format!("https://{endpoint}"),
        false => format!("http://{endpoint}"),
    };
    let uri: Uri = text.parse().map_err(|error| EndpointError::Malformed(endpoint.to_owned(), error))?;
    match (uri.scheme_str(), uri.port_u16()) {
        (Some("http" | "https"), Some(_)) => Ok(uri),
        (Some("http" | "https"), None) => Err(EndpointError::NoPort(endpoint.to_owned())),
        _ => Err(EndpointError::Scheme(endpoint.to_owned())),
    }
}

impl Service<Request<Body>> for Upstream {
    type Response = Response<Incoming>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let upstream = self.clone();
        Box::pin(async move { upstream.send(request).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_lack_their_scheme() {
        assert_eq!(url("a:1", false).unwrap(), "http://a:1/");
        assert_eq!(url("a:1", true).unwrap(), "https://a:1/");
        assert_eq!(url("http://a:1/", true).unwrap(), "http://a:1/");
        for bad in ["", "a", "ftp://a:1", "http://a b:1"] {
            assert!(url(bad, false).is_err(), "{bad}");
        }
    }
}
