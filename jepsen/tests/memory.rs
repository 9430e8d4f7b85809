//! The search keeps few states alive in a history whose calls rarely overlap.

use std::rc::Rc;

use quorate_jepsen::linearize::{Call, Effect, Spec, check};

/// A counter that panics if the search holds more than ten of its states at once.
struct Counter(Rc<()>);

impl Spec for Counter {
    type Op = u64;
    type State = (u64, Rc<()>);
    type Partition = ();

    fn initial(&self) -> Self::State {
        (0, Rc::clone(&self.0))
    }

    fn partition(&self, _: &u64) {}

    fn step(&self, (sum, _): &Self::State, amount: &u64) -> Effect<Self::State> {
        assert!(Rc::strong_count(&self.0) <= 10, "the search keeps states that it cannot return to");
        Effect::To((sum + amount, Rc::clone(&self.0)))
    }
}

#[test]
fn a_sequential_stretch_keeps_no_states() {
    let mut calls: Vec<_> = (0..10_000).map(|n| Call { op: n, invoked: 2 * n, returned: Some(2 * n + 1) }).collect();
    assert_eq!(check(&Counter(Rc::new(())), &calls, 100_000), Ok(()));
    // The search could return to the first two calls, because they overlap, but not to any later one.
    calls[0].returned = Some(3);
    assert_eq!(check(&Counter(Rc::new(())), &calls, 100_000), Ok(()));
}
