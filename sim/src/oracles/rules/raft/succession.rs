//! A model of the time at which a member loses its leader, for the rules in `election.rs`. (`docs/internals/failover.md`)

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_core::raft::succession::Streams;
use quorate_core::raft::{Body, Input, Role};
use quorate_core::{Instant, NodeId};

use super::step::Step;

#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    /// When the member last heard from the leader of its term.
    heard: Option<Instant>,
    /// Since when the member has had a reason to suspect that leader.
    suspected: Option<Instant>,
    /// When the member last granted a pre-vote during a succession of this term.
    granted: Option<Instant>,
    streams: BTreeMap<NodeId, Streams>,
    /// The leader whose streams were open in both directions, and until when.
    two_way_until: Option<(NodeId, Instant)>,
}

impl Succession {
    /// Returns the time from which the member must treat its leader as lost.
    fn lost(&self, step: &Step<'_>) -> Option<Instant> {
        let timeout = self.timeout(step)?;
        Some(self.suspected.map_or(timeout, |at| timeout.min(at + step.settings.heartbeat / 2)))
    }

    /// Returns the time at which the leader is lost without a suspicion.
    pub(super) fn timeout(&self, step: &Step<'_>) -> Option<Instant> {
        Some(self.heard? + step.settings.election_timeout)
    }

    pub(super) fn expects_vote(&self, step: &Step<'_>) -> bool {
        self.granted.is_some_and(|at| step.now < at + step.settings.election_timeout)
    }

    pub(super) fn observe_grant(&mut self, step: &Step<'_>) {
        self.granted = self.end(step).map(|_| step.now).or(self.granted);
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
        let (end, (from, message)) = (self.end(step)?, step.received()?);
        let Body::PreVote { last_index, last_term } = message.body else { return None };
        let is_preferred = (last_term, last_index) > step.log_end() || from < step.own().0;
        (step.before.role == Role::Follower || is_preferred).then(|| end..end + step.settings.election_timeout / 2)
    }

    /// Returns the allowed deadlines if the step changes the time at which the leader is lost.
    pub(super) fn observe(&mut self, step: &Step<'_>) -> Option<Range<Instant>> {
        if step.after.term > step.before.term
            || (step.context.is_campaign_requested && step.after.role != Role::Follower)
        {
            (self.heard, self.suspected, self.granted) = (None, None, None);
        }
        let (earlier, is_heard) = (self.lost(step), step.leaders_message().is_some());
        if is_heard {
            (self.heard, self.suspected) = (Some(step.now), None);
        } else if matches!(step.input, Input::PeerConnected { .. }) {
            self.observe_opening(step);
        } else if let Some((peer, streams)) = step.before.streams {
            self.observe_streams(step, peer, streams);
        }
        let spread =
            if step.context.follows_etcd { step.settings.election_timeout } else { step.settings.heartbeat / 4 };
        self.lost(step).filter(|lost| is_heard || Some(*lost) != earlier).map(|lost| lost..lost + spread)
    }

    fn observe_opening(&mut self, step: &Step<'_>) {
        self.two_way_until = None;
        if self.heard.is_some_and(|at| step.now < at + step.settings.election_timeout) {
            self.suspected = None;
        }
    }

    fn observe_streams(&mut self, step: &Step<'_>, peer: NodeId, streams: Streams) {
        let earlier = self.streams.insert(peer, streams).unwrap_or_default();
        let [was_open, is_open] = [earlier, streams].map(|it| [it.has_dialled, it.has_accepted]);
        if (0..2).any(|side| is_open[side] && !was_open[side]) {
            self.observe_opening(step);
        } else if step.after.leader == Some(peer) && !step.context.follows_etcd {
            if was_open == [true; 2] {
                self.two_way_until = Some((peer, step.now));
            }
            let is_recent = |(id, at)| id == peer && step.now.since(at) < step.settings.election_timeout / 2;
            if is_open == [false; 2] && streams.has_failed && self.two_way_until.is_some_and(is_recent) {
                self.suspected.get_or_insert(step.now);
            }
        }
    }
}
