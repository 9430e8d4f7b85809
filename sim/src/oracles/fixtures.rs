//! Test fixtures that several oracles share.

use quorate_api::mvccpb;
use quorate_core::entry::{Configuration, RecoveryState};
use quorate_core::raft::{Role, Status};
use quorate_core::request::KeyValue;
use quorate_core::{Incarnation, LogIndex, NodeId, Revision, Term};
use quorate_jepsen::model::{Change, Kv};
use quorate_member::wire::response::key_value;

/// Returns the first event of revision `at`.
pub(super) fn event(kv: &Kv, at: i64) -> mvccpb::Event {
    let (kv, r#type) = match &kv.changes(Revision(at))[0] {
        Change::Put { kv, .. } => (kv.clone(), 0),
        Change::Delete { prev, .. } => (KeyValue { mod_revision: Revision(at), ..prev.clone() }, 1),
    };
    mvccpb::Event { r#type, kv: Some(key_value(kv)), prev_kv: None }
}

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
