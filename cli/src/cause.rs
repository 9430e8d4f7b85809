//! Diagnoses why an endpoint cannot be used, and suggests a fix.

mod classify;
pub(crate) mod setup;
mod waiting;

use std::convert::Infallible;
use std::sync::Once;
use std::time::Duration;

use futures_util::future::join_all;
pub use quorate_doctor::Cause;
use quorate_doctor::cause::Problem;
pub(crate) use quorate_doctor::cause::{DISK_SPACE, MEMORY};
use quorate_tls::{Connector, Files, Options, Trust};
use tokio::time::timeout;

pub(crate) use self::classify::of_failed_call;
use self::waiting::{INQUIRY_TIMEOUT, for_inquiry, why_no_handshake, why_out_of_service, without_tls};
pub(crate) use self::waiting::{why_no_reply, why_unhealthy};
use crate::client_config::Config;
use crate::connection::{Channel, ConnectError, Pings};
use crate::terminal;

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
        classify::of_connection(&error)
    };
    if problem == Some(Problem::NoTls) {
        let setup = setup::fetch(&for_inquiry(config), &without_tls(endpoint)).await;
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
    let Ok(connector) = Connector::new(&Files::default(), Trust::Anyone, Options::default()) else {
        return false;
    };
    let endpoint = match endpoint.trim().strip_prefix("unix:") {
        Some(path) => format!("unixs:{path}"),
        None => endpoint.trim().trim_start_matches("http://").to_owned(),
    };
    let secure = Config { connector, is_secure: true, ..config.clone() };
    match connect(&secure, &endpoint).await {
        // A server that requires a client certificate closes the connection after the handshake, and its alert may be lost.
        Ok(()) | Err(ConnectError::Preface { .. }) => true,
        Err(error) => error.alert().is_some(),
    }
}

/// Returns the diagnoses of all endpoints as one line, or `None` if at least one endpoint is usable.
pub(crate) async fn why_none(config: &Config) -> Option<String> {
    let probes = config
        .endpoints
        .iter()
        .map(|endpoint| async move { probe(config, endpoint).await.err().map(|cause| format!("{endpoint} {cause}")) });
    let texts: Option<Vec<String>> = join_all(probes).await.into_iter().collect();
    Some(texts?.join("; "))
}

/// Calls `tell` with a diagnosis if no endpoint is usable after one second, but only once per process. The future never
/// completes, so run it in a `select!` next to a call that has no timeout.
pub(crate) async fn tell_why_waiting(config: &Config, tell: impl Fn(&str)) -> Infallible {
    const MOMENT: Duration = Duration::from_secs(1);
    static TOLD: Once = Once::new();
    if terminal::is_enabled() && !TOLD.is_completed() {
        tokio::time::sleep(MOMENT).await;
        if let Some(why) = why_none(config).await {
            TOLD.call_once(|| tell(&format!("Waiting: {why}.")));
        }
    }
    std::future::pending().await
}
