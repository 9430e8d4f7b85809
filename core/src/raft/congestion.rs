//! Keeps heartbeats flowing while entries fill a slow link.
//!
//! Heartbeats normally follow the entries on one stream, so that their replies reveal lost entries. On a slow link, a
//! single large entry could then delay them for longer than the election timeout. While a link is *congested*, the
//! heartbeats of odd rounds therefore take the bulk stream. Their replies maintain the leadership and confirm reads,
//! but prove no loss. The heartbeats of even rounds stay behind the entries.
//!
//! Only the follower can tell a slow stream from a stuck one. It ignores the heartbeats if the entries make no progress
//! ([`Streams::is_stalled`](super::succession::Streams::is_stalled)).
//!
//! A link is *overloaded* while entries delay the heartbeats by a quarter of the election timeout, unless the distance
//! explains that. The leader then bundles its frames. It also makes no offers, because reads and keep-alives would have
//! to wait for the offered entries.

use core::time::Duration;

use super::Raft;
use super::progress::Progress;
use crate::NodeId;
use crate::knob::Knob;

/// A link counts as congested if a heartbeat is overdue while this many bytes of entries are unacknowledged.
pub(crate) const CONGESTED_BYTES_MIN: u64 = 16 << 10;

/// Returns whether this many bytes in flight can explain a late heartbeat.
pub(super) fn can_congest(bytes: u64) -> bool {
    bytes >= Knob::CongestedBytes.or(CONGESTED_BYTES_MIN)
}

impl Progress {
    /// Returns whether the heartbeat of `round` may arrive before the entries that were sent earlier.
    pub(super) fn may_overtake(&self, round: u64) -> bool {
        round <= self.congested_round && !round.is_multiple_of(2)
    }
}

impl Raft {
    /// Returns whether this member leads, and its link to `to` is overloaded.
    #[must_use]
    pub fn is_overloaded(&self, to: NodeId) -> bool {
        self.leader.as_ref().and_then(|leader| leader.peers.get(&to)).is_some_and(Progress::is_overloaded)
    }

    /// Returns the shortest round trip to `follower`, rounded up to heartbeats. It is at most an election timeout.
    pub(crate) fn distance(&self, follower: NodeId) -> Duration {
        let least_delay = self.leader.as_ref().and_then(|leader| leader.peers.get(&follower)?.least_delay);
        least_delay.unwrap_or(Duration::MAX).min(self.config.election_timeout)
    }

    /// Returns whether this leader has an active quorum, but none without an overloaded link.
    pub(crate) fn are_links_bottleneck(&self) -> bool {
        !self.is_active_quorum(|id| !self.is_overloaded(id)) && self.is_active_quorum(|_| true)
    }

    /// Returns the size of the entries that this leader has committed.
    pub(crate) fn committed_bytes(&self) -> u64 {
        self.leader.as_ref().map_or(0, |leader| leader.committed_bytes)
    }

    /// Returns the size of the uncommitted entries.
    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        self.log.bytes_between(self.commit, self.log.last())
    }

    /// Returns the size of the uncommitted entries, apart from the first.
    pub(crate) fn bytes_behind_next_commit(&self) -> u64 {
        self.log.bytes_between(self.commit.next().min(self.log.last()), self.log.last())
    }

    /// Returns whether this leader's link to `to` was congested when the latest heartbeat round started.
    pub(crate) fn is_congested(&self, to: NodeId) -> bool {
        let Some(leader) = &self.leader else { return false };
        leader.peers.get(&to).is_some_and(|progress| progress.congested_round == leader.round)
    }

    /// Returns whether the heartbeat of `round` to `to` should take the bulk stream.
    pub(crate) fn heartbeat_overtakes(&self, to: NodeId, round: u64) -> bool {
        let progress = self.leader.as_ref().and_then(|leader| leader.peers.get(&to));
        reach!(HeartbeatOvertakes if progress.is_some_and(|it| it.may_overtake(round)));
        progress.is_some_and(|progress| progress.may_overtake(round))
    }
}
