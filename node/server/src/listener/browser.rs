//! Refuses the requests that a browser sends on behalf of another web site. Every listener applies this guard.
//! (etcd: `--cors`, `--host-whitelist`)
//!
//! A browser names the page in an `Origin` header on every POST, every WebSocket handshake and every cross-origin request
//! whose response a script may read. A site can also make its own name resolve to this server (DNS rebinding). Its page
//! then has this server's origin, so the guard checks the host name too.
//!
// Differs from etcd: no other origin is allowed by default, and a refused request has no effect.

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{self, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version, header};
use axum::response::Response;
use quorate_member::url::{Address, Url};
use tower_service::Service as _;

use super::drain::DrainedBody;
use super::fallback::plain_text;

static FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The headers of a response that a page of another origin may read.
const CORS_HEADERS: [(HeaderName, &str); 4] = [
    (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE"),
    (header::ACCESS_CONTROL_ALLOW_HEADERS, "accept, content-type, authorization"),
    // The console compares the members' clocks.
    (header::ACCESS_CONTROL_EXPOSE_HEADERS, "date"),
    (header::ACCESS_CONTROL_MAX_AGE, "600"),
];

/// The origins and host names that the operator has listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BrowserAccess {
    /// Origins of the pages that may call this server. `*` allows all. (etcd: `--cors`)
    pub origins: Vec<String>,
    /// Host names that requests without TLS may use for this server. `*` allows all, but not for browsers.
    /// (etcd: `--host-whitelist`)
    pub hosts: Vec<String>,
}

/// Returns the current client URLs of all members.
pub(crate) type ClientUrls = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

/// Decides which pages may call a listener. The default allows only the listener's own origin, at an IP address or
/// `localhost`.
#[derive(Clone, Default)]
pub(crate) struct Guard {
    access: BrowserAccess,
    /// The members' origins are allowed, because the console of one member calls all others. `None` on a listener to which
    /// a member's flags do not apply.
    client_urls: Option<ClientUrls>,
    audience: Audience,
}

/// The clients of a listener.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Audience {
    #[default]
    Any,
    /// HTTP clients that must use a host name from [`BrowserAccess::hosts`], whether they are browsers or not.
    ListedHosts,
    /// Every client counts as a browser.
    Browsers,
}

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("The host name {0:?} is not allowed for this server, to prevent DNS rebinding (CVE-2018-5702).")]
    Host(String),
    #[error("A page from {0:?} may not call this server.")]
    Origin(String),
    #[error("A page from another site may not embed this URL.")]
    Embedded,
}

impl Guard {
    /// Returns the guard of a member's metrics ports.
    pub(crate) fn of_member(access: &BrowserAccess, client_urls: ClientUrls) -> Self {
        Self { access: access.clone(), client_urls: Some(client_urls), audience: Audience::Any }
    }

    /// Returns the guard of a member's client ports. There, a list of host names applies to all HTTP clients, as in etcd.
    pub(crate) fn for_clients(self) -> Self {
        let hosts = &self.access.hosts;
        let is_restricted = !hosts.is_empty() && !hosts.iter().any(|host| host == "*");
        Self { audience: if is_restricted { Audience::ListedHosts } else { Audience::Any }, ..self }
    }

    /// Returns the guard of the port on which `quorate dev` serves its console.
    pub(crate) fn of_playground() -> Self {
        Self { audience: Audience::Browsers, ..Self::default() }
    }

    /// Returns whether `request` must go through [`Guard::serve`].
    pub(super) fn applies_to<B>(&self, request: &http::Request<B>) -> bool {
        self.is_from_browser(request) || (self.audience == Audience::ListedHosts && !is_grpc(request))
    }

