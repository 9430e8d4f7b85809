//! A leader that stays behind the other voters transfers its leadership.
//!
//! Heartbeats wait for neither the disk nor the applier, so no follower would replace such a leader. Yet only the leader
//! expires leases, compacts and changes the membership, and all of that needs its applied state. The leader therefore
//! compares itself with the others in three stages: syncing, committing and applying. `lag.rs` has the measurement.
//! `bottleneck.rs` and `priority.rs` have two further reasons to hand over.
//!
//! Match indexes show what the followers have synced, and state hashes show what they have applied. A leader whose
//! applier is late asks for their latest hashes. Earlier releases ignore that request, but send a hash every
//! [`crate::store::HASH_INTERVAL`] entries.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;
use core::time::Duration;

use super::io::Output;
use super::lag::Lag;
use super::{PeerMessage, Replica};
use crate::raft::{self, Fitness};
use crate::{Instant, LogIndex, NodeId};

/// The lag at which a leader hands over, in election timeouts.
const LAG_TIMEOUTS: u32 = 5;
/// A shorter lag never causes a handover. A short election timeout describes the network, not the disks.
const LAG_MIN: Duration = Duration::from_secs(5);
/// The most times that the pause between attempts doubles. Each attempt blocks writes for up to an election timeout.
const DOUBLINGS_MAX: usize = 4;

/// Why a leader gives up its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum HandoverReason {
    /// A quorum of other voters has synced entries that the leader has not.
    SlowLog,
    /// The other voters have applied entries that the leader has not.
    SlowApply,
    /// Too few of the voters that the leader reaches are syncing entries. A follower may reach more of them.
    NoCommit,
    /// A follower needs a snapshot or old entries, but the leader's disk does not return them.
    SlowRead,
    /// The leader is short of disk space, and a quorum of other voters is not.
    NoSpace,
    /// Writes keep arriving faster than the leader's links can carry them.
    SlowLink,
    /// A fit voter has a higher priority.
    Priority,
}

impl fmt::Display for HandoverReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SlowLog => "this member syncs its log much more slowly than the others; check its disk",
            Self::SlowApply => "this member applies entries much more slowly than the others; check its disk and CPU",
            Self::NoCommit => "too few reachable voters are syncing their logs; check their disks and the network",
            Self::NoSpace => "this member is short of disk space or memory",
            Self::SlowRead => "this member cannot read the data that a follower needs; check its disk",
            Self::SlowLink => "writes arrive faster than this member can send them to the others; check its network",
            Self::Priority => "another member has a higher --leader-priority",
        })
    }
}

/// An attempt of a leader to transfer its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Handover {
    /// When the attempt began.
    pub at: Instant,
    /// The transfer's target.
    pub to: NodeId,
    /// Why the leader hands over.
    pub reason: HandoverReason,
}

/// This member's lag, and its attempts to hand over.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    log: Lag,
    apply: Lag,
    commit: Lag,
    /// The highest index for which each member has sent a state hash since this member last gained or lost the
    /// leadership.
    applied: BTreeMap<NodeId, LogIndex>,
    next_comparison: Instant,
    /// The number of attempts in this term.
    attempts: usize,
    next_attempt: Instant,
    last: Option<Handover>,
    /// The commit index at which this member last gave up the leadership for [`HandoverReason::NoCommit`]. It does not
    /// do so again at that index, because the silent voters are then probably down.
    stuck_at: Option<LogIndex>,
    /// This member is [`Fitness::Resigned`] until this time, which is extended while it is slow.
    resigned_until: Instant,
}

crate::at_rest! {
    Pace {
        parts: log, apply, commit;
        lasting: applied, next_comparison, attempts, next_attempt, last, stuck_at, resigned_until;
    }
}

impl Pace {
    /// Returns a lower bound for the applied index of `member`.
    pub(super) fn applied_by(&self, member: NodeId) -> LogIndex {
        self.applied.get(&member).copied().unwrap_or_default()
    }
}

