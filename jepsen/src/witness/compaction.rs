//! Tracks which revisions may have been compacted at each time. The replay ignores compactions, because only real time
//! orders them. It does check the compaction that a restore implies, because a restore has a revision.

use quorate_core::Revision;

use super::checkpoint::{ByOperation, Checkpoint, NEVER};
use super::{Rule, Violation};
use crate::history::{Event, History, Op, OpId, Status};

/// The newest compacted revision during an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// Compacted for certain when the operation was invoked.
    pub(super) certain: Revision,
    /// Possibly compacted when it was answered.
    pub(super) possible: Revision,
}

/// What was compacted during each operation.
pub(super) fn bounds(history: &History, checkpoint: &Checkpoint) -> ByOperation<Bounds> {
    let mut bounds = checkpoint
        .by_operation(history, |retained| retained.compacted, NEVER)
        .map(|certain| Bounds { certain, possible: NEVER });
    let mut certain = checkpoint.compacted.map_or(NEVER, |(at, ..)| at);
    let mut possible = checkpoint.compacted_max;
    for event in history.events() {
        match *event {
            Event::Invoke(id) => {
                let operation = history.get(id);
                bounds[id].certain = certain;
                if let (Op::Compact(at), Status::Pending | Status::Returned(_)) = (&operation.op, &operation.status) {
                    possible = possible.max(*at);
                }
                possible = possible.max(operation.restored_at().unwrap_or(NEVER));
            }
            Event::Complete(id) => {
                let operation = history.get(id);
                if let (Op::Compact(at), Status::Returned(_)) = (&operation.op, &operation.status) {
                    certain = certain.max(*at);
                }
                bounds[id].possible = possible;
            }
            Event::Observe(_) => {}
        }
    }
    bounds
}

/// Checks that answered compactions have different revisions, which ascend in real time.
pub(super) fn check_order(history: &History, checkpoint: &Checkpoint) -> Result<(), Violation> {
    // The revision, the operation, and the event indexes of its invocation and its answer.
    let mut answered: Vec<(Revision, OpId, u32, u32)> = Vec::new();
    answered.extend(checkpoint.compacted.map(|(at, id, completed)| (at, id, 0, completed)));
    for (id, operation) in history.operations() {
        if let (Op::Compact(at), Status::Returned(_), Some(completed)) =
            (&operation.op, &operation.status, operation.completed)
        {
            answered.push((*at, id, operation.invoked.index, completed.index));
        }
    }
    answered.sort_unstable();
    if let Some(pair) = answered.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        let what = format!("the store was compacted at {} twice", pair[0].0);
        return Err(Violation::new(history, Rule::Compaction, &[pair[0].1, pair[1].1], &what));
    }
    // From the newest revision down: no compaction may be invoked after one at a newer revision was answered.
    let mut first_answered: Option<(u32, Revision, OpId)> = None;
    for (at, id, invoked, completed) in answered.into_iter().rev() {
        if let Some((earlier, newer, by)) = first_answered
            && earlier < invoked
        {
            let what = format!("the store had been compacted at {newer} before");
            return Err(Violation::new(history, Rule::Compaction, &[by, id], &what));
        }
        if first_answered.is_none_or(|(first, _, _)| completed < first) {
            first_answered = Some((completed, at, id));
        }
    }
    Ok(())
}