    /// Refuses `request`, or passes it to `router`.
    pub(super) fn serve(
        &self,
        mut router: Router,
        request: Request,
        is_secure: bool,
    ) -> impl Future<Output = Response> + Send + use<> {
        let verdict = self.check(&request, is_secure).map_err(|refusal| self.explain(&refusal));
        async move {
            let origin = match verdict {
                Ok(origin) => origin,
                Err((status, text)) => {
                    drop(DrainedBody(request.into_body()));
                    return plain_text(status, text);
                }
            };
            let Ok(mut response) = router.call(request).await;
            if let Some(origin) = origin {
                let headers = response.headers_mut();
                headers.extend(CORS_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
                headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
                headers.append(header::VARY, HeaderValue::from_static("origin"));
            }
            response
        }
    }

    /// Returns the other origin that may read the response, if there is one.
    fn check(&self, request: &Request, is_secure: bool) -> Result<Option<HeaderValue>, Refusal> {
        let (headers, authority) = (request.headers(), authority(request));
        let host = authority.as_ref().map_or("", |it| it.host().trim_matches(['[', ']']));
        let is_listed_host = self.access.hosts.iter().any(|listed| listed != "*" && listed.eq_ignore_ascii_case(host));
        // With TLS, the client has already checked the host name against the certificate.
        if !is_secure && self.audience == Audience::ListedHosts && !is_listed_host {
            return Err(Refusal::Host(host.to_owned()));
        }
        if self.access.origins.iter().any(|listed| listed == "*") {
            return Ok(Some(HeaderValue::from_static("*")));
        }
        let (origin, text) = (headers.get(header::ORIGIN), text(headers, &header::ORIGIN));
        let text = text.trim_end_matches('/');
        if self.access.origins.iter().any(|listed| listed.trim_end_matches('/').eq_ignore_ascii_case(text)) {
            return Ok(origin.cloned());
        }
        let members = self.client_urls.as_ref().map_or_else(Vec::new, |urls| origins(&urls()));
        if !is_secure && !is_listed_host && !is_own_host(host, &members) {
            return Err(Refusal::Host(host.to_owned()));
        }
        match origin {
            None if is_embedded_by_other_site(headers) => Err(Refusal::Embedded),
            None => Ok(None),
            Some(_) if authority.as_ref().is_some_and(|it| is_same_origin(text, it, is_secure)) => Ok(None),
            Some(_) if members.iter().any(|it| loopback_by_name(it) == loopback_by_name(text)) => Ok(origin.cloned()),
            Some(_) => Err(Refusal::Origin(text.to_owned())),
        }
    }

    /// Returns the status and the text of the response to a refused request.
    fn explain(&self, refusal: &Refusal) -> (StatusCode, String) {
        let status =
            if matches!(refusal, Refusal::Host(_)) { StatusCode::MISDIRECTED_REQUEST } else { StatusCode::FORBIDDEN };
        let advice = self.advice(refusal).map(|advice| format!(" {advice}"));
        (status, format!("{refusal}{}\n", advice.unwrap_or_default()))
    }

    /// Returns the change that admits a refused request, keeps all other clients working, and admits no other site.
    fn advice(&self, refusal: &Refusal) -> Option<String> {
        let (has_flags, BrowserAccess { origins, hosts }) = (self.client_urls.is_some(), &self.access);
        match refusal {
            Refusal::Host(host) if has_flags && is_plain_host(host) => Some(match hosts.iter().all(|it| it == "*") {
                // Without the `*`, the list would apply to all HTTP clients, including probes.
                true => format!("To allow it, start the member with --host-whitelist='{host},*'."),
                false => format!("To allow it, add {host} to the list in --host-whitelist."),
            }),
            Refusal::Host(_) if self.audience != Audience::ListedHosts => {
                Some("Use localhost or an IP address.".to_owned())
            }
            // Any site can give a page the origin `null`.
            Refusal::Origin(origin) if has_flags && is_plain_origin(origin) => Some(match origins.is_empty() {
                true => format!("To allow it, start the member with --cors='{origin}'."),
                false => format!("To allow it, add {origin} to the list in --cors."),
            }),
            Refusal::Host(_) | Refusal::Origin(_) | Refusal::Embedded => None,
        }
    }

    fn is_from_browser<B>(&self, request: &http::Request<B>) -> bool {
        let (headers, path) = (request.headers(), request.uri().path());
        // A GET to a page's own origin over plain HTTP can lack all other signs. Other methods always have an origin.
        let may_lack_origin = [Method::GET, Method::HEAD].contains(request.method());
        // Many health checkers have a browser's user agent, and these pages reveal no data.
        let is_probe = matches!(path, "/health" | "/livez" | "/readyz");
        (may_lack_origin && !is_probe && has_browser_agent(headers))
            || (headers.contains_key(header::ORIGIN) && !is_from_websocket_library(headers))
            || headers.contains_key(&FETCH_SITE)
            || self.audience == Audience::Browsers
            || path.starts_with("/console/")
    }
}

fn has_browser_agent(headers: &HeaderMap) -> bool {
    /// Words in the user agents of libraries and tools that begin like a browser's.
    const IMITATORS: [&str; 2] = ["Hutool", "PowerShell/"];
    let agent = headers.get(header::USER_AGENT).map(|agent| String::from_utf8_lossy(agent.as_bytes()));
    agent.is_some_and(|agent| agent.starts_with("Mozilla/") && !IMITATORS.iter().any(|word| agent.contains(word)))
}

/// Returns whether this is the handshake of a WebSocket library that names the server as its origin. A page cannot set the
/// `Upgrade` header, nor the user agent of a handshake.
fn is_from_websocket_library(headers: &HeaderMap) -> bool {
    let origin = text(headers, &header::ORIGIN).trim_end_matches('/').split_once("://");
    text(headers, &header::UPGRADE).eq_ignore_ascii_case("websocket")
        && origin.is_some_and(|(_, authority)| authority == text(headers, &header::HOST))
        && !has_browser_agent(headers)
        // A browser sends this even if its user has changed the user agent.
        && !headers.contains_key(header::ACCEPT_LANGUAGE)
}

/// Returns whether `host` is a name or an address without characters that have a meaning in a list, a shell or a policy.
fn is_plain_host(host: &str) -> bool {
    !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte))
}