impl Replica {
    /// Returns this process's latest attempt to give up the leadership by itself. It is meant for logging.
    #[must_use]
    #[doc(hidden)]
    pub fn last_handover(&self) -> Option<Handover> {
        self.pace.last
    }

    /// Restarts the measurements, because this member has gained or lost the leadership.
    pub(super) fn restart_pace(&mut self) {
        let Pace { last, stuck_at, resigned_until, attempts, .. } = self.pace;
        let was_stuck = attempts > 0 && last.is_some_and(|last| last.reason == HandoverReason::NoCommit);
        let stuck_at = if was_stuck { Some(self.status.commit) } else { stuck_at };
        self.pace = Pace { last, stuck_at, resigned_until, ..Pace::default() };
    }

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

    /// Returns the possible targets of a leadership transfer, by their priority and then by their progress. Members that
    /// are short of disk space come last.
    pub(super) fn ranked_successors(&self) -> Vec<NodeId> {
        let mut successors: Vec<_> = self.raft.successors().collect();
        successors
            .sort_by_key(|&(id, matched)| Reverse((self.pace.applied_by(id), self.raft.priority(id), matched, id)));
        // If the leader is choked, a follower whose link is not overloaded is probably behind the same bottleneck.
        let is_beyond_bottleneck = |id| self.is_choked() && self.raft.is_overloaded(id);
        successors
            .sort_by_key(|&(id, _)| Reverse((is_beyond_bottleneck(id), self.earned_priority(id, Duration::ZERO))));
        successors.sort_by_key(|&(id, _)| self.space.has_reported(id));
        successors.into_iter().map(|(id, _)| id).collect()
    }

    /// Updates the measurements, and hands the leadership over if this member lags. It needs no timer, because a leader
    /// takes a step at every heartbeat.
    pub(super) fn run_handover(&mut self, out: &mut Vec<Output>) {
        let raft::Config { heartbeat, election_timeout, .. } = self.config.raft;
        let raft::Status { commit, last, .. } = *self.raft.status();
        // A member with a diverged or lost state hands over anyway. See `exclusion.rs`.
        let applied = if self.is_diverged() { commit } else { self.applied };
        let is_aside = self.is_aside();
        let (now, lag_max, pace) = (self.now, self.lag_max(), &mut self.pace);
        pace.log.observe_own(now, self.raft.durable(), last, election_timeout);
        pace.apply.observe_own(now, applied, commit, election_timeout);
        pace.commit.observe_own(now, commit, last.min(commit.next()), election_timeout);

        let waited = pace.log.waited(now).max(pace.apply.waited(now));
        let is_resigned = now < pace.resigned_until;
        if is_resigned && waited >= election_timeout {
            pace.resigned_until = now + lag_max;
        }
        self.raft.set_fitness(match is_resigned {
            true => Fitness::Resigned,
            false if waited >= lag_max => Fitness::Stalled,
            false if is_aside => Fitness::Stalled,
            false => Fitness::Fit,
        });

        let is_late = waited.max(pace.commit.waited(now)) >= heartbeat || self.is_read_stuck();
        let is_late = is_late || self.must_yield_for_space() || self.must_yield_for_links();
        if is_late && now >= self.pace.next_comparison && self.leads() {
            self.pace.next_comparison = now + heartbeat;
            self.observe_followers(out);
            // Behind a bottleneck, a running transfer may outlast the pause between two attempts.
            let is_draining = self.capacity.has_bottleneck() && self.raft.transfer_target().is_some();
            if let Some(reason) = self.handover_reason().filter(|_| now >= self.pace.next_attempt && !is_draining) {
                self.hand_over(reason, out);
            }
        }
    }

    /// Returns whether this member knows no reason for which it would hand the leadership over.
    pub(super) fn is_fit_to_lead(&self) -> bool {
        let longest_wait = self.pace.log.waited(self.now).max(self.pace.apply.waited(self.now));
        longest_wait < self.config.raft.election_timeout
            && self.now >= self.pace.resigned_until
            && !self.is_diverged()
            && self.has_ample_room()
    }

