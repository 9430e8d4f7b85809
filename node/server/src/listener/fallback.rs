//! Responses to plain HTTP requests that match no route. As in Go's servers, the response is a redirect to the
//! normalized path, or an error.

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodRouter;

/// The content type of plain text.
pub(crate) const PLAIN: &str = "text/plain; charset=utf-8";

/// Returns a plain text response, with a header that stops browsers from guessing another content type.
pub(crate) fn plain_text(status: StatusCode, text: impl Into<String>) -> Response {
    let headers = [(header::CONTENT_TYPE, PLAIN), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (status, headers, text.into()).into_response()
}

/// Answers a path without a route.
pub(crate) async fn not_found(request: Request) -> Response {
    redirect(request.method(), request.uri())
        .unwrap_or_else(|| plain_text(StatusCode::NOT_FOUND, "404 page not found\n"))
}

/// Routes GET to `handler` and refuses every other method, even HEAD. (etcd)
pub(crate) fn get<T: 'static>(handler: impl Handler<T, ()>) -> MethodRouter {
    let refuse = || async {
        let mut response = plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static("GET"));
        response
    };
    axum::routing::get(handler).head(refuse).fallback(refuse)
}

/// Redirects to the normalized path if the path has empty, `.` or `..` segments. Clients send such paths when an
/// endpoint ends with a slash, as in `http://host:2379//health`.
pub(crate) fn redirect(method: &Method, uri: &Uri) -> Option<Response> {
    let path = clean(uri.path());
    if path == uri.path() {
        return None;
    }
    let location = uri.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
    Some(redirect_to(method, &location))
}

/// Returns a redirect that preserves the method. As in Go, GET and HEAD also get an HTML body.
pub(crate) fn redirect_to(method: &Method, location: &str) -> Response {
    let (status, headers) = (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, escape_non_ascii(location))]);
    if ![Method::GET, Method::HEAD].contains(method) {
        return (status, headers).into_response();
    }
    let escaped = location.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
    let body = format!("<a href=\"{escaped}\">Temporary Redirect</a>.\n\n");
    (status, headers, [(header::CONTENT_TYPE, "text/html; charset=utf-8")], body).into_response()
}

/// Percent-encodes the bytes that a header cannot contain. (Go: hexEscapeNonASCII)
fn escape_non_ascii(text: &str) -> String {
    let escape = |byte: u8| if byte.is_ascii() { char::from(byte).to_string() } else { format!("%{byte:02x}") };
    text.bytes().map(escape).collect()
}

/// Removes empty, `.` and `..` segments from `path`, keeping a trailing slash.
fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let ends_with_slash = path.ends_with('/') && !parts.is_empty();
    format!("/{}{}", parts.join("/"), if ends_with_slash { "/" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_that_are_not_clean_are_redirected() {
        let location = |uri: &str| {
            let response = redirect(&Method::POST, &uri.parse().unwrap())?;
            Some(response.headers()[header::LOCATION].to_str().unwrap().to_owned())
        };
        for clean in ["/", "/health", "/v3/kv/put/", "/x?a=//b"] {
            assert_eq!(location(clean), None, "{clean}");
        }
        for (given, expected) in [
            ("//health?serializable=true&x=%41", "/health?serializable=true&x=%41"),
            ("/v3//kv/./put", "/v3/kv/put"),
            ("/a/../../health", "/health"),
            ("//evil.example/", "/evil.example/"),
            ("//", "/"),
            ("//health?x=é", "/health?x=%c3%a9"),
        ] {
            assert_eq!(location(given).as_deref(), Some(expected), "{given}");
        }
    }
}
