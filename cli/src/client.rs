//! A gRPC client for several endpoints. It uses one endpoint at a time, and fails over to another when a retry is safe.

mod calls;

use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_api::etcdserverpb::AuthenticateRequest;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_tls::Connector;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::codegen::http::Uri;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Response, Status};

use crate::connection::{AddressError, Channel, ConnectError, NOT_SENT, Pings};
use crate::failure::{NOT_AUTHENTICATED, rpc_error};
use crate::json::Object;

/// The pause between two rounds over all endpoints.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a connection attempt runs before the next endpoint is dialled in parallel.
const HEAD_START: Duration = Duration::from_millis(100);

/// How long a call waits for its response before the client checks whether the endpoint still accepts connections.
const LIVENESS_CHECK_AFTER: Duration = Duration::from_secs(1);

/// The maximum number of times that a call is retried after a new login.
pub(crate) const REFUSALS_MAX: u32 = 10;

/// The shortest ping interval, as in grpc-go. etcd closes a connection that pings more often than every five seconds.
const MIN_KEEPALIVE: Duration = Duration::from_secs(10);

/// The connection settings of a [`Client`].
#[derive(Clone, Debug)]
pub struct Config {
    /// At least one endpoint. Each is `host:port` with an optional `http://` or `https://`, or a socket path after
    /// `unix:` or `unixs:`.
    pub endpoints: Vec<String>,
    /// The timeout for one connection attempt.
    pub dial_timeout: Duration,
    /// The timeout for one call, including connection attempts and retries. `None` means no timeout.
    pub command_timeout: Option<Duration>,
    /// The interval between pings while calls are in flight.
    pub keepalive_time: Duration,
    /// The timeout for the response to a ping.
    pub keepalive_timeout: Duration,
    /// The maximum size of a request, in bytes.
    pub max_request_bytes: usize,
    /// The maximum size of a response, in bytes.
    pub max_recv_bytes: usize,
    /// The user name and password to log in with.
    pub user: Option<(String, String)>,
    /// An auth token to use instead of logging in.
    pub token: Option<String>,
    /// Opens the TCP, Unix socket and TLS connections.
    pub connector: Connector,
    /// Whether endpoints without a scheme are reached with TLS.
    pub is_secure: bool,
}

impl Config {
    /// Returns the URL of `endpoint` and the connector for it.
    ///
    /// # Errors
    /// The endpoint is not a valid address.
    pub(crate) fn target(&self, endpoint: &str) -> Result<(Uri, Connector), AddressError> {
        let (url, socket) = address(endpoint, self.is_secure)?;
        let connector = self.connector.clone();
        Ok((url, if let Some(path) = socket { connector.to_socket(path) } else { connector }))
    }
}

/// Whether a call may be repeated when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    /// The call is idempotent.
    Always,
    /// The call is retried only if the server certainly did not receive it.
    Unsent,
}

/// A connection to one of the endpoints.
#[derive(Clone)]
struct Connection {
    channel: Channel,
    endpoint: usize,
    token: Option<String>,
    /// A sequence number that distinguishes this connection from later ones.
    number: u64,
}

/// Why the latest attempt at a call failed. It is reported if the call times out.
#[derive(Default)]
struct LastError {
    /// grpc-go's message, or empty if no attempt has failed.
    text: String,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

impl LastError {
    fn of_call(status: &Status) -> Self {
        Self { text: rpc_error(status), source: Some(Arc::new(status.clone())) }
    }
}

impl From<ConnectError> for LastError {
    fn from(error: ConnectError) -> Self {
        Self { text: error.to_string(), source: Some(Arc::new(error)) }
    }
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    /// The number of connections opened so far.
    connections: u64,
    /// The index of the endpoint to dial first. It follows the endpoint that failed last.
    first: usize,
}

/// A client for etcd's API. All calls go to the same endpoint until that endpoint fails.
pub struct Client {
    config: Config,
    state: Mutex<State>,
    /// Held while connecting, so that concurrent calls share one new connection.
    connecting: tokio::sync::Mutex<()>,
    /// Whether failed calls are logged on stderr.
    warns: bool,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.config.endpoints).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client, which connects on its first call.
    ///
    /// # Errors
    /// The list of endpoints is empty. An invalid endpoint is not an error here; it is treated as unreachable.
    pub fn new(config: Config) -> Result<Client, String> {
        if config.endpoints.is_empty() {
            return Err("etcdclient: no available endpoints".to_owned());
        }
        Ok(Client { config, state: Mutex::default(), connecting: tokio::sync::Mutex::default(), warns: true })
    }

