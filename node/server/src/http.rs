//! The plain HTTP endpoints that share the client port with gRPC: `/health`, `/livez`, `/readyz`, `/version`,
//! `/migration` and `/metrics`.

mod debug;
mod health;
mod metrics;
mod profile;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use quorate_etcd::peer::http::{version_while_following, version_without_etcd};
use quorate_member::service::{CLUSTER_VERSION, ETCD_VERSION};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

pub(crate) use self::debug::DebugPages;
pub(crate) use self::debug::profiles;
use crate::grpc::{self, Server};
use crate::json_gateway;
pub(crate) use crate::listener::browser::BrowserAccess;
use crate::listener::drain::DrainedBody;
use crate::listener::fallback::get;
use crate::listener::{CommonName, Routes, not_found};
use crate::migration::Migration;
use crate::runtime::threads::SideThread;

/// The version of Quorate itself.
pub(crate) const QUORATE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Options for the plain HTTP endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HttpOptions {
    /// Whether the API is served as JSON. (etcd: `--enable-grpc-gateway`)
    pub has_gateway: bool,
    /// The debug pages to serve.
    pub debug_pages: DebugPages,
    /// The origins and host names that browsers may use.
    pub browser_access: BrowserAccess,
}

/// Returns the routes of a client port that serves both gRPC and plain HTTP.
///
/// gRPC is served over HTTP/2 only.
pub(crate) fn with_grpc(server: &Arc<Server>, plain: Router) -> Routes {
    let http2 = grpc::router(Arc::clone(server)).merge(plain.clone().layer(from_fn(serve_like_go)));
    Routes { http2, http1: without_grpc(plain) }
}

/// Returns only the gRPC routes, for use when plain HTTP has separate listeners.
pub(crate) fn grpc_routes(server: &Arc<Server>) -> Routes {
    let it = Arc::clone(server);
    // `quoratectl doctor` knows only this port, and cannot ask a member that is out of service over gRPC.
    let explain = move |request: Request| async move {
        let uri = request.uri().clone();
        match uri.path() == "/health" && it.why_out_of_service().is_some() {
            true => health::page(&it, &uri).await,
            false => not_found(request).await,
        }
    };
    Routes { http2: grpc::router(Arc::clone(server)), http1: Router::new().fallback(explain) }
}

/// Returns the routes of a port that serves only `plain`. (etcd: `--listen-client-http-urls`)
pub(crate) fn without_grpc(plain: Router) -> Router {
    plain.fallback(not_found).layer(from_fn(serve_like_go))
}

/// Answers `OPTIONS` on every path, and reads the rest of a body that the handler has left, as etcd does.
async fn serve_like_go(request: Request, next: Next) -> Response {
    let request = request.map(|body| Body::new(DrainedBody(body)));
    if request.method() == Method::OPTIONS { StatusCode::OK.into_response() } else { next.run(request).await }
}

/// Returns the plain HTTP routes. Serve them through [`with_grpc`] or [`without_grpc`].
pub(crate) fn plain_routes(server: &Arc<Server>, options: &HttpOptions) -> Router {
    let it = Arc::clone(server);
    let mut router = metrics_router(server).route("/version", get(move || version_for_clients(it)));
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
async fn refuse_certificates(State(server): State<Arc<Server>>, request: Request, next: Next) -> Response {
    let is_named = request.extensions().get::<CommonName>().is_some();
    if is_named && server.snapshot().state().view.auth().is_enabled() {
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    next.run(request).await
}

/// Returns the metrics and health routes. (etcd: `--listen-metrics-urls`)
pub(crate) fn metrics_router(server: &Arc<Server>) -> Router {
    let it = Arc::clone(server);
    let page = move |headers: HeaderMap| async move {
        let certificates = it.metrics.certificates.render().await;
        render(move || metrics::page(&it, &certificates, &headers)).await
    };
    let router = grpc::metering::charge_replies(Router::new().route("/metrics", any(page)), &server.resources);
    health::routes(router, server)
}

/// Builds a page on a blocking thread. Pages that read `/proc` need this, because the kernel walks all open files or
/// mappings, and may wait for a lock that another thread holds during a page fault.
pub(crate) async fn render(page: impl FnOnce() -> Response + Send + 'static) -> Response {
    /// One thread builds all pages, because each thread that has built the metrics keeps 2 to 3 MB of freed memory.
    static THREAD: SideThread = SideThread::new();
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
        THREAD.run(build).await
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
async fn version_for_clients(server: Arc<Server>) -> Response {
    let follows_etcd = server.migration.follows_etcd();
    if let Err(error) = server.wait_for_admission(|gate| gate.admit_version(follows_etcd)).await {
        // The failure of the body closes the connection, or resets the stream of HTTP/2.
        let failure = tokio_stream::once(Err::<String, _>(std::io::Error::other(error.to_string())));
        return (StatusCode::SERVICE_UNAVAILABLE, Body::from_stream(failure)).into_response();
    }
    match server.migration.versions_for_clients() {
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

/// The pairs of a query string. No value that is used here needs percent-decoding.
fn query(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    uri.query().unwrap_or("").split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}
