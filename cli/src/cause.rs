//! Diagnoses why an endpoint cannot be used, and suggests a fix.

mod problem;
pub(crate) mod setup;
mod text;
mod waiting;

use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use quorate_tls::{Connector, Files, TlsVersion, Trust};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use self::problem::Problem;
use self::setup::Setup;
use self::waiting::{INQUIRY_TIMEOUT, for_inquiry, why_no_handshake, why_out_of_service, without_tls};
pub(crate) use self::waiting::{awaited_members, why_no_reply};
use crate::client::Config;
use crate::connection::{Channel, ConnectError, Pings};
use crate::terminal;

/// The beginning of a member's description of its lack of disk space.
pub(crate) const SHORT_OF_DISK: &str = "short of disk space";
/// The beginning of a member's description of an index that is too large.
pub(crate) const SHORT_OF_MEMORY: &str = "short of memory";
/// The [`Cause::kind`] of a member that is near a limit of its memory, or has reached it.
pub(crate) const MEMORY: &str = "memory";
/// The advice for an index that is too large.
pub(crate) const SHRINK_INDEX: &str = "compact the history, delete keys or leases, or give the member more memory";
/// The [`Cause::kind`] of a member that lacks disk space.
pub(crate) const DISK_SPACE: &str = "disk-space";

/// The diagnosis of an endpoint that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The machine-readable category, such as `unreachable`, `starting`, `certificate`, `tls` or `access`.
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
        let quoted = || {
            let problem = format!("fails calls: {}", status.message());
            Self::new("unreachable", problem, "look for the reason in the server's log")
        };
        Problem::of_status(status).map_or_else(quoted, Self::from)
    }

    /// Diagnoses an entry of `errors` in a member's status.
    pub(crate) fn of_own_error(error: &str) -> Self {
        match error.starts_with(SHORT_OF_DISK) {
            true => Problem::ShortOfDisk(error.to_owned()).into(),
            false if error.starts_with(SHORT_OF_MEMORY) => Self::new(MEMORY, format!("is {error}"), SHRINK_INDEX),
            false => Self::new("error", format!("reports: {error}"), "look for the reason in the member's log"),
        }
    }

    /// Diagnoses an entry of `errors` in a member's status that describes the whole cluster.
    pub(crate) fn of_cluster_error(error: &str) -> Option<Self> {
        Problem::of_writes(error).map(Self::from)
    }

    /// Whether nothing listens at the address.
    pub(crate) fn is_refusal(&self) -> bool {
        [Problem::ConnectionRefused, Problem::MissingSocket].map(Self::from).contains(self)
    }

    /// Whether the address certainly does not lead to a client port.
    pub(crate) fn is_wrong_address(&self) -> bool {
        self.is_refusal() || [Problem::UnresolvedHost, Problem::NotClientPort].map(Self::from).contains(self)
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
    let attempts = async {
        let mut tries = 0;
        loop {
            tries += 1;
            match connect(config, endpoint).await {
                Err(error) if is_secure && error.is_dropped() && tries < TRIES => {}
                Err(ConnectError::TimedOut) => return Ok(()),
                ended => return Err(ended),
            }
        }
    };
    // The inquiry ends together with the dial timeout. Any other result of the attempts cancels it.
    let inquiry = async {
        tokio::time::sleep(config.dial_timeout.saturating_sub(INQUIRY_TIMEOUT).max(config.dial_timeout / 2)).await;
        Ok(Box::pin(why_no_handshake(config, endpoint)).await)
    };
    let error = match tokio::try_join!(attempts, inquiry) {
        Ok(((), cause)) => return Err(cause),
        Err(Ok(())) => return Ok(()),
        Err(Err(error)) => error,
    };
    if error.is_dropped()
        && let Some(cause) = Box::pin(why_out_of_service(config, endpoint)).await
    {
        return Err(cause);
    }
    let problem = if error.is_dropped() && is_secure {
        Some(Problem::DroppedAfterHandshake)
    } else if error.is_dropped() && speaks_tls(config, endpoint).await {
        // TLS servers react to plain text in different ways, so only an attempt with TLS can identify them.
        Some(if config.is_secure { Problem::PlainScheme } else { Problem::TlsRequired })
    } else {
        Problem::of_connection(&error)
    };
    if problem == Some(Problem::NoTls) {
        let setup = Setup::fetch(&for_inquiry(config), &without_tls(endpoint)).await;
        if let Some(cause) = setup.unused_client_certificate() {
            return Err(cause);
        }
    }
    Err(problem.map_or_else(|| Cause::unknown(&error.detail()), Cause::from))
}

async fn connect(config: &Config, endpoint: &str) -> Result<(), ConnectError> {
    let (url, connector) = config.target(endpoint)?;
    let pings = Pings { interval: config.keepalive_time, timeout: config.keepalive_timeout };
    let opened = timeout(config.dial_timeout, Channel::connect(connector, url, pings)).await;
    opened.map_err(|_| ConnectError::TimedOut)?.map(drop)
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
