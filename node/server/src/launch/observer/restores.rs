//! Logs the steps of online restores.

use quorate_core::replica::io::Input;
use quorate_core::restore::{Failure, State, Status};
use quorate_member::lifecycle::{Gate, Phase};
use tokio::sync::watch::Receiver;
use tracing::warn;

/// Compares each applied state with the one before it.
pub(super) struct RestoreReporter {
    reported: State,
}

impl RestoreReporter {
    pub(super) fn new(state: &State) -> Self {
        Self { reported: state.clone() }
    }

    /// Records a turn of the applier.
    pub(super) fn turn(&mut self, reports: &[Input]) {
        for report in reports {
            let (state, index) = match report {
                Input::Applied { applied, .. } => (applied.restores.state(), applied.index),
                Input::Restored { restores, index, .. } => (restores.state(), *index),
                _ => continue,
            };
            if *state != self.reported {
                self.log(state, index.0);
                self.reported = state.clone();
            }
        }
    }

    fn log(&self, state: &State, index: u64) {
        let was_paused = self.reported.is_paused();
        for ending in state.ended().iter().filter(|ending| !self.reported.ended().contains(ending)) {
            let restore = format!("{:x}", ending.0);
            match &ending.1 {
                Status::Done { revision, replaced_users } => {
                    warn!(restore, index, revision = revision.0, replaced_users, "a restore has replaced all data");
                }
                // Every command begins with a check, which ends in this way.
                Status::Failed(Failure::Aborted) if !was_paused && self.reported.staged_bytes() == 0 => {}
                Status::Failed(reason) => {
                    warn!(restore, index, reason = reason.to_string(), "a restore has failed, and has changed no data");
                }
                _ => {}
            }
        }
        if state.is_paused() && !was_paused {
            warn!(index, "a restore has paused the cluster; serving no data until it ends");
        }
    }
}

/// Asks for a restore if the cluster awaits one. It first waits until the member has caught up, because the state of a
/// starting member may be older than the restore.
pub(in crate::launch) async fn announce_awaited_restore(mut gate: Receiver<Gate>) {
    if gate.wait_for(|gate| gate.phase() == Phase::Serving && gate.awaits_restore()).await.is_ok() {
        warn!("the store is empty, and the cluster serves no data until you run `quoratectl restore`");
    }
}
