//! A gRPC client for several endpoints. The policy in `quorate_member::client` chooses the endpoint and decides on retries.
//! This module adds logins, the command timeout and etcdctl's error messages.

mod calls;
mod dialler;
mod discovery;
mod overlap;
mod pieces;
mod timeout;

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_api::etcdserverpb::AuthenticateRequest;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_client::Pool;
use quorate_client::grpc::{is_unsent, outcome, unsent};
use quorate_core::error::Error;
use quorate_member::client::{self as policy, Call, Kind, Link, Mode, Outcome};
use quorate_member::status::Reason;
use tokio::time::{sleep, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Response, Status};

pub(crate) use self::calls::is_response_oversized;
use self::dialler::Dialler;
pub(crate) use self::discovery::Refusal;
use self::discovery::Scope;
pub(crate) use self::overlap::overlapping;
use self::timeout::Awaiting;
pub(crate) use self::timeout::TimedOut;
use crate::cause::tell_why_waiting;
pub use crate::client_config::Config;
pub(crate) use crate::client_config::{address, uses_tls};
use crate::connection::Channel;
use crate::failure::{Failure, login_failed, rpc_error};
use crate::json::{self, object};
use crate::{progress, terminal};

/// The maximum number of times that a call is retried after a new login.
pub(crate) const REFUSALS_MAX: u32 = 10;

/// How long a connected endpoint may take to answer a step that the command timeout does not limit, such as opening a watch.
/// The step is then retried on a new connection. Pings do not detect this case, because a proxy may answer them.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// With a longer command timeout, a user would wait too long for the error that explains an unusable endpoint.
const UNEXPLAINED_WAIT_MAX: Duration = Duration::from_secs(10);

/// The list of endpoints is empty.
#[derive(Debug, thiserror::Error)]
#[error("etcdclient: no available endpoints")]
pub struct NoEndpoints;

impl From<NoEndpoints> for Failure {
    fn from(error: NoEndpoints) -> Self {
        Self::bad_connection(error)
    }
}

/// One attempt at a call, on the connection that the policy has chosen.
pub(crate) type Attempt = quorate_client::Attempt<Channel>;

/// The latest connection that was used, and its token. Each connection has its own login, because a token may not survive
/// the restart of a member.
#[derive(Clone)]
struct Login {
    link: Link,
    token: Option<String>,
}

/// How far a call has got. It determines the error if the call times out.
struct Progress {
    call: Call,
    last_error: Option<Status>,
    /// The attempt that is waiting for its response.
    unanswered: Option<Attempt>,
}

impl Progress {
    fn new(call: Call) -> Self {
        Self { call, last_error: None, unanswered: None }
    }

    /// Pauses before the next attempt, or returns `status` if the call has failed.
    async fn retry(&mut self, attempt: &Attempt, outcome: Outcome, status: Status) -> Result<(), Status> {
        if !matches!(outcome, Outcome::Rejected | Outcome::Paused) {
            attempt.discard();
        }
        let Some(pause) = self.call.failed(outcome) else { return Err(status) };
        self.last_error = Some(status);
        sleep(pause).await;
        Ok(())
    }
}

