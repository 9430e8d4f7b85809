//! Raft's part in keeping the leadership away from slow members. The replica's `pace.rs` decides which members are
//! slow. Nothing here affects safety, because it only delays campaigns and acknowledgements.

use alloc::collections::BTreeSet;

use super::Raft;
use super::quorum::{agreed, is_quorum};
use crate::knob::Knob;
use crate::{LogIndex, NodeId, WriteId};

/// The number of election timeouts that a slow member leaves to the others. It campaigns afterwards, because the others
/// may be slow too, or may lack entries.
const SKIPPED_CAMPAIGNS_MAX: u32 = 3;

/// The limit on a follower's committed but unapplied entries, and on a leader's uncommitted entries, as a multiple of
/// [`super::Config::inflight_bytes_max`].
const BACKLOG_WINDOWS_MAX: u64 = 64;

/// An unapplied entry about a lease stays in memory, where it takes about as much as this many evicted entries.
const PINNED_WEIGHT: u64 = 32;

/// The limit on a leader's entries that cannot be evicted yet, as a multiple of the log's memory limit.
const UNSETTLED_FACTOR: u64 = 4;
/// The lowest limit on a leader's entries that cannot be evicted yet. It has room for the proposals that the members of a
/// healthy cluster have in flight.
const UNSETTLED_BYTES_MIN: u64 = 32 << 20;

/// How suitable this member is as a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fitness {
    /// The member campaigns as usual.
    Fit,
    /// The member's disk or applier is stalled, so it lets the others campaign first.
    Stalled,
    /// The member has given up its leadership and is still slow. It lets the others campaign first, and ignores
    /// leadership transfers.
    Resigned,
}

impl crate::rest::Temporary for Fitness {
    fn is_clear(&self) -> bool {
        *self == Self::Fit
    }
}

impl Raft {
    pub(crate) fn set_fitness(&mut self, fitness: Fitness) {
        self.fitness = fitness;
    }

    /// Returns whether this member lets the current election timeout pass without a campaign.
    pub(super) fn skips_campaign(&self) -> bool {
        self.fitness != Fitness::Fit && self.skipped_campaigns < SKIPPED_CAMPAIGNS_MAX && !self.has_single_voter()
    }

    /// Returns whether this follower withholds acknowledgements until its applier has caught up. The leader's in-flight
    /// limit then stops further entries, which would all stay in the log.
    ///
    /// A member without a state never applies entries, and may be needed to commit its own exclusion. An etcd leader
    /// would resend the entries instead of waiting.
    pub(super) fn is_backlogged(&self) -> bool {
        let (applied, bytes_max) = (
            self.log.applied(),
            self.config.inflight_bytes_max.saturating_mul(Knob::BacklogWindows.or(BACKLOG_WINDOWS_MAX)),
        );
        (self.log.bytes_between(applied, self.settled) > bytes_max
            || self.settled.0 - applied.0 + PINNED_WEIGHT * self.log.pinned_count() > self.kept_entries_max())
            && !self.is_state_damaged
            && self.etcd_incarnation.is_none()
    }

    /// Returns whether this member is a leader with too many entries that are not committed, or not on its own disk. If
    /// a quorum answers heartbeats but cannot sync, every retry of a client would otherwise stay in memory. The limit is
    /// raised by `reserve_bytes`, and also covers the `queued_bytes` that wait for the log.
    pub(crate) fn is_log_full(&self, queued_bytes: u64, reserve_bytes: u64) -> bool {
        let waiting_bytes = self.log.bytes_between(self.settled, self.log.last()) + queued_bytes;
        let waiting_bytes = waiting_bytes.saturating_sub(reserve_bytes);
        let bytes_max = self.config.inflight_bytes_max.saturating_mul(Knob::BacklogWindows.or(BACKLOG_WINDOWS_MAX));
        self.leader.is_some() && waiting_bytes > bytes_max.min(self.unsettled_bytes_max())
    }

    /// Returns how many bytes of commands that are not committed and durable this member's memory can hold.
    pub(crate) fn unsettled_bytes_max(&self) -> u64 {
        self.eviction.memory_bytes.saturating_mul(UNSETTLED_FACTOR).max(Knob::UnsettledBytes.or(UNSETTLED_BYTES_MIN))
    }

    /// Sets whether `follower` is out of room, and whether this leader sends it only heartbeats.
    pub(crate) fn set_room(&mut self, follower: NodeId, is_out_of_room: bool, is_paused: bool) {
        if let Some(progress) = self.leader.as_mut().and_then(|leader| leader.peers.get_mut(&follower)) {
            reach!(FollowerPaused if is_paused && !progress.is_paused);
            (progress.is_out_of_room, progress.is_paused) = (is_out_of_room, is_paused);
        }
    }

    /// Returns whether this member leads, and may count on `follower` to store further entries.
    #[must_use]
    pub fn can_take_entries(&self, follower: NodeId) -> bool {
        let progress = self.leader.as_ref().and_then(|leader| leader.peers.get(&follower));
        progress.is_some_and(|it| it.can_take_entries(self.now, &self.config))
    }

    /// Returns whether this leader sends only heartbeats to `follower`, because that member lacks disk space.
    #[must_use]
    pub fn is_paused(&self, follower: NodeId) -> bool {
        self.leader.as_ref().and_then(|leader| leader.peers.get(&follower)).is_some_and(|it| it.is_paused)
    }

