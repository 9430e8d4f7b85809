//! Checks the real-time order: an operation that is invoked after a response has arrived must not see an older state.

use quorate_core::Revision;

use super::checkpoint::{ByOperation, Checkpoint};
use super::footprint::{changed, fits, is_serializable};
use super::{Rule, Violation};
use crate::history::{Event, History, OpId};

/// What real time says about the order of operations.
#[derive(Debug)]
pub(super) struct RealTimeOrder {
    /// For each operation the newest revision that any client knew when it was invoked; at least 1.
    known: ByOperation<Revision>,
    /// The ID of the operation that would be invoked next.
    next: OpId,
    /// The newest revision in any answer or observation.
    pub(super) last: Revision,
}

impl RealTimeOrder {
    /// The newest revision known when `id` was invoked: it and all before it were made earlier.
    pub(super) fn known_at(&self, id: OpId) -> Revision {
        self.known[id]
    }

    /// As [`RealTimeOrder::known_at`]; `id` may also be the operation that is invoked next.
    pub(super) fn known_before(&self, id: OpId) -> Revision {
        if id == self.next { self.last } else { self.known_at(id) }
    }
}

/// Checks that no answer contradicts the real-time order.
pub(super) fn check(history: &History, checkpoint: &Checkpoint) -> Result<RealTimeOrder, Violation> {
    let known = checkpoint.by_operation(history, |retained| retained.known, checkpoint.revision());
    let mut order = RealTimeOrder { known, next: history.next_id(), last: checkpoint.revision() };
    for event in history.events() {
        match *event {
            Event::Invoke(id) => order.known[id] = order.last,
            Event::Observe(number) => order.last = order.last.max(history.observation(number).revision()),
            Event::Complete(id) if checkpoint.is_explained(id) => {}
            Event::Complete(id) => {
                let operation = history.get(id);
                let Some(response) = operation.response() else { continue };
                if !fits(&operation.op, response) {
                    return Err(Violation::new(history, Rule::Shape, &[id], "the answer does not fit the request"));
                }
                let (known, revision) = (order.known_at(id), response.revision());
                let is_stale = match changed(response) {
                    Some(true) => revision <= known,
                    _ => revision < known && !is_serializable(&operation.op),
                };
                if is_stale || revision < Revision(1) {
                    return Err(violation(history, id, revision, known));
                }
                order.last = order.last.max(revision);
            }
        }
    }
    Ok(order)
}

fn violation(history: &History, id: OpId, revision: Revision, known: Revision) -> Violation {
    let told = history.events().iter().find_map(|event| match *event {
        Event::Complete(id) => (history.get(id).response()?.revision() >= known).then_some(Some(id)),
        Event::Observe(number) => (history.observation(number).revision() >= known).then_some(None),
        Event::Invoke(_) => None,
    });
    let operations: Vec<OpId> = told.flatten().into_iter().chain([id]).collect();
    let what =
        format!("revision {known} was known before #{} was invoked, yet its answer is of revision {revision}", id.0);
    Violation::new(history, Rule::RealTime, &operations, &what)
}
