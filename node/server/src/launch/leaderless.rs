//! Says what a member without a leader waits for: in the log again and again, and to those who ask for its health.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::raft::Raft;
use quorate_core::rows::Rows;
use tracing::warn;

use super::grpc::Server;
use super::peer::Directory;

/// How long there may be no leader before that is logged: elections and starts take less.
const PATIENCE: Duration = Duration::from_secs(3);
/// Between two log lines.
const INTERVAL: Duration = Duration::from_secs(10);

impl<S: Rows + Send + Sync + 'static> Server<S> {
    /// For whom this member waits before its cluster begins; `None` if it has begun.
    pub(super) fn awaited_members(&self) -> Option<String> {
        let missing = self.member.with_raft(Raft::missing_initial_members);
        (!missing.is_empty()).then(|| format!("waiting for initial members to start: {}", self.names(&missing)))
    }

    /// Members by name, as far as they have told one, or their IDs.
    fn names(&self, ids: &[NodeId]) -> String {
        let published = self.member.published();
        let name = |id: &NodeId| {
            let published = published.view.members().get(*id).map(|member| member.name.clone());
            let initial = || self.settings.initial_cluster.iter().find(|it| it.id == *id).map(|it| it.name.clone());
            published.filter(|name| !name.is_empty()).or_else(initial).unwrap_or_else(|| format!("{:x}", id.0))
        };
        ids.iter().map(name).collect::<Vec<_>>().join(", ")
    }
}

/// Logs who is missing, for as long as the member has no leader. Never ends.
pub(super) async fn log_lost_quorum<S: Rows + Send + Sync + 'static>(
    server: Arc<Server<S>>,
    directory: Arc<Directory>,
) {
    let mut status = server.member.status_changes();
    loop {
        if status.wait_for(|status| status.leader.is_none()).await.is_err() {
            return std::future::pending().await; // The member stops.
        }
        let has_leader = status.wait_for(|status| status.leader.is_some());
        if tokio::time::timeout(PATIENCE, has_leader).await.is_ok() {
            continue;
        }
        loop {
            match server.awaited_members() {
                Some(text) if server.member.with_raft(Raft::waits_after_restore) => warn!(
                    "{text}; this member was restored, and begins with a majority that was restored from the same state. If the \
                     others run already, move its data directory aside: then it joins them"
                ),
                Some(text) => warn!(
                    "{text}; with one of them missing nobody can tell a new cluster from one whose data that member holds. \
                     --initial-cluster-majority begins with a majority"
                ),
                None => warn!(
                    unreachable = server.names(&directory.unreachable()),
                    "no leader: the cluster has lost its quorum, or this member cannot reach it"
                ),
            }
            if tokio::time::timeout(INTERVAL, status.wait_for(|status| status.leader.is_some())).await.is_ok() {
                break;
            }
        }
    }
}
