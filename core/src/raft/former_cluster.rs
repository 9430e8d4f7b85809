//! Detects a member whose data belongs to an earlier cluster with the same IDs.
//!
//! A cluster that is restored from a backup keeps its cluster ID and member IDs if it is given the same names, URLs and
//! token. So does a new cluster that started without a member that still has data. If a member returns with its old
//! data, its log is unrelated to the logs of the others, and entries with the same index and term differ. It cannot win
//! an election, because its configuration lists incarnations that no longer exist. But it must not follow the leader
//! either. It would append the entries of one cluster to those of another, and it would interpret the leader's read
//! index as a position in its own log.
//!
//! Incarnations distinguish such clusters because they are random. A member in state Normal follows a leader only if
//! its own log lists the leader's incarnation, or if the leader's log lists the member's incarnation. If the first
//! condition is false, the member asks the leader with [`Body::BootstrapQuery`], and does not follow it until it has
//! the answer.
//!
//! **Why a leader of the same cluster lists the member.** Suppose that the member's log lists a different incarnation
//! of the leader, or none. The leader counts towards quorums, so a committed configuration lists it. There are two
//! cases.
//!
//! If that configuration is not in the member's log, all of the member's committed entries precede it, and the leader
//! has them. One of those entries lists the member, because the member is Normal. If a later entry lists another
//! incarnation in its place, then the member's disk has been replaced, and an older disk has come back. If a later entry
//! removes the member, the leader does not answer. If that entry is lost, a later leader lists the member again. If it
//! commits, the peers report the removal.
//!
//! If that configuration is in the member's log, the leader has since been replaced or removed. A replaced incarnation
//! no longer answers. A removed one may answer without ever having heard of the member. But then it lacks an entry that
//! the member knows to be committed, so its term is lower than the member's. The member does not follow such a leader,
//! and draws no conclusion from its answer.
//!
//! Members that bootstrapped without hearing from each other have no such entries. They recognize each other because
//! each lists the other with the same placeholder incarnation, which no disk has, and nothing is committed yet.
//!
//! After a start with a majority, a Normal member may also be unknown to the first leader. If it is cut off before its
//! readmission, neither it nor a later leader may list the other. Without entries it follows that leader, because it has
//! nothing that could belong to another cluster. With entries it cannot tell. If its log shows no commit that has counted
//! on it, it starts over like an excluded member, which moves its files aside.

use alloc::vec::Vec;

use super::name::Name;
use super::restored::placeholder_of;
use super::{Body, Message, Output, Raft, UNKNOWN_INCARNATION};
use crate::entry::{RESTORED_LOG_START, RecoveryState};
use crate::{Incarnation, LogIndex, NodeId};

/// The state of the check that a leader belongs to the same cluster as this member.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderCheck {
    /// The incarnation of the last leader that passed the check.
    known: Option<Incarnation>,
    /// The incarnation of the leader whose [`Body::BootstrapReply`] this member is waiting for.
    asked: Option<Incarnation>,
    /// Whether the queried leader may be a removed member, because it has a stale term and is not in this member's
    /// configuration.
    may_be_removed: bool,
}

impl Raft {
    /// Returns whether the leader that sent `message` is known to belong to this member's cluster. If not, sends it a
    /// [`Body::BootstrapQuery`] to find out.
    pub(super) fn knows_leader(&mut self, from: NodeId, message: &Message, out: &mut Vec<Output>) -> bool {
        let incarnation = message.incarnation;
        // A member that is not in state Normal has made no promises yet, so it can accept any leader's log.
        if self.leader_check.known == Some(incarnation) || self.recovery_state() != RecoveryState::Normal {
            return true;
        }
        if self.log.config().members().any(|member| member == (from, incarnation))
            || self.is_from_etcds_cluster(from, incarnation)
        {
            self.leader_check.known = Some(incarnation);
            return true;
        }
        self.leader_check.asked = Some(incarnation);
        self.leader_check.may_be_removed =
            message.term < self.term && self.log.config().members().all(|(member, _)| member != from);
        self.send(from, Body::BootstrapQuery, out);
        false
    }

    /// Handles the leader's [`Body::BootstrapReply`], which reports the incarnation that the leader lists for this
    /// member. Accepts the leader, starts over or emits [`Output::OtherCluster`], unless the reply is inconclusive.
    pub(super) fn on_leader_answer(&mut self, from: NodeId, message: &Message, out: &mut Vec<Output>) {
        let Body::BootstrapReply { to, recovery_state: RecoveryState::Normal, .. } = message.body else { return };
        if to != self.incarnation() || self.leader_check.asked != Some(message.incarnation) {
            return;
        }
        let name = Name::in_reply(message);
        let has_begun_apart = self.commit == self.log.start()
            && self.log.start() <= RESTORED_LOG_START.0
            && name == self.named_incarnation(from);
        // A late restored member that no entry names yet may meet a leader that joined after the restore.
        let is_late =
            name == Name::of(placeholder_of(to)) && (self.has_only_restored_state() || self.awaits(self.id(), to));
        let is_unlisted = name == Name::UNKNOWN;
        let is_new = has_begun_apart || (is_unlisted && self.log.last() == LogIndex(0));
        let is_uncounted =
            self.commit == LogIndex(0) || self.log.config().voters.get(&self.id()) == Some(&UNKNOWN_INCARNATION);
        self.leader_check.asked = None;
        if is_late || is_new || name == Name::of(self.incarnation()) {
            reach!(LeaderOfOwnCluster);
            self.leader_check.known = Some(message.incarnation);
        } else if is_unlisted && is_uncounted && !self.leader_check.may_be_removed {
            out.push(Output::StartOver);
        } else if !self.leader_check.may_be_removed {
            reach!(OtherClusterFound);
            out.push(Output::OtherCluster { leader: from });
        }
    }

    /// Returns whether the sender of `query` is in state Normal, but is not in this member's configuration. It must get no
    /// reply, because it would take the missing name for the sign of another cluster.
    pub(super) fn may_have_removed(&self, from: NodeId, query: &Message) -> bool {
        query.is_normal && self.log.config().members().all(|(member, _)| member != from)
    }

    /// Returns the incarnation that this member's configuration lists for `id`.
    pub(super) fn named_incarnation(&self, id: NodeId) -> Name {
        if self.recovery_state() == RecoveryState::Bootstrapping && !self.waits_after_restore() {
            // After a crash, the log may have the first configuration without the change to state Normal. Its names
            // would make this member appear to be restored.
            return Name::UNKNOWN;
        }
        self.log
            .config()
            .members()
            .find(|(member, _)| *member == id)
            .map_or(Name::UNKNOWN, |(_, named)| Name::of(named))
    }
}
