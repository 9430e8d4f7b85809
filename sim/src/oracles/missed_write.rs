//! Describes the plainest anomaly of a history: a write was acknowledged, and a later answer does not include it.

use quorate_jepsen::history::{History, Op, Operation};
use quorate_jepsen::witness::{Rule, Violation};

use crate::devices::time::format_seconds;
use crate::plan::{script, wire};

/// The first line of each such description.
pub(crate) const HEADLINE: &str = "an acknowledged write is missing from a later answer:";

/// Returns the acknowledged put that an answer in the checker's `violation` misses, and the operation with that answer.
pub(super) fn find<'a>(history: &'a History, violation: &Violation) -> Option<[&'a Operation; 2]> {
    let late = history.find(*violation.operations.last().filter(|_| violation.rule == Rule::RealTime)?)?;
    let revision = late.response()?.revision();
    // A put creates the revision in its answer, so it has seen only the revisions before that.
    let seen = revision.0 - i64::from(matches!(late.op, Op::Put(_)));
    let is_missed = |put: &&Operation| {
        matches!(put.op, Op::Put(_))
            && put.response().is_some_and(|response| response.revision().0 > seen)
            && put.completed.is_some_and(|completed| completed.time < late.invoked.time)
    };
    let put = history.operations().map(|(_, operation)| operation).find(is_missed)?;
    Some([put, late])
}

/// Describes the operations that [`find`] has returned.
pub(super) fn describe([put, late]: [&Operation; 2]) -> Option<String> {
    Some(format!("{HEADLINE}\n  {}\n  {}", describe_answer(put)?, describe_answer(late)?))
}

fn describe_answer(operation: &Operation) -> Option<String> {
    let (at, revision) = (format_seconds(operation.completed?.time), operation.response()?.revision());
    let (rpc, bytes) = wire::encode(&operation.op);
    Some(format!("at {at}, client {} got revision {revision} for: {}", operation.client, script::describe(rpc, &bytes)))
}
