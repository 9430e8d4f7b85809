//! A model of the time at which a member loses its leader, for the rules in `election.rs`. (`docs/internals/failover.md`)

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_core::raft::succession::Streams;
use quorate_core::raft::{Body, Input, Role};
use quorate_core::{Instant, NodeId};

use super::step::Step;

#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    /// The member that is known to have won the term.
    winner: Option<NodeId>,
    /// When the member last heard from the leader of its term.
    heard: Option<Instant>,
    /// When that leader has asked for a pre-vote since then.
    resigned: Option<Instant>,
    /// When a suspicion makes the member lose that leader.
    suspected: Option<Instant>,
    /// When the member last granted a pre-vote in this term.
    granted: Option<Instant>,
    streams: BTreeMap<NodeId, Streams>,
    /// Whether any of `streams` has stalled.
    has_stalled: bool,
    /// The leader whose streams were open in both directions, and until when.
    two_way_until: Option<(NodeId, Instant)>,
    /// The result of `can_hear_quorum` at the start of the step, when the timers run.
    pub(super) could_hear_quorum: bool,
}

impl Succession {
    /// Returns the time from which the member must treat its leader as lost.
    fn lost(&self, step: &Step<'_>) -> Option<Instant> {
        let timeout = self.timeout(step)?;
        Some(self.suspected.map_or(timeout, |at| timeout.min(at)))
    }

    /// Returns the time at which the leader is lost without a suspicion.
    pub(super) fn timeout(&self, step: &Step<'_>) -> Option<Instant> {
        Some(self.resigned.unwrap_or(self.heard? + step.settings.election_timeout))
    }

    fn timeout_of(&self, step: &Step<'_>, id: NodeId) -> Duration {
        self.streams.get(&id).and_then(|it| it.election_timeout).unwrap_or(step.settings.election_timeout)
    }

    /// Returns the head start of the other possible successors whose election timeouts are shorter.
    pub(super) fn deference(&self, step: &Step<'_>) -> Duration {
        let timeouts = self.streams.iter().filter_map(|(id, it)| Some((id, it.election_timeout?)));
        let rivals = timeouts.filter(|(id, _)| self.winner != Some(**id) && step.config.voters.contains_key(id));
        rivals.map(|(_, it)| it).filter(|it| *it < step.settings.election_timeout).max().unwrap_or_default()
    }

    /// Returns whether the voters whose links have not stalled are a majority of each set of voters.
    pub(super) fn can_hear_quorum(&self, step: &Step<'_>) -> bool {
        let is_heard = |id: &&NodeId| self.streams.get(id).is_none_or(|it| !it.is_stalled);
        let sets = [&step.after.config.voters, &step.after.config.outgoing];
        !self.has_stalled
            || sets.iter().all(|set| set.is_empty() || 2 * set.keys().filter(is_heard).count() > set.len())
    }

    /// Returns whether the step shows that a leader which was not lost yet has stepped down.
    pub(super) fn is_resignation(&self, step: &Step<'_>) -> bool {
        step.received().is_some_and(|(from, message)| {
            matches!(message.body, Body::PreVote { .. })
                && (Some(from), message.is_normal, step.is_normal()) == (self.winner, true, true)
                && message.term >= step.before.term
                && self.has_leader(step)
                && !step.context.follows_etcd
        })
    }

    pub(super) fn expects_vote(&self, step: &Step<'_>) -> bool {
        self.granted.is_some_and(|at| step.now < at + step.settings.election_timeout)
    }

    pub(super) fn observe_grant(&mut self, step: &Step<'_>) {
        if step.after.role != Role::Leader && !self.has_leader(step) && !step.context.follows_etcd {
            self.granted = Some(step.now);
        }
    }

    pub(super) fn has_leader(&self, step: &Step<'_>) -> bool {
        self.lost(step).is_some_and(|lost| step.now < lost)
    }

