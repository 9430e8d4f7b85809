//! URLs in etcd's syntax: a scheme followed by `host:port` or by the path of a Unix socket.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A listen or advertise URL. URLs sort by their text.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Url {
    is_secure: bool,
    address: Address,
}

/// The address in a [`Url`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// A TCP host and port.
    Tcp {
        /// The host name or IP address. An IPv6 address has no brackets.
        host: String,
        /// The port.
        port: u16,
    },
    /// The path of a socket in the file system. It may be relative, and even look like `localhost:2379`.
    Unix(String),
}

impl Url {
    /// Whether connections to this URL use TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.is_secure
    }

    /// Returns the URL's address.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Checks that a listener can bind to this URL's host.
    ///
    /// # Errors
    /// etcd's error message.
    pub fn check_bindable(&self) -> Result<(), String> {
        match &self.address {
            Address::Tcp { host, .. } if host == "localhost" || host.is_empty() || host.parse::<IpAddr>().is_ok() => {
                Ok(())
            }
            Address::Tcp { .. } => Err(format!("expected IP in URL for binding ({self})")),
            Address::Unix(_) => Ok(()),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Tcp { host, port } => write!(f, "{host}:{port}"),
            Self::Unix(path) => f.write_str(path),
        }
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let is_secure = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            scheme @ ("unix" | "unixs") => {
                if rest.is_empty() {
                    return Err(format!("URL has no path of a unix socket: {text}"));
                }
                return Ok(Self { is_secure: scheme == "unixs", address: Address::Unix(rest.to_owned()) });
            }
            _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
        };
        let (authority, path) = match rest.find(['/', '?', '#']) {
            Some(at) => rest.split_at(at),
            None => (rest, ""),
        };
        let malformed = || format!("URL address does not have the form \"host:port\": {text}");
        let (host, port) = authority.rsplit_once(':').ok_or_else(malformed)?;
        let host = match host.strip_prefix('[') {
            Some(inner) => inner.strip_suffix(']').filter(|inner| inner.contains(':')).ok_or_else(malformed)?,
            None if host.contains([':', '@', ' ']) => return Err(malformed()),
            None => host,
        };
        let port = port.parse().map_err(|_| malformed())?;
        if !path.is_empty() {
            return Err(format!("URL must not contain a path: {text}"));
        }
        Ok(Self { is_secure, address: Address::Tcp { host: host.to_owned(), port } })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match (&self.address, self.is_secure) {
            (Address::Tcp { .. }, false) => "http",
            (Address::Tcp { .. }, true) => "https",
            (Address::Unix(_), false) => "unix",
            (Address::Unix(_), true) => "unixs",
        };
        write!(f, "{scheme}://{}", self.address)
    }
}

impl PartialOrd for Url {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Url {
    // IDs are computed from sorted URL texts, so compare the texts and not the parts.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.to_string().cmp(&other.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(url: &str) -> String {
        url.parse::<Url>().map_or_else(|error| error, |url| url.to_string())
    }

    #[test]
    fn urls_are_a_scheme_and_host_and_port() {
        for good in ["http://localhost:2379", "https://10.0.0.1:1", "http://[::1]:2380", "http://m-1.example:65535"] {
            assert_eq!(text(good), good);
        }
        for good in ["unix://localhost:2379", "unix:///run/etcd.sock", "unixs://a/b.sock"] {
            assert_eq!(text(good), good);
        }
        assert_eq!(text("unix://"), "URL has no path of a unix socket: unix://");
        assert_eq!(text("HTTP://a:1"), "http://a:1");
        assert_eq!(text("localhost:2379"), "URL scheme must be http, https, unix, or unixs: localhost:2379");
        assert_eq!(text("ftp://a:1"), "URL scheme must be http, https, unix, or unixs: ftp://a:1");
        assert_eq!(text("http://a:1/x"), "URL must not contain a path: http://a:1/x");
        for bad in ["http://a", "http://a:b", "http://a:70000", "http://::1:2380", "http://[::1]", "http://[a]:1"] {
            assert_eq!(text(bad), format!("URL address does not have the form \"host:port\": {bad}"));
        }
    }

    #[test]
    fn only_addresses_and_localhost_can_be_bound() {
        let check = |url: &str| url.parse::<Url>().unwrap().check_bindable();
        assert_eq!(check("http://localhost:1"), Ok(()));
        assert_eq!(check("http://[::]:1"), Ok(()));
        assert_eq!(check("unix://example.com:1"), Ok(()));
        let refused = "expected IP in URL for binding (http://example.com:1)".to_owned();
        assert_eq!(check("http://example.com:1"), Err(refused));
    }
}
