//! Discovers the initial members from a domain's `_etcd-server-ssl._tcp` and `_etcd-server._tcp` SRV records.

use std::net::SocketAddr;

use quorate_member::url::{Address, Url};
use quorate_system::dns::{Offer, ServiceRecord, offers};
use quorate_system::net;
use tracing::warn;

/// Why the SRV records do not yield the initial cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SrvError {
    #[error("{}", .0.join("; "))]
    Lookups(Vec<String>),
    #[error("no SRV record of {domain} resolves to a member")]
    NoMembers { domain: String },
    #[error("cannot find local etcd member {name:?} in SRV records")]
    NotListed { name: String },
}

/// Returns the members in the format of `--initial-cluster`. The record that resolves to an `advertised` address is
/// given `name`. The other members are numbered until they publish their names.
pub(crate) async fn founders(domain: &str, suffix: &str, name: &str, advertised: &[Url]) -> Result<String, SrvError> {
    let (mut members, mut errors, mut unnamed) = (Vec::new(), Vec::new(), 0);
    for Offer { scheme, service, records } in offers("etcd-server", suffix, domain).await {
        match records {
            Ok(records) => members.extend(listed(scheme, &records, name, advertised, &mut unnamed).await),
            Err(error) => errors.push(format!("error querying DNS SRV records for _{service} {error}")),
        }
    }
    if members.is_empty() {
        return Err(match errors.is_empty() {
            true => SrvError::NoMembers { domain: domain.to_owned() },
            false => SrvError::Lookups(errors),
        });
    }
    if !members.iter().any(|member| member.starts_with(&format!("{name}="))) {
        return Err(SrvError::NotListed { name: name.to_owned() });
    }
    Ok(members.join(","))
}

/// `name=URL` for each record whose host has an address. `unnamed` counts the other members of both schemes.
async fn listed(
    scheme: &str,
    records: &[ServiceRecord],
    name: &str,
    advertised: &[Url],
    unnamed: &mut usize,
) -> Vec<String> {
    let mut own = Vec::new();
    for url in advertised {
        if let Address::Tcp { host, port } = url.address() {
            own.extend(addresses(host, *port).await.into_iter().map(|address| (address, url.is_secure())));
        }
    }
    let mut members = Vec::new();
    for record in records {
        let addresses = addresses(&record.host, record.port).await;
        if addresses.is_empty() {
            continue;
        }
        let url = format!("{scheme}://{}:{}", record.host, record.port);
        match own.iter().find(|(own, _)| addresses.contains(own)) {
            Some((_, is_secure)) if *is_secure != (scheme == "https") => {
                warn!(
                    url,
                    "an SRV record points to this member, but --initial-advertise-peer-urls uses a different scheme"
                );
            }
            Some(_) => members.push(format!("{name}={url}")),
            None => {
                members.push(format!("{unnamed}={url}"));
                *unnamed += 1;
            }
        }
    }
    members
}

async fn addresses(host: &str, port: u16) -> Vec<SocketAddr> {
    match net::resolve(host, port).await {
        Ok(addresses) => addresses,
        Err(error) => {
            warn!(host, error = error.to_string(), "cannot resolve the host of a member");
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_member_finds_itself_by_its_address() {
        let record = |host: &str, port| ServiceRecord { priority: 0, weight: 0, host: host.to_owned(), port };
        let records = [record("127.0.0.1", 1), record("127.0.0.1", 2), record("127.0.0.1", 3)];
        let advertised = ["http://127.0.0.1:2".parse().unwrap()];
        let mut unnamed = 0;
        let found = listed("http", &records, "m2", &advertised, &mut unnamed).await;
        assert_eq!(found, ["0=http://127.0.0.1:1", "m2=http://127.0.0.1:2", "1=http://127.0.0.1:3"]);
        let found = listed("https", &records, "m2", &advertised, &mut unnamed).await;
        assert_eq!(found, ["2=https://127.0.0.1:1", "3=https://127.0.0.1:3"], "it has no TLS");
    }
}
