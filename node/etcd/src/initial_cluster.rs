//! Parses `--initial-cluster`, and derives the same member and cluster IDs from it as etcd does.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_core::{ClusterId, NodeId};
pub use quorate_member::peer::flags::InitialMember;
use quorate_member::service::cluster::{cluster_id, member_id};
use quorate_member::url::{Address, Url};

use crate::config_error::ConfigError;

/// The members of a new cluster, as seen by the local member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// All members, sorted by ID.
    pub members: Vec<InitialMember>,
    /// The ID of the local member.
    pub member: NodeId,
    /// The cluster's ID.
    pub cluster: ClusterId,
}

impl InitialCluster {
    /// Parses the values of `--name`, `--initial-cluster`, `--initial-cluster-token` and
    /// `--initial-advertise-peer-urls`. Host names are not resolved.
    ///
    /// # Errors
    /// A value is malformed, or `cluster` does not list `name` with the advertised URLs.
    pub fn parse(name: &str, cluster: &str, token: &str, advertise: &str) -> Result<Self, ConfigError> {
        let advertised = parts(advertise).map(parse_url).collect::<Result<Vec<Url>, _>>()?;
        let members = initial_members(cluster, token)?;
        let member = own_member(&members, name, &advertised, |urls, others| are_equal(urls, others, |_| Vec::new()))?;
        Ok(Self { member, cluster: cluster_id(members.iter().map(|member| member.id)), members })
    }
}

/// Parses `name=url,name=url,...`, and returns the members sorted by ID.
///
/// # Errors
/// An entry is malformed, or two members share a URL.
pub fn initial_members(text: &str, token: &str) -> Result<Vec<InitialMember>, ConfigError> {
    parse_members(text, token, false)
}

/// Parses the members of a running cluster as [`initial_members`] does. It also accepts the entries `=url` that `member add`
/// prints for members that have never started, and returns all their URLs as one member without a name.
///
/// # Errors
/// An entry is malformed, or two members share a URL.
pub fn existing_members(text: &str, token: &str) -> Result<Vec<InitialMember>, ConfigError> {
    parse_members(text, token, true)
}

fn parse_members(text: &str, token: &str, allows_unnamed: bool) -> Result<Vec<InitialMember>, ConfigError> {
    let is_complete = |(name, url): &(&str, &str)| (allows_unnamed || !name.is_empty()) && !url.is_empty();
    let mut by_name: BTreeMap<&str, Vec<Url>> = BTreeMap::new();
    for part in parts(text) {
        let Some((name, url)) = part.split_once('=').filter(is_complete) else {
            return Err(ConfigError::invalid(format!("--initial-cluster: empty URL or name given in {part:?}")));
        };
        by_name.entry(name).or_default().push(parse_url(url.trim())?);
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

/// Returns whether two TCP URLs differ at most in their hosts.
#[must_use]
pub fn may_be_equal(url: &Url, other: &Url) -> bool {
    let addresses = (url.address(), other.address());
    url.is_secure() == other.is_secure()
        && matches!(addresses, (Address::Tcp { port: a, .. }, Address::Tcp { port: b, .. }) if a == b)
}

/// Returns whether two lists of URLs `resolve` to the same addresses. As in etcd, a host name matches its IP address.
pub fn are_equal(urls: &[Url], others: &[Url], resolve: impl Fn(&Url) -> Vec<SocketAddr>) -> bool {
    let is_equal = |url: &Url, other: &Url| {
        url == other || may_be_equal(url, other) && resolve(url).iter().any(|address| resolve(other).contains(address))
    };
    urls.len() == others.len() && urls.iter().all(|url| others.iter().any(|other| is_equal(url, other)))
}

/// Returns the ID of the member `name`, which `cluster` must list with URLs that `are_equal` to the `advertised` ones.
///
/// # Errors
/// The name is not in the cluster, or the URLs differ.
pub fn own_member(
    cluster: &[InitialMember],
    name: &str,
    advertised: &[Url],
    are_equal: impl Fn(&[Url], &[Url]) -> bool,
) -> Result<NodeId, ConfigError> {
    let Some(own) = cluster.iter().find(|member| member.name == name) else {
        let names = cluster.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
        let text = format!("couldn't find local name {name:?} in the initial cluster configuration, which has {names}");
        return Err(ConfigError::invalid(text));
    };
    if are_equal(&own.peer_urls, advertised) {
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

/// Splits a comma-separated list. Empty items are skipped, because templates often leave a trailing comma.
pub fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// Parses a URL. Extra slashes around the address are ignored, because templates often produce them.
///
/// # Errors
/// The URL is malformed. The message is etcd's.
pub fn parse_url(text: &str) -> Result<Url, ConfigError> {
    let url = match text.split_once("://") {
        Some((scheme @ ("http" | "https" | "HTTP" | "HTTPS"), rest)) => {
            format!("{scheme}://{}", rest.trim_matches('/')).parse()
        }
        _ => text.parse(),
    };
    url.map_err(|message: String| ConfigError::invalid(message))
}
