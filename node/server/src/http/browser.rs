//! Restricts browser access to the plain HTTP endpoints. (etcd: `--cors`, `--host-whitelist`)

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};

use super::drain::DrainedBody;
use crate::json_gateway::websocket;
use crate::listener::ConnectionInfo;

/// The accepted origins and host names. `*` matches everything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowserAccess {
    /// Origins of the pages that may call this server. (etcd: `--cors`)
    pub origins: Vec<String>,
    /// Host names that requests without TLS may use for this server. (etcd: `--host-whitelist`)
    pub hosts: Vec<String>,
}

/// Applies `access` to every route of `router`.
pub(super) fn guard(router: Router, access: &BrowserAccess) -> Router {
    router.layer(from_fn_with_state(Arc::new(access.clone()), check))
}

async fn check(State(access): State<Arc<BrowserAccess>>, request: Request, next: Next) -> Response {
    let request = request.map(|body| Body::new(DrainedBody(body)));
    let is_secure = request.extensions().get::<ConnectionInfo>().is_some_and(|connection| connection.is_secure);
    // This prevents DNS rebinding: a page whose host name resolves to this address still sends its own name.
    if !is_secure && !access.accepts_host(host(&request)) {
        let text = format!(
            "{:?} is not an allowed host name for this server. Use TLS, or add the name to --host-whitelist. \
             This check prevents DNS rebinding attacks (CVE-2018-5702).\n",
            host(&request)
        );
        return (StatusCode::MISDIRECTED_REQUEST, text).into_response();
    }
    let origin = access.origin(&request);
    // Browsers do not apply CORS to WebSocket, so the server must refuse the page itself.
    if origin.is_none() && websocket::is_requested(request.headers()) && is_cross_origin(&request) {
        return (StatusCode::FORBIDDEN, "this origin may not open a WebSocket: add it to --cors\n").into_response();
    }
    let mut response =
        if request.method() == Method::OPTIONS { StatusCode::OK.into_response() } else { next.run(request).await };
    if let Some(origin) = origin {
        let headers = response.headers_mut();
        headers
            .insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("accept, content-type, authorization"),
        );
    }
    response
}

impl BrowserAccess {
    fn accepts_host(&self, host: &str) -> bool {
        self.hosts.is_empty() || self.hosts.iter().any(|it| it == "*" || it == host)
    }

    /// The allowed origin for the response, if the request's origin may call this server.
    fn origin(&self, request: &Request) -> Option<HeaderValue> {
        if self.origins.iter().any(|it| it == "*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = request.headers().get(header::ORIGIN)?;
        self.origins.iter().any(|it| it.as_bytes() == origin.as_bytes()).then(|| origin.clone())
    }
}

/// Returns whether the request names an origin other than this server.
fn is_cross_origin(request: &Request) -> bool {
    let text = |name| request.headers().get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let Some(origin) = text(header::ORIGIN) else { return false };
    origin
        .split_once("://")
        .zip(text(header::HOST))
        .is_none_or(|((_, origin), host)| !origin.eq_ignore_ascii_case(&host))
}

/// Returns the host name in the request, without the port.
fn host(request: &Request) -> &str {
    let header = || request.headers().get(header::HOST)?.to_str().ok();
    let authority = request.uri().authority().map(|it| it.as_str()).or_else(header).unwrap_or_default();
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|it| it.is_ascii_digit()) => {
            host.trim_start_matches('[').trim_end_matches(']')
        }
        _ => authority,
    }
}