    /// Returns the end of the succession that is in progress.
    pub(super) fn end(&self, step: &Step<'_>) -> Option<Instant> {
        let end = self.timeout(step).filter(|at| *at <= step.now).or(self.lost(step))?
            + (5 * step.settings.heartbeat).min(step.settings.election_timeout / 2);
        (step.now < end && !self.has_leader(step) && !step.context.follows_etcd).then_some(end)
    }

    /// Returns the allowed deadlines of a member that has granted a pre-vote in this step, if it must yield.
    pub(super) fn after_grant(&self, step: &Step<'_>) -> Option<Range<Instant>> {
        let (from, message) =
            step.received().filter(|_| step.before.role != Role::Candidate && !step.context.follows_etcd)?;
        let Body::PreVote { last_index, last_term } = message.body else { return None };
        let place = |id| (self.winner != Some(id), self.timeout_of(step, id), id);
        let is_preferred = (last_term, last_index) > step.log_end() || place(from) < place(step.own().0);
        let (start, spread) = match self.end(step) {
            Some(end) => (end + self.deference(step), step.settings.election_timeout / 2),
            None => (step.before.deadline, Duration::from_nanos(1)),
        };
        (step.before.role == Role::Follower || is_preferred).then(|| start..start + spread)
    }

    /// Returns the allowed deadlines if the step changes the time at which the leader is lost.
    pub(super) fn observe(&mut self, step: &Step<'_>) -> Option<Range<Instant>> {
        self.could_hear_quorum = self.can_hear_quorum(step);
        if step.after.term > step.before.term
            || (step.context.is_campaign_requested && step.after.role != Role::Follower)
        {
            (self.heard, self.suspected, self.granted, self.winner) = (None, None, None, None);
        }
        self.winner = step.after.leader.or(self.winner);
        let (earlier, is_heard) = (self.lost(step), step.leaders_message().is_some());
        if is_heard {
            (self.heard, self.suspected, self.resigned) = (Some(step.now), None, None);
        } else if self.is_resignation(step) {
            self.resigned = Some(step.now);
        } else if matches!(step.input, Input::PeerConnected { .. }) {
            self.observe_opening(step);
        } else if let Some((peer, streams)) = step.before.streams {
            self.observe_streams(step, peer, streams);
        }
        let spread =
            if step.context.follows_etcd { step.settings.election_timeout } else { step.settings.heartbeat / 4 };
        let start = self.lost(step).filter(|lost| is_heard || Some(*lost) != earlier)? + self.deference(step);
        Some(start..start + spread)
    }

    fn observe_opening(&mut self, step: &Step<'_>) {
        self.two_way_until = None;
        if self.timeout(step).is_some_and(|at| step.now < at) {
            self.suspected = None;
        }
    }

    fn observe_streams(&mut self, step: &Step<'_>, peer: NodeId, streams: Streams) {
        let earlier = self.streams.insert(peer, streams).unwrap_or_default();
        self.has_stalled = self.streams.values().any(|it| it.is_stalled);
        let [was_open, is_open] = [earlier, streams].map(|it| [it.has_dialled, it.has_accepted]);
        if (0..2).any(|side| is_open[side] && !was_open[side]) {
            self.observe_opening(step);
        } else if step.after.leader == Some(peer) && !step.context.follows_etcd {
            if was_open == [true; 2] && is_open != was_open {
                self.two_way_until = Some((peer, step.now));
            }
            let is_recent = |(id, at)| id == peer && step.now.since(at) < step.settings.election_timeout / 2;
            if is_open == [false; 2] && streams.has_failed && self.two_way_until.is_some_and(is_recent) {
                self.suspect(step.now + step.settings.heartbeat / 2);
            } else if streams.is_stalled {
                self.suspect(step.now + self.timeout_of(step, peer) / 2);
            }
        }
    }

    fn suspect(&mut self, lost: Instant) {
        self.suspected = Some(self.suspected.map_or(lost, |earlier| earlier.min(lost)));
    }
}