    /// Creates a client with the same settings that uses only `endpoint`.
    ///
    /// # Errors
    /// Never fails, because the new client has an endpoint.
    pub fn only(&self, endpoint: &str) -> Result<Client, String> {
        let client = Client::new(Config { endpoints: vec![endpoint.to_owned()], ..self.config.clone() })?;
        Ok(Client { warns: self.warns, ..client })
    }

    /// Creates a client that uses this client's current token instead of logging in, which a learner refuses.
    pub(crate) fn with_current_token(&self) -> Client {
        let mut config = self.config.clone();
        if let Some(connection) = &self.state().connection {
            (config.user, config.token) = (None, connection.token.clone());
        }
        Client { config, state: Mutex::default(), connecting: tokio::sync::Mutex::default(), warns: self.warns }
    }

    /// Turns off the logging of failed calls.
    pub fn silent(self) -> Client {
        Client { warns: false, ..self }
    }

    /// The client's settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it is locked")
    }

    /// Returns the current connection. If there is none, dials the endpoints until one responds.
    async fn connection(&self, last_error: &mut LastError) -> Result<Connection, Status> {
        let _connecting = self.connecting.lock().await;
        if let Some(connection) = &self.state().connection {
            return Ok(connection.clone());
        }
        let mut is_first_round = true;
        loop {
            let first = self.state().first;
            if let Some((endpoint, channel)) = self.dial_any(first, last_error).await {
                match self.answer(endpoint, self.authenticate(channel.clone())).await {
                    Ok(token) => {
                        let mut state = self.state();
                        state.connections += 1;
                        let connection = Connection { channel, endpoint, token, number: state.connections };
                        state.connection = Some(connection.clone());
                        return Ok(connection);
                    }
                    Err(status) if may_retry(&status, Retry::Always) || self.is_for_voters(&status) => {
                        *last_error = LastError::of_call(&status);
                        self.state().first = endpoint + 1;
                    }
                    Err(status) => return Err(not_authenticated(status)),
                }
            }
            if is_first_round {
                self.debug(&last_error.text);
                is_first_round = false;
            }
            sleep(PAUSE).await;
        }
    }

    /// Dials the endpoints in order, starting at index `first`. Each attempt starts when the previous attempt has
    /// failed or has run for [`HEAD_START`]. Returns the first connection that succeeds, or `None` if all attempts
    /// fail.
    async fn dial_any(&self, first: usize, last_error: &mut LastError) -> Option<(usize, Channel)> {
        let count = self.config.endpoints.len();
        let mut waiting = (0..count).map(|n| (first + n) % count);
        let mut dials = JoinSet::new();
        loop {
            let next = waiting.next();
            if let Some(endpoint) = next {
                let dial = self.dial(endpoint);
                dials.spawn(async move { dial.await.map(|channel| (endpoint, channel)) });
            }
            let limit = if next.is_some() { HEAD_START } else { Duration::MAX };
            match timeout(limit, dials.join_next()).await {
                Ok(Some(Ok(Ok(found)))) => return Some(found),
                Ok(Some(Ok(Err(error)))) => *last_error = error.into(),
                Ok(Some(Err(panic))) => *last_error = LastError { text: panic.to_string(), source: None },
                Ok(None) => return None,
                Err(_) => {}
            }
        }
    }

    /// Opens a connection to the endpoint with this index.
    fn dial(&self, endpoint: usize) -> impl Future<Output = Result<Channel, ConnectError>> + Send + use<> {
        let limit = self.config.dial_timeout;
        let pings =
            Pings { interval: self.config.keepalive_time.max(MIN_KEEPALIVE), timeout: self.config.keepalive_timeout };
        let target = self.config.target(&self.config.endpoints[endpoint]);
        async move {
            let (url, connector) = target?;
            timeout(limit, Channel::connect(connector, url, pings)).await.map_err(|_| ConnectError::TimedOut)?
        }
    }

    /// Waits for the response to `call`. If there are other endpoints, fails early when this endpoint stops accepting
    /// connections, because its process is then stopped or partitioned.
    async fn answer<T>(&self, endpoint: usize, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let silence = async {
            let mut interval = LIVENESS_CHECK_AFTER;
            loop {
                sleep(interval).await;
                if let Err(error) = self.dial(endpoint).await {
                    return error;
                }
                interval *= 2;
            }
        };
        tokio::select! {
            answer = call => answer,
            error = silence, if self.config.endpoints.len() > 1 => {
                let mut status = Status::unavailable(error.to_string());
                status.set_source(Arc::new(error));
                Err(status)
            }
        }
    }

    async fn authenticate(&self, channel: Channel) -> Result<Option<String>, Status> {
        match (&self.config.token, &self.config.user) {
            // The calls would otherwise be sent without the token.
            (Some(token), _) if token.parse::<AsciiMetadataValue>().is_err() => {
                Err(Status::invalid_argument("the token contains control characters"))
            }
            (Some(token), _) => Ok(Some(token.clone())),
            (None, Some((name, password))) => {
                let request = AuthenticateRequest { name: name.clone(), password: password.clone() };
                match AuthClient::new(channel).authenticate(request).await {
                    Ok(response) => Ok(Some(response.into_inner().token)),
                    // Without authentication, calls need no token.
                    Err(status) if status.message() == "etcdserver: authentication is not enabled" => Ok(None),
                    Err(status) => Err(status),
                }
            }
            (None, None) => Ok(None),
        }
    }

    /// Drops the `failed` connection unless it has already been replaced. The next call uses the next endpoint.
    fn drop_connection(&self, failed: &Connection) {
        let mut state = self.state();
        if state.connection.as_ref().is_some_and(|current| current.number == failed.number) {
            state.connection = None;
            state.first = failed.endpoint + 1;
        }
    }

    /// Drops the current connection, so that the next call uses the next endpoint. Call this after a stream has failed.
    pub fn disconnect(&self) {
        let current = self.state().connection.clone();
        if let Some(connection) = current {
            self.drop_connection(&connection);
        }
    }

    fn request<T>(&self, connection: &Connection, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", tonic::metadata::MetadataValue::from_static("3.7"));
        if let Some(token) = connection.token.as_ref().and_then(|t| t.parse().ok()) {
            metadata.insert("token", token);
        }
        request
    }

    /// Connects, and logs in if a user is configured.
    ///
    /// # Errors
    /// The server rejects the login, or no endpoint responds before the timeout.
    pub async fn connect(&self) -> Result<(), Status> {
        self.call(Retry::Always, (), |_, _| async { Ok(Response::new(())) }).await
    }

    async fn call<Q: Clone, R, F>(
        &self,
        retry: Retry,
        message: Q,
        send: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let (attempts, result) = self.try_call(retry, message, send).await;
        result.inspect_err(|status| self.warn(attempts, status))
    }

    /// Makes a call with retries, without logging a failure. Also returns the number of failed attempts.
    async fn try_call<Q: Clone, R, F>(
        &self,
        retry: Retry,
        message: Q,
        send: impl Fn(Channel, Request<Q>) -> F,
    ) -> (u32, Result<R, Status>)
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let (mut attempt, mut last_error, mut current) = (0u32, LastError::default(), None);
        let attempts = async {
            let mut refusals = 0;
            loop {
                let connection = &*current.insert(self.connection(&mut last_error).await?);
                let answer = send(connection.channel.clone(), self.request(connection, message.clone()));
                let answer = match retry {
                    Retry::Always => self.answer(connection.endpoint, answer).await,
                    Retry::Unsent => answer.await,
                };
                match answer {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(status)
                        if refusals < REFUSALS_MAX
                            && self.needs_login(status.message(), connection.token.is_some()) =>
                    {
                        refusals += 1;
                        attempt += 1;
                        self.drop_connection(connection);
                    }
                    Err(status) if may_retry(&status, retry) || self.is_for_voters(&status) => {
                        last_error = LastError::of_call(&status);
                        attempt += 1;
                        self.drop_connection(connection);
                        sleep(PAUSE).await;
                    }
                    Err(status) => {
                        if status.code() == Code::Unavailable {
                            self.drop_connection(connection);
                        }
                        return Err(status);
                    }
                }
                current = None;
            }
        };
        let result = match self.config.command_timeout {
            None => attempts.await,
            Some(limit) => match timeout(limit, attempts).await {
                Ok(result) => result,
                Err(_) => Err(self.timed_out(current.as_ref(), &last_error)),
            },
        };
        (attempt, result)
    }

    /// Whether `error` means that the server refused the caller without executing the request, and may accept the caller
    /// after a new login. The error may be the reason of a cancelled watch, which starts with the gRPC code.
    pub(crate) fn needs_login(&self, error: &str, had_token: bool) -> bool {
        match error.rsplit_once("etcdserver: ").map(|(_, text)| text) {
            Some("invalid auth token") => self.config.user.is_some(),
            // Authentication was enabled after the client connected.
            Some("user name is empty") => self.config.user.is_some() && !had_token,
            Some("revision of auth store is old") => true,
            _ => false,
        }
    }

    /// Whether a learner refused the call without executing it, and there is another endpoint to try.
    fn is_for_voters(&self, status: &Status) -> bool {
        self.config.endpoints.len() > 1 && status.message() == "etcdserver: rpc not supported for learner"
    }

    /// The error for a call that timed out. `unanswered` is the connection that the call was waiting on, if any.
    fn timed_out(&self, unanswered: Option<&Connection>, last_error: &LastError) -> Status {
        let mut status = Status::deadline_exceeded(match last_error.text.as_str() {
            "" => "context deadline exceeded".to_owned(),
            error => format!("latest balancer error: {error}"),
        });
        if let Some(source) = &last_error.source {
            status.set_source(source.clone());
        }
        match unanswered {
            Some(connection) => {
                self.drop_connection(connection);
                status
            }
            None if self.config.user.is_some() => not_authenticated(status),
            None => status,
        }
    }

    /// Logs a failed call on stderr, as etcd's client does.
    fn warn(&self, attempt: u32, status: &Status) {
        if !self.warns {
            return;
        }
        let line = Object::new()
            .string("level", "warn")
            .string("ts", &crate::logging::timestamp())
            .string("logger", "etcd-client")
            .string("msg", "retrying of unary invoker failed")
            .string("target", &format!("etcd-endpoints://{}", self.config.endpoints.join(",")))
            .raw("attempt", attempt)
            .string("error", &rpc_error(status));
        eprintln!("{}", line.build());
    }

    fn debug(&self, error: &str) {
        if crate::logging::debug_enabled() {
            eprintln!("{}", Object::new().string("level", "debug").string("msg", error).build());
        }
    }
}

