//! One HTTP/2 connection from a proxy to a member.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{Request, Response, Uri};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_client::Boxed;
use quorate_client::grpc::send_failure;
use quorate_tls::Connector;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::io::InspectReader;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;
use tracing::{info, warn};

use crate::task;

/// A member that neither accepts nor refuses a connection within this time is considered dead.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Sends calls over one connection. Clones share it.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) url: Uri,
    requests: SendRequest<Body>,
}

impl Connection {
    /// Connects, and waits for the member's first frame. A member that is still starting sends none.
    pub(super) async fn open(dial: &Dial, url: &Uri) -> io::Result<Self> {
        timeout(CONNECT_TIMEOUT, Self::handshake(dial, url)).await?
    }

    async fn handshake(dial: &Dial, url: &Uri) -> io::Result<Self> {
        // As large as the server's: round trips must not slow down a connection with many streams.
        const STREAM_WINDOW_BYTES: u32 = 4 << 20;
        const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
        let stream = dial.connector.clone().call(url.clone()).await?.into_inner();
        let (greeted, greeting) = oneshot::channel();
        let mut greeted = Some(greeted);
        let stream = TokioIo::new(InspectReader::new(stream, move |bytes: &[u8]| {
            if let Some(greeted) = greeted.take_if(|_| !bytes.is_empty()) {
                let _ = greeted.send(bytes[0]); // The attempt may have timed out.
            }
        }));
        let (requests, driver) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // The proxy cancels calls routinely, and h2 would close the connection once enough of them had late data.
            .max_local_error_reset_streams(None)
            .keep_alive_interval(dial.ping_interval)
            .keep_alive_timeout(dial.ping_timeout)
            .keep_alive_while_idle(dial.pings_idle)
            .handshake(stream)
            .await
            .map_err(io::Error::other)?;
        // The first byte is the high byte of a short frame's length. A TLS alert or an HTTP/1.1 error begins differently.
        if greeting.await.map_err(|_| io::ErrorKind::UnexpectedEof)? != 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the member does not respond with HTTP/2"));
        }
        // Ignore the connection's error, because the affected calls report it.
        task::spawn(async move { drop(driver.await) });
        Ok(Self { url: url.clone(), requests })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Boxed<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let (mut url, mut requests) = (self.url.clone().into_parts(), self.requests.clone());
        Box::pin(async move {
            url.path_and_query = request.uri().path_and_query().cloned();
            *request.uri_mut() = Uri::from_parts(url).map_err(|error| Status::internal(error.to_string()))?;
            let response = requests.try_send_request(request).await.map_err(|failure| send_failure(failure, lost))?;
            Ok(response.map(|body| Body::new(body.map_err(lost))))
        })
    }
}

/// The status of a call whose connection broke.
fn lost(error: hyper::Error) -> Status {
    Status::unavailable(format!("the connection to the member is lost: {error}"))
}

/// Logs that a member has fallen behind the others, or no longer is.
pub(super) fn log_change(endpoint: &str, is_behind: bool) {
    if is_behind {
        warn!(endpoint, "avoiding a member that does not answer linearizable reads");
    } else {
        info!(endpoint, "no longer avoiding a member");
    }
}
