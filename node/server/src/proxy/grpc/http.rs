//! The proxy's plain HTTP endpoints. As in etcd, `/health` and `/metrics` describe the cluster, and `/proxy/health` and
//! `/proxy/metrics` describe the proxy.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_member::proxy::watch::{Connect, NEVER};
use quorate_member::status::Reason;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::Proxy;
use crate::listener::PLAIN;
use crate::telemetry::metrics;
use crate::telemetry::metrics::quotas::Quotas;

/// Returns the routes of one listener. A member's metrics name prefixes and describe the whole store, so the clients of a
/// namespace do not get them.
pub(super) fn routes(has_member_metrics: bool) -> Router<Arc<Proxy>> {
    const REFUSAL: &str = "with --namespace, the metrics of members are served only on --metrics-addr\n";
    let metrics = if has_member_metrics { get(member_metrics) } else { get(async || (StatusCode::FORBIDDEN, REFUSAL)) };
    Router::new()
        .route("/health", get(health))
        .route("/metrics", metrics)
        .route("/proxy/health", get(proxy_health))
        .route("/proxy/metrics", get(proxy_metrics))
}

/// Why a health check failed. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    #[error("GET ERROR:{}", .0.message())]
    Read(Status),
    #[error("GET ERROR:context deadline exceeded")]
    ReadTimeout,
    #[error("WATCH ERROR:{}", .0.message())]
    Watch(Status),
    #[error("WATCH TIMEOUT")]
    WatchTimeout,
}

impl Proxy {
    /// Reads a key through the proxy as a health check.
    async fn test_read(&self) -> Result<(), Unhealthy> {
        const TIMEOUT: Duration = Duration::from_secs(1);
        let request = pb::RangeRequest { key: "a".into(), limit: 1, ..Default::default() };
        match timeout(TIMEOUT, self.range(self.own_caller(&request), request)).await {
            Ok(Ok(_)) => Ok(()),
            // The read failed only because authentication is enabled, so the cluster is healthy.
            Ok(Err(status)) if is_refused(&status) => Ok(()),
            Ok(Err(status)) => Err(Unhealthy::Read(status)),
            Err(_) => Err(Unhealthy::ReadTimeout),
        }
    }

    async fn test_watch(&self) -> Result<(), Unhealthy> {
        const TIMEOUT: Duration = Duration::from_secs(3);
        let create = pb::WatchCreateRequest { key: "a".into(), start_revision: NEVER, ..Default::default() };
        let (_requests, more) = tokio::sync::mpsc::channel(1);
        // Successive checks go to different members.
        let connect = Connect { turn: self.now().0 / 1_000, token: None, requires_leader: false, create };
        match timeout(TIMEOUT, async { self.watch_member(connect, more).await?.message().await }).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(Unhealthy::Watch(status)),
            Err(_) => Err(Unhealthy::WatchTimeout),
        }
    }
}

fn is_refused(status: &Status) -> bool {
    status.code() == Code::PermissionDenied || Reason::of(status.message()) == Error::UserEmpty
}

async fn health(State(proxy): State<Arc<Proxy>>) -> Response {
    answer(proxy.test_read().await)
}

async fn proxy_health(State(proxy): State<Arc<Proxy>>) -> Response {
    let read = proxy.test_read().await;
    answer(if read.is_ok() { proxy.test_watch().await } else { read })
}

/// Builds a health response with etcd's body and status.
fn answer(health: Result<(), Unhealthy>) -> Response {
    let content_type = [(header::CONTENT_TYPE, PLAIN)];
    match health {
        Ok(()) => (content_type, r#"{"health":"true","reason":""}"#).into_response(),
        Err(reason) => {
            let reason = serde_json::Value::from(reason.to_string());
            let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
            (StatusCode::SERVICE_UNAVAILABLE, content_type, body).into_response()
        }
    }
}

async fn proxy_metrics(State(proxy): State<Arc<Proxy>>) -> Response {
    let certificates = proxy.certificates.render().await;
    let page = move || {
        let cached_replies = proxy.cache().replies();
        let text = proxy.metrics.render(proxy.watches.savings(), cached_replies, &proxy.resources.budget);
        ([(header::CONTENT_TYPE, metrics::Metrics::CONTENT_TYPE)], text + &certificates).into_response()
    };
    crate::http::render(page).await
}

/// The metrics of one of the members, without the quotas, whose prefixes the proxy's clients may not be allowed to read.
async fn member_metrics(State(proxy): State<Arc<Proxy>>) -> Response {
    match proxy.upstream.get("/metrics").await {
        Ok(body) => {
            let text = String::from_utf8_lossy(&body);
            let text: String = text.split_inclusive('\n').filter(|line| !line.contains(Quotas::METRIC)).collect();
            ([(header::CONTENT_TYPE, metrics::Metrics::CONTENT_TYPE)], text).into_response()
        }
        Err(error) => (StatusCode::BAD_GATEWAY, error.to_string()).into_response(),
    }
}
