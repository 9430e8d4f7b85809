//! Finds out why an endpoint keeps a connection or a call waiting. A member answers HTTP requests even while it holds back
//! the gRPC handshake.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::timeout;
use tonic::Status;
use tower_service::Service as _;

use super::{Cause, Problem, of_failed_call, setup};
use crate::client_config::Config;
use crate::connection::ConnectError;
use crate::failure::find_source;
use crate::web;

/// The timeout of the requests that explain a failure.
pub(super) const INQUIRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the settings for the requests that explain a failure.
pub(super) fn for_inquiry(config: &Config) -> Config {
    Config { command_timeout: Some(INQUIRY_TIMEOUT), ..config.clone() }
}

/// Returns the endpoint with the same address that does not use TLS.
pub(super) fn without_tls(endpoint: &str) -> String {
    match endpoint.trim().split_once(':') {
        Some(("unix" | "unixs", path)) => format!("unix:{path}"),
        _ => format!("http://{}", endpoint.trim().rsplit("://").next().unwrap_or_default()),
    }
}

/// Diagnoses an endpoint that has not completed the handshake.
pub(super) async fn why_no_handshake(config: &Config, endpoint: &str) -> Cause {
    let config = &for_inquiry(config);
    let accepts = async {
        let Ok((url, mut connector)) = config.target(&without_tls(endpoint)) else { return false };
        matches!(timeout(INQUIRY_TIMEOUT, connector.call(url)).await, Ok(Ok(_)))
    };
    let (accepts, alive, health, setup) = tokio::join!(
        accepts,
        web::get(config, endpoint, "/livez"),
        health(config, endpoint),
        setup::fetch(config, endpoint)
    );
    match health {
        Some(problem @ (Problem::AwaitingMembers(_) | Problem::OutOfService(_) | Problem::NoCommit)) => {
            setup.explain(problem)
        }
        _ if alive.is_ok() => setup.explain(Problem::Starting),
        _ if accepts => Problem::Hung.into(),
        _ => Problem::TimedOut.into(),
    }
}

/// Diagnoses an endpoint that has completed the handshake, and then let a call time out with `status`.
pub(crate) async fn why_no_reply(config: &Config, endpoint: &str, status: &Status) -> Cause {
    let has_failed_attempt = find_source::<ConnectError>(status).is_some() || find_source::<Status>(status).is_some();
    match why_unhealthy(config, endpoint).await {
        Some(cause) => cause,
        None if has_failed_attempt => of_failed_call(status),
        None if config.user.is_some() => Problem::LoginTimedOut.into(),
        None => Problem::Hung.into(),
    }
}

/// Returns the diagnosis for a member that accepts connections, but reports that it cannot serve calls.
pub(crate) async fn why_unhealthy(config: &Config, endpoint: &str) -> Option<Cause> {
    let config = &for_inquiry(config);
    let (problem, setup) = tokio::join!(health(config, endpoint), setup::fetch(config, endpoint));
    problem.map(|problem| setup.explain(problem))
}

/// Returns the diagnosis for a member that closes connections because it is out of room or stalled.
pub(super) async fn why_out_of_service(config: &Config, endpoint: &str) -> Option<Cause> {
    health(&for_inquiry(config), endpoint).await.filter(|it| matches!(it, Problem::OutOfService(_))).map(Cause::from)
}

/// Returns the reason why `/health` fails, if that is the lack of a leader, of commits or of room.
async fn health(config: &Config, endpoint: &str) -> Option<Problem> {
    let path = "/health?exclude=NOSPACE";
    let page = web::get_with_status(config, endpoint, path, StatusCode::SERVICE_UNAVAILABLE).await.ok()?;
    Problem::of_health(&page.text)
}
