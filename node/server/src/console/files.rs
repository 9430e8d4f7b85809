//! Serves the page's files with a content security policy.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;

use super::Site;
use crate::http::QUORATE_VERSION;
use crate::listener::{fallback, not_found};

/// The path of the page. Its other files are below this path.
pub(super) const PREFIX: &str = "/console/";

macro_rules! embed {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("page/", $name))),)*] };
}

/// The name and the content of every file in `page/`.
pub(super) const FILES: &[(&str, &str)] = embed![
    "api.js",
    "async.js",
    "bytes.js",
    "change-feed.js",
    "chart.js",
    "cluster-view.js",
    "contact.js",
    "controls.css",
    "decode.js",
    "deletions.js",
    "dialog.js",
    "diff-view.js",
    "dom.js",
    "drafts.js",
    "findings-card.js",
    "follower.js",
    "format.js",
    "index.html",
    "journal.js",
    "key-detail.js",
    "key-dialogs.js",
    "key-history.js",
    "key-list.js",
    "keys-view.js",
    "leases-view.js",
    "leases.js",
    "links.js",
    "listing.js",
    "lists.css",
    "login-view.js",
    "logo.svg",
    "main.js",
    "metrics.js",
    "monitor.js",
    "pager.js",
    "permissions.js",
    "playground-view.js",
    "probe.js",
    "quotas.js",
    "session.js",
    "summary.js",
    "survey.js",
    "theme.css",
    "timeline.js",
    "topology.js",
    "traffic.js",
    "types.js",
    "usage-card.js",
    "users-view.js",
    "value-editor.js",
    "value-view.js",
    "views.css",
    "watch.js",
    "widgets.js",
    "writes.js",
];

/// Allows only the page's own files. Trusted Types make the browser refuse to parse any string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'; \
    connect-src 'self'";

const HEADERS: [(&str, &str); 6] = [
    // An upgraded member must not run with scripts of the previous version.
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// Returns the routes under `/console`.
pub(super) fn routes(site: &Arc<Site>) -> Router {
    let add_slash = async |request: Request| fallback::redirect_to(request.method(), PREFIX);
    Router::new()
        .route("/console", get(add_slash))
        .route(PREFIX, get(file))
        .route("/console/{name}", get(file))
        .with_state(Arc::clone(site))
}

async fn file(State(site): State<Arc<Site>>, request: Request) -> Response {
    let name = request.uri().path().strip_prefix(PREFIX).filter(|name| !name.is_empty()).unwrap_or("index.html");
    let (origins, content_type) = (site.member_origins(), [(header::CONTENT_TYPE, content_type(name))]);
    let response = if name == "config.json" {
        let config =
            serde_json::json!({ "version": QUORATE_VERSION, "playground": site.has_playground, "origins": origins });
        (content_type, config.to_string()).into_response()
    } else if let Some((_, content)) = FILES.iter().find(|(known, _)| *known == name) {
        (StatusCode::OK, content_type, *content).into_response()
    } else {
        not_found(request).await
    };
    restrict(response, &origins)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}

/// Adds the security headers to `response`. Its policy allows requests to the same origin and to `origins`.
pub(super) fn restrict(mut response: Response, origins: &[String]) -> Response {
    let policy = origins.iter().fold(POLICY.to_owned(), |policy, origin| policy + " " + origin);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, policy.try_into().expect("origins are printable ASCII"));
    for (name, value) in HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}
