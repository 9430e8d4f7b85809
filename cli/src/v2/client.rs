//! A v2 client for several endpoints. It fails over to the next endpoint when a retry is safe.

use std::time::Duration;

use hyper::{Method, StatusCode};
use tokio::time::{Instant, sleep, timeout};

use super::error::{EndpointError, Error, Stage};
use super::http::{self, Reply, Request};
use super::members;
use super::settings::Settings;

/// Sends all requests to the same endpoint until that endpoint fails.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) settings: Settings,
    /// The endpoints in the order in which they are tried.
    endpoints: Vec<String>,
}

impl Client {
    pub(super) fn new(settings: Settings) -> Self {
        Self { endpoints: settings.config.endpoints.clone(), settings }
    }

    /// Replaces the endpoints with the client URLs that the members advertise.
    pub(super) async fn sync(&mut self) -> Result<(), Error> {
        let members = members::fetch(self).await?;
        let mut advertised: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
        if advertised.is_empty() {
            return Err(Error::NoEndpoints);
        }
        // Differs from etcd, which would send the password and the data without TLS.
        if http::is_tls(&self.settings.config, &self.endpoints[0]) {
            advertised.retain(|url| http::is_tls(&self.settings.config, url));
            if advertised.is_empty() {
                return Ok(());
            }
        }
        // Differs from etcd, which picks a random member: start with the member that has just responded.
        advertised.sort_by_key(|url| !url.ends_with(self.endpoints[0].trim_end_matches('/')));
        self.endpoints = advertised;
        Ok(())
    }

    /// Repeats [`Client::sync`] for as long as a v3 command would wait for a server.
    pub(super) async fn sync_within_command_timeout(&mut self) -> Result<(), Error> {
        const PAUSE: Duration = Duration::from_millis(100);
        let (began, limit) = (Instant::now(), self.settings.config.command_timeout.unwrap_or_default());
        loop {
            match self.sync().await {
                Err(error) if error.is_unanswered() && began.elapsed() < limit => sleep(PAUSE).await,
                result => return result,
            }
        }
    }

    /// Sends `request` to each endpoint in turn until one responds.
    pub(super) async fn send(&mut self, request: &Request) -> Result<Reply, Error> {
        let limit = if request.is_watch { Duration::MAX } else { self.settings.total_timeout };
        if limit.is_zero() {
            return Err(Error::TimedOut);
        }
        timeout(limit, self.fail_over(request)).await.unwrap_or(Err(Error::TimedOut))
    }

    async fn fail_over(&mut self, request: &Request) -> Result<Reply, Error> {
        let mut errors = Vec::new();
        for _ in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[0];
            let error = match http::send(&self.settings, endpoint, request).await.and_then(|it| check(endpoint, it)) {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.endpoints.rotate_left(1);
            // Differs from etcd, which repeats most writes and so can apply them twice.
            let is_final = error.stage == Stage::Sent && request.method != Method::GET;
            errors.push(error);
            if is_final {
                break;
            }
        }
        let has = |stage| errors.iter().any(|error| error.stage == stage);
        let may_have_written = has(Stage::Sent) && request.method != Method::GET;
        Err(if has(Stage::Disabled) && !may_have_written { Error::Disabled } else { Error::Cluster(errors) })
    }
}

/// Rejects a reply that reports a problem of the endpoint instead of the result of the request.
fn check(endpoint: &str, reply: Reply) -> Result<Reply, EndpointError> {
    let fail = |stage: Stage, problem: &str| Err(stage.error(format!("client: etcd member {endpoint} {problem}")));
    match reply.status {
        // The v2 API reports a missing key, member, user or role in JSON.
        StatusCode::NOT_FOUND if reply.json().is_err() => fail(Stage::Disabled, "runs without --enable-v2"),
        // Differs from etcd, which blames the leader even if the reply names another reason, such as a full quota.
        StatusCode::INTERNAL_SERVER_ERROR | StatusCode::SERVICE_UNAVAILABLE => {
            let json = reply.json().unwrap_or_default();
            match json["cause"].as_str().or(json["message"].as_str()).filter(|reason| !reason.contains("leader")) {
                Some(reason) => fail(Stage::Sent, &format!("reports an error: {reason}")),
                None => fail(Stage::Sent, "has no leader"),
            }
        }
        status if status.is_server_error() => {
            fail(Stage::Sent, &format!("returns server error [{}]", status.canonical_reason().unwrap_or_default()))
        }
        _ => Ok(reply),
    }
}
