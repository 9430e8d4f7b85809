//! Refuses a saved plan from before a restore. The cluster keeps its ID, but the plan's revisions then name other changes.

use quorate_api::etcdserverpb::StatusRequest;
use quorate_api::quorate::restore::v1::RestoreStatusRequest;

use super::plan::{Plan, Step};
use crate::failure::{Failure, Result};
use crate::history::{History, Span, is_same};

/// The assumed length of the log if the user may not read it. It is half of the smallest default bump of an offline restore.
const ENTRIES_ASSUMED: u64 = 500_000_000;

/// Checks that the cluster, which is at revision `head`, still has the history from which `plan` was made for `span`.
pub(super) async fn check(history: &History, span: Span, plan: &Plan, head: i64) -> Result<()> {
    let is_continued = if history.is_retained(span.base).await? {
        let steps = Plan::read(history, span).await?.steps;
        steps.len() == plan.steps.len() && steps.iter().zip(&plan.steps).all(|(now, saved)| is_same_undo(now, saved))
    } else {
        // Every revision needs an entry of the log, except for those that a restore has skipped.
        let entries = history.client.status(StatusRequest {}).await.map_or(ENTRIES_ASSUMED, |it| it.raft_index);
        // An online restore may skip only one revision. etcd refuses this call, and has no such restores.
        let status = history.client.silent_twin().restore_status(RestoreStatusRequest { id: 0 }).await;
        head.abs_diff(plan.checked) <= entries && status.map_or(0, |it| it.restored_revision) <= plan.checked
    };
    if is_continued {
        return Ok(());
    }
    Err(Failure::error(
        "the cluster has been restored or rebuilt since the plan was saved, so its revisions name other changes. Make a new \
         plan in another file, or export the keys from a backup and import them",
    ))
}

fn is_same_undo(a: &Step, b: &Step) -> bool {
    a.key == b.key && a.guard == b.guard && is_same(a.old.as_ref(), b.old.as_ref())
}
