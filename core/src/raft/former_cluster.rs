//! A member that belongs to a former cluster, and finds another one under the same IDs.
//!
//! A cluster that is restored from a backup has the same cluster ID and member IDs as before, if it is given the same
//! names, URLs and token. So has a new cluster that began without a member that holds data. If a member comes back with
//! the data that it had before, nothing in its log is in the others': entries with the same index and term differ. It
//! cannot win an election, because it counts other incarnations than there are. But it must not follow either: it would
//! append entries of one cluster to those of the other, and take a read index of the others for one of its own log.
//!
//! Incarnations tell such clusters apart, since they are random. A member in state Normal follows a leader only if its
//! log names the leader's incarnation, or if the leader's log names its own. If the former is not so, it asks
//! ([`Body::BootstrapQuery`]), and follows nobody before it has the answer.
//!
//! **Why a leader of its own cluster names it.** Let the member's log name another incarnation of the leader, or none.
//! The leader counts, so a committed configuration names it. If that is not in the member's log, all of the member's
//! committed entries are before it, and the leader has them. One of them names the member, because it is Normal. If a
//! later one names another incarnation in its place, its disk has been replaced, and another one has come back.
//!
//! If it is in the member's log, the leader has been replaced or removed since. An incarnation that was replaced answers
//! no more. A removed one may, without ever having heard of the member. But then it lacks an entry that the member knows
//! to be committed, so its term is lower than the member's. Such a leader is not followed, and its answer proves nothing.
//!
//! Members that have bootstrapped without hearing each other have no such entries. They give each other the same name,
//! one that no disk has, and nothing is committed yet.

use alloc::vec::Vec;

use super::{Body, Message, Output, Raft};
use crate::entry::{RESTORED_LOG_START, RecoveryState};
use crate::{Incarnation, NodeId, Term};

/// Builds that do not say how they name a member say their term instead, which is lower than this. No name is but the one
/// that stands for an unknown incarnation.
const NAMES_MIN: Term = Term(1 << 32);

/// What is known of leaders that the log does not name.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderCheck {
    /// The last leader that is of this member's cluster.
    known: Option<Incarnation>,
    /// The leader that was asked.
    asked: Option<Incarnation>,
    /// That leader is no member according to the log, and its term is over.
    may_be_removed: bool,
}

impl Raft {
    /// Whether the leader `from`, who sent `message`, is known to be of this member's cluster. If not, it is asked.
    pub(super) fn knows_leader(&mut self, from: NodeId, message: &Message, out: &mut Vec<Output>) -> bool {
        let incarnation = message.incarnation;
        // Any other member has promised nothing yet, and takes what log it is given.
        if self.leader_check.known == Some(incarnation) || self.recovery_state() != RecoveryState::Normal {
            return true;
        }
        if self.log.config().members().any(|member| member == (from, incarnation)) {
            self.leader_check.known = Some(incarnation);
            return true;
        }
        self.leader_check.asked = Some(incarnation);
        self.leader_check.may_be_removed =
            message.term < self.term && self.log.config().members().all(|(member, _)| member != from);
        self.send(from, Body::BootstrapQuery, out);
        false
    }

    /// The leader that was asked says how it names this member.
    pub(super) fn on_leader_answer(&mut self, from: NodeId, message: &Message, out: &mut Vec<Output>) {
        let Body::BootstrapReply { to, recovery_state: RecoveryState::Normal, .. } = message.body else { return };
        if to != self.incarnation() || self.leader_check.asked != Some(message.incarnation) {
            return;
        }
        let is_older_build = Term(0) < message.term && message.term < NAMES_MIN;
        let has_begun_apart = self.commit == self.log.start()
            && self.log.start() <= RESTORED_LOG_START.0
            && message.term == self.named_incarnation(from);
        self.leader_check.asked = None;
        if is_older_build || has_begun_apart || message.term == name(self.incarnation()) {
            reach!(LeaderOfOwnCluster);
            self.leader_check.known = Some(message.incarnation);
        } else if !self.leader_check.may_be_removed {
            reach!(OtherClusterFound);
            out.push(Output::OtherCluster { leader: from });
        }
    }

    /// How this member's configuration names `id`, as a [`Body::BootstrapReply`] says it instead of a term.
    pub(super) fn named_incarnation(&self, id: NodeId) -> Term {
        self.log.config().members().find(|(member, _)| *member == id).map_or(Term(0), |(_, named)| name(named))
    }
}

/// Terms that are not plausible would be refused, so two bits are missing.
fn name(incarnation: Incarnation) -> Term {
    Term(incarnation.0 >> 2)
}
