//! A FIFO queue and an unordered queue.

mod sweep;

use std::collections::VecDeque;

use super::{Call, Effect, Failure, Spec};

/// A call on a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Enqueued an item. No item is enqueued twice.
    Enqueue(i64),
    /// Dequeued this item, or `None` if the queue was empty.
    Dequeue(Option<i64>),
    /// A dequeue without a response, which may have removed any item.
    DequeueUnanswered,
}

/// The specification of a FIFO queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ordered;

impl Spec for Ordered {
    type Op = Op;
    type State = VecDeque<i64>;
    type Partition = ();

    fn initial(&self) -> VecDeque<i64> {
        VecDeque::new()
    }

    fn partition(&self, _: &Op) {}

    fn step(&self, state: &VecDeque<i64>, op: &Op) -> Effect<VecDeque<i64>> {
        match op {
            Op::Dequeue(taken) if state.front() != taken.as_ref() => Effect::Wrong,
            Op::Dequeue(None) => Effect::Same,
            _ => {
                let mut next = state.clone();
                self.apply(&mut next, op);
                Effect::To(next)
            }
        }
    }

    fn apply(&self, state: &mut VecDeque<i64>, op: &Op) -> bool {
        match op {
            Op::Enqueue(item) => state.push_back(*item),
            Op::Dequeue(taken) if state.front() != taken.as_ref() => return false,
            Op::Dequeue(_) | Op::DequeueUnanswered => _ = state.pop_front(),
        }
        true
    }

    fn is_read(&self, op: &Op) -> Option<bool> {
        Some(*op == Op::Dequeue(None))
    }

    fn check(&self, calls: &[Call<Op>], steps: &mut u64) -> Result<(), Failure> {
        sweep::check(calls, steps)
    }
}

/// The specification of a queue that returns its items in any order. It does not check that the queue was empty when a
/// dequeue returned nothing, so each item can be checked independently.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unordered;

impl Spec for Unordered {
    type Op = Op;
    /// Whether the item is in the queue.
    type State = bool;
    type Partition = Option<i64>;

    fn initial(&self) -> bool {
        false
    }

    fn partition(&self, op: &Op) -> Option<i64> {
        match op {
            Op::Enqueue(item) => Some(*item),
            Op::Dequeue(taken) => *taken,
            Op::DequeueUnanswered => None,
        }
    }

    fn step(&self, is_in: &bool, op: &Op) -> Effect<bool> {
        match (op, is_in) {
            (Op::Enqueue(_), false) => Effect::To(true),
            (Op::Dequeue(Some(_)), true) => Effect::To(false),
            (Op::Dequeue(None) | Op::DequeueUnanswered, _) => Effect::Same,
            _ => Effect::Wrong,
        }
    }
}
