//! Keeps calls waiting until a member that starts has caught up. (etcd serves nobody before it is ready.)
//!
//! A member starts with the state of its last flush, or with none. Until it has applied the log it lacks keys that it has
//! served before, and authentication may be off in it: a watcher that was created then would get every later event.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::replica::Request;
use quorate_core::rows::Rows;

use super::Server;
use crate::service::Method as _;

/// Calls that are answered at once: they show how a start is going, and tell a new member its cluster.
const ANSWERED_AT_ONCE: [&str; 3] = [pb::StatusRequest::PATH, pb::MemberListRequest::PATH, "/grpc.health.v1.Health/"];

/// So many election timeouts after its start a member without a leader goes by its own log.
const ELECTIONS_MAX: u32 = 3;

/// Between two looks at whether it does.
const PAUSE: Duration = Duration::from_millis(10);

/// Whether the member has caught up since it started.
#[derive(Debug)]
pub struct CatchUp {
    started: Instant,
    is_done: AtomicBool,
}

impl CatchUp {
    /// Of a member that starts now.
    pub(crate) fn begin() -> Self {
        Self { started: Instant::now(), is_done: AtomicBool::new(false) }
    }

    /// No call waits from now on.
    pub(crate) fn finish(&self) {
        self.is_done.store(true, Ordering::Release);
    }
}

impl<S: Rows + Send + Sync + 'static> Server<S> {
    /// Returns once the member may answer a call of the method at `path`.
    ///
    /// # Errors
    /// It has not caught up in the time of a linearizable read, and fails as one.
    pub(super) async fn caught_up(&self, path: &str) -> Result<(), Error> {
        if self.catch_up.is_done.load(Ordering::Acquire) || ANSWERED_AT_ONCE.iter().any(|it| path.starts_with(it)) {
            return Ok(());
        }
        // Boxed: every call would carry its size.
        Box::pin(async {
            tokio::select! {
                read = self.member.request(Request::ReadIndex) => read.map(drop),
                () = self.applied_own_log() => Ok(()),
            }
        })
        .await?;
        self.catch_up.finish();
        Ok(())
    }

    /// Returns once the member has found no leader, and has applied what its log says is committed: it then serves as one
    /// that is cut off. Never, if it is new or has lost its data.
    async fn applied_own_log(&self) {
        tokio::time::sleep_until((self.catch_up.started + ELECTIONS_MAX * self.settings.election_timeout).into()).await;
        loop {
            let raft = self.member.with_raft(|raft| raft.status().clone());
            let published = self.member.published();
            let has_own_data = match raft.recovery_state {
                RecoveryState::Normal => true,
                // It was restored from a backup, or has taken over etcd's directory.
                RecoveryState::Bootstrapping => published.view.revision() > Revision(1),
                RecoveryState::Recovering => false,
            };
            if raft.leader.is_none() && has_own_data && published.applied >= raft.commit {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