    /// Returns whether the recently active voters that `is_included` selects form a quorum. After an election, a voter
    /// counts as active for one election timeout before its first reply.
    pub(crate) fn is_active_quorum(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        is_quorum(self.log.config(), |id, incarnation| {
            let unheard = self.leader.as_ref().and_then(|leader| leader.peers.get(&id)).filter(|it| !it.is_heard);
            let progress = self.counted(id, incarnation).or(unheard);
            let is_active = progress.is_some_and(|it| it.is_recently_active(self.now, &self.config));
            (is_active || self.is_self(id, incarnation)) && is_included(id)
        })
    }

    /// Returns the recently active voters to which this leader can transfer its leadership, with their match indexes.
    pub(crate) fn successors(&self) -> impl Iterator<Item = (NodeId, LogIndex)> {
        self.log.config().voters.iter().filter_map(|(id, incarnation)| {
            let progress = self.counted(*id, *incarnation)?;
            progress.can_take_entries(self.now, &self.config).then_some((*id, progress.matched))
        })
    }

    /// Returns whether this member leads, and `follower` keeps up with the log, or at least with the quorum.
    pub(crate) fn is_keeping_up(&self, follower: NodeId) -> bool {
        self.leader
            .as_ref()
            .and_then(|leader| leader.peers.get(&follower))
            .is_some_and(|it| self.keeps_up(it) || it.matched >= self.commit)
    }

    /// Returns whether this member forms a quorum with `peers`, whatever their incarnations are.
    pub(crate) fn is_quorum_with(&self, peers: &BTreeSet<NodeId>) -> bool {
        is_quorum(self.log.config(), |id, _| id == self.id() || peers.contains(&id))
    }

    /// Returns whether `members` form a quorum, whatever their incarnations are.
    pub(crate) fn is_quorum_of(&self, members: &BTreeSet<NodeId>) -> bool {
        is_quorum(self.log.config(), |id, _| members.contains(&id))
    }

    /// Returns the latest write that is durable, and the latest one that was requested.
    pub(crate) fn writes(&self) -> (WriteId, WriteId) {
        (self.persisted, WriteId(self.next_write.0 - 1))
    }

    /// Returns the highest index that a quorum without this leader has reached. `reached` returns the index of an
    /// active follower, given its match index. A silent follower counts with the index `silent`.
    pub(crate) fn reached_by_others(
        &self,
        silent: LogIndex,
        reached: impl Fn(NodeId, LogIndex) -> LogIndex,
    ) -> LogIndex {
        LogIndex(agreed(self.log.config(), |id, incarnation| {
            match self.leader.as_ref().and_then(|leader| leader.peers.get(&id)) {
                Some(progress) if !progress.is_recently_active(self.now, &self.config) => silent.0,
                _ => self.counted(id, incarnation).map_or(0, |progress| reached(id, progress.matched).0),
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::auth::Author;
    use crate::command::{Command, Origin};
    use crate::entry::{Configuration, Entry, HardState, Identity, Payload, Recovered, RecoveryState};
    use crate::format::codec;
    use crate::operation::Proposal;
    use crate::raft::eviction::{EvictedPrefix, StoredLog};
    use crate::raft::{Config, Input};
    use crate::{ClusterId, Generation, Incarnation, Instant, LeaseId, Revision, Term};

    /// Returns a follower with little memory that has not applied `count` committed copies of `command`.
    fn follower(command: Command, count: u64) -> Raft {
        let (member, incarnation, term) = (NodeId(1), Incarnation(1), Term(1));
        let origin = Origin { member, boot_id: crate::BootId(1), sequence: 1 };
        let payload = Payload::Command(codec::encode(&Proposal::new(origin.into(), command, Author::Member)));
        let log = Recovered {
            identity: Identity { cluster: ClusterId(1), member, incarnation, recovery_state: RecoveryState::Normal },
            hard_state: HardState { term, vote: None, commit: LogIndex(count) },
            start_index: LogIndex(0),
            start_term: Term(0),
            config: Configuration { voters: [1, 2].map(|id| (NodeId(id), incarnation)).into(), ..Default::default() },
            entries: (1..=count).map(|it| Entry { term, index: LogIndex(it), payload: payload.clone() }).collect(),
            generation: Generation::first(incarnation),
        };
        let config = Config::new(1);
        let log = StoredLog { prefix: EvictedPrefix::new(&log, 1_000), recovered: log };
        let mut raft = Raft::new(config, log, LogIndex(0), Instant(0));
        raft.step(Instant(0), Input::Wake, &mut Vec::new());
        raft
    }

    #[test]
    fn entries_that_stay_in_memory_fill_the_backlog_sooner() {
        assert!(!follower(Command::Compact { revision: Revision(1) }, 32_000).is_backlogged());
        let mut raft = follower(Command::LeaseRevoke(LeaseId(1)), 32_000);
        assert!(raft.is_backlogged());
        while raft.log.applied() < LogIndex(2_000) {
            raft.step(Instant(0), Input::Applied { index: raft.emitted, durable: LogIndex(0) }, &mut Vec::new());
        }
        assert!(!raft.is_backlogged());
    }
}
