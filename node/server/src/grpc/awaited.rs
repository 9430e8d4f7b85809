//! Names the members that a cluster without a leader is waiting for, for logs and health checks.

use quorate_core::NodeId;
use quorate_core::raft::Raft;

use super::Server;

/// The voters that are known to have lost their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataLoss {
    pub(crate) voters: Vec<NodeId>,
    /// Whether the remaining voters could not elect a leader even if all of them were running.
    pub(crate) is_quorum_lost: bool,
}

impl Server {
    /// Describes which initial members have not started yet. Returns `None` once the cluster has formed.
    pub(crate) fn awaited_members(&self) -> Option<String> {
        let missing = self.member.with_raft(Raft::missing_initial_members);
        (!missing.is_empty()).then(|| format!("waiting for initial members to start: {}", self.names(&missing)))
    }

    /// Describes the loss of so much data that the cluster can never elect a leader, if this member has found one.
    pub(crate) fn lost_quorum(&self) -> Option<String> {
        let loss = self.data_loss.borrow().clone();
        loss.is_quorum_lost.then(|| {
            format!(
                "the quorum is lost for good, because too many voters have lost their data ({}); waiting does not help, \
                 see docs/operations/recovery.md#lost-quorum",
                self.names(&loss.voters)
            )
        })
    }

    /// Lists the members by name, or by ID if the name is unknown.
    pub(crate) fn names(&self, ids: &[NodeId]) -> String {
        let published = self.member.published();
        let name = |id: &NodeId| {
            let published = published.view.members().get(*id).map(|member| member.name.clone());
            let initial = || self.settings.initial_cluster.iter().find(|it| it.id == *id).map(|it| it.name.clone());
            published.filter(|name| !name.is_empty()).or_else(initial).unwrap_or_else(|| format!("{:x}", id.0))
        };
        ids.iter().map(name).collect::<Vec<_>>().join(", ")
    }
}
