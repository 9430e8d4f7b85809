//! Lets a follower collect the proof of its leader's leadership, which the leader otherwise collects in a heartbeat round.
//!
//! `docs/internals/polls.md` has the safety argument. Labels such as P1 name its conditions.

use alloc::collections::BTreeMap;

use bincode::{Decode, Encode};

use super::Raft;
use crate::entry::RecoveryState;
use crate::{Incarnation, LogIndex, NodeId, Term};

/// A leader's answer to a poll. Its index is a read index only together with the ballots that prove it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Claim {
    term: Term,
    /// The leader's commit index.
    pub(crate) index: LogIndex,
    /// The other voters that the leader counts towards quorums.
    followers: BTreeMap<NodeId, Incarnation>,
    /// How many of them form a quorum with the leader.
    needed: u64,
}

/// A follower's answer to a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ballot {
    term: Term,
    incarnation: Incarnation,
}

impl Claim {
    /// Returns whether `ballots` show that no later term had a leader when the poll began.
    pub(crate) fn is_proven_by(&self, ballots: &BTreeMap<NodeId, Ballot>) -> bool {
        let agreeing = self.followers.iter().filter(|(id, incarnation)| {
            ballots.get(id).is_some_and(|ballot| {
                let is_counted = ballot.incarnation == **incarnation; // P7
                is_counted && ballot.term == self.term // P6
            })
        });
        agreeing.count() as u64 >= self.needed // P8
    }
}

impl Raft {
    /// Returns this leader's answer to a poll, or `None` if the read needs a heartbeat round.
    pub(crate) fn claim(&self) -> Option<Claim> {
        let leader = self.leader.as_ref()?;
        let knows_earlier_commits = self.commit >= leader.term_start; // P3
        let knows_early_commits = self.offered_index() <= self.commit; // P4
        let has_one_quorum = self.is_config_settled(); // P5
        let voters = &self.log.config().voters;
        let is_voter = voters.get(&self.id()) == Some(&self.incarnation());
        if !(knows_earlier_commits && knows_early_commits && has_one_quorum && is_voter) {
            return None;
        }
        let mut followers = voters.clone();
        followers.retain(|id, incarnation| self.counted(*id, *incarnation).is_some());
        Some(Claim { term: self.term, index: self.commit, followers, needed: voters.len() as u64 / 2 })
    }

    /// Returns this member's answer to a poll, unless its answers do not count. (P7)
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        let is_normal = self.recovery_state() == RecoveryState::Normal;
        is_normal.then_some(Ballot { term: self.term, incarnation: self.incarnation() })
    }
}
