//! Sends one HTTP/1.1 request to one endpoint, and follows its redirects.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode, Uri, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use quorate_client::Boxed;
use quorate_tls::http1::{self, SendRequest};
use quorate_tls::{Connector, Files, HandshakeError, Options, Trust};
use serde_json::Value;
use tokio::time::{Instant, timeout};
use tower_service::Service as _;

use super::error::{EndpointError, Error, Stage};
use super::settings::Settings;
use crate::client::{Config, basic_authorization};
use crate::connection::{AddressError, ConnectError, root_cause};

const REDIRECTS_MAX: usize = 10;

/// A request that can be sent to any endpoint.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) method: Method,
    /// The encoded path and query.
    target: String,
    /// The content type and the body.
    body: Option<(&'static str, Bytes)>,
    /// Whether the response may take any amount of time.
    pub(super) is_watch: bool,
}

impl Request {
    pub(super) fn new(method: Method, path: impl AsRef<[u8]>) -> Self {
        Self { method, target: encode(path.as_ref()), body: None, is_watch: false }
    }

    /// Creates a request for the user, role or member `name` in `collection`.
    pub(super) fn item(method: Method, collection: &str, name: &str) -> Result<Self, Error> {
        // The server would redirect such a name to another resource.
        if name.contains('/') || name == "." || name == ".." {
            return Err(Error::Other(format!("{name:?} is not a valid name or ID, because it is a path")));
        }
        Ok(Self::new(method, format!("{collection}/{name}")))
    }

    /// Adds a query parameter, unless `value` is empty.
    pub(super) fn query(mut self, name: &str, value: impl ToString) -> Self {
        let value = encode(value.to_string().as_bytes());
        if !value.is_empty() {
            let separator = if self.target.contains('?') { '&' } else { '?' };
            self.target += &format!("{separator}{name}={value}");
        }
        self
    }

    /// Sets the body to a form with the field `value`. The query moves there too, because a URL is limited to 64 KiB.
    pub(super) fn value(self, value: &[u8]) -> Self {
        let (path, query) = self.target.split_at(self.target.find('?').unwrap_or(self.target.len()));
        let form = format!("value={}{}", encode(value), query.replace('?', "&"));
        Self { target: path.to_owned(), body: Some(("application/x-www-form-urlencoded", form.into())), ..self }
    }

    pub(super) fn json(self, json: &Value) -> Self {
        Self { body: Some(("application/json", json.to_string().into())), ..self }
    }

    pub(super) fn watch(self) -> Self {
        Self { is_watch: true, ..self.query("wait", true) }
    }
}

/// A complete response.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: StatusCode,
    /// The `X-Etcd-Index` header.
    pub(super) index: Option<u64>,
    /// The `X-Etcd-Cluster-ID` header.
    pub(super) cluster: Option<String>,
    pub(super) body: Bytes,
}

impl Reply {
    /// Parses the body, which must be a JSON object.
    pub(super) fn json(&self) -> Result<Value, Error> {
        serde_json::from_slice(&self.body).ok().filter(Value::is_object).ok_or(Error::InvalidJson)
    }

    /// Checks that the status reports success.
    pub(super) fn success(self) -> Result<Self, Error> {
        if self.status.is_success() { Ok(self) } else { Err(Error::Status(self.status.as_u16())) }
    }

    /// Checks that the status reports success, and otherwise prefers the server's message to the status code.
    pub(super) fn success_or_message(self) -> Result<Self, Error> {
        let message = self.json().ok().and_then(|json| Some(json["message"].as_str()?.to_owned()));
        self.success().map_err(|error| message.map_or(error, Error::Other))
    }
}

/// Sends `request` to `endpoint`.
pub(super) async fn send(settings: &Settings, endpoint: &str, request: &Request) -> Result<Reply, EndpointError> {
    send_until(settings, endpoint, request, Box::pin(std::future::pending())).await
}

/// Sends `request` to `endpoint`, and gives up when `abandoned` completes. If that happens or the connection breaks while a
/// watch waits, the reply has an empty body.
pub(super) async fn send_until(
    settings: &Settings,
    endpoint: &str,
    request: &Request,
    mut abandoned: Boxed<'_, ()>,
) -> Result<Reply, EndpointError> {
    let (mut origin, prefix) = split(endpoint);
    let mut target = format!("{}{}", prefix.trim_end_matches('/'), request.target);
    for _ in 0..=REDIRECTS_MAX {
        // A redirect must not pass the password on to another server.
        let credentials = settings.credentials.as_deref().filter(|_| origin == split(endpoint).0);
        let (head, body) = tokio::select! {
            response = exchange(settings, &origin, &target, request, credentials) => response?.into_parts(),
            () = &mut abandoned => return Err(Stage::Sent.error(format!("client: endpoint {origin} does not respond"))),
        };
        let header = |name: &str| head.headers.get(name)?.to_str().ok();
        if head.status.is_redirection() {
            match header("location").ok_or_else(|| Stage::Sent.error("location header not set"))? {
                path if path.starts_with('/') => path.clone_into(&mut target),
                url if is_http(url) => (origin, target) = split(url),
                other => return Err(Stage::Sent.error(format!("location header not valid URL: {other}"))),
            }
            continue;
        }
        let body = tokio::select! {
            biased;
            body = Limited::new(body, settings.config.max_recv_bytes).collect() => match body {
                Ok(body) => body.to_bytes(),
                Err(_) if request.is_watch => Bytes::new(),
                Err(error) => return Err(Stage::Sent.error(root_cause(&*error))),
            },
            () = &mut abandoned, if request.is_watch => Bytes::new(),
        };
        let index = header("x-etcd-index").and_then(|index| index.parse().ok());
        let cluster = header("x-etcd-cluster-id").map(str::to_owned);
        return Ok(Reply { status: head.status, index, cluster, body });
    }
    Err(Stage::Sent.error("client: too many redirects"))
}

