//! A set to which elements are added, and which is read as a whole.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Effect, Spec};

/// The specification of a set that is initially empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Set;

/// A call on the set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Added an element.
    Add(i64),
    /// Read exactly these elements.
    Read(BTreeSet<i64>),
}

impl Spec for Set {
    type Op = Op;
    type State = Arc<BTreeSet<i64>>;
    type Partition = ();

    fn initial(&self) -> Arc<BTreeSet<i64>> {
        Arc::default()
    }

    fn partition(&self, _: &Op) {}

    fn step(&self, state: &Arc<BTreeSet<i64>>, op: &Op) -> Effect<Arc<BTreeSet<i64>>> {
        match op {
            Op::Add(element) if state.contains(element) => Effect::To(Arc::clone(state)),
            Op::Add(element) => Effect::To(Arc::new(state.iter().copied().chain([*element]).collect())),
            Op::Read(found) if *found == **state => Effect::Same,
            Op::Read(_) => Effect::Wrong,
        }
    }

    fn apply(&self, state: &mut Arc<BTreeSet<i64>>, op: &Op) -> bool {
        match op {
            Op::Add(element) => _ = Arc::make_mut(state).insert(*element),
            Op::Read(found) => return *found == **state,
        }
        true
    }
}
