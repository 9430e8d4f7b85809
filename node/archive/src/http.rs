//! Carries the requests of `object_store` over HTTP/1.1, with the name resolution, proxies and certificate checks of
//! Quorate's other connections.

use std::error::Error;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http_body_util::{BodyExt as _, Limited};
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper::http::response::Parts;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use quorate_tls::http1::{self, SendRequest};
use quorate_tls::{Connector, HandshakeError};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tower_service::Service as _;

use crate::fault::Fault;
use crate::frame::OBJECT_BYTES_MAX;

/// A connection that has been idle for this long is not reused, because the server may be about to close it.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// A download fails if it makes no progress for this long. The caller limits the duration of the whole request.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// That time doubles after each such failure, because a versioned bucket can need minutes to skip its delete markers.
const SILENCE_DOUBLINGS_MAX: u32 = 5;
const SILENT: &str = "the server has stopped answering";
const MESSAGE_CHARS_MAX: usize = 300;

/// An HTTP client. Clones share their idle connections.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    /// One connector for each set of trusted certificate authorities, or the reason why that set is unusable.
    connectors: Vec<Result<Connector, String>>,
    silence_doublings: Arc<AtomicU32>,
    idle: Arc<Mutex<Vec<(Instant, Connection)>>>,
}

#[derive(Debug)]
struct Connection {
    origin: String,
    sender: SendRequest<HttpRequestBody>,
    task: JoinHandle<()>,
}

impl Drop for Connection {
    /// Closes the socket, so a canceled upload frees its body even if the server has stopped reading.
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Describes an unsuccessful response. Most of its body is left out, because Amazon S3 repeats the session token there.
fn refusal(response: &Parts, body: &str) -> Fault {
    let element = |name: &str| {
        let text = body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0;
        Some(String::from_iter(text.chars().filter(|it| !it.is_control()).take(MESSAGE_CHARS_MAX)))
    };
    let parts = [Some(response.status.to_string()), element("Code"), element("Message")];
    let mut text = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    if let Some(region) = response.headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok()) {
        text += &format!(" (the bucket has region={region})");
    }
    let code = element("Code").unwrap_or_default();
    // A proxy may return 404 while its server restarts, so that status is not permanent.
    let is_refused = matches!(response.status.as_u16(), 301 | 400 | 401 | 403 | 405 | 413 | 501);
    let may_pass = ["Timeout", "Throttl", "SlowDown", "ExpiredToken"].iter().any(|word| code.contains(word));
    Fault { text, code, is_permanent: is_refused && !may_pass, file: None }
}

impl Transport {
    pub(crate) fn new(connectors: Vec<Result<Connector, String>>) -> Self {
        let connectors = connectors.into_iter().map(|connector| connector.map(Connector::for_http1)).collect();
        Self { connectors, silence_doublings: Arc::default(), idle: Arc::default() }
    }

    fn take_idle(&self, origin: &str) -> Option<Connection> {
        let mut idle = self.idle.lock().expect("no holder panics");
        idle.retain(|(since, connection)| since.elapsed() < IDLE_MAX && !connection.sender.is_closed());
        let position = idle.iter().rposition(|(_, it)| it.origin == origin && it.sender.is_ready())?;
        Some(idle.remove(position).1)
    }

    async fn open(&self, origin: String) -> Result<Connection, Box<dyn Error + Send + Sync>> {
        let mut errors = Vec::new();
        for connector in self.connectors.iter().flatten() {
            let connecting = connector.clone().call(origin.parse()?);
            match connecting.await {
                Ok(stream) => {
                    let (sender, task) = http1::start(stream).await?;
                    return Ok(Connection { origin, sender, task });
                }
                Err(error) if matches!(HandshakeError::of(&error), Some(HandshakeError::Refused(_))) => {
                    errors.push(error.to_string())
                }
                Err(error) => return Err(format!("cannot connect to {origin}: {error}").into()),
            }
        }
        errors.truncate(1);
        errors.extend(self.connectors.iter().filter_map(|connector| connector.as_ref().err().cloned()));
        Err(format!("cannot connect to {origin}: {}", errors.join("; ")).into())
    }

    async fn exchange(&self, mut request: HttpRequest) -> Result<HttpResponse, Box<dyn Error + Send + Sync>> {
        let uri = request.uri().clone();
        let (scheme, host) = uri.scheme().zip(uri.authority()).ok_or("the URL has no host")?;
        *request.uri_mut() = uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
        request.headers_mut().entry(HOST).or_insert(host.as_str().parse()?);
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(concat!("quorate/", env!("CARGO_PKG_VERSION"))));

        let origin = format!("{scheme}://{host}");
        let mut connection = match self.take_idle(&origin) {
            Some(connection) => connection,
            None => self.open(origin).await?,
        };
        let doublings = self.silence_doublings.load(Ordering::Relaxed);
        let silence = SILENCE_MAX * (1 << doublings);
        let give_up = |_| {
            self.silence_doublings.fetch_max(SILENCE_DOUBLINGS_MAX.min(doublings + 1), Ordering::Relaxed);
            SILENT
        };
        let wait = if request.body().content_length() == 0 { silence } else { Duration::MAX };
        let response = timeout(wait, connection.sender.send_request(request)).await.map_err(give_up)??;
        let (parts, mut body) = response.map(|body| Limited::new(body, OBJECT_BYTES_MAX)).into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = timeout(silence, body.frame()).await.map_err(give_up)? {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        if !parts.status.is_success() {
            return Err(refusal(&parts, &String::from_utf8_lossy(&bytes)).into());
        }
        self.idle.lock().expect("no holder panics").push((Instant::now(), connection));
        Ok(HttpResponse::from_parts(parts, bytes.into()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.exchange(request).await.map_err(|error| HttpError::new_boxed(HttpErrorKind::Unknown, error))
    }
}

impl HttpConnector for Transport {
    /// Ignores the options, including their fixed timeout for a whole request.
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
