//! Test fixtures that several oracles share.

use quorate_core::entry::{Configuration, RecoveryState};
use quorate_core::raft::{Role, Status};
use quorate_core::{Incarnation, LogIndex, NodeId, Term};

/// Member 1 leads term 2 among these voters.
pub(super) fn leader_of(voters: &[u64], outgoing: &[u64]) -> Status {
    let set = |ids: &[u64]| ids.iter().map(|id| (NodeId(*id), Incarnation(1))).collect();
    Status {
        term: Term(2),
        role: Role::Leader,
        leader: Some(NodeId(1)),
        recovery_state: RecoveryState::Normal,
        commit: LogIndex(9),
        last: LogIndex(9),
        config: Configuration { voters: set(voters), outgoing: set(outgoing), ..Configuration::default() },
    }
}
