//! Collects the members' certificates from their metrics and their handshakes.

use futures_util::future::join_all;
use quorate_doctor::certificates::Observed;
use quorate_doctor::reports::members;
use quorate_tls::pki::InUse;
use quorate_tls::{Connector, Files, Options, Trust};
use tokio::time::timeout;

use crate::client::Config;
use crate::doctor::Examined;
use crate::members::examine::Records;
use crate::web;

/// Returns the certificates of each member that responds.
pub(super) async fn collect(config: &Config, examined: &Examined, records: &Records) -> Vec<Observed> {
    let observations = members(examined).filter_map(|(cluster, member)| {
        let peer_urls = &records.get(&(cluster.id, member.id))?.peer_ur_ls;
        Some(observe(config, member.label(), &member.answer.as_ref().ok()?.endpoint, peer_urls))
    });
    join_all(observations).await
}

async fn observe(config: &Config, member: String, endpoint: &str, peer_urls: &[String]) -> Observed {
    let (page, chain) = tokio::join!(web::get(config, endpoint, "/metrics"), presented(config, endpoint));
    let mut observed = Observed::new(member, page.ok().as_ref(), chain);
    // etcd lacks the metric, but its peer port presents a chain before it rejects the connection. The chain is not
    // verified, because peers may have their own CA and nothing is sent.
    if observed.lacks_metric()
        && let Some(url) = peer_urls.iter().find(|url| url.starts_with("https://"))
        && let Ok(connector) = Connector::new(&Files::default(), Trust::Anyone, Options::default())
    {
        observed.add_peer_chain(&presented(&Config { connector: connector.for_http1(), ..config.clone() }, url).await);
    }
    observed
}

/// Returns the chain that `endpoint` presents, or nothing if there is no handshake.
async fn presented(config: &Config, endpoint: &str) -> Vec<InUse> {
    let Ok((uri, connector)) = config.target(endpoint) else { return Vec::new() };
    let limit = config.command_timeout.unwrap_or(config.dial_timeout);
    timeout(limit, connector.server_certificates(uri)).await.ok().and_then(Result::ok).unwrap_or_default()
}
