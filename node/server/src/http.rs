//! The plain HTTP endpoints that share the client port with gRPC: `/health`, `/livez`, `/readyz`, `/version`,
//! `/migration` and `/metrics`.

mod browser;
mod debug;
mod drain;
mod metrics;
mod profile;

use std::fmt::{Display, Write as _};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::replica::io::Request::ReadIndex;
use quorate_core::rows::Rows;
use quorate_core::store::View;
use quorate_etcd::peer::http::{version_while_following, version_without_etcd};
use quorate_member::lifecycle::Phase;
use quorate_member::service::maintenance::own_alarms;
use quorate_member::service::{CLUSTER_VERSION, ETCD_VERSION, check_not_diverged};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;

pub use self::browser::BrowserAccess;
pub use self::debug::DebugPages;
pub(crate) use self::debug::profiles;
pub use crate::compat::{client_routes, plain_router};
use crate::grpc::{self, Caller, Server};
use crate::json_gateway;
use crate::listener::fallback::{get, plain_text};
use crate::listener::{CommonName, PLAIN, Routes, not_found};
use crate::migration::Migration;

/// The version of Quorate itself.
pub const QUORATE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Options for the plain HTTP endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpOptions {
    /// Whether the API is served as JSON. (etcd: `--enable-grpc-gateway`)
    pub has_gateway: bool,
    /// The debug pages to serve.
    pub debug_pages: DebugPages,
    /// The origins and host names that browsers may use.
    pub browser_access: BrowserAccess,
}

/// Returns the routes of a client port that serves both gRPC and plain HTTP.
///
/// gRPC is served over HTTP/2 only. Otherwise a web page could call it, because browsers can send HTTP/1.1 requests
/// with any path and content type, and only `--host-whitelist` would block them.
pub(crate) fn with_grpc<S: Rows + Send + Sync + 'static>(
    server: &Arc<Server<S>>,
    plain: Router,
    access: &BrowserAccess,
) -> Routes {
    let http2 = grpc::router(Arc::clone(server)).merge(browser::guard(plain.clone(), access));
    Routes { http2, http1: without_grpc(plain, access) }
}

/// Returns only the gRPC routes, for use when plain HTTP has separate listeners.
pub fn grpc_routes<S: Rows + Send + Sync + 'static>(server: &Arc<Server<S>>) -> Routes {
    let it = Arc::clone(server);
    // `quoratectl doctor` knows only this port, and cannot ask a member that is out of service over gRPC.
    let explain = move |request: Request| async move {
        let uri = request.uri().clone();
        match uri.path() == "/health" && it.why_out_of_service().is_some() {
            true => health(&it, &uri).await,
            false => not_found(request).await,
        }
    };
    Routes { http2: grpc::router(Arc::clone(server)), http1: Router::new().fallback(explain) }
}

/// Returns the routes of a port that serves only `plain`. (etcd: `--listen-client-http-urls`)
pub(crate) fn without_grpc(plain: Router, access: &BrowserAccess) -> Router {
    browser::guard(plain.fallback(not_found), access)
}

/// Returns the plain HTTP routes. Serve them through [`with_grpc`] or [`without_grpc`], which check the requests of browsers.
pub(crate) fn plain_routes<S: Rows + Send + Sync + 'static>(server: &Arc<Server<S>>, options: &HttpOptions) -> Router {
    let migration = Arc::clone(&server.migration);
    let mut router = metrics_router(server).route("/version", get(move || version_for_clients(migration)));
    let it = Arc::clone(server);
    let progress = move || async move {
        let published = it.member.published();
        json(it.migration.to_json(&published.view, published.hash).to_string())
    };
    router = router.route("/migration", get(progress));
    router =
        router.merge(grpc::metering::charge_replies(debug::routes(server, options.debug_pages), &server.resources));
    if options.has_gateway {
        let gateway = json_gateway::routes(
            grpc::router(Arc::clone(server)),
            server.message_bytes_max(),
            server.resources.clone(),
        );
        router = router.merge(gateway.layer(from_fn_with_state(Arc::clone(server), refuse_certificates)));
    }
    router
}

