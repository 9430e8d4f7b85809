//! What a member says to others that have lost their log or their applied state: which configurations are active, and
//! whether the cluster has excluded an incarnation.

use quorate_core::entry::{Configuration, RecoveryState};
use quorate_core::raft::Raft;
use quorate_core::store::View;
use quorate_core::{Incarnation, LogIndex, NodeId};

/// The active configurations, as one member's log has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumInfo {
    recovery_state: RecoveryState,
    commit: LogIndex,
    /// The last committed one, and a later one if there is any.
    configs: Vec<Configuration>,
}

impl QuorumInfo {
    /// As the log of `raft` has them.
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

    /// The voters of each active configuration; a joint one counts as two. Empty if this member is not in
    /// [`RecoveryState::Normal`]: what it knows may be outdated.
    #[must_use]
    pub fn active_configs(&self) -> Vec<Vec<NodeId>> {
        if self.recovery_state != RecoveryState::Normal {
            return Vec::new();
        }
        let sets = self.configs.iter().flat_map(|config| [&config.voters, &config.outgoing]);
        sets.filter(|set| !set.is_empty()).map(|set| set.keys().copied().collect()).collect()
    }

    /// Whether the cluster has excluded `incarnation` (a member and its incarnation) for good. `config_index` is that
    /// of the last configuration in its log. Either an alarm in `view` says so, or another incarnation has taken its
    /// place: no active configuration names it, and this member has committed everything up to `config_index`, so its
    /// configurations are not older. Otherwise a leader may still need it. Only to be asked of a member whose own state
    /// is sound.
    #[must_use]
    pub fn is_excluded(&self, view: &View, incarnation: (NodeId, Incarnation), config_index: LogIndex) -> bool {
        let is_replaced = || {
            let is_named = self.configs.iter().flat_map(Configuration::members).any(|named| named == incarnation);
            self.recovery_state == RecoveryState::Normal && self.commit >= config_index && !is_named
        };
        view.excludes(incarnation) || is_replaced()
    }
}
