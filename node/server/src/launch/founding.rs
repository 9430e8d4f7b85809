//! Keeps a member without data from founding an empty cluster if its real data or its real cluster is in sight.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_member::peer::applicant::Joined;
use quorate_storage::datadir::DataDirError;
use quorate_storage::misplaced;
use quorate_tls::Connector;
use tracing::info;

use crate::config::{ClusterState, MemberConfig};
use crate::peer::etcd::survey::{Surveyor, has_url};
use crate::peer::join;

/// The timeout of a request to another member. It is short, because a machine that is down delays the start by it.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Checks that a member may start on its data directory, if that holds no log.
///
/// # Errors
/// The member's data is at another level of the directory tree, or an etcd cluster lists the member.
pub(super) async fn check(config: &MemberConfig, connector: &Connector) -> Result<(), DataDirError> {
    let path = &config.data_dir;
    if config.is_initialized() {
        misplaced::forget_cluster(path);
        return Ok(());
    }
    misplaced::check_is_not_member_dir(path)?;
    let (ClusterState::New, Some(member)) = (config.state, config.member) else { return Ok(()) };
    if let Err(refusal) = misplaced::check_surroundings(path, member) {
        // The data may have been moved aside on purpose, so that the running cluster rebuilds this member.
        let own = (config.cluster, member);
        join::active_configs(config.start_flags(), own, connector).await.map_err(|_| refusal)?;
    }
    if is_listed_by_etcd(config, connector).await {
        misplaced::remember_cluster(path)?;
    }
    misplaced::check_no_cluster(path)
}

/// Returns the running cluster that a member without data joins, although its flags describe a new cluster.
pub(super) async fn running_cluster(config: &MemberConfig, connector: &Connector) -> Option<Joined> {
    if !config.start_flags().seeks_running_cluster(config.is_initialized()) {
        return None;
    }
    let joined = join::running_cluster(config.start_flags(), connector).await?;
    info!(cluster_id = format!("{:x}", joined.cluster.0), "the cluster is already running, so this member joins it");
    Some(joined)
}

/// Returns whether another initial member belongs to an etcd cluster that has a record of this member.
async fn is_listed_by_etcd(config: &MemberConfig, connector: &Connector) -> bool {
    let surveyor = Surveyor::new(connector, TIMEOUT);
    // Each URL is asked separately, because the answer of another empty member would end a common survey.
    let surveys = config.start_flags().other_urls().map(async |url| surveyor.witnesses(&[url.clone()].into()).await);
    let mut records = join_all(surveys).await.into_iter().flatten().flat_map(|witness| witness.members);
    records.any(|record| config.advertise_peer_urls.iter().any(|url| has_url(&record, url)))
}
