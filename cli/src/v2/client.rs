//! A v2 client for several endpoints. It follows the same failover policy as the v3 client, but as in etcdctl, a request
//! tries each endpoint only once.

use std::sync::Arc;
use std::time::Duration;

use hyper::{Method, StatusCode};
use quorate_client::Pool;
use quorate_member::client::{Call, Kind, Mode, Outcome, backoff};
use quorate_member::status::Reason;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::error::{EndpointError, Error, Stage};
use super::http::{self, Reply, Request};
use super::print::{items, text};
use super::probe::Prober;
use super::settings::Settings;
use crate::client::address;

/// The path of the members API.
pub(super) const MEMBERS_PATH: &str = "/v2/members";

/// A member of the cluster.
#[derive(Debug)]
pub(super) struct Member {
    /// The ID in hexadecimal.
    pub(super) id: String,
    /// The name, which is empty until the member has started.
    pub(super) name: String,
    pub(super) peer_urls: Vec<String>,
    pub(super) client_urls: Vec<String>,
}

/// Sends all requests to the same endpoint until that endpoint fails.
pub(super) struct Client {
    pub(super) settings: Settings,
    endpoints: Vec<String>,
    pool: Arc<Pool<String>>,
    /// The index of the endpoint that responded last.
    responder: usize,
    /// The ID of the cluster that has listed its members.
    cluster: Option<String>,
}

impl Client {
    pub(super) fn new(settings: Settings) -> Self {
        Self::with_endpoints(settings.config.endpoints.clone(), settings)
    }

    fn with_endpoints(endpoints: Vec<String>, settings: Settings) -> Self {
        let pool = Pool::new(Mode::Sticky, endpoints.len(), Arc::new(Prober::new(&settings, endpoints.clone())));
        Self { settings, endpoints, pool, responder: 0, cluster: None }
    }

    /// Returns all members.
    pub(super) async fn members(&mut self) -> Result<Vec<Member>, Error> {
        let reply = self.send(&Request::new(Method::GET, MEMBERS_PATH)).await?.success()?;
        let json = reply.json()?;
        self.cluster = reply.cluster;
        let urls = |field: &Value| items(field).iter().map(|url| text(url).to_owned()).collect();
        let member = |json: &Value| Member {
            id: text(&json["id"]).to_owned(),
            name: text(&json["name"]).to_owned(),
            peer_urls: urls(&json["peerURLs"]),
            client_urls: urls(&json["clientURLs"]),
        };
        Ok(items(&json["members"]).iter().map(member).collect())
    }

    /// Replaces the endpoints with the client URLs that the members advertise.
    pub(super) async fn sync(&mut self) -> Result<(), Error> {
        let members = self.members().await?;
        let mut advertised: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
        if advertised.is_empty() {
            return Err(Error::NoEndpoints);
        }
        // Differs from etcd, which would send the password and the data without TLS.
        if http::is_tls(&self.settings.config, &self.endpoints[self.responder]) {
            advertised.retain(|url| http::is_tls(&self.settings.config, url));
            if advertised.is_empty() {
                return Ok(());
            }
        }
        // Differs from etcd, which picks a random member: start with the member that has just responded.
        advertised.sort_by_key(|url| !url.ends_with(self.endpoints[self.responder].trim_end_matches('/')));
        *self = Self { cluster: self.cluster.take(), ..Self::with_endpoints(advertised, self.settings.clone()) };
        Ok(())
    }

    /// Repeats [`Client::sync`] for as long as a v3 command would wait for a server.
    pub(super) async fn sync_within_command_timeout(&mut self) -> Result<(), Error> {
        let mut failures = 0;
        let (began, limit) = (Instant::now(), self.settings.config.command_timeout.unwrap_or_default());
        loop {
            match self.sync().await {
                Err(error) if error.is_unanswered() && began.elapsed() < limit => sleep(backoff(failures)).await,
                result => return result,
            }
            failures += 1;
        }
    }

