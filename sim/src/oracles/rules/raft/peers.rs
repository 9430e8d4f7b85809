//! A leader's knowledge of its followers, derived from their replies.

use std::collections::BTreeMap;

use quorate_core::raft::{Body, MatchIndex};
use quorate_core::{Incarnation, Instant, LogIndex, NodeId};

use super::flow::Flow;
use super::step::{Step, is_quorum};
use crate::oracles::rules::require;

/// One incarnation of a follower.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    pub(super) incarnation: Incarnation,
    resets: u64,
    is_normal: bool,
    is_rolled_back: bool,
    /// When it last replied, or when the leader learned of it.
    heard: Instant,
    /// The highest index that it has acknowledged.
    pub(super) matched: LogIndex,
    /// The latest heartbeat round that it has answered.
    pub(super) round: u64,
    /// The last round before its first reply. Only an answer to a later round proves that it still exists.
    earlier_round: u64,
    /// The commit index at the time of that proof.
    goal: Option<LogIndex>,
    pub(super) flow: Flow,
}

impl Peer {
    pub(super) fn is_active(&self, step: &Step<'_>) -> bool {
        step.now < self.heard + step.settings.election_timeout
    }

    pub(super) fn has_caught_up(&self) -> bool {
        self.goal.is_some_and(|goal| self.matched >= goal)
    }

    /// Records a message, and returns whether it is a reply that the leader must take into account.
    fn observe_reply(&mut self, step: &Step<'_>, tracked: MatchIndex, latest_round: u64) -> Result<bool, &'static str> {
        let Some((from, message)) = step.received().filter(|(from, _)| *from == tracked.member) else {
            return Ok(false);
        };
        let matched = match message.body {
            _ if (message.term, message.incarnation) != (step.after.term, tracked.incarnation) => return Ok(false),
            Body::Accepted { matched } if matched <= step.before.last => matched,
            Body::HeartbeatReply { matched, received, .. } if received <= step.before.last => matched,
            Body::Refused { .. } | Body::Damaged { .. } => LogIndex(0),
            _ => return Ok(false),
        };
        if tracked.incarnation != self.incarnation {
            *self = Self {
                incarnation: tracked.incarnation,
                resets: tracked.resets,
                earlier_round: latest_round,
                ..Self::default()
            };
        }
        (self.heard, self.matched) = (step.now, self.matched.max(matched));
        self.is_normal |= message.is_normal;
        if let Body::HeartbeatReply { round, received, .. } = message.body {
            self.round = self.round.max(round);
            if round > self.earlier_round {
                self.goal.get_or_insert(step.before.commit);
            }
            if tracked.resets != self.resets {
                require(
                    received < self.matched,
                    "a follower counts as rolled back only if it lacks acknowledged entries",
                )?;
                (self.resets, self.matched, self.is_rolled_back) = (tracked.resets, LogIndex(0), self.is_normal);
                self.flow.restart();
            }
            self.is_rolled_back = self.is_rolled_back && is_quorum(step.config, |(id, _)| id != from);
        }
        Ok(true)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Peers(BTreeMap<NodeId, Peer>);

impl Peers {
    pub(super) fn get(&self, id: NodeId) -> Option<&Peer> {
        self.0.get(&id)
    }

    /// Returns the follower if this incarnation of it counts towards quorums.
    pub(super) fn counted(&self, (id, incarnation): (NodeId, Incarnation)) -> Option<&Peer> {
        self.get(id).filter(|peer| peer.incarnation == incarnation && peer.is_normal && !peer.is_rolled_back)
    }

    /// Returns whether the followers that satisfy `agrees` form a quorum, with the leader if `leader_agrees`.
    pub(super) fn is_quorum(&self, step: &Step<'_>, leader_agrees: bool, agrees: impl Fn(&Peer) -> bool) -> bool {
        is_quorum(step.config, |voter| {
            if voter == step.own() { leader_agrees } else { self.counted(voter).is_some_and(&agrees) }
        })
    }

    /// Checks the match indexes and the messages to each follower. Returns the follower whose reply was the input.
    pub(super) fn check(&mut self, step: &Step<'_>, round: u64) -> Result<Option<NodeId>, &'static str> {
        let mut replier = None;
        for tracked in step.raft.match_indexes() {
            let new = || Peer { incarnation: tracked.incarnation, heard: step.now, ..Peer::default() };
            let peer = self.0.entry(tracked.member).or_insert_with(new);
            let earlier = peer.matched;
            let has_replied = peer.observe_reply(step, tracked, round)?;
            replier = replier.or(has_replied.then_some(tracked.member));
            require(
                tracked.index == peer.matched,
                "a match index is the highest index that the incarnation has acknowledged",
            )?;
            let reply = step.received().filter(|_| has_replied).map(|(_, message)| &message.body);
            peer.flow.check(step, tracked.member, reply, (earlier, peer.matched))?;
        }
        Ok(replier)
    }

    /// Checks that the step sends heartbeat `round` to every member.
    pub(super) fn check_round(step: &Step<'_>, round: u64) {
        let is_sent =
            |id| step.sent_to(id).any(|body| matches!(body, Body::Heartbeat { round: sent, .. } if *sent == round));
        step.policies.expect(
            step.config.members().all(|(id, _)| id == step.own().0 || is_sent(id)),
            "a heartbeat round includes every voter and learner",
        );
    }
}
