//! Answers the questions of a member that has lost its log or its applied state: which configurations are active, and
//! whether the cluster has excluded an incarnation.

use quorate_core::entry::{Configuration, RecoveryState};
use quorate_core::raft::Raft;
use quorate_core::store::View;
use quorate_core::{Incarnation, LogIndex, NodeId};

use crate::service::MemberStatus;

/// The active configurations according to one member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumInfo {
    recovery_state: RecoveryState,
    commit: LogIndex,
    /// The last committed configuration, followed by a later one if there is any.
    configs: Vec<Configuration>,
}

impl QuorumInfo {
    /// Reads the active configurations from the log of `raft`.
    #[must_use]
    pub fn of(raft: &Raft) -> Self {
        let commit = raft.status().commit;
        let later = (raft.config_index() > commit).then(|| raft.status().config.clone());
        Self {
            recovery_state: raft.status().recovery_state,
            commit,
            configs: raft.config_at(commit).into_iter().chain(later).collect(),
        }
    }

    /// Returns the voters of each active configuration. A joint configuration counts as two. The result is empty if
    /// this member is not in [`RecoveryState::Normal`], because its knowledge may be outdated.
    #[must_use]
    pub fn active_configs(&self) -> Vec<Vec<NodeId>> {
        if self.recovery_state != RecoveryState::Normal {
            return Vec::new();
        }
        let sets = self.configs.iter().flat_map(|config| [&config.voters, &config.outgoing]);
        sets.filter(|set| !set.is_empty()).map(|set| set.keys().copied().collect()).collect()
    }

    /// Whether the cluster has permanently excluded `incarnation`, a member ID with its incarnation. `config_index` is
    /// the index of the last configuration in that incarnation's log.
    ///
    /// The incarnation is excluded if an alarm in `view` says so, or if another incarnation has replaced it. It counts
    /// as replaced if no active configuration names it and this member has committed everything up to `config_index`,
    /// so that this member's configurations are not older. Otherwise a leader may still need it.
    ///
    /// Call this only on a member whose own state is intact.
    #[must_use]
    pub fn is_excluded(&self, view: &View, incarnation: (NodeId, Incarnation), config_index: LogIndex) -> bool {
        let is_replaced = || {
            let is_named = self.configs.iter().flat_map(Configuration::members).any(|named| named == incarnation);
            self.recovery_state == RecoveryState::Normal && self.commit >= config_index && !is_named
        };
        view.excludes(incarnation) || is_replaced()
    }

    /// Whether a member with this `status` and `view` tells a peer that [it is excluded](Self::is_excluded). A member whose
    /// own state is diverged or still empty does not.
    #[must_use]
    pub fn reports_excluded(
        &self,
        status: &MemberStatus,
        view: &View,
        incarnation: (NodeId, Incarnation),
        config_index: LogIndex,
    ) -> bool {
        !status.is_diverged
            && view.members().iter().next().is_some()
            && self.is_excluded(view, incarnation, config_index)
    }
}
