//! Recognizes when a member begins to remedy a problem, so that a second fault can hit the remedy.

use quorate_core::entry::RecoveryState;
use quorate_core::replica::Handover;
use quorate_core::{LogIndex, NodeId};

use crate::env::member::Process;

/// A remedy that has just begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// The leader hands over to this member.
    Handover(NodeId),
    /// The member refuses or holds something, or waits for the leader to exclude or rebuild it.
    Hold,
    /// The member has dropped the beginning of its log.
    Rotation,
}

/// The state of a process's remedies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Remedies {
    handover: Option<Handover>,
    /// Whether each kind of hold is in force.
    holds: [bool; 7],
    log_start: LogIndex,
}

impl Remedies {
    pub(super) fn of(process: &Process) -> Self {
        let (replica, view) = (process.replica(), &process.published().view);
        let space = replica.space_status();
        let holds = [
            space.state.is_aside(),
            space.refuses_growth,
            replica.wants_rebuild(),
            replica.is_diverged(),
            replica.status().recovery_state == RecoveryState::Recovering,
            view.alarms().next().is_some(),
            view.is_unloaded(),
        ];
        Self { handover: replica.last_handover(), holds, log_start: replica.raft().log_start() }
    }

    /// Returns the rarest remedy that has begun since `before`.
    pub(super) fn begun_since(self, before: Self) -> Option<Remedy> {
        let has_new_hold = self.holds.into_iter().zip(before.holds).any(|(holds, held)| holds && !held);
        match self.handover {
            Some(handover) if self.handover != before.handover => Some(Remedy::Handover(handover.to)),
            _ if has_new_hold => Some(Remedy::Hold),
            _ => (self.log_start > before.log_start).then_some(Remedy::Rotation),
        }
    }
}
