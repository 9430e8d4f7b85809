//! Parses `--initial-cluster`, and derives the same member and cluster IDs from it as etcd does.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use quorate_core::{ClusterId, NodeId};
use quorate_member::service::cluster::{cluster_id, member_id};
use quorate_member::url::{Address, Url};

use crate::config_error::ConfigError;

/// One member of the initial cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// Its ID, derived from its URLs and the cluster's token.
    pub id: NodeId,
    /// Its name in `--initial-cluster`.
    pub name: String,
    /// Its peer URLs, sorted.
    pub peer_urls: Vec<Url>,
}

/// The members of a new cluster, and one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// All of them, ascending by ID.
    pub members: Vec<InitialMember>,
    /// The one that is configured.
    pub member: NodeId,
    /// The cluster's ID.
    pub cluster: ClusterId,
}

impl InitialCluster {
    /// What a server reads from its flags `--name`, `--initial-cluster`, `--initial-cluster-token` and
    /// `--initial-advertise-peer-urls`.
    ///
    /// # Errors
    /// A [`ConfigError`], as the server's.
    pub fn parse(name: &str, cluster: &str, token: &str, advertise: &str) -> Result<Self, ConfigError> {
        let advertised: Result<Vec<Url>, String> = parts(advertise).map(parse_url).collect();
        Self::new(name, cluster, token, &advertised.map_err(ConfigError::invalid)?)
    }

    /// The same with parsed URLs.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn new(name: &str, cluster: &str, token: &str, advertised: &[Url]) -> Result<Self, ConfigError> {
        let members = initial_members(cluster, token)?;
        let member = own_member(&members, name, advertised)?;
        Ok(Self { member, cluster: cluster_id(members.iter().map(|member| member.id)), members })
    }
}

/// The members of `name=url,name=url,...`, ascending by ID.
///
/// # Errors
/// An entry is malformed, or two members share a URL.
pub fn initial_members(text: &str, token: &str) -> Result<Vec<InitialMember>, ConfigError> {
    let mut by_name: BTreeMap<&str, Vec<Url>> = BTreeMap::new();
    for part in parts(text) {
        let Some((name, url)) = part.split_once('=').filter(|(name, url)| !name.is_empty() && !url.is_empty()) else {
            return Err(ConfigError::invalid(format!("--initial-cluster: empty URL or name given in {part:?}")));
        };
        by_name.entry(name).or_default().push(parse_url(url.trim()).map_err(ConfigError::invalid)?);
    }
    let mut members: Vec<InitialMember> = Vec::new();
    for (name, mut peer_urls) in by_name {
        peer_urls.sort();
        let texts: Vec<String> = peer_urls.iter().map(Url::to_string).collect();
        let id = member_id(&texts, token, None);
        if let Some(other) = members.iter().find(|other| other.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            let text = format!("duplicate URLs of {:?} and {name:?} in cluster config", other.name);
            return Err(ConfigError::invalid(text));
        }
        members.push(InitialMember { id, name: name.to_owned(), peer_urls });
    }
    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Whether these URLs lead to the same addresses: one list may have a name where the other has its address. (etcd)
#[must_use]
pub fn are_equal_once_resolved(urls: &[Url], others: &[Url]) -> bool {
    let port = |url: &Url| match url.address() {
        Address::Tcp { port, .. } => Some(*port),
        Address::Unix(_) => None,
    };
    let resolve = |url: &Url| -> Vec<SocketAddr> {
        match url.address() {
            Address::Tcp { host, port } => {
                (host.as_str(), *port).to_socket_addrs().map(Iterator::collect).unwrap_or_default()
            }
            Address::Unix(_) => vec![],
        }
    };
    let is_equal = |url: &Url, other: &Url| {
        // Names are looked up only if that can help.
        let may_be = url.is_secure() == other.is_secure() && port(url) == port(other);
        url == other || may_be && resolve(url).iter().any(|address| resolve(other).contains(address))
    };
    urls.len() == others.len() && urls.iter().all(|url| others.iter().any(|other| is_equal(url, other)))
}

/// This member's ID: its name must be in the cluster, with exactly the URLs it advertises.
///
/// # Errors
/// The name is not in the cluster, or the URLs differ.
pub fn own_member(cluster: &[InitialMember], name: &str, advertised: &[Url]) -> Result<NodeId, ConfigError> {
    let Some(own) = cluster.iter().find(|member| member.name == name) else {
        let names = cluster.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
        let text = format!("couldn't find local name {name:?} in the initial cluster configuration, which has {names}");
        return Err(ConfigError::invalid(text));
    };
    if are_equal_once_resolved(&own.peer_urls, advertised) {
        return Ok(own.id);
    }
    let list = |urls: &[Url]| urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",");
    if let Some(missing) = own.peer_urls.iter().find(|url| !advertised.contains(url)) {
        let text = format!(
            "--initial-cluster has {name}={missing} but missing from --initial-advertise-peer-urls={}",
            list(advertised)
        );
        return Err(ConfigError::invalid(text));
    }
    if let Some(missing) = advertised.iter().find(|url| !own.peer_urls.contains(url)) {
        let text = format!(
            "--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={name}={}",
            list(&own.peer_urls)
        );
        return Err(ConfigError::invalid(text));
    }
    Ok(own.id)
}

/// The parts between commas. Templates leave empty ones at the end.
pub fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// A URL as people write it. Templates put a slash too many before or behind the address.
///
/// # Errors
/// etcd's text.
pub fn parse_url(text: &str) -> Result<Url, String> {
    match text.split_once("://") {
        Some((scheme @ ("http" | "https" | "HTTP" | "HTTPS"), rest)) => {
            format!("{scheme}://{}", rest.trim_matches('/')).parse()
        }
        _ => text.parse(),
    }
}
