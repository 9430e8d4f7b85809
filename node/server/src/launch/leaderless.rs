//! Logs periodically what a member without a leader is waiting for.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::raft::Raft;
use tokio::time::Instant;
use tracing::{error, warn};

use crate::grpc::DataLoss;
use crate::grpc::Server;
use crate::peer::etcd::survey::{Surveyor, Witness};
use crate::peer::{Directory, Failure};

/// How long the member may be without a leader before it logs a warning. Normal elections and starts take less time.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// The interval between warnings.
const INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which the other members are asked whether they have their data.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// The section of the manual about new addresses and copies.
const MOVES: &str = "docs/operations/cluster.md#move-members";

/// Returns whether an etcd answers at the URL of another member.
async fn has_etcd_peer(directory: &Directory) -> bool {
    let urls = directory.others().into_iter().collect();
    let witnesses = Surveyor::new(directory.connector(), Duration::from_secs(1)).witnesses(&urls).await;
    witnesses.iter().any(Witness::is_etcd)
}

/// Logs the missing members whenever this member has no leader. The future never completes.
pub(super) async fn log_lost_quorum(server: Arc<Server>, directory: Arc<Directory>) {
    let mut status = server.member.status_changes();
    loop {
        if status.wait_for(|status| status.leader.is_none()).await.is_err() {
            return std::future::pending().await; // The member stops.
        }
        let has_leader = status.wait_for(|status| status.leader.is_some());
        if tokio::time::timeout(GRACE_PERIOD, has_leader).await.is_ok() {
            continue;
        }
        tokio::select! {
            never = keep_explaining(&server, &directory) => match never {},
            _ = status.wait_for(|status| status.leader.is_some()) => {}
        }
        server.data_loss.send_replace(DataLoss::default());
    }
}

/// Keeps the server's [`DataLoss`] up to date. Logs a warning periodically, and whenever the loss changes.
async fn keep_explaining(server: &Server, directory: &Directory) -> Infallible {
    let mut next_warning = Instant::now();
    loop {
        // Voters that run etcd cannot be asked.
        let loss = match server.migration.follows_etcd() {
            true => DataLoss::default(),
            false => DataLoss::find(directory, &server.member.status().raft).await,
        };
        let has_changed = server.data_loss.send_replace(loss.clone()) != loss;
        if has_changed || Instant::now() >= next_warning {
            next_warning = Instant::now() + INTERVAL;
            explain(server, directory, &loss).await;
        }
        tokio::time::sleep(SURVEY_INTERVAL).await;
    }
}

async fn explain(server: &Server, directory: &Directory, loss: &DataLoss) {
    let awaited = server.awaited_members();
    let has_etcd = awaited.is_some() && has_etcd_peer(directory).await;
    if has_etcd {
        // Otherwise empty members would form a cluster once they had replaced every etcd.
        server.member.etcd_found();
    }
    let unreachable = server.names(&directory.unreachable());
    let objection = directory.dials().into_values().flatten().find(|failure| failure.kind == Failure::Misplaced);
    match awaited {
        Some(_) if has_etcd => warn!(
            "this member has started a new cluster, but other members of --initial-cluster run etcd. To join \
             them, remove this member with `etcdctl member remove`, add it again, and start it with an empty \
             data directory and --initial-cluster-state=existing"
        ),
        Some(text) if server.member.with_raft(Raft::waits_after_restore) => warn!(
            "{text}; this member was restored and needs a majority of members restored from the same state. \
             If the other members are already running, move this member's data directory aside and restart \
             it so that it joins them. See docs/operations/recovery.md#data-from-a-former-cluster"
        ),
        Some(text) => warn!(
            "{text}; a new cluster waits for all of them, because a missing member could hold the data of an \
             existing cluster. To start with only a majority, set --initial-cluster-majority"
        ),
        None if server.migration.status().halted.is_some() => {} // It ignores its leader, and has logged why.
        None if let Some(text) = server.lost_quorum() => error!("no leader: {text}"),
        None if let Some(failure) = objection => error!("no leader: {}. See {MOVES}", failure.reason),
        None if directory.is_displaced() => warn!(
            unreachable,
            "no leader, and this member's peer URLs are not those in the member list. Start a majority of the voters. If \
             members have new addresses, give each the current URLs of all in --initial-cluster, and its own in \
             --initial-advertise-peer-urls. Peers before 0.6.0 need `quoratectl member update`. See {MOVES}"
        ),
        None => warn!(
            unreachable,
            without_data = (!loss.voters.is_empty()).then(|| server.names(&loss.voters)),
            "no leader: the cluster has lost its quorum, or this member cannot reach it. This ends once a majority of the \
             voters runs with its data and is connected. If that is impossible, see docs/operations/recovery.md#lost-quorum"
        ),
    }
}
