//! Keeps a member from harming an etcd cluster that has the same IDs, but no longer the same history. That happens after
//! `--force-new-cluster` or a restore, on either side.

use std::sync::LazyLock;

use quorate_core::format::codec;
use quorate_core::raft::{self, Raft};
use quorate_core::replica::PeerMessage;
use quorate_core::{Blob, NodeId};

use crate::peer::{Kind, Message};

/// The term of the entries with which etcd begins a new or restored log. Its first leader has a later term.
const INITIAL_TERM: u64 = 1;

/// The reason for halting at a message that [`contradicts`] the log.
pub(super) const OTHER_HISTORY: &str = "etcd's leader lacks entries that this member has committed, so etcd was \
                                        restored from a backup or has lost data; remove this member, and add it again \
                                        with an empty data directory";

/// Returns whether a member that has applied the switch, and has this `status`, may tell `etcd` to exit.
///
/// A member that was forced to continue alone has removed that etcd, whose cluster may still be serving. A member without a
/// leader may be the last one of a cluster that was restored with etcd.
#[must_use]
pub fn is_left_behind(etcd: NodeId, status: &raft::Status) -> bool {
    status.leader.is_some() && status.config.members().any(|(id, _)| id == etcd)
}

/// Returns whether the log makes this member a cluster of its own. Its new term would then depose etcd's leader.
pub(super) fn is_forced(raft: &Raft) -> bool {
    !raft.has_etcds_config() && raft.status().config.members().count() == 1
}

/// Returns whether `frame` tells its receiver that it was removed. A forced member sends that to all former peers, so a
/// member accepts its removal only from etcd until the switch.
pub(super) fn is_removal_notice(frame: &[u8]) -> bool {
    static NOTICE: LazyLock<Blob> = LazyLock::new(|| codec::encode(&PeerMessage::Removed));
    *frame == NOTICE[..]
}

/// Returns whether `message` suggests that its sender was restored from a backup. A restored log has the same positions as
/// the start of the former cluster's log, so that cluster's entries would seem to continue it.
///
/// A restored cluster can elect a leader before this member hears a vote request, so a leader's messages count too.
pub(super) fn suggests_restore(message: &Message, raft: &Raft, has_recent_leader: bool) -> bool {
    let status = raft.status();
    // A leader of a later term is checked by `contradicts`, and messages from the known leader may just be late.
    let repeats_a_term = || {
        let committed = raft.last_possible_match(status.commit, status.term);
        let is_known = has_recent_leader && message.term == status.term.0;
        !is_known && committed.is_some_and(|(_, term)| message.term <= term.0)
    };
    match message.kind() {
        Kind::PreVote | Kind::Vote => message.log_term == INITIAL_TERM,
        Kind::Append => message.log_term == INITIAL_TERM && repeats_a_term(),
        // A heartbeat has no commit index until this member has acknowledged an entry to that leader.
        Kind::Heartbeat => message.commit == 0 && repeats_a_term(),
        _ => false,
    }
}

/// Returns whether `message` comes from a current leader that lacks a committed entry, which Raft rules out. (Raft §5.4.3)
/// The reply would acknowledge entries that the leader does not have.
pub(super) fn contradicts(message: &Message, raft: &Raft) -> bool {
    let status = raft.status();
    if message.kind() != Kind::Append || message.term < status.term.0 {
        return false;
    }
    let Some((commit, term)) = raft.last_possible_match(status.commit, status.term) else { return false };
    let mut positions = message.entries.iter().map(|it| (it.index, it.term)).chain([(message.index, message.log_term)]);
    positions.any(|(index, its_term)| index <= commit.0 && its_term > term.0)
}
