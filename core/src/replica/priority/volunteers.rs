//! A leader's observations of the followers that offer to lead.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::{Volunteer, validity};
use crate::raft::{self, Raft};
use crate::{Instant, LogIndex, NodeId};

#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct Volunteers {
    standings: BTreeMap<NodeId, Standing>,
    /// Since when this leader has reached each voter without a break.
    reached_since: BTreeMap<NodeId, Instant>,
}

/// A follower's offer to lead.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Offer {
    pub(in crate::replica) priority: u64,
    /// For how long the follower has met all conditions without a lapse.
    pub(in crate::replica) fit_for: Duration,
    /// Whether the offer has just arrived, so that its sender is very likely still running.
    pub(in crate::replica) is_fresh: bool,
}

#[derive(Clone, Debug)]
struct Standing {
    /// The latest message, and when it arrived.
    volunteer: Volunteer,
    heard: Instant,
    trail: Trail,
    /// When this leader last saw the member miss a condition.
    lapsed: Option<Instant>,
}

impl Volunteers {
    pub(in crate::replica) fn hear(&mut self, now: Instant, from: NodeId, volunteer: Volunteer) {
        let (trail, lapsed) = self.standings.remove(&from).map(|it| (it.trail, it.lapsed)).unwrap_or_default();
        self.standings.insert(from, Standing { volunteer, heard: now, trail, lapsed });
    }

    /// Notes the volunteers that are silent, lag, or miss a voter. Call it about once per heartbeat.
    pub(in crate::replica) fn observe(
        &mut self,
        now: Instant,
        leader_since: Instant,
        raft: &Raft,
        config: &raft::Config,
    ) {
        let validity = validity(config.election_timeout);
        let linked = raft.linked_peers();
        // The stream to a voter that has died breaks at once, but the voter stays a successor for an election timeout.
        let reached = raft.successors().map(|(id, _)| id).filter(|id| linked.contains(id));
        self.reached_since = reached.map(|id| (id, self.reached_since.get(&id).copied().unwrap_or(now))).collect();
        self.standings.retain(|id, _| raft.match_index(*id).is_some());
        for (&id, standing) in &mut self.standings {
            // A voter that has just returned may not have reached the volunteer before its latest message.
            let mut steady = self.reached_since.iter().filter(|(_, since)| now >= **since + 2 * validity);
            let misses_voter = steady.any(|(voter, _)| *voter != id && !standing.volunteer.linked.contains(voter));
            let is_silent = now >= standing.heard + validity || raft.successors().all(|(voter, _)| voter != id);
            let tolerance = raft.distance(id) + config.heartbeat;
            let matched = raft.match_index(id).unwrap_or_default();
            let lags = standing.trail.observe(now, matched, raft.status(), tolerance) >= config.election_timeout;
            // A new leader has not heard all replies yet.
            if (misses_voter || is_silent || lags) && now >= leader_since + validity {
                standing.lapsed = Some(now);
            }
        }
    }

    /// Returns the offer of `member`, if it could serve all voters that this leader serves.
    pub(in crate::replica) fn offer(
        &self,
        now: Instant,
        member: NodeId,
        raft: &Raft,
        config: &raft::Config,
    ) -> Option<Offer> {
        let Standing { volunteer, heard, lapsed, .. } = self.standings.get(&member)?;
        let is_ready = now < *heard + validity(config.election_timeout)
            && raft.is_keeping_up(member)
            && raft.successors().all(|(id, _)| id == member || volunteer.linked.contains(&id));
        is_ready.then(|| Offer {
            priority: volunteer.priority,
            fit_for: lapsed.map_or(volunteer.fit_for, |at| volunteer.fit_for.min(now.since(at))),
            is_fresh: now <= *heard + 2 * config.heartbeat,
        })
    }
}

/// Measures how much later than the quorum a follower stores entries. It follows one entry at a time.
#[derive(Clone, Debug, Default)]
struct Trail {
    sample: Option<Sample>,
    /// The total lag of the consecutive late samples before the current one.
    earlier: Duration,
    /// The follower's match index at the previous observation.
    matched: LogIndex,
}

#[derive(Clone, Debug)]
struct Sample {
    index: LogIndex,
    began: Instant,
    committed: Option<Instant>,
    /// The lag at the latest observation, or zero if that was within the tolerance.
    lag: Duration,
}

impl Trail {
    /// Returns the total lag of the latest samples that were all late. A follower may take as long again as the quorum, plus
    /// `tolerance`, because equal disks do not begin their syncs at the same time.
    fn observe(&mut self, now: Instant, matched: LogIndex, leader: &raft::Status, tolerance: Duration) -> Duration {
        let has_advanced = core::mem::replace(&mut self.matched, matched) < matched;
        match self.sample.take_if(|sample| matched >= sample.index) {
            Some(Sample { lag, .. }) => self.earlier = if lag.is_zero() { lag } else { self.earlier + lag },
            None if self.sample.is_none() && has_advanced => self.earlier = Duration::ZERO,
            None => {}
        }
        if matched >= leader.last {
            return Duration::ZERO;
        }
        let sample =
            self.sample.get_or_insert(Sample { index: leader.last, began: now, committed: None, lag: Duration::ZERO });
        if leader.commit < sample.index {
            return Duration::ZERO;
        }
        let committed = *sample.committed.get_or_insert(now);
        if now.since(committed) < tolerance + committed.since(sample.began) {
            return Duration::ZERO;
        }
        sample.lag = now.since(committed);
        self.earlier + sample.lag
    }
}
