//! A follower that was put back to an older copy of its disk, for example from a snapshot of its machine.
//!
//! The copy has the incarnation that the others know, but it has forgotten later acknowledgements and votes. Only a leader
//! that received those acknowledgements can tell it from a follower that lags. That leader never sends the entries again,
//! so without the checks below the follower would be stuck for the rest of the term.
//!
//! **The leader** notes the follower's match index when a heartbeat round begins. The answer to that round, or to a later
//! one, was sent after the acknowledgement, however messages are delayed or duplicated. If it reports less, the follower
//! was rolled back. This holds only for an entry of the leader's own term: after a restart, a follower does not know
//! whether its older entries match the leader's.
//!
//! The leader then treats the disk as lost. It stops counting the follower and reports its state as damaged, so that the
//! incarnation is excluded and rebuilt. It also probes the follower's log again, because the follower learns of its
//! exclusion from the log. None of this needs a new kind of message, so it works for followers of any release.
//!
//! If no quorum is possible without the follower, as with two voters, it only catches up. That is safe, because the other
//! voter is part of every quorum and has forgotten nothing.
//!
//! **The follower** notices a heartbeat whose commit index is beyond its log, because the leader limits that index to the
//! match index. From then on it helps to elect only candidates that have that entry. It does not discard its log by
//! itself, because it cannot tell whether the others still form a quorum. Under a leader of an earlier release, it is
//! therefore stuck until the next election, and the server logs that.

use super::Raft;
use crate::entry::RecoveryState;
use crate::{LogIndex, NodeId};

/// A member has lost entries that it had acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The member.
    pub member: NodeId,
    /// An index that it had acknowledged.
    pub acknowledged: LogIndex,
    /// The last index that it is known to have now.
    pub found: LogIndex,
}

/// What a member knows of rollbacks.
#[derive(Clone, Debug, Default)]
pub(super) struct Rollbacks {
    /// The latest one, of this member or of a follower.
    last: Option<Rollback>,
    /// A committed index that this member has acknowledged and lost.
    own: Option<LogIndex>,
}

impl Rollbacks {
    /// Whether this member may help to elect a candidate whose log ends at `last`.
    pub(super) fn allows_leader(&self, last: LogIndex) -> bool {
        self.own.is_none_or(|lost| last >= lost)
    }
}

impl Raft {
    /// The latest rollback that this process has detected, of this member or of a follower. For logs.
    #[must_use]
    pub fn last_rollback(&self) -> Option<Rollback> {
        self.rollbacks.last
    }

    /// Checks the answer of follower `from` to heartbeat `round`, which says that its log matches up to `received`.
    pub(super) fn check_follower_rollback(&mut self, from: NodeId, round: u64, received: LogIndex) {
        let (next, is_dispensable) = (self.log.last().next(), self.is_quorum_possible_without(from));
        let Some(leader) = self.leader.as_mut() else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        if let Some((_, acknowledged)) = progress.matched_before.take_if(|(noted, _)| *noted <= round)
            && acknowledged >= leader.term_start
            && received < acknowledged
        {
            reach!(FollowerRolledBack);
            progress.forget_match(next);
            progress.is_rolled_back = progress.is_normal;
            self.rollbacks.last = Some(Rollback { member: from, acknowledged, found: received });
        }
        progress.is_rolled_back &= is_dispensable;
        if progress.is_rolled_back {
            progress.damaged_round = progress.damaged_round.max(Some(round));
        }
    }

    /// Checks the commit index of a heartbeat, which this member has acknowledged.
    pub(super) fn check_own_rollback(&mut self, acknowledged: LogIndex) {
        let (member, found) = (self.id(), self.log.last());
        // A recovering member gets heartbeats that were meant for its previous incarnation.
        if acknowledged <= found || self.recovery_state() != RecoveryState::Normal {
            return;
        }
        if self.rollbacks.own.is_none() {
            self.rollbacks.last = Some(Rollback { member, acknowledged, found });
        }
        self.rollbacks.own = self.rollbacks.own.max(Some(acknowledged));
    }
}