/// Sends the request on a new connection, and waits for the response headers.
async fn exchange(
    settings: &Settings,
    origin: &str,
    target: &str,
    request: &Request,
    credentials: Option<&str>,
) -> Result<Response<Incoming>, EndpointError> {
    if settings.debug {
        eprintln!("cURL Command: curl -X {} {origin}{target}", request.method);
    }
    let too_slow = |stage: Stage| stage.error(format!("client: endpoint {origin} exceeded header timeout"));
    let began = Instant::now();
    let connected = timeout(settings.header_timeout, connect(&settings.config, origin)).await;
    let (host, mut sender) = connected.map_err(|_| too_slow(Stage::Unsent))??;
    let mut builder = hyper::Request::builder().method(request.method.clone()).uri(target).header(header::HOST, host);
    if let Some(credentials) = credentials {
        builder = builder.header(header::AUTHORIZATION, basic_authorization(credentials));
    }
    let built = match &request.body {
        Some((kind, body)) => builder.header(header::CONTENT_TYPE, *kind).body(Full::new(body.clone())),
        None => builder.body(Full::default()),
    };
    // A proxy may hold back the headers of a watch until the first event.
    let limit = if request.is_watch { Duration::MAX } else { settings.header_timeout.saturating_sub(began.elapsed()) };
    let response = timeout(limit, sender.send_request(built.map_err(|error| Stage::Unsent.error(error))?)).await;
    response.map_err(|_| too_slow(Stage::Sent))?.map_err(|error| Stage::Sent.error(root_cause(&error)))
}

/// Opens a connection, and returns it with the value for the `Host` header.
async fn connect(config: &Config, origin: &str) -> Result<(String, SendRequest<Full<Bytes>>), EndpointError> {
    let (url, mut connector) = match config.target(origin) {
        // Unlike a gRPC endpoint, a URL can use the default port of its scheme.
        Err(AddressError::MissingPort(_)) if is_http(origin) => {
            (origin.parse::<Uri>().map_err(|error| Stage::Unsent.error(error))?, config.connector.clone())
        }
        target => target.map_err(|error| Stage::Unsent.error(error))?,
    };
    // The connector has no TLS settings if the given endpoints need none, but a member or a redirect may need them.
    if origin.starts_with("https://")
        && !config.is_secure
        && !config.endpoints.iter().any(|it| it.starts_with("https:"))
    {
        connector = Connector::new(&Files::default(), Trust::Verified, Options::default())
            .map_err(|error| Stage::Unsent.error(error))?;
    }
    let address = url.authority().map(ToString::to_string).unwrap_or_default();
    let socket = connector.for_http1().call(url).await.map_err(|error| {
        let stage = if HandshakeError::of(&error).is_some() { Stage::Unsent } else { Stage::Unreachable };
        stage.error(ConnectError::Dial { address: address.clone(), error }.detail())
    })?;
    let (sender, _) = http1::start(socket).await.map_err(|error| Stage::Unsent.error(root_cause(&error)))?;
    Ok((address, sender))
}

/// Returns whether connections to `endpoint` use TLS.
pub(super) fn is_tls(config: &Config, endpoint: &str) -> bool {
    endpoint.starts_with("https://") || config.target(endpoint).is_ok_and(|(url, _)| url.scheme_str() == Some("https"))
}

fn is_http(url: &str) -> bool {
    url.starts_with("http://") || url.starts_with("https://")
}

/// Splits an HTTP URL before its path. Other endpoints, such as Unix sockets, have an empty path.
fn split(url: &str) -> (String, String) {
    let path = url.match_indices('/').nth(2).filter(|_| is_http(url));
    let (origin, path) = url.split_at(path.map_or(url.len(), |(at, _)| at));
    (origin.to_owned(), path.to_owned())
}

/// Percent-encodes a path or a form value.
fn encode(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    percent_encode(bytes, ESCAPED).to_string()
}
