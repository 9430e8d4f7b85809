//! Compares peer URLs in which a host name may stand for an IP address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_core::NodeId;
use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::{self, InitialMember, are_equal, may_be_equal};
use quorate_member::url::{Address, Url};
use quorate_system::net;
use tracing::warn;

/// How long a new member waits for names. A pod's DNS record often appears only after the pod has started. (etcd)
pub(crate) const NEW_MEMBER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member of an existing cluster waits for its name in `--initial-cluster`. It can start without the answer.
pub(crate) const RESTART_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The addresses of the URLs that a comparison needs. A URL that did not resolve in time has none.
#[derive(Default)]
pub(super) struct Resolved(BTreeMap<Url, Vec<SocketAddr>>);

impl Resolved {
    /// Resolves the URLs in which the two lists differ, and retries until `timeout`.
    pub(super) async fn differences(ours: &[Url], theirs: &[Url], timeout: Duration) -> Self {
        let urls = [unmatched(ours, theirs), unmatched(theirs, ours)].concat();
        let found = join_all(urls.iter().map(|url| tokio::time::timeout(timeout, until_resolved(url)))).await;
        Self(urls.into_iter().zip(found.into_iter().map(Result::unwrap_or_default)).collect())
    }

    pub(super) fn are_equal(&self, urls: &[Url], others: &[Url]) -> bool {
        are_equal(urls, others, |url| self.0.get(url).cloned().unwrap_or_default())
    }
}

/// Returns the `urls` that are not among `others`, but may resolve to one of them.
fn unmatched(urls: &[Url], others: &[Url]) -> Vec<Url> {
    let has_candidate = |url| others.iter().any(|other| !urls.contains(other) && may_be_equal(url, other));
    urls.iter().filter(|url| !others.contains(url) && has_candidate(url)).cloned().collect()
}

async fn until_resolved(url: &Url) -> Vec<SocketAddr> {
    let Address::Tcp { host, port } = url.address() else { return Vec::new() };
    loop {
        match net::resolve(host, *port).await {
            Ok(addresses) => return addresses,
            Err(error) => warn!(url = url.to_string(), error = error.to_string(), "failed to resolve URL Host"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the ID of the member `name`, whose URLs in `cluster` must resolve to the `advertised` ones within `timeout`.
pub(crate) async fn own_member(
    cluster: &[InitialMember],
    name: &str,
    advertised: &[Url],
    timeout: Duration,
) -> Result<NodeId, ConfigError> {
    let listed = cluster.iter().find(|member| member.name == name).map_or(&[][..], |member| &member.peer_urls);
    let resolved = Resolved::differences(listed, advertised, timeout).await;
    initial_cluster::own_member(cluster, name, advertised, |urls, others| resolved.are_equal(urls, others)).map_err(
        |error| match resolved.0.iter().find(|(_, addresses)| addresses.is_empty()) {
            Some((url, _)) => ConfigError { message: format!("{} (failed to resolve {url})", error.message), ..error },
            None => error,
        },
    )
}

/// Runs [`own_member`] for synchronous code. It uses a new thread, because the caller may be inside a runtime.
pub(crate) fn own_member_blocking(
    cluster: &[InitialMember],
    name: &str,
    advertised: &[Url],
    timeout: Duration,
) -> Result<NodeId, ConfigError> {
    let failed = |error: std::io::Error| ConfigError::invalid(format!("cannot resolve the peer URLs: {error}"));
    let resolve = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(failed)?;
        runtime.block_on(own_member(cluster, name, advertised, timeout))
    };
    initial_cluster::own_member(cluster, name, advertised, <[Url]>::eq).or_else(|_| {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, resolve).map_err(failed)?;
            thread.join().expect("resolving does not panic")
        })
    })
}
