//! `reload`: a member that loaded its rows now would have the state that it has. Real restarts show a difference only if
//! somebody asks for it before it is overwritten.

use quorate_core::NodeId;
use quorate_core::parallel::Sequential;
use quorate_core::rows::Rows;
use quorate_core::store::Store;

use super::{Oracle, Verdict};

/// `member` has `store` in memory, and these `rows`.
///
/// # Errors
/// The rows cannot be loaded, or give another state. Keys are left to clients, who read them all the time.
pub fn check(member: usize, store: &Store, rows: &(dyn Rows + Sync)) -> Verdict {
    let fail = |text: String| Err(Oracle::Reload.violation(format!("member {member} {text}")));
    let state = |store: &Store| {
        let view = store.view();
        let (alarms, revisions) = (view.alarms().collect::<Vec<_>>(), (view.revision(), view.compacted()));
        (revisions, view.all_leases(), view.members().clone(), alarms, view.auth().state(), view.logical_bytes())
    };
    match Store::load_as(NodeId(0), store.feature_level(), rows, &Sequential) {
        Err(error) => fail(format!("cannot load its rows: {error}")),
        Ok(loaded) if state(&loaded) != state(store) => {
            fail(format!("has {:?}, and loads {:?}", state(store), state(&loaded)))
        }
        Ok(loaded) if !loaded.knows_same_proposals(store) => fail("loads other proposals as applied".into()),
        Ok(_) => Ok(()),
    }
}
