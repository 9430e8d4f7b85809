//! Measures how far this member stays behind the other voters.
//!
//! Heartbeats wait for neither the disk nor the applier, so no follower would replace a slow leader. Yet only the leader
//! expires leases, compacts and changes the membership, and all of that needs its applied state. The leader therefore
//! compares itself with the others in three stages: syncing, committing and applying. `lag.rs` has the measurement.
//!
//! Match indexes show what the followers have synced, and state hashes show what they have applied. A leader whose
//! applier is late asks for their latest hashes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::io::Output;
use super::lag::{Lag, lag_max};
use super::{PeerMessage, Replica};
use crate::raft::{self, Fitness};
use crate::{Instant, LogIndex, NodeId};

/// This member's lag in each stage.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    log: Lag,
    apply: Lag,
    commit: Lag,
    /// The highest index for which each member has sent a state hash since this member last gained or lost the
    /// leadership.
    applied: BTreeMap<NodeId, LogIndex>,
    /// This member is [`Fitness::Resigned`] until this time, which is extended while it is slow.
    resigned_until: Instant,
}

crate::at_rest! {
    Pace {
        parts: log, apply, commit;
        lasting: applied, resigned_until;
    }
}

impl Pace {
    /// Returns a lower bound for the applied index of `member`.
    pub(super) fn applied_by(&self, member: NodeId) -> LogIndex {
        self.applied.get(&member).copied().unwrap_or_default()
    }

    /// Restarts the measurements, because this member has gained or lost the leadership.
    pub(super) fn restart(&mut self) {
        *self = Self { resigned_until: self.resigned_until, ..Self::default() };
    }

    /// Keeps this member from leading for a while, because it hands over for a fault of its own.
    pub(super) fn resign(&mut self, now: Instant, election_timeout: Duration) {
        self.resigned_until = now + lag_max(election_timeout);
    }

    /// Returns whether this member's log and applier keep up, and it has not resigned.
    pub(super) fn is_prompt(&self, now: Instant, election_timeout: Duration) -> bool {
        self.waited(now) < election_timeout && now >= self.resigned_until
    }

    /// Returns the lags of the log, of the applier and of the commits.
    pub(super) fn lags(&self, now: Instant, election_timeout: Duration) -> [Duration; 3] {
        // Slow commits do not add up, because the successor may well find no quorum.
        [
            self.log.sustained(now, election_timeout),
            self.apply.sustained(now, election_timeout),
            self.commit.current(now),
        ]
    }

    /// Returns how long the next entry has been waiting for its commit.
    pub(super) fn commit_waited(&self, now: Instant) -> Duration {
        self.commit.waited(now)
    }

    /// Returns how long the log or the applier has been working on its sample.
    fn waited(&self, now: Instant) -> Duration {
        self.log.waited(now).max(self.apply.waited(now))
    }
}

impl Replica {
    /// Notes how far the sender of [`PeerMessage::Hashes`] has applied the log, or answers its request for this member's
    /// latest hash.
    pub(super) fn on_applied_report(&mut self, from: NodeId, hashes: &[(LogIndex, u64)], out: &mut Vec<Output>) {
        if let Some(&(index, _)) = hashes.last() {
            self.pace.applied.insert(from, index.max(self.pace.applied_by(from)));
        } else if let Some(last) = self.hashes.last() {
            let incarnation = self.raft.identity().incarnation;
            let message = PeerMessage::Hashes { incarnation, hashes: [last].into(), wants_reply: false };
            out.push(Output::Send { to: from, message });
        }
    }

