//! Carries out the rebuild that a member asks for if it has no room for a second copy of the store.

use std::sync::Arc;

use quorate_core::replica::space::State;
use quorate_member::lifecycle::Phase;
use quorate_member::peer::{EXCLUSION_POLL_INTERVAL, inquiry};
use quorate_member::space::CHECK_INTERVAL;
use quorate_storage::datadir::ExpendableMark;
use tracing::warn;

use crate::peer::{Directory, exclusion};
use crate::runtime::Member;

/// Marks the data as expendable from the request for a rebuild until the member serves again. It never returns.
pub(super) async fn run(member: Member, directory: Arc<Directory>, mark: ExpendableMark) {
    let mark = Arc::new(mark);
    let change_mark = |change: fn(&ExpendableMark) -> std::io::Result<()>| {
        let mark = Arc::clone(&mark);
        async move {
            let changed = tokio::task::spawn_blocking(move || change(&mark)).await;
            let changed = changed.unwrap_or_else(|error| Err(error.into()));
            changed.inspect_err(|error| warn!(%error, "cannot record whether a rebuild may delete the data")).is_ok()
        }
    };
    let state = || member.space_status().state;
    // An earlier process may have set the mark.
    let mut may_be_marked = true;
    let mut pause = CHECK_INTERVAL;
    loop {
        let is_serving = member.gate().borrow().phase() == Phase::Serving;
        if state() == State::Rebuilding {
            may_be_marked = true;
            let incarnation = member.with_raft(inquiry::own_incarnation);
            if change_mark(ExpendableMark::set).await
                && exclusion::ask(&directory, &[], &incarnation).await.is_excluded
                && state() == State::Rebuilding
            {
                member.exclude();
            }
            // An exclusion is final, so the member should act on it before the conditions for it can change.
            pause = EXCLUSION_POLL_INTERVAL.min(pause + CHECK_INTERVAL / 2);
        } else {
            pause = CHECK_INTERVAL;
            if is_serving && std::mem::take(&mut may_be_marked) {
                change_mark(ExpendableMark::clear).await;
            }
        }
        tokio::time::sleep(pause).await;
    }
}
