//! `reload`: loading a member's stored rows gives the state that the member has in memory. A real restart reveals a
//! difference only if a client reads the affected data before it is overwritten.

use quorate_core::NodeId;
use quorate_core::parallel::{Parallel, Sequential};
use quorate_core::rows::Rows;
use quorate_core::store::Store;

use super::evidence::Clue;
use super::{Oracle, Verdict};
use crate::devices::name::Name;

/// Loads a store with this many [staging bytes](Parallel::staging_bytes).
struct Staging(usize);

impl Parallel for Staging {
    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O> {
        Sequential.map(inputs, job)
    }

    fn staging_bytes(&self) -> usize {
        self.0
    }
}

/// Checks that loading `rows` gives the `store` that `member` has in memory.
///
/// # Errors
/// The rows cannot be loaded, or give a different state. Keys are not compared, because client reads check them
/// constantly.
pub(crate) fn check(member: usize, store: &Store, rows: &(dyn Rows + Sync)) -> Verdict {
    let fail = |text: String| {
        Err(Oracle::Reload
            .violation(format!("{member} {text}", member = Name(member)))
            .involving([Clue::Member(member)]))
    };
    let state = |store: &Store| {
        let view = store.view();
        let (alarms, revisions) = (view.alarms().collect::<Vec<_>>(), (view.revision(), view.compacted()));
        (revisions, view.all_leases(), view.members().clone(), alarms, view.auth().state(), view.logical_bytes())
    };
    match Store::load_as(NodeId(0), store.feature_level(), rows, &Staging(store.applied().0.0 as usize % 1_000)) {
        Err(error) => fail(format!("cannot load its rows: {error}")),
        Ok(loaded) if state(&loaded) != state(store) => {
            fail(format!("has {:?} in memory, but loads {:?}", state(store), state(&loaded)))
        }
        Ok(loaded) if !loaded.knows_same_proposals(store) => fail("loads a different set of applied proposals".into()),
        Ok(_) => Ok(()),
    }
}