/// Marks `status` as a failure to log in.
fn not_authenticated(mut status: Status) -> Status {
    status.metadata_mut().insert(NOT_AUTHENTICATED, tonic::metadata::MetadataValue::from_static("true"));
    status
}

/// Whether a call that failed with `status` may be sent again.
fn may_retry(status: &Status, retry: Retry) -> bool {
    status.code() == Code::Unavailable && (retry == Retry::Always || status.metadata().contains_key(NOT_SENT))
}

/// Parses `endpoint` into a URL and, for a Unix socket, its path.
fn address(endpoint: &str, is_secure: bool) -> Result<(Uri, Option<PathBuf>), AddressError> {
    let endpoint = endpoint.trim();
    // Schemes are case-insensitive.
    let lower = endpoint.split_once(':').map(|(scheme, rest)| format!("{}:{rest}", scheme.to_lowercase()));
    let endpoint = lower.as_deref().filter(|_| endpoint.contains("://")).unwrap_or(endpoint);
    for (scheme, url) in [("unix:", "http://localhost"), ("unixs:", "https://localhost")] {
        if let Some(path) = endpoint.strip_prefix(scheme) {
            return Ok((Uri::from_static(url), Some(path.strip_prefix("//").unwrap_or(path).into())));
        }
    }
    let (scheme, rest) = match endpoint.split_once("://") {
        None if is_secure => ("https", endpoint),
        None => ("http", endpoint),
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some(_) => return Err(AddressError::Scheme(endpoint.to_owned())),
    };
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    let Some((host, port)) = authority.rsplit_once(':') else {
        return Err(AddressError::MissingPort(authority.to_owned()));
    };
    if port.parse::<u16>().is_err() {
        return Err(AddressError::InvalidPort(authority.to_owned()));
    }
    let host = if host.is_empty() { "localhost" } else { host };
    let url = format!("{scheme}://{host}:{port}").parse();
    url.map(|url| (url, None)).map_err(|error| AddressError::InvalidUrl(authority.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_urls_hosts_or_unix_sockets() {
        let of = |endpoint| {
            let (url, socket) = address(endpoint, true).unwrap();
            (url.to_string(), socket.map(|path| path.display().to_string()))
        };
        assert_eq!(of("a:1"), ("https://a:1/".to_owned(), None));
        assert_eq!(of(" http://a:1/path"), ("http://a:1/".to_owned(), None));
        assert_eq!(of("HTTP://a:1").0, "http://a:1/");
        assert_eq!(of(":1"), ("https://localhost:1/".to_owned(), None));
        assert_eq!(of("[::1]:1"), ("https://[::1]:1/".to_owned(), None));
        assert_eq!(of("unix:///run/etcd.sock"), ("http://localhost/".to_owned(), Some("/run/etcd.sock".to_owned())));
        assert_eq!(of("unixs://localhost:1"), ("https://localhost/".to_owned(), Some("localhost:1".to_owned())));
        assert_eq!(of("unix:relative"), ("http://localhost/".to_owned(), Some("relative".to_owned())));
        for wrong in ["ftp://a:1", "a", "http://a", "a:99999", "a b:1", "http://", ""] {
            assert!(address(wrong, false).is_err(), "{wrong}");
        }
    }
}
