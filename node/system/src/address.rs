//! Parses hosts and ports.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use crate::platform;

/// Splits `host:port` or `[host]:port`. The host may be empty.
///
/// # Errors
/// The port is missing or is not a number up to 65535.
pub fn split_host_port(address: &str) -> io::Result<(&str, u16)> {
    let invalid = |text| io::Error::new(ErrorKind::InvalidInput, text);
    let (host, port) = address.rsplit_once(':').ok_or_else(|| invalid("invalid socket address"))?;
    let port = port.parse().map_err(|_| invalid("invalid port value"))?;
    Ok((host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(host), port))
}

/// Removes the zone from an IPv6 address such as `fe80::1%eth0`. Other hosts are returned unchanged.
#[must_use]
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').filter(|(address, _)| address.contains(':')).map_or(host, |(address, _)| address)
}

/// Parses an IP address with an optional zone. Returns `None` if `host` is a name, and fails if the zone does not exist.
pub(crate) fn literal(host: &str, port: u16) -> io::Result<Option<SocketAddr>> {
    Ok(match (without_zone(host).parse(), host.split_once('%')) {
        (Ok(IpAddr::V6(ip)), Some((_, zone))) => {
            // A URL has `%25` in place of `%`. (RFC 6874)
            let index = zone.strip_prefix("25").and_then(interface_index).or_else(|| interface_index(zone));
            let unknown = || io::Error::new(ErrorKind::InvalidInput, format!("{host}: no such network interface"));
            Some(SocketAddrV6::new(ip, port, 0, index.ok_or_else(unknown)?).into())
        }
        (Ok(ip), _) => Some(SocketAddr::new(ip.to_canonical(), port)),
        (Err(_), _) => None,
    })
}

/// Returns the index of the network interface with this name or number.
fn interface_index(zone: &str) -> Option<u32> {
    platform::interface_index(zone).or_else(|| zone.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_may_have_zones_or_be_mapped() {
        let parse = |host| literal(host, 1).unwrap().map(|address| address.to_string());
        for host in ["fe80::1%lo", "fe80::1%25lo", "fe80::1%1", "fe80::1%251"] {
            assert_eq!(parse(host).unwrap(), "[fe80::1%1]:1", "{host}");
        }
        assert_eq!(parse("fe80::1%25").unwrap(), "[fe80::1%25]:1");
        assert_eq!(parse("::ffff:127.0.0.1").unwrap(), "127.0.0.1:1");
        assert_eq!((parse("a.test"), parse("127.0.0.1%lo")), (None, None));
        assert_eq!(literal("fe80::1%absent", 1).unwrap_err().to_string(), "fe80::1%absent: no such network interface");
    }

    #[test]
    fn an_address_needs_a_port_but_no_host() {
        assert_eq!(split_host_port(":1").unwrap(), ("", 1));
        assert_eq!(split_host_port("[fe80::1%lo]:1").unwrap(), ("fe80::1%lo", 1));
        assert!(["a", "a:", "a:65536", "[::1]"].iter().all(|address| split_host_port(address).is_err()));
    }
}
