//! Diagnoses why an endpoint cannot be used, and suggests a fix.

mod problem;
mod text;

use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use hyper::StatusCode;
use quorate_tls::{Connector, Files, TlsVersion, Trust};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use self::problem::Problem;
use crate::client::Config;
use crate::connection::{Channel, ConnectError, Pings};
use crate::{terminal, web};

/// The diagnosis of an endpoint that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The machine-readable category: `unreachable`, `starting`, `certificate`, `tls` or `access`.
    pub kind: &'static str,
    /// The problem, phrased to follow the endpoint's name, such as "refuses connections".
    pub problem: String,
    /// The suggested fix.
    pub advice: String,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.problem, self.advice)
    }
}

impl Cause {
    fn new(kind: &'static str, problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), advice: advice.into() }
    }

    /// Diagnoses a failed call.
    pub(crate) fn of_status(status: &Status) -> Self {
        Problem::of_status(status).map_or_else(|| Self::unknown(status.message()), Self::from)
    }

    /// Diagnoses a server's error message. Returns `None` if the message is not recognised.
    pub(crate) fn of_reply(message: &str) -> Option<Self> {
        Problem::of_reply(message).map(Self::from)
    }

    /// The generic diagnosis, which quotes `detail`.
    pub(crate) fn unknown(detail: &str) -> Self {
        Self::new("unreachable", format!("does not respond: {detail}"), "check the address and the server's log")
    }
}

/// Checks whether a connection to `endpoint` can be established.
///
/// # Errors
/// The diagnosis. A refused connection is reported immediately, without waiting for a timeout.
pub async fn probe(config: &Config, endpoint: &str) -> Result<(), Cause> {
    /// A server's TLS alert can be lost when the server closes the connection, so a dropped connection is retried.
    const TRIES: usize = 3;
    let is_secure = config.target(endpoint).is_ok_and(|(url, _)| url.scheme_str() == Some("https"));
    let mut tries = 0;
    let error = loop {
        tries += 1;
        match connect(config, endpoint).await {
            Ok(()) => return Ok(()),
            Err(error) if is_secure && error.is_dropped() && tries < TRIES => {}
            Err(error) => break error,
        }
    };
    let problem = if error.is_dropped() && is_secure {
        Some(Problem::DroppedAfterHandshake)
    } else if error.is_dropped() && speaks_tls(config, endpoint).await {
        // TLS servers react to plain text in different ways, so only an attempt with TLS can identify them.
        Some(Problem::TlsRequired)
    } else if matches!(error, ConnectError::TimedOut) && is_alive(config, endpoint).await {
        return Err(awaited_members(config, endpoint).await.unwrap_or_else(|| Problem::Starting.into()));
    } else {
        Problem::of_connection(&error)
    };
    Err(problem.map_or_else(|| Cause::unknown(&error.detail()), Cause::from))
}

async fn connect(config: &Config, endpoint: &str) -> Result<(), ConnectError> {
    let (url, connector) = config.target(endpoint)?;
    let pings = Pings { interval: config.keepalive_time, timeout: config.keepalive_timeout };
    let opened = timeout(config.dial_timeout, Channel::connect(connector, url, pings)).await;
    opened.map_err(|_| ConnectError::TimedOut)?.map(drop)
}

/// Whether the server at `endpoint` responds to `/livez`. A member that is still starting does, although it holds back
/// the gRPC handshake.
async fn is_alive(config: &Config, endpoint: &str) -> bool {
    let limit = config.dial_timeout.min(Duration::from_millis(500));
    timeout(limit, web::get(config, endpoint, "/livez")).await.is_ok_and(|page| page.is_ok())
}

/// Returns the diagnosis for a member of a new cluster that is waiting for other members, and `None` for any other
/// server. The member names them in the reason why `/health` fails.
pub(crate) async fn awaited_members(config: &Config, endpoint: &str) -> Option<Cause> {
    let page = web::get_with_status(config, endpoint, "/health", StatusCode::SERVICE_UNAVAILABLE);
    let page = timeout(config.dial_timeout, page).await.ok()?.ok()?;
    let (_, names) = page.text.split_once("waiting for initial members to start: ")?;
    Some(Problem::AwaitingMembers(names.trim_end().strip_suffix("\"}")?.to_owned()).into())
}

/// Whether the server at the plain-text `endpoint` responds to a TLS handshake.
async fn speaks_tls(config: &Config, endpoint: &str) -> bool {
    let Ok(connector) = Connector::new(&Files::default(), Trust::Anyone, TlsVersion::Tls12, TlsVersion::Tls13) else {
        return false;
    };
    let endpoint = match endpoint.trim().strip_prefix("unix:") {
        Some(path) => format!("unixs:{path}"),
        None => endpoint.trim().trim_start_matches("http://").to_owned(),
    };
    let secure = Config { connector, is_secure: true, ..config.clone() };
    match connect(&secure, &endpoint).await {
        Ok(()) => true,
        // The server may require a client certificate.
        Err(error) => error.alert().is_some(),
    }
}

/// Probes all endpoints concurrently. Returns the unusable endpoints in sorted order, each with its diagnosis.
pub async fn probe_all(config: &Config) -> Vec<(String, Cause)> {
    let mut probes = JoinSet::new();
    for endpoint in config.endpoints.clone() {
        let config = config.clone();
        probes.spawn(async move { probe(&config, &endpoint).await.err().map(|cause| (endpoint, cause)) });
    }
    let mut found: Vec<_> = probes.join_all().await.into_iter().flatten().collect();
    found.sort_by(|(a, _), (b, _)| a.cmp(b));
    found
}

/// Returns the diagnoses of all endpoints as one line, or `None` if at least one endpoint is usable.
pub async fn why_none(config: &Config) -> Option<String> {
    let causes = probe_all(config).await;
    let causes = Some(causes).filter(|causes| causes.len() == config.endpoints.len())?;
    let texts: Vec<String> = causes.iter().map(|(endpoint, cause)| format!("{endpoint} {cause}")).collect();
    Some(texts.join("; "))
}

/// Calls `tell` once with a diagnosis if no endpoint is usable after one second. The future never completes, so run it
/// in a `select!` next to a call that has no timeout.
pub async fn tell_why_waiting(config: &Config, tell: impl Fn(&str)) -> Infallible {
    const MOMENT: Duration = Duration::from_secs(1);
    if terminal::is_enabled() {
        tokio::time::sleep(MOMENT).await;
        if let Some(why) = why_none(config).await {
            tell(&format!("Waiting: {why}."));
        }
    }
    std::future::pending().await
}
