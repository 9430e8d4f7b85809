//! The members behind the gRPC proxy. The policy in `quorate_member::client` chooses a member for each call, and decides on
//! retries.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{Request, Uri};
use http_body_util::BodyExt as _;
use quorate_client::{Boxed, Pool, Transport, grpc};
use quorate_core::error::Error;
use quorate_member::client::{Call, Kind, Mode, Report, UNREACHABLE};
use quorate_member::status::Reason;
use quorate_tls::http1;
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;
use tonic::{Code, Status};
use tower_service::Service as _;
use tracing::{info, warn};

use crate::proxy::connection::{CONNECT_TIMEOUT, Connection, Dial, log_change};

/// A call that has run for this long is not repeated.
const RETRY_TIME: Duration = Duration::from_secs(6);

/// The timeout for the requests that the proxy makes for itself.
pub(super) const OWN_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// One attempt at a call, on the member that the policy has chosen.
pub(super) type Attempt = quorate_client::Attempt<Connection>;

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
    #[error("context deadline exceeded")]
    TimedOut,
}

/// The members behind the proxy.
pub(super) struct Upstream(Mutex<(Arc<Members>, Arc<Pool<Connection>>)>);

/// One list of endpoints.
struct Members {
    dial: Dial,
    urls: Vec<Uri>,
    /// Whether the latest connection attempt to each member has failed.
    has_failed: Vec<AtomicBool>,
}

impl Members {
    fn connect_all(dial: Dial, urls: Vec<Uri>) -> (Arc<Self>, Arc<Pool<Connection>>) {
        let members = Arc::new(Self { dial, has_failed: urls.iter().map(|_| AtomicBool::new(false)).collect(), urls });
        (Arc::clone(&members), Pool::new(Mode::RoundRobin, members.urls.len(), members))
    }
}

impl Transport<Connection> for Members {
    fn connect(&self, endpoint: usize) -> Boxed<'_, Option<Connection>> {
        Box::pin(async move {
            let url = &self.urls[endpoint];
            let opened = Connection::open(&self.dial, url).await;
            if let (false, Err(error)) = (self.has_failed[endpoint].swap(opened.is_err(), Ordering::Relaxed), &opened) {
                warn!(endpoint = url.to_string(), error = error.to_string(), "cannot connect to a member");
            }
            opened.ok()
        })
    }

    fn probe(&self, connection: Connection) -> Boxed<'_, Report> {
        Box::pin(grpc::probe(connection))
    }

    fn is_closed(&self, connection: &Connection) -> bool {
        connection.is_closed()
    }

    fn changed(&self, endpoint: usize, is_behind: bool) {
        log_change(&self.urls[endpoint].to_string(), is_behind);
    }
}

impl Upstream {
    /// Starts to connect to `endpoints`.
    ///
    /// # Errors
    /// Fails if an endpoint is not a valid address.
    pub(super) fn new(dial: Dial, endpoints: &[String]) -> Result<Self, EndpointError> {
        let upstream = Self(Mutex::new(Members::connect_all(dial, Vec::new())));
        upstream.set_endpoints(endpoints)?;
        Ok(upstream)
    }

    /// Replaces the endpoints. Calls in progress are not interrupted.
    ///
    /// # Errors
    /// Fails if an endpoint is not a valid address.
    pub(super) fn set_endpoints(&self, endpoints: &[String]) -> Result<(), EndpointError> {
        let mut current = self.current();
        let Members { dial, urls: old, .. } = &*current.0;
        let urls: Vec<Uri> = endpoints.iter().map(|it| url(it, dial.is_secure)).collect::<Result<_, _>>()?;
        let is_same = urls.iter().all(|url| old.contains(url)) && old.iter().all(|url| urls.contains(url));
        if !is_same && !urls.is_empty() {
            info!(endpoints = endpoints.join(","), "updated the cluster's endpoints");
            *current = Members::connect_all(dial.clone(), urls);
        }
        Ok(())
    }

    fn current(&self) -> MutexGuard<'_, (Arc<Members>, Arc<Pool<Connection>>)> {
        self.0.lock().expect("no holder panics")
    }

    /// Waits for a member for one attempt at `call`. `turn` selects among the usable members.
    pub(super) async fn attempt(&self, call: Call, turn: Option<u64>) -> Result<Attempt, Status> {
        let pool = Arc::clone(&self.current().1);
        timeout(CONNECT_TIMEOUT, pool.attempt(call, turn)).await.map_err(|_| Status::unavailable(UNREACHABLE))
    }

    /// Makes a call with `send`, and repeats it on other members as far as its `kind` allows.
    pub(super) async fn call<T, F>(&self, kind: Kind, send: impl Fn(Attempt) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let (mut call, began) = (Call::new(kind, None), Instant::now());
        loop {
            let status = match send(self.attempt(call, None).await?).await {
                Ok(reply) => return Ok(reply),
                Err(status) => status,
            };
            // A client that requires a leader has asked not to wait, and a learner that is the only endpoint keeps refusing.
            let is_final = Reason::of(status.message()) == Error::NoLeader
                || status.code() != Code::Unavailable && self.current().0.urls.len() == 1;
            match call.failed(grpc::outcome(&status)) {
                Some(pause) if !is_final && began.elapsed() < RETRY_TIME => sleep(pause).await,
                _ if grpc::is_unsent(&status) => return Err(Status::unavailable(UNREACHABLE)),
                _ => return Err(status),
            }
        }
    }

    /// Returns the page at `path` from one of the members.
    pub(super) async fn get(&self, path: &'static str) -> Result<Bytes, GetError> {
        let attempt = self.attempt(Call::new(Kind::Read, None), None).await.map_err(GetError::NoMember)?;
        timeout(OWN_CALL_TIMEOUT, self.get_from(attempt, path)).await.unwrap_or(Err(GetError::TimedOut))
    }

    async fn get_from(&self, mut attempt: Attempt, path: &'static str) -> Result<Bytes, GetError> {
        let url = attempt.connection().url.clone();
        let request = Request::get(path).header("host", url.authority().expect("every URL has one").as_str());
        let request = request.body(Body::empty()).expect("the path is valid");
        if url.scheme_str() == Some("https") {
            let response = attempt.call(request).await.map_err(GetError::Send)?;
            return Ok(response.collect().await.map_err(GetError::Send)?.to_bytes());
        }
        // Use HTTP/1.1, because etcd treats plaintext HTTP/2 as gRPC.
        let mut connector = self.current().0.dial.connector.clone();
        let stream = connector.call(url).await.map_err(GetError::Connect)?;
        let (mut connection, _) = http1::start(stream).await.map_err(GetError::Http)?;
        let response = connection.send_request(request).await.map_err(GetError::Http)?;
        Ok(response.collect().await.map_err(GetError::Http)?.to_bytes())
    }
}

/// Limits a call that the proxy makes for itself, and that therefore has no client's deadline.
pub(super) async fn own_call<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(OWN_CALL_TIMEOUT, call)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded")))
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
