//! `replication`: checks how a leader handles its followers' responses.
//! - The leader credits a follower only with entries that the follower has acknowledged in the current term.
//! - The leader sends entries or a snapshot to a follower that repeatedly reports missing entries.
//!
//! Clients rarely see these bugs. The first becomes visible only after several leader changes, and any leader change
//! hides the second.

use std::collections::BTreeMap;

use quorate_core::raft::{Body, Message, Raft};
use quorate_core::replica::SnapshotId;
use quorate_core::{LogIndex, NodeId, Term};

use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};

/// A leader must send missing entries to a follower that has answered heartbeats for this long. The limit allows for
/// lost snapshot chunks, which a probe follows after 1 s.
const NEGLECT_MAX: Nanos = 3 * SECOND;

/// What each leader has heard from its followers.
#[derive(Debug)]
pub(crate) struct Replication {
    heartbeat: Nanos,
    /// By the leader's machine and the follower.
    followers: BTreeMap<(usize, NodeId), Follower>,
}

#[derive(Debug, Default)]
struct Follower {
    term: Term,
    /// The highest index that it has acknowledged in that term.
    acknowledged: LogIndex,
    /// The last heartbeat round that it has answered, and when.
    answered: (u64, Nanos),
    /// For how long it has answered heartbeats, lacked entries, and was sent none.
    neglected: Nanos,
    /// A snapshot whose start the follower has lost. Further chunks of that snapshot do not count as progress.
    lost: Option<SnapshotId>,
}

impl Replication {
    /// For members with this heartbeat interval.
    #[must_use]
    pub(crate) fn new(heartbeat: Nanos) -> Self {
        Self { heartbeat, followers: BTreeMap::new() }
    }

    /// The member on machine `leader` sends entries, or a chunk of this snapshot.
    pub(crate) fn observe_sent(&mut self, leader: usize, to: NodeId, snapshot: Option<SnapshotId>) {
        if let Some(follower) = self.followers.get_mut(&(leader, to))
            && (snapshot.is_none() || snapshot != follower.lost)
        {
            follower.neglected = 0;
        }
    }

    /// Records a report to machine `leader` that `from` needs this snapshot from its beginning.
    pub(crate) fn observe_lost_snapshot(&mut self, leader: usize, from: NodeId, snapshot: SnapshotId) {
        if let Some(follower) = self.followers.get_mut(&(leader, from)) {
            follower.lost = Some(snapshot);
        }
    }

    /// Checks a message that arrives at `raft` on machine `leader`. `is_ready` is true if that member leads, could
    /// read a snapshot immediately, and has no entries queued on its link to the sender.
    ///
    /// # Errors
    /// The sender has been neglected for too long.
    pub(crate) fn check_message(
        &mut self,
        now: Nanos,
        (leader, raft, is_ready): (usize, &Raft, bool),
        from: NodeId,
        message: &Message,
    ) -> Verdict {
        let (Body::Accepted { matched } | Body::HeartbeatReply { matched, .. }) = message.body else { return Ok(()) };
        let status = raft.status();
        if message.term != status.term {
            return Ok(());
        }
        let follower = self.followers.entry((leader, from)).or_default();
        if follower.term != status.term {
            *follower = Follower { term: status.term, ..Follower::default() };
        }
        follower.acknowledged = follower.acknowledged.max(matched);
        let Body::HeartbeatReply { round, received, .. } = message.body else { return Ok(()) };
        if round <= follower.answered.0 {
            return Ok(());
        }
        // While the follower's disk is busy, the leader may wait for it.
        let is_owed = is_ready && matched == received && received < status.last;
        // The `space` oracle checks when a follower may ask for a pause.
        let is_owed = is_owed && !raft.is_paused(from);
        let is_owed = is_owed && status.config.members().any(|(id, _)| id == from);
        follower.neglected =
            if is_owed { follower.neglected + self.heartbeat.min(now - follower.answered.1) } else { 0 };
        follower.answered = (round, now);
        if follower.neglected <= NEGLECT_MAX {
            return Ok(());
        }
        let text = format!(
            "{leader} has {} entries in term {}, and for {} ms has sent nothing to {from:?}, which reports only {received}",
            status.last,
            status.term,
            follower.neglected / MILLI,
            leader = Name(leader)
        );
        Err(Oracle::Replication.suspicion(text))
    }

    /// Checks a leader's match indexes after a step.
    ///
    /// # Errors
    /// One of its match indexes is beyond what the follower has acknowledged to it.
    pub(crate) fn check_match_indexes(&self, leader: usize, raft: &Raft) -> Verdict {
        let term = raft.status().term;
        for matched in raft.match_indexes().filter(|matched| matched.member != raft.identity().member) {
            let follower = self.followers.get(&(leader, matched.member)).filter(|follower| follower.term == term);
            let acknowledged = follower.map_or(LogIndex(0), |follower| follower.acknowledged);
            if matched.index > acknowledged {
                let text = format!(
                    "{leader} has match index {} for {:?}, which has acknowledged {acknowledged} in term {term}",
                    matched.index,
                    matched.member,
                    leader = Name(leader)
                );
                return Err(Oracle::Replication.violation(text));
            }
        }
        Ok(())
    }
}
