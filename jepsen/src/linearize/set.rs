//! A set to which elements are added, and which is read as a whole.
//!
//! Its check needs no search, because it is never wrong to add an element as late as possible. Each call therefore takes
//! effect when it returns, unless a call that returns earlier needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Call, Counterexample, Effect, Entry, Failure, Spec, events, spend};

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

    fn is_read(&self, op: &Op) -> Option<bool> {
        Some(matches!(op, Op::Read(_)))
    }

    fn check(&self, calls: &[Call<Op>], steps: &mut u64) -> Result<(), Failure> {
        spend(steps, calls.len())?;
        let mut sweep = Sweep { is_linearized: vec![false; calls.len()], ..Sweep::default() };
        for Entry { call, is_return } in events(calls) {
            match (&calls[call].op, is_return) {
                (Op::Add(element), false) => _ = sweep.adds.entry(*element).or_insert(call),
                (Op::Read(found), false) if calls[call].returned.is_some() => {
                    sweep.reads.insert((found.len(), call), found);
                }
                (Op::Read(_), false) => {}
                (Op::Add(element), true) => {
                    sweep.linearize_reads(|found| !found.contains(element));
                    sweep.add(*element, call);
                }
                (Op::Read(_), true) if sweep.is_linearized[call] => {}
                (Op::Read(own), true) => {
                    sweep.linearize_reads(|found| found.len() <= own.len());
                    if !sweep.is_linearized[call] {
                        return Err(Failure::NotLinearizable(Counterexample { longest: sweep.order, stuck: call }));
                    }
                }
            }
        }
        Ok(())
    }
}

/// A partial linearization, up to some event of the history.
#[derive(Default)]
struct Sweep<'c> {
    order: Vec<usize>,
    is_linearized: Vec<bool>,
    /// The state after `order`.
    elements: BTreeSet<i64>,
    /// The first call that was invoked to add each element.
    adds: BTreeMap<i64, usize>,
    /// The running reads that have not been tried yet, by their size and their call.
    reads: BTreeMap<(usize, usize), &'c BTreeSet<i64>>,
}

impl Sweep<'_> {
    fn linearize(&mut self, call: usize) {
        if !std::mem::replace(&mut self.is_linearized[call], true) {
            self.order.push(call);
        }
    }

    fn add(&mut self, element: i64, call: usize) {
        self.elements.insert(element);
        self.linearize(call);
    }

    /// Linearizes the running reads that cannot wait, because they are `is_due`, and the smaller ones before them. A read
    /// that is impossible now stays unlinearized, so the check fails when it returns.
    fn linearize_reads(&mut self, is_due: impl Fn(&BTreeSet<i64>) -> bool) {
        let Some((&last, _)) = self.reads.iter().rfind(|(_, found)| is_due(found)) else { return };
        while let Some(first) = self.reads.first_entry().filter(|first| *first.key() <= last) {
            let ((_, call), found) = first.remove_entry();
            let adds = found.difference(&self.elements).map(|element| Some((*element, *self.adds.get(element)?)));
            if let Some(adds) = adds.collect::<Option<Vec<_>>>().filter(|_| self.elements.is_subset(found)) {
                adds.into_iter().for_each(|(element, add)| self.add(element, add));
                self.linearize(call);
            }
        }
    }
}