fn is_plain_origin(origin: &str) -> bool {
    let parts = origin.split_once("://");
    parts.is_some_and(|(scheme, authority)| is_plain_host(scheme) && is_plain_host(&authority.replace(['[', ']'], "")))
}

/// Returns the origins of `urls` as browsers write them. It omits those that a content security policy cannot name: Unix
/// sockets, IPv6 addresses, and host names with characters that have a meaning in a policy.
pub(crate) fn origins(urls: &[String]) -> Vec<String> {
    let origin = |url: &String| {
        let url: Url = url.parse().ok()?;
        let Address::Tcp { host, port } = url.address() else { return None };
        if !is_plain_host(host) || host.contains(':') {
            return None;
        }
        let (scheme, default_port) = if url.is_secure() { ("https", 443) } else { ("http", 80) };
        let origin = format!("{scheme}://{}", host.to_ascii_lowercase());
        Some(if *port == default_port { origin } else { format!("{origin}:{port}") })
    };
    urls.iter().filter_map(origin).collect()
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn is_grpc<B>(request: &http::Request<B>) -> bool {
    request.version() == Version::HTTP_2
        && text(request.headers(), &header::CONTENT_TYPE).starts_with("application/grpc")
}

/// Returns whether another site's page loads the URL as an image, a script or similar. Following a link is allowed.
fn is_embedded_by_other_site(headers: &HeaderMap) -> bool {
    matches!(text(headers, &FETCH_SITE), "cross-site" | "same-site")
        && headers.get("sec-fetch-dest").is_none_or(|destination| destination != "document")
}

/// Returns the host and port that the request is addressed to. HTTP/2 has them in the URI, and HTTP/1.1 in a header.
fn authority(request: &Request) -> Option<Authority> {
    request.uri().authority().cloned().or_else(|| text(request.headers(), &header::HOST).parse().ok())
}

/// Returns whether `host` is a name that no other site can use.
fn is_own_host(host: &str, member_origins: &[String]) -> bool {
    let advertised = member_origins.iter().filter_map(|origin| origin.split_once("://")?.1.split(':').next());
    host.parse::<IpAddr>().is_ok() || advertised.chain(["localhost"]).any(|name| name.eq_ignore_ascii_case(host))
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
