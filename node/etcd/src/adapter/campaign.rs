//! Decides when a Quorate member tries to become the leader.
//!
//! Its vote requests reach only Quorate members, and it needs a majority of all voters. Its first commit is the switch,
//! which cannot be undone, so it leaves the leadership to etcd as long as an etcd can take it.

use std::time::Duration;

use quorate_core::raft::Role;
use quorate_core::replica::Replica;
use quorate_core::rng::Rng;
use quorate_core::{Instant, NodeId, Term};

use super::io::Output;
use super::{Adapter, Stalemate, Turn};
use crate::peer::{Kind, Message};

/// The number of election timeouts that etcd gets to elect a leader, counted from its last leader or candidate.
const WAIT_TIMEOUTS: u32 = 3;
/// The number of election timeouts without a leader after which etcd's candidates no longer delay a campaign.
const WAIT_TIMEOUTS_MAX: u32 = 7;
/// The number of election timeouts without a leader after which a stalemate is reported.
const STALEMATE_TIMEOUTS: u32 = WAIT_TIMEOUTS_MAX + 1;

/// The timers of a member's campaigns.
#[derive(Debug)]
pub(super) struct Campaign {
    election_timeout: Duration,
    rng: Rng,
    /// The time at which this member started.
    started: Instant,
    /// The time of the last message from an etcd leader.
    leader_heard: Option<Instant>,
    /// The time of the last vote request from an etcd while there was no leader.
    candidate_heard: Instant,
    /// The handover that this member has neither accepted nor redirected yet.
    offer: Option<Handover>,
    /// The handover that this member has accepted, until an etcd turns out to lead all the same.
    handover: Option<Handover>,
    /// The term and the time of the last redirected handover.
    redirected: Option<(Term, Instant)>,
    /// The time of the next pre-vote, if this member may campaign.
    attempt: Option<Instant>,
    /// The time from which this member may campaign, if that is still to come.
    allowed_from: Option<Instant>,
}

/// An etcd leader's request to take over.
#[derive(Clone, Copy, Debug)]
struct Handover {
    leader: NodeId,
    term: Term,
    /// The time at which the leader gives up its transfer, and accepts proposals again.
    until: Instant,
}

impl Campaign {
    pub(super) fn new(replica: &Replica, now: Instant) -> Self {
        let config = &replica.config().raft;
        Self {
            election_timeout: config.election_timeout,
            rng: Rng::new(config.seed).split(!replica.raft().identity().member.0),
            started: now,
            leader_heard: None,
            candidate_heard: now,
            offer: None,
            handover: None,
            redirected: None,
            attempt: None,
            allowed_from: None,
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.attempt.or(self.allowed_from).unwrap_or(Instant::FAR)
    }

    /// Returns whether an etcd leader was heard within the election timeout.
    pub(super) fn has_recent_leader(&self, now: Instant) -> bool {
        self.leader_heard.is_some_and(|heard| now < heard + self.election_timeout)
    }

    /// Notes a message from the etcd that leads the current `term`.
    pub(super) fn etcd_leads(&mut self, term: Term, now: Instant) {
        self.leader_heard = Some(now);
        self.handover.take_if(|handover| handover.term < term || now >= handover.until);
    }

    /// Notes a vote request from an etcd.
    pub(super) fn etcd_campaigns(&mut self, now: Instant) {
        self.candidate_heard = now;
    }

    /// Returns the time at which etcd has had its chance to elect a leader.
    fn end_of_wait(&self) -> Instant {
        let leader_heard = self.leader_heard.unwrap_or(self.started);
        let after_candidate = leader_heard.max(self.candidate_heard) + WAIT_TIMEOUTS * self.election_timeout;
        after_candidate.min(leader_heard + WAIT_TIMEOUTS_MAX * self.election_timeout)
    }

    /// Returns a random delay of up to half an election timeout, so that members do not split the vote.
    fn jitter(&mut self) -> Duration {
        let limit = u64::try_from(self.election_timeout.as_nanos() / 2).unwrap_or(u64::MAX);
        Duration::from_nanos(self.rng.below(limit.max(1)))
    }
}

impl Adapter {
    /// Returns the other voters that are alive, as those that run etcd and those that run Quorate.
    fn live_voters(&self, turn: &Turn<'_>) -> (Vec<NodeId>, Vec<NodeId>) {
        let timeout = 2 * self.campaign.election_timeout;
        let voters = turn.replica().status().config.voters.keys().copied();
        let alive = voters.filter(|id| *id != turn.own() && self.peers.is_alive(*id, turn.now, timeout));
        alive.partition(|id| self.peers.is_etcd(*id))
    }

    /// Returns why there is no leader although a majority of the voters runs, if this member's log is the cause.
    pub(super) fn find_stalemate(&self, turn: &Turn<'_>) -> Option<Stalemate> {
        let (status, since) = (turn.replica().status(), self.campaign.leader_heard.unwrap_or(self.campaign.started));
        if status.leader.is_some() || turn.now < since + STALEMATE_TIMEOUTS * self.campaign.election_timeout {
            return None;
        }
        let (etcds, quorates) = self.live_voters(turn);
        let has_majority = 2 * (etcds.len() + quorates.len() + 1) > status.config.voters.len();
        let blocked = etcds.iter().find_map(|id| self.relay.blocked.get(id)).copied().filter(|_| has_majority);
        // A voter that this member cannot reach may be the leader.
        let sees_all = etcds.len() + quorates.len() + 1 == status.config.voters.len();
        let listens = status.config.voters.contains_key(&turn.own()) && self.halted.is_none();
        let is_quiet = turn.now >= self.campaign.candidate_heard + STALEMATE_TIMEOUTS * self.campaign.election_timeout;
        blocked.or(etcds.first().copied().map(Stalemate::NoCandidate).filter(|_| sees_all && listens && is_quiet))
    }

