//! Tunnels through the HTTP proxy that `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` select.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Once;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tracing::info;

use super::{Dialer, split_host_port, without_zone};

const DEFAULT_PORT: u16 = 80;
/// The size limit of the proxy's response headers.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// The environment variable that names a proxy. If it is unset or empty, its lowercase form applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyVariable {
    /// `HTTP_PROXY`.
    Http,
    /// `HTTPS_PROXY`.
    Https,
}

impl ProxyVariable {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTP_PROXY",
            Self::Https => "HTTPS_PROXY",
        }
    }

    /// Returns the URL of the proxy for this destination, if it has one.
    pub(super) fn url_for(self, host: &str, port: u16) -> Option<String> {
        variable(self.name()).filter(|_| !is_excluded(&variable("NO_PROXY").unwrap_or_default(), host, port))
    }
}

fn variable(name: &str) -> Option<String> {
    let values = [name, &name.to_ascii_lowercase()].map(std::env::var);
    values.into_iter().flatten().find(|value| !value.is_empty())
}

/// Returns whether the destination is this machine, or matches an entry of `no_proxy`.
fn is_excluded(no_proxy: &str, host: &str, port: u16) -> bool {
    let host = without_zone(host).to_ascii_lowercase();
    let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    let matches = |entry: &str| {
        let (pattern, wanted_port) = split_optional_port(entry);
        let matches_host = match (ip, pattern.trim_start_matches('*')) {
            (Some(ip), _) => is_in_network(ip, pattern).unwrap_or(false),
            (None, "") => false,
            (None, suffix) if suffix.starts_with('.') => host.ends_with(suffix),
            (None, _) => host == pattern || host.ends_with(&format!(".{pattern}")),
        };
        entry == "*" || (matches_host && wanted_port.is_none_or(|wanted| wanted == port))
    };
    let is_local = matches!(&*host, "" | "localhost") || ip.is_some_and(|ip| ip.is_loopback() || ip.is_unspecified());
    is_local || no_proxy.to_ascii_lowercase().split(',').map(str::trim).any(matches)
}

/// Returns whether `ip` is in `network`, or `None` if that is not an address or CIDR block of the same family.
fn is_in_network(ip: IpAddr, network: &str) -> Option<bool> {
    let Some((base, prefix_bits)) = network.split_once('/') else { return Some(ip == network.parse::<IpAddr>().ok()?) };
    let common_bits = match (ip, base.parse().ok()?) {
        (IpAddr::V4(ip), IpAddr::V4(base)) => (ip.to_bits() ^ base.to_bits()).leading_zeros(),
        (IpAddr::V6(ip), IpAddr::V6(base)) => (ip.to_bits() ^ base.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(common_bits >= prefix_bits.parse().ok()?)
}

fn split_optional_port(address: &str) -> (&str, Option<u16>) {
    match split_host_port(address) {
        Ok((host, port)) if address.parse::<IpAddr>().is_err() => (host, Some(port)),
        _ => (address.trim_matches(['[', ']']), None),
    }
}

/// An HTTP proxy that supports the CONNECT method.
pub(super) struct HttpProxy<'a> {
    host: &'a str,
    port: u16,
    /// `user:password` in base64.
    credentials: Option<String>,
}

impl<'a> HttpProxy<'a> {
    /// Parses `[http://][user:password@]host[:port]`. The error omits `url`, because it may contain a password.
    pub(super) fn parse(url: &'a str) -> io::Result<Self> {
        let invalid = || io::Error::new(ErrorKind::InvalidInput, "expected http://[USER:PASSWORD@]HOST[:PORT]");
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("http", url.trim()));
        let (user, address) = rest.rsplit_once('@').map_or((None, rest), |(user, address)| (Some(user), address));
        let (host, port) = split_optional_port(address.trim_end_matches('/'));
        let is_host = without_zone(host).parse::<IpAddr>().is_ok() || !(host.is_empty() || host.contains([':', '/']));
        if !scheme.eq_ignore_ascii_case("http") || !is_host {
            return Err(invalid());
        }
        let encode = |user: &str| {
            let (name, password) = user.split_once(':').unwrap_or((user, ""));
            BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&format!("{name}:{password}"))))
        };
        Ok(Self { host, port: port.unwrap_or(DEFAULT_PORT), credentials: user.map(encode) })
    }

    /// Opens a connection to `host` through the proxy, which resolves the name.
    pub(super) async fn tunnel(&self, dialer: Dialer, host: &str, port: u16) -> io::Result<TcpStream> {
        let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let login = self.credentials.as_ref().map(|encoded| format!("Proxy-Authorization: Basic {encoded}\r\n"));
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n", login.unwrap_or_default());
        let mut stream = dialer.dial(self.host, self.port).await?;
        let status = tokio::time::timeout(dialer.connect_timeout, exchange(&mut stream, &request)).await??;
        match status.split(' ').nth(1) {
            Some("200") => {
                static LOGGED: Once = Once::new();
                LOGGED.call_once(|| info!(proxy = self.host, address = target, "connected through an HTTP proxy"));
                Ok(stream)
            }
            _ => Err(io::Error::other(format!("the proxy answered {status:?}"))),
        }
    }
}

/// Sends `request`, reads the response's headers, and returns its status line.
async fn exchange(stream: &mut TcpStream, request: &str) -> io::Result<String> {
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    // Read single bytes, because the destination's first bytes may follow immediately.
    while !response.ends_with(b"\n\r\n") && !response.ends_with(b"\n\n") {
        if response.len() == RESPONSE_BYTES_MAX {
            return Err(io::Error::new(ErrorKind::InvalidData, "the proxy's response is too long"));
        }
        response.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&response).lines().next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_lists_domains_addresses_and_networks() {
        let list = "A.test, .b.test,*.c.test,d.test:1,e.test:2,,10.1.0.0/16,fd00::/8,10.2.0.1,[fc00::1]:1,fc00::2";
        let names = ["localhost", "a.TEST", "x.a.test", "x.b.test", "x.c.test", "d.test"];
        for host in names.into_iter().chain(["127.0.0.2", "10.1.2.3", "fd01::1", "10.2.0.1", "fc00::1", "fc00::2"]) {
            assert!(is_excluded(list, host, 1), "{host}");
        }
        for host in ["xa.test", "b.test", "c.test", "e.test", "other.", "10.0.0.1", "10.2.0.2", "fc00::3"] {
            assert!(!is_excluded(list, host, 1), "{host}");
            assert!(is_excluded("*", host, 1), "{host}");
        }
    }

    #[test]
    fn a_proxy_is_an_http_url_or_an_address() {
        let parse = |url| HttpProxy::parse(url).ok().map(|proxy| (proxy.host, proxy.port, proxy.credentials));
        assert_eq!(parse("p:3128\r"), Some(("p", 3128, None)));
        assert_eq!(parse("HTTP://u:a%40b@[::1]/"), Some(("::1", 80, Some(BASE64_STANDARD.encode("u:a@b")))));
        assert_eq!(parse("http://u:5%x@p"), Some(("p", 80, Some(BASE64_STANDARD.encode("u:5%x")))));
        for url in ["socks5://p:1", "https://p", "http://", "http://p:x"] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
