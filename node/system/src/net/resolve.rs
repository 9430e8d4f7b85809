//! Finds the addresses of a name, and the names of an address.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use tokio::time::timeout;

use super::hosts;
use super::lookups::Lookups;
use crate::address::literal;
use crate::dns;

/// How long a caller waits for a lookup by default.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A host name could not be resolved. It travels inside an [`io::Error`], which has no kind for this failure.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LookupError(pub(super) io::Error);

/// Returns the addresses of `host`, which is a name or an IP address with an optional zone. An empty host is `0.0.0.0`.
///
/// # Errors
/// The error contains a [`LookupError`] if the name has no address, or if the name servers do not answer within 30 s.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    resolve_within(host, port, LOOKUP_TIMEOUT).await
}

pub(super) async fn resolve_within(host: &str, port: u16, limit: Duration) -> io::Result<Vec<SocketAddr>> {
    static LOOKUPS: Lookups<String, Vec<SocketAddr>> = Lookups::new();
    if host.is_empty() {
        return Ok(vec![(Ipv4Addr::UNSPECIFIED, port).into()]);
    }
    if let Some(address) = literal(host, port)? {
        return Ok(vec![address]);
    }
    let timed_out = |_| Err(io::Error::new(ErrorKind::TimedOut, format!("lookup {host}: i/o timeout")));
    match timeout(limit, LOOKUPS.get(host.to_owned(), look_up_addresses)).await.unwrap_or_else(timed_out) {
        Ok(mut addresses) => {
            addresses.iter_mut().for_each(|address| address.set_port(port));
            Ok(addresses)
        }
        // An error such as too many open files is not the name's fault.
        Err(error) if error.raw_os_error().is_some() => Err(error),
        Err(error) => Err(io::Error::new(error.kind(), LookupError(error))),
    }
}

/// Returns all names of `address`, without trailing dots. The list is empty if the lookup fails or takes over 30 s.
pub async fn names_of(address: IpAddr) -> Vec<String> {
    static LOOKUPS: Lookups<IpAddr, Vec<String>> = Lookups::new();
    let found = timeout(LOOKUP_TIMEOUT, LOOKUPS.get(address.to_canonical(), look_up_names)).await;
    found.ok().and_then(Result::ok).unwrap_or_default()
}

fn look_up_addresses(host: String) -> io::Result<Vec<SocketAddr>> {
    let entries = hosts::entries().filter(|entry| entry.name.eq_ignore_ascii_case(host.trim_end_matches('.')));
    let mut listed: Vec<SocketAddr> = entries.map(|entry| entry.address).collect();
    // The C library would miss this name in the file, and ask the name servers.
    if host.ends_with('.') && !listed.is_empty() {
        return Ok(listed);
    }
    let mut found: Vec<SocketAddr> = match (host.as_str(), 0).to_socket_addrs() {
        Ok(found) => found.collect(),
        Err(error) if listed.is_empty() => return Err(error),
        Err(_) => Vec::new(),
    };
    // Complete the answer unless it came from a source that `/etc/nsswitch.conf` prefers to the file.
    if found.iter().all(|address| listed.contains(address)) {
        listed.retain(|address| !found.contains(address));
        found.append(&mut listed);
    }
    Ok(found)
}

fn look_up_names(address: IpAddr) -> io::Result<Vec<String>> {
    let entries = hosts::entries().filter(|entry| entry.address.ip() == address);
    let mut names: Vec<String> = entries.map(|entry| entry.name).collect();
    if names.is_empty() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        if let Ok(names) = runtime.block_on(dns::pointer_records(address)) {
            return Ok(names);
        }
    }
    // `/etc/nsswitch.conf` may list further sources.
    let other = dns_lookup::lookup_addr(&address).ok().map(|name| name.trim_end_matches('.').to_owned());
    names.extend(other.filter(|name| !names.contains(name)));
    if names.is_empty() { Err(ErrorKind::NotFound.into()) } else { Ok(names) }
}