    /// Records this member's own progress, and tells Raft whether it should campaign. Call it after every step.
    pub(super) fn observe_own_pace(&mut self) {
        let election_timeout = self.config.raft.election_timeout;
        let raft::Status { commit, last, .. } = *self.raft.status();
        // A member with a diverged or lost state hands over anyway.
        let applied = if self.is_diverged() { commit } else { self.applied };
        let is_aside = self.is_aside();
        let (now, pace) = (self.now, &mut self.pace);
        pace.log.observe_own(now, self.raft.durable(), last, election_timeout);
        pace.apply.observe_own(now, applied, commit, election_timeout);
        pace.commit.observe_own(now, commit, last.min(commit.next()), election_timeout);

        let waited = pace.waited(now);
        let is_resigned = now < pace.resigned_until;
        if is_resigned && waited >= election_timeout {
            pace.resign(now, election_timeout);
        }
        self.raft.set_fitness(match is_resigned {
            true => Fitness::Resigned,
            false if is_aside || waited >= lag_max(election_timeout) => Fitness::Stalled,
            false => Fitness::Fit,
        });
    }

    /// Records how far the other voters have come in each stage, and asks for their hashes if the applier is late. A leader
    /// calls it about once per heartbeat.
    pub(super) fn observe_followers(&mut self, out: &mut Vec<Output>) {
        let Self { raft, pace, now, .. } = self;
        let raft::Status { commit, last, .. } = *raft.status();
        pace.log.observe_others(*now, raft.reached_by_others(LogIndex(0), |_, matched| matched), last);

        // A voter that is silent here may be able to follow the best successor.
        let best = raft.successors().map(|(_, matched)| matched).max().unwrap_or_default();
        pace.commit.observe_others(*now, raft.reached_by_others(best, |_, matched| matched), last);

        // A slow applier does not stop this member from voting, so the others need not form a quorum without it.
        let applied = || raft.successors().map(|(id, _)| pace.applied_by(id));
        let by_quorum = raft.reached_by_others(applied().max().unwrap_or_default(), |id, _| pace.applied_by(id));
        let by_all = applied().min().unwrap_or_default();
        pace.apply.observe_others(*now, by_quorum.max(by_all), commit);

        if pace.apply.waited(*now) >= self.config.raft.heartbeat {
            let incarnation = raft.identity().incarnation;
            let message = PeerMessage::Hashes { incarnation, hashes: Vec::new(), wants_reply: true };
            out.extend(raft.successors().map(|(to, _)| Output::Send { to, message: message.clone() }));
        }
    }

    /// Returns whether a follower has waited too long for a snapshot or for entries from this member's disk.
    pub(super) fn is_read_stuck(&self) -> bool {
        /// A leader cannot cancel a read, so a retry would only queue behind it.
        const SNAPSHOT_READ_TIMEOUT: Duration = Duration::from_secs(60);
        let lag_max = lag_max(self.config.raft.election_timeout);
        // If the log hangs too, nothing may commit until the follower has its snapshot, so a member that is ahead must send it.
        let stops_commits = self.pace.log.waited(self.now).min(self.pace.commit.waited(self.now)) >= lag_max
            && self.raft.successors().any(|(_, matched)| matched > self.raft.durable());
        // If the applier hangs, the follower that waits for its snapshot would hide that this member is behind the others.
        let is_overtaken = self.pace.apply.waited(self.now) >= lag_max
            && self.raft.successors().any(|(id, _)| self.pace.applied_by(id) > self.applied);
        self.is_snapshot_read_stuck(if stops_commits || is_overtaken { lag_max } else { SNAPSHOT_READ_TIMEOUT })
            || self.raft.oldest_read_for_follower().is_some_and(|began| self.now >= began + lag_max)
    }

    /// Returns whether this member leads a quorum that answers heartbeats, but commits no entries.
    #[must_use]
    pub fn is_commit_stalled(&self) -> bool {
        let Self { raft, pace, config, .. } = self;
        let has_waited = pace.commit.waited(self.now) >= lag_max(config.raft.election_timeout);
        self.leads()
            && raft.is_active_quorum(|_| true)
            && (!raft.is_active_quorum(|id| !raft.is_paused(id)) || has_waited)
    }
}