/// A client for etcd's API. All calls go to the same endpoint until that endpoint fails or falls behind the others.
pub struct Client {
    config: Config,
    scope: Arc<Scope>,
    dialler: Arc<Dialler>,
    pool: Arc<Pool<Channel>>,
    login: Mutex<Option<Login>>,
    /// Held while logging in, so that concurrent calls share one login.
    logging_in: tokio::sync::Mutex<()>,
    /// Whether calls carry the password. A backup or a restore needs it if only v2 authentication is enabled, which has no tokens.
    sends_password: AtomicBool,
    /// Whether failed calls are logged on stderr.
    warns: bool,
    /// Whether a call reports on stderr why it is waiting for an endpoint.
    explains: bool,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.config.endpoints).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client, which connects on its first call. An invalid endpoint is treated as unreachable.
    ///
    /// # Errors
    /// The list of endpoints is empty.
    pub fn create(config: Config) -> Result<Client, NoEndpoints> {
        if config.endpoints.is_empty() { Err(NoEndpoints) } else { Ok(Self::with(config, true)) }
    }

    fn with(config: Config, warns: bool) -> Client {
        let dialler = Arc::new(Dialler::new(config.clone()));
        let pool = Pool::new(Mode::Sticky, config.endpoints.len(), dialler.clone());
        let scope = Arc::new(Scope::new(config.endpoints.clone()));
        Client {
            config,
            scope,
            dialler,
            pool,
            login: Mutex::default(),
            logging_in: tokio::sync::Mutex::default(),
            sends_password: AtomicBool::new(false),
            warns,
            explains: false,
        }
    }

    /// Creates a client with the same settings that uses only `endpoint`. Unless that is one of the given endpoints,
    /// it must lead to a cluster that [`discover`](Self::discover) has listed.
    pub(crate) fn at(&self, endpoint: &str) -> Client {
        Client { scope: Arc::clone(&self.scope), ..self.at_given(endpoint) }
    }

    /// Creates a client with the same settings for an endpoint that the user has chosen.
    pub(crate) fn at_given(&self, endpoint: &str) -> Client {
        Self::with(Config { endpoints: vec![endpoint.to_owned()], ..self.config.clone() }, self.warns)
    }

    /// Creates a client that uses this client's current token instead of logging in, which a learner refuses.
    pub(crate) fn with_current_token(&self) -> Client {
        let mut config = self.config.clone();
        if let Some(login) = &*self.login() {
            (config.user, config.token) = (None, login.token.clone());
        }
        Client { scope: Arc::clone(&self.scope), ..Self::with(config, self.warns) }
    }

    /// Creates a client that uses this client's connections and token, and does not log failed calls.
    pub(crate) fn silent_twin(&self) -> Client {
        let (dialler, pool) = (Arc::clone(&self.dialler), Arc::clone(&self.pool));
        Client { dialler, pool, ..self.with_current_token().silent() }
    }

    /// Removes the command timeout.
    pub(crate) fn without_timeout(self) -> Client {
        self.with_timeout(None)
    }

    /// Replaces the command timeout.
    pub(crate) fn with_timeout(mut self, command_timeout: Option<Duration>) -> Client {
        self.config.command_timeout = command_timeout;
        self
    }

    /// Turns off the logging of failed calls.
    pub fn silent(self) -> Client {
        Client { warns: false, ..self }
    }

    /// Makes calls with a long timeout report on stderr why no endpoint is usable.
    pub(crate) fn explaining(self) -> Client {
        Client { explains: self.config.command_timeout.is_none_or(|limit| limit > UNEXPLAINED_WAIT_MAX), ..self }
    }

    /// The client's settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    fn login(&self) -> MutexGuard<'_, Option<Login>> {
        self.login.lock().expect("nothing panics while it is locked")
    }

    /// Waits for an endpoint and logs in there. Returns the attempt and its token.
    async fn attempt(&self, progress: &mut Progress) -> Result<(Attempt, Option<String>), Status> {
        // A login is safe to repeat, even if the call is not.
        let mut login = Call::new(Kind::Read, self.config.command_timeout);
        loop {
            let explain = async { Box::pin(tell_why_waiting(&self.config, progress::note)).await };
            let attempt = tokio::select! {
                biased;
                attempt = self.pool.attempt(progress.call, None) => attempt,
                never = explain, if self.explains => match never {},
            };
            let status = match self.token(attempt.for_call(login)).await {
                Ok(token) => return Ok((attempt, token)),
                Err(status) => status,
            };
            if login.failed(self.outcome(&status)).is_none() {
                return Err(login_failed(status));
            }
            progress.retry(&attempt, Outcome::NotExecuted, status).await?;
        }
    }

    async fn token(&self, attempt: Attempt) -> Result<Option<String>, Status> {
        let (link, _logging_in) = (attempt.link(), self.logging_in.lock().await);
        if let Some(login) = self.login().as_ref().filter(|login| login.link == link) {
            return Ok(login.token.clone());
        }
        Box::pin(self.admit(&attempt)).await?;
        let token = self.authenticate(attempt).await?;
        *self.login() = Some(Login { link, token: token.clone() });
        Ok(token)
    }

    async fn authenticate(&self, attempt: Attempt) -> Result<Option<String>, Status> {
        match (&self.config.token, &self.config.user) {
            // The calls would otherwise be sent without the token.
            (Some(token), _) if token.parse::<AsciiMetadataValue>().is_err() => {
                Err(Status::invalid_argument("the token contains control characters"))
            }
            (Some(token), _) => Ok(Some(token.clone())),
            (None, Some((name, password))) => {
                let request = AuthenticateRequest { name: name.clone(), password: password.clone() };
                match self.answered(AuthClient::new(attempt).authenticate(request)).await {
                    Ok(response) => Ok(Some(response.into_inner().token)),
                    // Without authentication, calls need no token.
                    Err(status) if Reason::of(status.message()) == Error::AuthNotEnabled => Ok(None),
                    Err(status) => Err(status),
                }
            }
            (None, None) => Ok(None),
        }
    }

    /// Waits for `response` for [`ANSWER_TIMEOUT`], or for the command timeout if that is longer.
    async fn answered<T>(&self, response: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let limit = self.config.command_timeout.unwrap_or_default().max(ANSWER_TIMEOUT);
        timeout(limit, response).await.unwrap_or_else(|_| Err(Status::unavailable("the endpoint does not respond")))
    }

    /// Drops the current connection, so that the next call uses the next endpoint. Call this after a stream has failed.
    pub fn disconnect(&self) {
        if let Some(login) = self.login().take() {
            self.pool.discard(login.link);
        }
    }

    fn request<T>(&self, token: Option<&str>, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", tonic::metadata::MetadataValue::from_static("3.7"));
        if let Some(token) = token.and_then(|t| t.parse().ok()) {
            metadata.insert("token", token);
        }
        if let Some((name, password)) =
            self.config.user.as_ref().filter(|_| self.sends_password.load(Ordering::Relaxed))
        {
            let value = basic_authorization(&format!("{name}:{password}"));
            metadata.insert("authorization", value.parse().expect("base64 is valid in a header"));
        }
        request
    }

    /// Connects, and logs in if a user is configured.
    ///
    /// # Errors
    /// The server rejects the login, or no endpoint responds before the timeout.
    pub async fn connect(&self) -> Result<(), Status> {
        self.call(Kind::Read, (), |_, _| async { Ok(Response::new(())) }).await
    }

    async fn call<Q: Clone, R, F>(
        &self,
        kind: Kind,
        message: Q,
        send: impl Fn(Attempt, Request<Q>) -> F,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let (attempts, result) = self.try_call(kind, message, send).await;
        result.inspect_err(|status| self.warn(attempts, status))
    }

    /// Makes a call with retries, without logging a failure. Also returns the number of failed attempts.
    async fn try_call<Q: Clone, R, F>(
        &self,
        kind: Kind,
        message: Q,
        send: impl Fn(Attempt, Request<Q>) -> F,
    ) -> (u32, Result<R, Status>)
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let mut progress = Progress::new(Call::new(kind, self.config.command_timeout));
        let attempts = async {
            let mut refusals = 0;
            loop {
                // A renewal first tries the token of the previous connection, because a login may outlast the lease.
                let known = self.login().clone().filter(|_| kind == Kind::Renewal && refusals == 0);
                let (attempt, token) = match known {
                    Some(login) => (self.pool.attempt(progress.call, None).await, login.token),
                    None => self.attempt(&mut progress).await?,
                };
                progress.unanswered = Some(attempt.clone());
                let status = match send(attempt.clone(), self.request(token.as_deref(), message.clone())).await {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(status) => status,
                };
                let logs_in = refusals < REFUSALS_MAX && self.needs_login(status.message(), token.is_some());
                refusals += u32::from(logs_in);
                let outcome = if logs_in { Outcome::NotExecuted } else { self.outcome(&status) };
                progress.unanswered = None;
                progress.retry(&attempt, outcome, status).await?;
            }
        };
        let result = timeout(self.config.command_timeout.unwrap_or(Duration::MAX), attempts).await;
        (progress.call.failures(), result.unwrap_or_else(|_| Err(self.give_up(kind, progress))))
    }

    /// Whether `error` means that the server refused the caller without executing the request, and may accept the caller
    /// after a new login. The error may be the reason of a cancelled watch, which starts with the gRPC code.
    pub(crate) fn needs_login(&self, error: &str, had_token: bool) -> bool {
        match Reason::within(error) {
            Reason::BackupDenied => self.config.user.is_some() && !self.sends_password.swap(true, Ordering::Relaxed),
            Reason::Error(Error::InvalidAuthToken) => self.config.user.is_some(),
            // Authentication was enabled after the client connected.
            Reason::Error(Error::UserEmpty) => self.config.user.is_some() && !had_token,
            Reason::Error(Error::AuthOldRevision) => true,
            _ => false,
        }
    }

    /// Classifies a failed attempt. A learner's refusal is final if there is no other endpoint.
    pub(crate) fn outcome(&self, status: &Status) -> Outcome {
        let is_final = self.config.endpoints.len() == 1 && status.code() != Code::Unavailable;
        if is_final { Outcome::Rejected } else { outcome(status) }
    }

    /// The error for a call that timed out. It is marked as unsent if no attempt was in flight.
    fn give_up(&self, kind: Kind, Progress { last_error, unanswered, .. }: Progress) -> Status {
        let awaiting = match unanswered {
            None => Awaiting::Endpoint,
            Some(_) if kind == Kind::Write => Awaiting::Write,
            Some(_) => Awaiting::Read,
        };
        let status = self.timeout_status(awaiting, last_error);
        match unanswered {
            Some(attempt) => {
                attempt.discard();
                status
            }
            None if self.config.user.is_some() => login_failed(unsent(status)),
            None => unsent(status),
        }
    }

    /// Logs a failed call on stderr, as etcd's client does. Under the name quoratectl, that needs `--debug`.
    fn warn(&self, attempt: u32, status: &Status) {
        if !self.warns || terminal::is_enabled() && !crate::logging::debug_enabled() {
            return;
        }
        let line = object! {
            level: "warn",
            ts: crate::logging::timestamp(),
            logger: "etcd-client",
            msg: "retrying of unary invoker failed",
            target: format!("etcd-endpoints://{}", self.config.endpoints.join(",")),
            attempt,
            error: rpc_error(status),
        };
        eprintln!("{}", json::text(&line));
    }
}

/// Returns the `Authorization` header for HTTP Basic authentication with `credentials`, which are `name:password`.
pub(crate) fn basic_authorization(credentials: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(credentials))
}

/// Whether a call that failed with `status` may succeed later.
pub(crate) fn may_pass(status: &Status) -> bool {
    is_unsent(status) || policy::may_pass(status.code().into(), status.message())
}

/// Whether a write that failed with `status` has had no effect, and may succeed later.
pub(crate) fn is_not_executed(status: &Status) -> bool {
    is_unsent(status) || policy::is_not_executed(status.code().into(), status.message())
}
