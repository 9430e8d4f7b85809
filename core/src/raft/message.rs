//! The Raft messages that members exchange.

use alloc::vec::Vec;
use core::fmt;

use bincode::{Decode, Encode};

use crate::blob::Source;
use crate::entry::{Entry, RecoveryState};
use crate::{FeatureLevel, Incarnation, LogIndex, Term};

/// A Raft message from one member to another.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Message {
    /// The sender's term. [`Body::BootstrapReply`] uses this field for a different purpose.
    pub term: Term,
    /// The incarnation of the sender's disk.
    pub incarnation: Incarnation,
    /// Whether the sender is in state [`RecoveryState::Normal`]. If not, its votes and acknowledgements do not count
    /// towards quorums.
    pub is_normal: bool,
    /// The message type and its fields.
    pub body: Body,
}

/// The type-specific part of a [`Message`]. Unless a variant says otherwise, it is valid only in the sender's term.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum Body {
    /// Asks for the receiver's recovery state and for the incarnation that it lists for the sender. The message's term
    /// is ignored.
    ///
    /// A member with an empty disk sends this to find out whether the cluster is new. A member also sends it to a
    /// leader that is not in its configuration, to check that both belong to the same cluster.
    BootstrapQuery,
    /// The reply to [`Body::BootstrapQuery`]. The message's term field does not hold a term. It holds the incarnation
    /// that the sender's configuration lists for the receiver, without the two lowest bits.
    BootstrapReply {
        /// The incarnation that sent the query.
        to: Incarnation,
        /// The sender's recovery state.
        recovery_state: RecoveryState,
        /// Whether the sender was itself bootstrapping when it first heard of incarnation `to`. If so, the sender has
        /// never formed a quorum with an earlier incarnation of the receiver.
        is_bootstrap_peer: bool,
    },
    /// Asks whether the receiver would vote for the sender in the term after the message's term. (Raft thesis §9.6;
    /// etcd: MsgPreVote)
    ///
    /// A sender that cannot win, because too many of its links have stalled, describes its log as empty.
    PreVote {
        /// The index of the sender's last log entry.
        last_index: LogIndex,
        /// The term of the sender's last log entry.
        last_term: Term,
    },
    /// The reply to [`Body::PreVote`]. The sender's term may be lower than the pre-candidate's.
    PreVoteReply {
        /// The term in which the pre-candidate would campaign.
        campaign: Term,
        /// Whether the sender would grant its vote.
        granted: bool,
    },
    /// Requests the receiver's vote. (Raft §5.2; etcd: MsgVote)
    Vote {
        /// The index of the candidate's last log entry.
        last_index: LogIndex,
        /// The term of the candidate's last log entry.
        last_term: Term,
        /// Whether the election is part of a leadership transfer. If so, voters consider the request even if they have
        /// recently heard from the leader.
        transfer: bool,
    },
    /// The reply to [`Body::Vote`].
    VoteReply {
        /// The incarnation of the candidate that requested the vote. A later incarnation must not count the vote,
        /// because it has a different log.
        to: Incarnation,
        /// Whether the vote is granted.
        granted: bool,
    },
    /// Asks a follower to append entries, provided that its log has `prev_term` at `prev_index`. (Raft §5.3; etcd:
    /// MsgApp)
    Append {
        /// The index just before the first entry in `entries`.
        prev_index: LogIndex,
        /// The term of the entry at `prev_index`.
        prev_term: Term,
        /// Contiguous entries starting at `prev_index + 1`. A probe may have none.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: LogIndex,
    },
    /// Acknowledges an append or a snapshot. (etcd: MsgAppResp)
    Accepted {
        /// The index up to which the sender's log is durable and matches the leader's log.
        matched: LogIndex,
    },
    /// Rejects an append, because the sender's log has no entry or a conflicting entry at `prev_index`.
    /// (etcd: MsgAppResp with Reject)
    Refused {
        /// The `prev_index` of the rejected append.
        prev_index: LogIndex,
        /// The highest index at which the two logs may still match.
        hint_index: LogIndex,
        /// The term of the sender's entry at `hint_index`.
        hint_term: Term,
    },
    /// Maintains the sender's leadership. Replies also confirm reads. (Raft §5.2, §8; etcd: MsgHeartbeat)
    Heartbeat {
        /// The number of this heartbeat round. It increases with each round in a term.
        round: u64,
        /// The leader's commit index, limited to the receiver's match index.
        commit: LogIndex,
    },
    /// The reply to [`Body::Heartbeat`].
    HeartbeatReply {
        /// The round of the heartbeat being answered.
        round: u64,
        /// The index up to which the sender's log is known to match the leader's log, including entries that are not
        /// durable yet.
        received: LogIndex,
        /// The index up to which the sender's log is durable and matches the leader's log.
        matched: LogIndex,
        /// The highest feature level that the sender supports. It is sent here because every running follower and
        /// learner answers heartbeats, whichever member is the leader. The leader uses `round` to ignore outdated
        /// reports, because the sender may have been replaced by an older build since.
        level: FeatureLevel,
    },
    /// Announces a new commit index. There is no reply. If the message is lost, a later heartbeat carries the commit
    /// index.
    Commit {
        /// The leader's commit index.
        commit: LogIndex,
    },
    /// Tells the receiver to start an election immediately, to take over the leadership. (Raft thesis §3.10; etcd:
    /// MsgTimeoutNow)
    TimeoutNow,
    /// The reply to an append or a heartbeat from an earlier term. Its higher term makes the stale leader step down.
    Stale,
    /// Reports that the sender's applied state is damaged or lost. It precedes each [`Body::HeartbeatReply`] while that
    /// is the case. The leader excludes the sender's incarnation once the other members form a quorum without it.
    /// Builds that do not know this message log it and drop it.
    Damaged {
        /// The round of the heartbeat being answered. It lets the leader recognize an outdated report.
        round: u64,
    },
}