    /// Returns whether all other voters except `leader` are known to have started Quorate. They may be down now.
    ///
    /// With unplanned switches forbidden, a voter whose removal is in the log counts as gone, too. A leader that has
    /// removed itself never returns, and may not have told anybody that the entry is committed.
    fn is_etcd_gone(&self, leader: Option<NodeId>, turn: &Turn<'_>) -> bool {
        let mut voters = turn.replica().status().config.voters.keys().copied();
        let is_leaving = |id| self.config.forbids_unplanned_switch && turn.replica().has_unapplied_removal(id);
        voters.all(|id| id == turn.own() || Some(id) == leader || self.peers.is_quorate(id) || is_leaving(id))
    }

    /// Returns whether a handover by `leader` is forbidden, because another voter may run etcd.
    fn must_wait_for_etcd(&self, leader: NodeId, turn: &Turn<'_>) -> bool {
        self.config.forbids_unplanned_switch && !self.is_etcd_gone(Some(leader), turn)
    }

    /// Handles etcd's request to take over the leadership of `term`. etcd sends it when it stops, and for `MoveLeader`.
    pub(super) fn handover_offered(&mut self, leader: NodeId, term: Term, turn: &mut Turn<'_>) {
        self.campaign.offer = Some(Handover { leader, term, until: turn.now + self.campaign.election_timeout });
        // A member that has only just started may be needed for the majority, and etcd does not repeat its request.
        self.peers.survey_soon(turn.now);
    }

    /// Accepts or redirects the offered handover. If neither is possible yet, keeps it until the leader gives up.
    fn decide_on_offer(&mut self, turn: &mut Turn<'_>) {
        let Some(offer @ Handover { leader, term, until }) = self.campaign.offer.take() else { return };
        let status = turn.replica().status();
        if (status.term, status.leader) != (term, Some(leader)) || turn.now >= until {
            return;
        }
        let (etcds, quorates) = self.live_voters(turn);
        let has_majority = 2 * (quorates.len() + 1) > status.config.voters.len();
        let other = match etcds.into_iter().find(|id| *id != leader) {
            Some(etcd) => Some(etcd),
            None if !has_majority => None,
            None if self.must_wait_for_etcd(leader, turn) => None,
            None if self.comparison.has_difference() => quorates.first().copied(),
            None => return self.campaign.handover = Some(offer),
        };
        let Some(other) = other else { return self.campaign.offer = Some(offer) };
        // The limit keeps members from passing one handover back and forth. A later term has a handover of its own.
        let is_repeated =
            |(earlier, at): (Term, Instant)| earlier == term && turn.now < at + self.campaign.election_timeout;
        if !self.campaign.redirected.is_some_and(is_repeated) {
            self.campaign.redirected = Some((term, turn.now));
            turn.out.push(Output::Send(Message::new(Kind::TransferLeader, other.0, leader.0, 0)));
        }
    }

    /// Starts the election after a handover, or a pre-vote if this member may campaign and its next attempt is due.
    pub(super) fn run_campaign(&mut self, turn: &mut Turn<'_>) {
        self.decide_on_offer(turn);
        // A voter may have been added since the handover was accepted.
        if self.campaign.handover.is_some_and(|it| self.must_wait_for_etcd(it.leader, turn)) {
            self.campaign.offer = self.campaign.handover.take();
        }
        // The replica refuses while it has to apply a change of members, so this repeats until the term has changed.
        let is_open = |it: Handover| it.term == turn.replica().status().term && turn.now < it.until;
        if self.campaign.handover.is_some_and(is_open) && !self.comparison.has_difference() {
            self.campaign(true, turn);
        }
        let (now, allowed_from) = (turn.now, self.campaign_allowed_from(turn));
        self.campaign.allowed_from = allowed_from.filter(|from| *from > now);
        if allowed_from.is_none_or(|from| from > now) {
            self.campaign.attempt = None;
            return;
        }
        let is_alone = turn.replica().status().config.voters.len() == 1;
        let attempt = match self.campaign.attempt {
            _ if is_alone => now,
            Some(attempt) => attempt,
            None => now + self.campaign.jitter(),
        };
        self.campaign.attempt = Some(attempt);
        if now >= attempt {
            self.campaign.attempt = Some(now + turn.replica().config().raft.heartbeat + self.campaign.jitter());
            self.campaign(false, turn);
        }
    }

    /// Returns the time from which this member may start a pre-vote, or `None` if it must not.
    fn campaign_allowed_from(&self, turn: &Turn<'_>) -> Option<Instant> {
        let (raft, status) = (turn.replica().raft(), turn.replica().status());
        let is_idle = status.leader.is_none() && matches!(status.role, Role::Follower | Role::PreCandidate);
        let is_voter = status.config.voters.contains_key(&turn.own());
        if !is_idle || !is_voter || !raft.has_etcds_config() || self.comparison.has_difference() {
            return None;
        }
        if self.is_etcd_gone(None, turn) || self.campaign.handover.is_some() {
            return Some(turn.now);
        }
        (!self.config.forbids_unplanned_switch).then(|| self.campaign.end_of_wait())
    }

    fn campaign(&mut self, is_transfer: bool, turn: &mut Turn<'_>) {
        let now = turn.now;
        turn.with_replica(|replica, out| replica.try_switch(now, is_transfer, out));
    }
}
