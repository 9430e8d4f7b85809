//! Shortens a failing script by removing the steps without which it still fails.

use crate::differential::cluster::{Options, Setup};
use crate::differential::op::Op;
use crate::differential::session::{Failure, Session};

/// Returns the shortest failing script found in `budget` runs, or `None` if the script does not fail again.
/// `name` returns the kind of a step, and `run` runs a script up to its first difference.
pub(crate) async fn shrink<Step: Clone, Run: Future<Output = anyhow::Result<Option<Failure<Step>>>>>(
    failure: Failure<Step>,
    budget: usize,
    name: fn(&Step) -> &'static str,
    run: impl Fn(Vec<Step>) -> Run,
) -> anyhow::Result<Option<Failure<Step>>> {
    let mut left = budget;
    let kind = failure.script.last().map(name);
    let mut best = failure;
    let mut reproduced = false;
    // Remove halves, then quarters and so on, but keep the step that differs.
    let mut pieces = 1;
    while left > 0 {
        let steps = best.script.len() - 1;
        let size = steps.div_ceil(pieces).max(1);
        let mut start = 0;
        let mut shorter = false;
        while start < best.script.len() - 1 && left > 0 {
            let end = (start + size).min(best.script.len() - 1);
            let script = [&best.script[..start], &best.script[end..]].concat();
            left -= 1;
            match run(script).await? {
                // A difference in another kind of step may have another cause.
                Some(found) if found.script.last().map(name) == kind => {
                    (best, shorter, reproduced) = (found, true, true);
                }
                _ => start = end,
            }
        }
        if size == 1 && !shorter {
            break;
        }
        if !shorter {
            pieces = (pieces * 2).min(steps.max(1));
        }
    }
    Ok(reproduced.then_some(best))
}

/// Runs a v3 script up to the first difference.
pub(crate) async fn rerun(setup: &Setup, script: Vec<Op>) -> anyhow::Result<Option<Failure>> {
    let mut session = Session::start(setup, Options::default()).await?;
    for (at, op) in script.iter().enumerate() {
        if let Err(difference) = session.step(op).await {
            return Ok(Some(Failure { script: script[..=at].to_vec(), difference }));
        }
    }
    Ok(None)
}