impl Message {
    /// Returns whether the terms and indexes that the receiver computes with are small enough to occur in a real
    /// cluster. Larger values could cause arithmetic overflow.
    pub(super) fn is_plausible(&self) -> bool {
        let is_index = is_plausible_index;
        is_plausible_term(self.term)
            && match &self.body {
                Body::PreVote { last_index, .. } | Body::Vote { last_index, .. } => is_index(*last_index),
                Body::Append { prev_index, entries, .. } => {
                    is_index(*prev_index) && entries.iter().all(|entry| is_index(entry.index))
                }
                Body::Refused { prev_index, hint_index, .. } => is_index(*prev_index) && is_index(*hint_index),
                Body::PreVoteReply { campaign, .. } => is_plausible_term(*campaign),
                _ => true,
            }
    }
}

/// Returns whether `term` is small enough to occur in a real cluster.
pub(super) fn is_plausible_term(term: Term) -> bool {
    term.0 <= u64::MAX / 4
}

/// Returns whether `index` is small enough to occur in a real cluster.
pub(super) fn is_plausible_index(index: LogIndex) -> bool {
    index.0 <= u64::MAX / 4
}

impl fmt::Display for Message {
    /// Formats the message on one line for logs and scenario tests, for example `Commit term=2 commit=3 i7`, where `i7`
    /// is the sender's incarnation.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let term = self.term;
        match &self.body {
            Body::BootstrapQuery => write!(f, "BootstrapQuery")?,
            Body::BootstrapReply { to, recovery_state, is_bootstrap_peer } => {
                write!(f, "BootstrapReply to=i{to} {recovery_state:?} bootstrap_peer={is_bootstrap_peer}")?;
            }
            Body::PreVote { last_index, last_term } => write!(f, "PreVote term={term} last={last_index}@{last_term}")?,
            Body::PreVoteReply { campaign, granted } => {
                write!(f, "PreVoteReply term={term} campaign={campaign} granted={granted}")?;
            }
            Body::Vote { last_index, last_term, transfer } => {
                let transfer = if *transfer { " transfer" } else { "" };
                write!(f, "Vote term={term} last={last_index}@{last_term}{transfer}")?;
            }
            Body::VoteReply { to, granted } => write!(f, "VoteReply term={term} to=i{to} granted={granted}")?,
            Body::Append { prev_index, prev_term, entries, commit } => {
                write!(f, "Append term={term} prev={prev_index}@{prev_term} entries=[")?;
                for (n, entry) in entries.iter().enumerate() {
                    write!(f, "{}{entry}", if n == 0 { "" } else { ", " })?;
                }
                write!(f, "] commit={commit}")?;
            }
            Body::Accepted { matched } => write!(f, "Accepted term={term} matched={matched}")?,
            Body::Refused { prev_index, hint_index, hint_term } => {
                write!(f, "Refused term={term} prev={prev_index} hint={hint_index}@{hint_term}")?;
            }
            Body::Heartbeat { round, commit } => write!(f, "Heartbeat term={term} round={round} commit={commit}")?,
            Body::HeartbeatReply { round, received, matched, level } => {
                write!(f, "HeartbeatReply term={term} round={round} received={received} matched={matched}")?;
                if *level > FeatureLevel(0) {
                    write!(f, " level={level}")?;
                }
            }
            Body::Commit { commit } => write!(f, "Commit term={term} commit={commit}")?,
            Body::TimeoutNow => write!(f, "TimeoutNow term={term}")?,
            Body::Stale => write!(f, "Stale term={term}")?,
            Body::Damaged { round } => write!(f, "Damaged term={term} round={round}")?,
        }
        write!(f, " i{}{}", self.incarnation, if self.is_normal { "" } else { " uncounted" })
    }
}
