//! Puts a cluster of three members into a state that no request can bring about: a known leader, or a member that lags.

use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_api::etcdserverpb as pb;
use quorate_launcher::Signal;

use crate::api::{self, TIMEOUT};
use crate::differential::cluster::Cluster;

/// The member that misses writes.
pub(crate) const LAGGING: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Makes the first member the leader.
    LeadFirst,
    /// Pauses [`LAGGING`] and closes its peer connections, so that it misses the next writes.
    Detach,
    /// Cuts all peer links and resumes [`LAGGING`], which therefore cannot catch up.
    Strand,
    /// Restores the links, and waits until all members have caught up.
    Heal,
}

pub(crate) async fn arrange(cluster: &mut Cluster, change: Change) -> anyhow::Result<()> {
    let all = cluster.channels.len();
    match change {
        Change::LeadFirst => lead_first(cluster).await,
        Change::Detach => {
            cluster.wait_until_serving(LAGGING).await?;
            cluster.process(LAGGING).pause()?;
            connect(cluster, LAGGING).await
        }
        Change::Strand => {
            cluster.restart_relays(0)?;
            Ok(cluster.process(LAGGING).signal(Signal::CONT)?)
        }
        Change::Heal => connect(cluster, all).await,
    }
}

/// Connects only the first `count` members, and waits until they serve.
async fn connect(cluster: &mut Cluster, count: usize) -> anyhow::Result<()> {
    cluster.restart_relays(count)?;
    // Closing the connections may cause an election.
    cluster.count_terms_from_now(count).await
}

async fn lead_first(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (began, target_id) = (Instant::now(), cluster.identities.members[0]);
    loop {
        let status = api::call(&cluster.channels[0], pb::StatusRequest {}, None).await;
        if status.is_ok_and(|status| status.leader == target_id) {
            return cluster.count_terms_from_now(cluster.channels.len()).await;
        }
        ensure!(began.elapsed() < TIMEOUT, "the first member did not become the leader");
        for channel in &cluster.channels[1..] {
            // A follower refuses this call.
            let _ = api::call(channel, pb::MoveLeaderRequest { target_id }, None).await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
