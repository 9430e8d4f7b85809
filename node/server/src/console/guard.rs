//! Refuses requests that a browser sends on behalf of another web site.
//!
//! A browser adds an `Origin` header to every POST, every WebSocket handshake and every cross-origin request whose
//! response a script may read. Other clients do not send that header, so the guard does not affect their calls.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;

use super::{Site, files};
use crate::listener::ConnectionInfo;
use crate::listener::fallback::plain_text;

/// Applies the guard to every route of `router`.
pub(super) fn protect(router: Router, site: &Arc<Site>) -> Router {
    router.layer(from_fn_with_state(Arc::clone(site), check))
}

async fn check(State(site): State<Arc<Site>>, request: Request, next: Next) -> Response {
    let origin = request.headers().get(header::ORIGIN).cloned();
    // Only browsers use the playground's port, so the host name of every request to it is checked.
    if origin.is_none() && !site.has_playground && !request.uri().path().starts_with(files::PREFIX) {
        return next.run(request).await;
    }
    let is_secure = request.extensions().get::<ConnectionInfo>().is_some_and(|connection| connection.is_secure);
    let (authority, members) = (authority(&request), site.member_origins());
    let host = authority.as_ref().map_or("", Authority::host);
    // With TLS, the browser has already checked the host name against the certificate.
    if !is_secure && !is_own_host(host, &members, &site.access.hosts) {
        let advice = match site.has_playground {
            true => "Use localhost or 127.0.0.1.",
            false => "Use an IP address or an advertised client URL, or add the name to --host-whitelist.",
        };
        let text = format!("The console does not accept the host name {host:?}, to prevent DNS rebinding. {advice}\n");
        return plain_text(StatusCode::MISDIRECTED_REQUEST, text);
    }
    let Some(origin) = origin else { return next.run(request).await };
    let text = origin.to_str().unwrap_or_default();
    if authority.is_some_and(|authority| is_same_origin(text, &authority, is_secure)) {
        return next.run(request).await;
    }
    let is_listed = site.access.origins.iter().any(|listed| listed != "*" && listed == text);
    if !is_listed && !members.iter().any(|member| loopback_by_name(member) == loopback_by_name(text)) {
        let advice = if site.has_playground { "" } else { " To allow it, add it to --cors." };
        let text = format!("The origin {text:?} may not call a server that serves the console.{advice}\n");
        return plain_text(StatusCode::FORBIDDEN, text);
    }
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers
        .insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("accept, content-type, authorization"));
    // The page compares the members' clocks.
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("date"));
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
    headers.append(header::VARY, HeaderValue::from_static("origin"));
    response
}

/// Returns the host and port that the request is addressed to. HTTP/2 has them in the URI, and HTTP/1.1 in a header.
fn authority(request: &Request) -> Option<Authority> {
    let from_header = || request.headers().get(header::HOST)?.to_str().ok()?.parse().ok();
    request.uri().authority().cloned().or_else(from_header)
}

/// Returns whether `host` is a name that no other site can use. A site can make its own name resolve to this server,
/// and the browser then treats this server as part of that site.
fn is_own_host(host: &str, member_origins: &[String], listed: &[String]) -> bool {
    let advertised = member_origins.iter().filter_map(|origin| origin.split_once("://")?.1.split(':').next());
    let listed = listed.iter().map(String::as_str).filter(|name| *name != "*");
    host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok()
        || advertised.chain(listed).chain(["localhost"]).any(|name| name.eq_ignore_ascii_case(host))
}

fn is_same_origin(origin: &str, authority: &Authority, is_secure: bool) -> bool {
    // An `https` origin is also valid on a plain connection, because a proxy may have terminated TLS.
    let rest = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://").filter(|_| !is_secure));
    rest.is_some_and(|rest| rest.eq_ignore_ascii_case(authority.as_str()))
}

/// Replaces the address 127.0.0.1 in `origin` with `localhost`, because users type either one.
fn loopback_by_name(origin: &str) -> String {
    origin.replace("://127.0.0.1:", "://localhost:")
}
