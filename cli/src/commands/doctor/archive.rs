//! Collects the state of the continuous backup from the members' metrics and the cluster's policy.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::quorate::archive::v1::ArchivePolicyRequest;
use quorate_doctor::archive::{Archive, NoMetrics, Policy};
use tonic::Code;

use crate::client::Client;
use crate::doctor::{Cluster, Examined};
use crate::web::{self, FetchError};

/// A busy member needs longer for its metrics than for a call.
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the state of each cluster's archive.
pub(super) async fn collect(client: &Client, examined: &Examined) -> Vec<Archive> {
    let mut config = client.config().clone();
    config.command_timeout = config.command_timeout.map(|timeout| timeout.max(METRICS_TIMEOUT));
    let mut archives = Vec::new();
    for cluster in &examined.clusters {
        let answered = Vec::from_iter(cluster.members.iter().filter(|member| member.answer.is_ok()));
        let pages = Vec::from_iter(cluster.answers().map(|answer| web::get(&config, &answer.endpoint, "/metrics")));
        let why = |error| if matches!(error, FetchError::TimedOut) { NoMetrics::TimedOut } else { NoMetrics::Failed };
        let pages = Vec::from_iter(join_all(pages).await.into_iter().map(|page| page.map_err(why)));
        let mut archive = Archive::new(examined, cluster, answered.into_iter().zip(pages));
        if archive.is_in_use() {
            archive.policy = Some(policy(client, cluster).await);
        }
        archives.push(archive);
    }
    archives
}

async fn policy(client: &Client, cluster: &Cluster) -> Policy {
    let voters = cluster.answers().filter(|answer| !answer.status.is_learner);
    let Some(latest) = voters.max_by_key(|answer| answer.status.raft_applied_index) else {
        return Policy::Unknown("no voter responds".to_owned());
    };
    match client.at(&latest.endpoint).silent().archive_policy(ArchivePolicyRequest {}).await {
        Ok(reply) => reply.into(),
        Err(status) if status.code() == Code::Unimplemented => Policy::OfLeader,
        Err(status) => Policy::Unknown(status.message().to_owned()),
    }
}
