//! The rules for offers and early commits. (`docs/internals/early-commit.md`)

use std::collections::BTreeMap;

use quorate_core::raft::offer::Offer;
use quorate_core::raft::{Body, Follower, Input, Raft};
use quorate_core::{LogIndex, NodeId};

use super::peers::Peers;
use super::step::{Step, is_quorum, term_at};
use crate::oracles::rules::{Check, require};

/// The offers that a leader has made.
#[derive(Clone, Debug, Default)]
pub(super) struct Made {
    /// The latest offer to each follower, and the resets of its match index at the first one that is still uncommitted.
    latest: BTreeMap<NodeId, (Offer, u64)>,
    /// The follower that requested a read index in the previous step.
    asker: Option<Follower>,
}

impl Made {
    pub(super) fn observe(&mut self, step: &Step<'_>) {
        self.asker = if let Input::FollowersReadIndex { follower, .. } = *step.input { Some(follower) } else { None };
    }

    pub(super) fn check(&mut self, raft: &Raft, peers: &Peers, to: NodeId, offer: Offer, answers_read: bool) -> Check {
        let (status, receiver) = (raft.status(), (to, offer.incarnation));
        require(offer.index <= raft.durable(), "a leader offers only entries that it has synced")?;
        require(
            offer.term == status.term && term_at(raft, status.commit) == Some(status.term),
            "a leader makes offers only after it has committed an entry of its term",
        )?;
        let own = (raft.identity().member, raft.identity().incarnation);
        require(
            peers.counted(receiver).is_some() && is_quorum(&status.config, |voter| voter == own || voter == receiver),
            "an offer goes to a follower that counts, and that forms a quorum with the leader",
        )?;
        require(
            raft.config_index() <= status.commit && status.config.outgoing.is_empty(),
            "a leader makes no offer during a change of the configuration",
        )?;
        require(offer.lapse_round >= raft.next_heartbeat_round(), "an offer lapses at a round that begins after it")?;
        if answers_read {
            require(
                self.asker == Some(Follower { member: to, incarnation: offer.incarnation, term: status.term }),
                "an offer answers only a read index request that proves the leadership",
            )?;
            require(offer.index >= self.bound(raft, peers, None), "an offer that answers a read covers all offers")?;
        }
        self.latest.retain(|_, (earlier, _)| earlier.index > status.commit);
        let (latest, _) = self.latest.entry(to).or_insert((offer, resets(raft, to).unwrap_or_default()));
        require(std::mem::replace(latest, offer).index <= offer.index, "the offers to a follower do not decrease")
    }

    /// Returns the highest offered index. Reads may wait for it if its holder seems to have lost entries.
    pub(super) fn highest(&self) -> LogIndex {
        self.latest.values().map(|(offer, _)| offer.index).max().unwrap_or_default()
    }

    /// Returns whether the holder of an offer for `index` has acknowledged that entry.
    pub(super) fn is_acknowledged(&self, raft: &Raft, index: LogIndex) -> bool {
        raft.match_indexes().any(|it| {
            let offer = self.latest.get(&it.member).filter(|(_, resets)| *resets == it.resets);
            offer.is_some_and(|(offer, _)| index <= offer.index.min(it.index))
        })
    }

    /// Returns the highest index that a follower may have committed early by the start of `round`, or by now.
    pub(super) fn bound(&self, raft: &Raft, peers: &Peers, round: Option<u64>) -> LogIndex {
        let bound = |(id, (offer, resets_then)): (&NodeId, &(Offer, u64))| match peers.get(*id) {
            Some(peer)
                if resets(raft, *id) == Some(*resets_then)
                    && (peer.round >= offer.lapse_round || round.is_some_and(|round| peer.round >= round)) =>
            {
                offer.index.min(peer.matched)
            }
            _ => offer.index,
        };
        self.latest.iter().map(bound).max().unwrap_or_default()
    }
}

fn resets(raft: &Raft, follower: NodeId) -> Option<u64> {
    raft.match_indexes().find(|it| it.member == follower).map(|it| it.resets)
}

/// The offers that a follower's process has received in the current term.
#[derive(Clone, Debug, Default)]
pub(super) struct Received {
    /// The highest offered index, and the round at which it lapses.
    best: (LogIndex, u64),
    /// The latest heartbeat round.
    round: u64,
    /// The last entry that the process has committed early.
    committed: LogIndex,
}

impl Received {
    pub(super) fn observe(&mut self, raft: &Raft, from: NodeId, offer: Offer) {
        let status = raft.status();
        if (offer.term, Some(from), offer.incarnation) == (status.term, status.leader, raft.identity().incarnation) {
            self.best = self.best.max((offer.index, offer.lapse_round));
        }
    }

    /// Checks a follower's commit index. It would be `ordinary` without offers, and its log matches up to `matching`.
    pub(super) fn check(&mut self, step: &Step<'_>, ordinary: LogIndex, matching: LogIndex, may_wait: bool) -> Check {
        if let Some((leader, &Body::Heartbeat { round, .. })) = step.leaders_message() {
            self.round = self.round.max(round);
            let owed = self.committed.min(step.raft.durable());
            require(
                !step.sent_to(leader).any(|it| matches!(it, Body::HeartbeatReply { matched, .. } if *matched < owed)),
                "a heartbeat reply acknowledges all early commits",
            )?;
        }
        let ((offered, lapse_round), commit) = (self.best, step.after.commit);
        let is_open = self.round < lapse_round && step.after.leader.is_some();
        let early = if is_open { offered.min(matching).min(step.raft.durable()) } else { LogIndex(0) };
        if commit > ordinary {
            self.committed = commit;
        }
        require(
            commit == ordinary.max(early) || (may_wait && commit == ordinary),
            "a follower commits the matching entries that its leader has announced, or has offered and it has synced",
        )
    }
}