/// Rejects clients whose certificate names a user, because the JSON gateway would ignore that name. The message is
/// etcd's.
async fn refuse_certificates<S: Rows + Send + Sync + 'static>(
    State(server): State<Arc<Server<S>>>,
    request: Request,
    next: Next,
) -> Response {
    let is_named = request.extensions().get::<CommonName>().is_some();
    if is_named && server.snapshot().state().view.auth().is_enabled() {
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    next.run(request).await
}

/// Returns the metrics and health routes. (etcd: `--listen-metrics-urls`)
pub fn metrics_router<S: Rows + Send + Sync + 'static>(server: &Arc<Server<S>>) -> Router {
    let it = Arc::clone(server);
    let page = move |headers: HeaderMap| async move {
        let certificates = it.metrics.certificates.render().await;
        render(move || metrics::page(&it, &certificates, &headers)).await
    };
    let mut router = grpc::metering::charge_replies(Router::new().route("/metrics", any(page)), &server.resources);
    let it = Arc::clone(server);
    router = router.route("/health", get(move |uri: Uri| async move { health(&it, &uri).await }));
    for (page, checks) in [("livez", LIVE), ("readyz", READY)] {
        let it = Arc::clone(server);
        let all = move |uri: Uri| async move { run_checks(&it, page, checks, &uri).await };
        router = router.route(&format!("/{page}"), get(all));
        for check in checks {
            metrics::count_checks(server, page, check.name());
            let it = Arc::clone(server);
            let one = move |uri: Uri| async move { run_checks(&it, page, &[*check], &uri).await };
            router = router.route(&format!("/{page}/{}", check.name()), get(one));
        }
    }
    router
}

/// Builds a page on a blocking thread. Pages that read `/proc` need this, because the kernel walks all open files or
/// mappings, and may wait for a lock that another thread holds during a page fault.
async fn render(page: impl FnOnce() -> Response + Send + 'static) -> Response {
    /// One thread builds all pages, because each thread that has built the metrics keeps 2 to 3 MB of freed memory.
    static POOL: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().max_blocking_threads(1).build().expect("it has no I/O driver"));
    /// Limits the work that a flood of requests can queue.
    static RENDERING: Semaphore = Semaphore::const_new(2);
    const TIMEOUT: Duration = Duration::from_secs(60);
    let rendered = async {
        let permit = RENDERING.acquire().await.expect("it is never closed");
        let runtime = Handle::current();
        let build = move || {
            let _permit = permit; // Held until the page is built, even if the client has gone.
            let _context = runtime.enter(); // The process metrics count its tasks.
            page()
        };
        POOL.spawn_blocking(build).await
    };
    match tokio::time::timeout(TIMEOUT, rendered).await {
        Ok(Ok(page)) => page,
        Ok(Err(_)) | Err(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

/// Serves `/version`: the etcd version that this server is compatible with, and Quorate's own version.
pub async fn version() -> Response {
    version_page(ETCD_VERSION, CLUSTER_VERSION)
}

/// Serves `/version` on the client port. It has etcd's versions while the member follows etcd.
async fn version_for_clients(migration: Arc<Migration>) -> Response {
    match migration.versions_for_clients() {
        Some((server, cluster)) => version_page(server, cluster),
        None => version().await,
    }
}

/// Serves `/version` on the peer port. etcd's leader raises the cluster's version to the lowest server version, so a
/// member that follows etcd reports the cluster's version as its own.
pub(crate) fn version_for_peers(migration: &Migration) -> Response {
    json(match migration.follows_etcd() {
        true => version_while_following(migration.cluster_version(), QUORATE_VERSION),
        false => version_without_etcd(ETCD_VERSION, CLUSTER_VERSION, QUORATE_VERSION),
    })
}

fn version_page(server: impl Display, cluster: impl Display) -> Response {
    json(format!(
        r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{cluster}","quorate":"{QUORATE_VERSION}"}}"#
    ))
}

fn json(body: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Why a health check failed.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    #[error("{0}")]
    AwaitingMembers(String),
    #[error("the member is out of service: {0}")]
    OutOfService(String),
    #[error("the member is starting")]
    Starting,
    #[error("the member is stopping")]
    Stopping,
    #[error("{}", .0.message)]
    Read(quorate_member::status::Status),
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("not supported for learner")]
    Learner,
}

impl<S: Rows + Send + Sync + 'static> Server<S> {
    /// Returns the obstacles that keep this member from serving, if there are any.
    pub(crate) fn why_out_of_service(&self) -> Option<String> {
        let errors = self.obstacles.borrow().errors().reduce(|all, next| format!("{all}; {next}"));
        errors.filter(|_| !self.catch_up.gate().is_healthy())
    }

    /// Reads one key as a health check. Unless `serializable` is set, this requires a quorum.
    async fn test_read(&self, serializable: bool) -> Result<(), Unhealthy> {
        if !serializable {
            if let Some(reason) = self.awaited_members() {
                return Err(Unhealthy::AwaitingMembers(reason));
            }
            if let Some(reason) = self.why_out_of_service() {
                return Err(Unhealthy::OutOfService(reason));
            }
            match self.catch_up.gate().phase() {
                Phase::Starting => return Err(Unhealthy::Starting),
                Phase::Serving => {}
                _ => return Err(Unhealthy::Stopping),
            }
            // Request the read index separately, because a learner is healthy although it rejects linearizable reads.
            // (etcd)
            self.request(ReadIndex).await.map_err(Unhealthy::Read)?;
        }
        // Liveness probes must not restart a member that has found a difference from etcd, or has stopped following it.
        // After a restart it would serve again until it finds the same problem.
        if serializable && self.migration.follows_etcd() && self.member.status().is_diverged {
            return Ok(());
        }
        // The anonymous read would be denied, and a denial needs a read index. Liveness must not depend on a quorum.
        // Nor may it wait while a large snapshot is loaded.
        let skips_read = |view: &View| view.auth().is_enabled() || view.is_unloaded();
        if skips_read(&self.member.published().view) {
            return check_not_diverged(&self.member.status()).map_err(|error| Unhealthy::Read(error.into()));
        }
        // Counting needs only the index, so a slow disk does not fail the check even if the key exists.
        let range =
            pb::RangeRequest { key: "health".into(), count_only: true, serializable: true, ..Default::default() };
        match self.call(&Caller::default(), range).await {
            Ok(_) => Ok(()),
            // The read failed only because authentication has just been enabled, so the member is healthy. (etcd)
            Err(status) if status == Error::UserEmpty.into() => Ok(()),
            Err(status) => Err(Unhealthy::Read(status)),
        }
    }
}

