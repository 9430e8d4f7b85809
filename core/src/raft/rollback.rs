//! Detects a *rollback*, in which a follower's disk is reverted to an older copy such as a virtual machine snapshot.
//!
//! The copy has the incarnation that the other members know, but it has forgotten later acknowledgements and votes.
//! Only a leader that received those acknowledgements can distinguish it from a follower that lags. That leader never
//! sends the entries again, so without the checks below the follower would be stuck for the rest of the term.
//!
//! **The leader** records the follower's match index when a heartbeat round begins. The answer to that round, or to a
//! later one, was sent after the acknowledgement, however messages are delayed or duplicated. If it reports less, the
//! follower was rolled back. This holds only for an entry of the leader's own term: after a restart, a follower does
//! not know whether its older entries match the leader's.
//!
//! The leader then treats the disk as lost. It stops counting the follower and reports its state as damaged, so that the
//! incarnation is excluded and rebuilt. It also probes the follower's log again, because the follower learns of its
//! exclusion from the log. None of this needs a new kind of message, so it works for followers of any release.
//!
//! If no quorum is possible without the follower, as with two voters, the follower is not excluded and only catches up.
//! That is safe, because the other voter is part of every quorum and has forgotten nothing.
//!
//! **The follower** notices a heartbeat whose commit index is beyond its log, because the leader limits that index to
//! the match index. From then on, the follower helps to elect only candidates that have that entry. It does not discard
//! its log by itself, because it cannot tell whether the others still form a quorum. Under a leader of an earlier
//! release, it is therefore stuck until the next election, and the server logs that.

use super::Raft;
use crate::entry::RecoveryState;
use crate::{LogIndex, NodeId};

/// A detected rollback, in which a member lost entries that it had acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The member that lost the entries.
    pub member: NodeId,
    /// An index that the member had acknowledged.
    pub acknowledged: LogIndex,
    /// The last index that the member was known to have when the rollback was detected.
    pub found: LogIndex,
}

/// The rollbacks that this process has detected.
#[derive(Clone, Debug, Default)]
pub(super) struct Rollbacks {
    /// The most recent rollback of this member or of one of its followers.
    last: Option<Rollback>,
    /// The highest committed index that this member is known to have acknowledged and then lost.
    own: Option<LogIndex>,
}

impl Rollbacks {
    /// Returns whether this member may help to elect a candidate whose last index is `last`. After a rollback, the
    /// candidate's log must reach the committed index that this member lost.
    pub(super) fn allows_leader(&self, last: LogIndex) -> bool {
        self.own.is_none_or(|lost| last >= lost)
    }
}

impl Raft {
    /// Returns the most recent rollback that this process has detected, of this member or of a follower. It is meant
    /// for logging.
    #[must_use]
    pub fn last_rollback(&self) -> Option<Rollback> {
        self.rollbacks.last
    }

    /// On the leader, checks whether follower `from` has lost acknowledged entries. Its reply to heartbeat `round`
    /// reported that its log matches up to `received`.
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

    /// On a follower, checks whether this member has lost acknowledged entries. `acknowledged` is the commit index from
    /// a heartbeat, which never exceeds the index that this member has acknowledged.
    pub(super) fn check_own_rollback(&mut self, acknowledged: LogIndex) {
        let (member, found) = (self.id(), self.log.last());
        // A recovering member may receive heartbeats that were meant for its previous incarnation.
        if acknowledged <= found || self.recovery_state() != RecoveryState::Normal {
            return;
        }
        if self.rollbacks.own.is_none() {
            self.rollbacks.last = Some(Rollback { member, acknowledged, found });
        }
        self.rollbacks.own = self.rollbacks.own.max(Some(acknowledged));
    }
}