    /// Returns whether a follower has waited too long for a snapshot or for entries from this member's disk.
    fn is_read_stuck(&self) -> bool {
        /// A leader cannot cancel a read, so a retry would only queue behind it.
        const SNAPSHOT_READ_TIMEOUT: Duration = Duration::from_secs(60);
        // If the log hangs too, nothing may commit until the follower has its snapshot, so a member that is ahead must send it.
        let stops_commits = self.pace.log.waited(self.now).min(self.pace.commit.waited(self.now)) >= self.lag_max()
            && self.raft.successors().any(|(_, matched)| matched > self.raft.durable());
        // If the applier hangs, the follower that waits for its snapshot would hide that this member is behind the others.
        let is_overtaken = self.pace.apply.waited(self.now) >= self.lag_max()
            && self.raft.successors().any(|(id, _)| self.pace.applied_by(id) > self.applied);
        self.is_snapshot_read_stuck(if stops_commits || is_overtaken { self.lag_max() } else { SNAPSHOT_READ_TIMEOUT })
            || self.raft.oldest_read_for_follower().is_some_and(|began| self.now >= began + self.lag_max())
    }

    /// Returns whether this member leads a quorum that answers heartbeats, but commits no entries.
    #[must_use]
    #[doc(hidden)]
    pub fn is_commit_stalled(&self) -> bool {
        let Self { raft, pace, .. } = self;
        self.leads()
            && raft.is_active_quorum(|_| true)
            && (!raft.is_active_quorum(|id| !raft.is_paused(id)) || pace.commit.waited(self.now) >= self.lag_max())
    }

    fn lag_max(&self) -> Duration {
        self.config.raft.election_timeout.saturating_mul(LAG_TIMEOUTS).max(LAG_MIN)
    }

    /// Records how far the other voters have come in each stage, and asks for their hashes if the applier is late.
    fn observe_followers(&mut self, out: &mut Vec<Output>) {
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

    fn handover_reason(&self) -> Option<HandoverReason> {
        let (pace, late, lag_max) = (&self.pace, self.config.raft.election_timeout, self.lag_max());
        if pace.log.sustained(self.now, late) >= lag_max {
            Some(HandoverReason::SlowLog)
        } else if pace.apply.sustained(self.now, late) >= lag_max {
            Some(HandoverReason::SlowApply)
        } else if self.must_yield_for_space() {
            Some(HandoverReason::NoSpace)
        } else if self.is_read_stuck() {
            Some(HandoverReason::SlowRead)
        } else if self.must_yield_for_links() {
            Some(HandoverReason::SlowLink)
        } else {
            // Slow commits are not enough, because the successor may well find no quorum.
            let is_stuck = pace.commit.current(self.now) >= lag_max;
            (is_stuck && pace.stuck_at != Some(self.raft.status().commit)).then_some(HandoverReason::NoCommit)
        }
    }

    /// Starts a leadership transfer. Attempts rotate through the successors, because a target may hang or refuse.
    fn hand_over(&mut self, reason: HandoverReason, out: &mut Vec<Output>) {
        let mut successors = self.ranked_successors();
        let previous = self.pace.last.filter(|_| self.pace.attempts > 0 && successors.len() > 1);
        successors.retain(|id| previous.is_none_or(|previous| previous.to != *id));
        let Some(&to) = successors.iter().cycle().nth(self.pace.attempts.saturating_sub(1)) else { return };
        reach!(HandoverRepeated if self.pace.attempts > 0);
        self.pace.attempts += 1;
        let pause = self.config.raft.election_timeout.saturating_mul(1 << self.pace.attempts.min(DOUBLINGS_MAX));
        self.pace.next_attempt = self.now + pause;
        self.pace.resigned_until = self.now + self.lag_max();
        if reason == HandoverReason::SlowLink {
            self.announce_choking(out);
        }
        self.start_handover(to, reason, out);
    }

    pub(super) fn start_handover(&mut self, to: NodeId, reason: HandoverReason, out: &mut Vec<Output>) {
        self.pace.last = Some(Handover { at: self.now, to, reason });
        self.begin_transfer(Some(to), out);
    }
}