async fn health<S: Rows + Send + Sync + 'static>(server: &Server<S>, uri: &Uri) -> Response {
    let serializable = query(uri).any(|(name, value)| name == "serializable" && value == "true");
    let excluded: Vec<&str> = query(uri).filter(|(name, _)| *name == "exclude").map(|(_, value)| value).collect();
    let alarm = {
        let snapshot = server.snapshot();
        let refusal = server.obstacles.borrow().refuses_puts.then_some(pb::AlarmType::Nospace);
        own_alarms(&snapshot.state()).chain(refusal).map(|alarm| alarm.as_str_name()).find(|it| !excluded.contains(it))
    };
    let reason = if let Some(alarm) = alarm {
        Some(format!("ALARM {alarm}"))
    } else if !serializable && server.member.status().raft.leader.is_none() {
        let why = server.awaited_members().or_else(|| server.why_out_of_service());
        Some(why.map_or("RAFT NO LEADER".into(), |why| format!("RAFT NO LEADER: {why}")))
    } else {
        server.test_read(serializable).await.err().map(|error| format!("RANGE ERROR:{error}"))
    };
    let content_type = [(header::CONTENT_TYPE, PLAIN)];
    match reason {
        None => {
            server.metrics.health_success.inc();
            (content_type, r#"{"health":"true","reason":""}"#).into_response()
        }
        Some(reason) => {
            server.metrics.health_failures.inc();
            let body = format!("{{\"health\":\"false\",\"reason\":{}}}\n", serde_json::Value::from(reason));
            (StatusCode::SERVICE_UNAVAILABLE, content_type, body).into_response()
        }
    }
}

/// A check of /livez or /readyz.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVE: &[Check] = &[Check::SerializableRead];
const READY: &[Check] = &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run<S: Rows + Send + Sync + 'static>(self, server: &Server<S>) -> Result<(), Unhealthy> {
        match self {
            Self::DataCorruption => {
                let snapshot = server.snapshot();
                let corrupt = own_alarms(&snapshot.state()).any(|it| it == pb::AlarmType::Corrupt);
                if corrupt { Err(Unhealthy::Corrupt) } else { Ok(()) }
            }
            Self::SerializableRead => server.test_read(true).await,
            Self::LinearizableRead => server.test_read(false).await,
            Self::NonLearner if server.snapshot().state().is_learner() => Err(Unhealthy::Learner),
            Self::NonLearner => Ok(()),
        }
    }
}

async fn run_checks<S: Rows + Send + Sync + 'static>(
    server: &Server<S>,
    page: &str,
    checks: &[Check],
    uri: &Uri,
) -> Response {
    let excluded: Vec<&str> = query(uri).filter(|(name, _)| *name == "exclude").map(|(_, value)| value).collect();
    let verbose = query(uri).any(|(name, _)| name == "verbose");
    let (mut lines, mut failed) = (String::new(), false);
    for check in checks.iter().filter(|check| !excluded.contains(&check.name())) {
        let name = check.name();
        let result = check.run(server).await;
        metrics::note_check(server, page, name, result.is_ok());
        let _ = match result {
            Ok(()) => writeln!(lines, "[+]{name} ok"),
            Err(error) => {
                failed = true;
                writeln!(lines, "[-]{name} failed: {error}")
            }
        };
    }
    match (failed, verbose) {
        (true, _) => plain_text(StatusCode::SERVICE_UNAVAILABLE, lines),
        (false, true) => plain_text(StatusCode::OK, format!("{lines}ok\n")),
        (false, false) => plain_text(StatusCode::OK, "ok\n"),
    }
}

/// The pairs of a query string. No value that is used here needs percent-decoding.
fn query(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    uri.query().unwrap_or("").split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}
