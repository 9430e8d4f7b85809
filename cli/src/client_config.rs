//! The settings of a connection and the syntax of endpoints, for both gRPC calls and HTTP pages.

use std::path::PathBuf;
use std::time::Duration;

use quorate_tls::Connector;
use tonic::codegen::http::Uri;

use crate::connection::AddressError;

/// The connection settings of a [`Client`](crate::client::Client).
#[derive(Clone, Debug)]
pub struct Config {
    /// At least one endpoint. Each is `host:port` with an optional `http://` or `https://`, or a socket path after
    /// `unix:` or `unixs:`.
    pub endpoints: Vec<String>,
    /// The timeout for one connection attempt.
    pub dial_timeout: Duration,
    /// The timeout for one call, including connection attempts and retries. `None` means no timeout.
    pub command_timeout: Option<Duration>,
    /// The interval between pings while calls are in flight.
    pub keepalive_time: Duration,
    /// The timeout for the response to a ping.
    pub keepalive_timeout: Duration,
    /// The maximum size of a request, in bytes.
    pub max_request_bytes: usize,
    /// The maximum size of a response, in bytes.
    pub max_recv_bytes: usize,
    /// The user name and password to log in with.
    pub user: Option<(String, String)>,
    /// An auth token to use instead of logging in.
    pub token: Option<String>,
    /// Opens the TCP, Unix socket and TLS connections.
    pub connector: Connector,
    /// Whether endpoints without a scheme are reached with TLS.
    pub is_secure: bool,
}

impl Config {
    /// Returns the URL of `endpoint` and the connector for it.
    ///
    /// # Errors
    /// The endpoint is not a valid address.
    pub(crate) fn target(&self, endpoint: &str) -> Result<(Uri, Connector), AddressError> {
        let (url, socket) = address(endpoint, self.is_secure)?;
        let connector = self.connector.clone();
        Ok((url, if let Some(path) = socket { connector.to_socket(path) } else { connector }))
    }
}

/// Whether `endpoint` is reached with TLS. `is_secure` decides for an endpoint without a scheme.
pub(crate) fn uses_tls(endpoint: &str, is_secure: bool) -> bool {
    address(endpoint, is_secure).is_ok_and(|(url, _)| url.scheme_str() == Some("https"))
}

/// Whether `endpoint` is reached over the network without TLS. `is_secure` decides for an endpoint without a scheme.
pub(crate) fn is_plain_tcp(endpoint: &str, is_secure: bool) -> bool {
    address(endpoint, is_secure).is_ok_and(|(url, socket)| socket.is_none() && url.scheme_str() == Some("http"))
}

/// Whether `endpoint` has the form `USER:PASSWORD@HOST`. The path of a socket may also contain `@`.
pub(crate) fn has_user(endpoint: &str) -> bool {
    endpoint.contains('@') && !matches!(address(endpoint, false), Ok((_, Some(_))))
}

/// Returns `endpoint` without any user name and password, for messages.
pub(crate) fn redacted(endpoint: &str) -> String {
    match endpoint.rsplit_once('@') {
        Some((_, host)) if has_user(endpoint) => format!("<redacted>@{host}"),
        _ => endpoint.to_owned(),
    }
}

/// Parses `endpoint` into a URL and, for a Unix socket, its path.
pub(crate) fn address(endpoint: &str, is_secure: bool) -> Result<(Uri, Option<PathBuf>), AddressError> {
    let endpoint = endpoint.trim();
    // Schemes are case-insensitive.
    let lower = endpoint.split_once(':').map(|(scheme, rest)| format!("{}:{rest}", scheme.to_lowercase()));
    let endpoint = lower.as_deref().filter(|_| endpoint.contains("://")).unwrap_or(endpoint);
    for (scheme, url) in [("unix:", "http://localhost"), ("unixs:", "https://localhost")] {
        if let Some(path) = endpoint.strip_prefix(scheme) {
            return Ok((Uri::from_static(url), Some(path.strip_prefix("//").unwrap_or(path).into())));
        }
    }
    let (scheme, rest) = match endpoint.split_once("://") {
        None if is_secure => ("https", endpoint),
        None => ("http", endpoint),
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some(_) => return Err(AddressError::Scheme(endpoint.to_owned())),
    };
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    let Some((host, port)) = authority.rsplit_once(':') else {
        return Err(AddressError::MissingPort(authority.to_owned()));
    };
    if port.parse::<u16>().is_err() {
        return Err(AddressError::InvalidPort(authority.to_owned()));
    }
    let host = if host.is_empty() { "localhost" } else { host };
    let url = format!("{scheme}://{host}:{port}").parse();
    url.map(|url| (url, None)).map_err(|error| AddressError::InvalidUrl(authority.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_urls_hosts_or_unix_sockets() {
        let of = |endpoint| {
            let (url, socket) = address(endpoint, true).unwrap();
            (url.to_string(), socket.map(|path| path.display().to_string()))
        };
        assert_eq!(of("a:1"), ("https://a:1/".to_owned(), None));
        assert_eq!(of(" http://a:1/path"), ("http://a:1/".to_owned(), None));
        assert_eq!(of("HTTP://a:1").0, "http://a:1/");
        assert_eq!(of(":1"), ("https://localhost:1/".to_owned(), None));
        assert_eq!(of("[::1]:1"), ("https://[::1]:1/".to_owned(), None));
        assert_eq!(of("unix:///run/etcd.sock"), ("http://localhost/".to_owned(), Some("/run/etcd.sock".to_owned())));
        assert_eq!(of("unixs://localhost:1"), ("https://localhost/".to_owned(), Some("localhost:1".to_owned())));
        assert_eq!(of("unix:relative"), ("http://localhost/".to_owned(), Some("relative".to_owned())));
        for wrong in ["ftp://a:1", "a", "http://a", "a:99999", "a b:1", "http://", ""] {
            assert!(address(wrong, false).is_err(), "{wrong}");
        }
    }
}