    /// Sends `request` to each endpoint in turn until one responds.
    pub(super) async fn send(&mut self, request: &Request) -> Result<Reply, Error> {
        let limit = if request.is_watch { Duration::MAX } else { self.settings.total_timeout };
        let timed_out = |client: &Self| Err(Error::TimedOut { endpoints: client.endpoints.join(",") });
        if limit.is_zero() {
            return timed_out(self);
        }
        timeout(limit, self.fail_over(request)).await.unwrap_or_else(|_| timed_out(self))
    }

    /// Checks, without the password, that an advertised `endpoint` leads to the cluster that has advertised it.
    async fn admit(&self, endpoint: &str) -> Result<(), EndpointError> {
        let config = &self.settings.config;
        let parse = |endpoint: &str| address(endpoint, config.is_secure).ok();
        let is_given = config.endpoints.iter().any(|given| parse(given) == parse(endpoint));
        if is_given || self.cluster.is_none() {
            return Ok(());
        }
        let anonymous = Settings { credentials: None, debug: false, ..self.settings.clone() };
        let sent = http::send(&anonymous, endpoint, &Request::new(Method::GET, MEMBERS_PATH)).await;
        match sent.and_then(|reply| check(endpoint, reply)) {
            Ok(reply) if reply.cluster == self.cluster => Ok(()),
            Ok(_) => Err(Stage::Unsent
                .error(format!("client: the advertised URL {endpoint} does not lead to this cluster: add --no-sync"))),
            // Only the check was sent, so a write may still go to the next endpoint.
            Err(error) if error.stage == Stage::Sent => Err(Stage::Unsent.error(error.text)),
            Err(error) => Err(error),
        }
    }

    async fn fail_over(&mut self, request: &Request) -> Result<Reply, Error> {
        let kind = match request.method {
            Method::GET if request.is_watch => Kind::Stream,
            Method::GET => Kind::Read,
            _ => Kind::Write,
        };
        let mut call = Call::new(kind, Some(self.settings.total_timeout));
        let (mut untried, mut errors) = ((0..self.endpoints.len()).collect::<Vec<_>>(), Vec::new());
        while let Some(&next) = untried.first() {
            let chosen = tokio::select! {
                biased;
                attempt = self.pool.attempt(call, None) => Some(attempt),
                () = self.pool.unreachable() => None,
            };
            // The remaining endpoints are tried even if the policy avoids them, so that the error lists each failure.
            let attempt = chosen.filter(|it| untried.contains(&it.link().endpoint));
            let number = attempt.as_ref().map_or(next, |attempt| attempt.link().endpoint);
            untried.retain(|other| *other != number);
            let abandoned = match &attempt {
                Some(attempt) => attempt.abandoned(),
                // Nothing probes this endpoint, so a watch must not stay there.
                None => Box::pin(sleep(self.settings.total_timeout)),
            };
            let endpoint = &self.endpoints[number];
            let sent = match self.admit(endpoint).await {
                Ok(()) => http::send_until(&self.settings, endpoint, request, abandoned).await,
                Err(error) => Err(error),
            };
            let error = match sent.and_then(|reply| check(endpoint, reply)) {
                Ok(reply) => {
                    self.responder = number;
                    return Ok(reply);
                }
                Err(error) => error,
            };
            if let Some(attempt) = attempt {
                attempt.discard();
            }
            // Differs from etcd, which repeats most writes and so can apply them twice.
            let outcome = if error.stage == Stage::Sent { Outcome::Unknown } else { Outcome::NotExecuted };
            errors.push(error);
            let Some(pause) = call.failed(outcome) else { break };
            sleep(pause).await;
        }
        let has = |stage| errors.iter().any(|error| error.stage == stage);
        let may_have_written = has(Stage::Sent) && request.method != Method::GET;
        Err(if has(Stage::Disabled) && !may_have_written { Error::Disabled } else { Error::Cluster(errors) })
    }
}

fn is_about_leader(reason: &str) -> bool {
    use quorate_core::error::Error::{LeaderChanged, NoLeader, NotLeader, TimeoutLeaderFailed};
    matches!(Reason::within(reason), Reason::Error(NoLeader | NotLeader | LeaderChanged | TimeoutLeaderFailed))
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
            match json["cause"].as_str().or(json["message"].as_str()).filter(|reason| !is_about_leader(reason)) {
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
