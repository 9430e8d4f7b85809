//! The rules by which a leader confirms reads. (Raft thesis §6.4)

use std::collections::VecDeque;

use quorate_core::LogIndex;
use quorate_core::raft::{Body, Input, Output};

use super::offers::Made;
use super::peers::Peers;
use super::step::{Step, is_quorum, term_at};
use crate::oracles::rules::{Check, require};

#[derive(Clone, Debug)]
struct Read {
    id: u64,
    /// The commit index when the read arrived.
    commit: LogIndex,
    /// The highest index that a follower may have committed by then, as far as the leader knows now.
    offered: LogIndex,
    /// The first heartbeat round that began after both the read's arrival and the first commit of the term.
    round: Option<u64>,
}

/// The unconfirmed reads, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads(VecDeque<Read>);

impl Reads {
    pub(super) fn observe_round(&mut self, round: u64, has_committed: bool) {
        for read in self.0.iter_mut().rev().take_while(|read| has_committed && read.round.is_none()) {
            read.round = Some(round);
        }
    }

    /// Checks the reads that a step confirms. Returns whether the step must start the round after `round`.
    pub(super) fn check(
        &mut self,
        step: &Step<'_>,
        peers: &Peers,
        offers: &Made,
        round: u64,
        is_reply: bool,
        has_committed: bool,
    ) -> Result<bool, &'static str> {
        let mut immediate = None;
        let offered = |round| offers.bound(step.raft, peers, round).max(step.before.commit);
        if let Input::FollowersReadIndex { read, follower } = *step.input {
            let asker = (follower.member, follower.incarnation);
            let agrees = |voter| voter == step.own() || (voter == asker && peers.counted(voter).is_some());
            let knows_all_commits = has_committed && offered(None) <= step.after.commit;
            if knows_all_commits && follower.term == step.after.term && is_quorum(step.config, agrees) {
                let is_ready = step.outputs.contains(&Output::ReadReady { read, index: step.after.commit });
                step.policies.expect(
                    is_ready || offers.highest() > step.after.commit,
                    "a follower that forms a quorum with the leader gets its read index at once",
                );
                immediate = is_ready.then_some(read);
            }
        }
        if let (Input::ReadIndex { read } | Input::FollowersReadIndex { read, .. }, None) = (step.input, immediate) {
            self.0.push_back(Read { id: *read, commit: step.before.commit, offered: offered(None), round: None });
        }
        for read in self.0.iter_mut().filter(|read| read.offered > step.before.commit) {
            read.offered = read.offered.min(offered(read.round));
        }
        let is_answered = |round| {
            let agrees = |voter| voter == step.own() || peers.counted(voter).is_some_and(|peer| peer.round >= round);
            [step.config, &step.after.config].map(|config| is_quorum(config, agrees))
        };
        let mut starts_round = false;
        for output in step.outputs {
            let Output::ReadReady { read: id, index } = *output else { continue };
            if Some(id) != immediate {
                let read =
                    self.0.pop_front().filter(|read| read.id == id).ok_or("reads are confirmed once, and in order")?;
                // A sole voter starts and completes a round in one step.
                starts_round |= read.round.is_none();
                require(
                    is_answered(read.round.unwrap_or(round + 1)).contains(&true),
                    "a read waits until a quorum has answered a later round",
                )?;
                let is_own = has_committed && term_at(step.raft, index).is_none_or(|term| term == step.after.term);
                require(
                    is_own && (read.commit..=step.after.commit).contains(&index),
                    "a read index is a commit index of the leader's term, from after the read's arrival",
                )?;
                require(index >= read.offered, "a read index covers the entries that a follower may have committed")?;
            }
        }
        match self.0.front().map(|read| read.round) {
            Some(Some(oldest))
                if is_reply
                    && step.received().is_some_and(|(_, it)| matches!(it.body, Body::HeartbeatReply { .. })) =>
            {
                // The step that commits an offer may append a configuration, whose quorum the read then needs.
                let [by_old, by_new] = is_answered(oldest);
                let has_quorum = by_old && (by_new || offers.highest() <= step.before.commit);
                step.policies.expect(
                    !has_quorum || offers.highest() > step.after.commit,
                    "a read is confirmed as soon as a quorum has answered, unless an offer is uncommitted",
                );
            }
            Some(None) if has_committed => {
                self.observe_round(round + 1, true);
                starts_round = true;
            }
            _ => {}
        }
        // Whether a round overlaps earlier ones depends on the load. The trial `protocol/round-trip` checks that.
        let is_waiting = has_committed && self.0.back().is_some_and(|read| read.round.is_none());
        if is_waiting && step.raft.next_heartbeat_round() > round + 1 {
            self.observe_round(round + 1, true);
            starts_round = true;
        }
        Ok(starts_round)
    }

    pub(super) fn check_step_down(self, step: &Step<'_>) -> Check {
        let ended = step.outputs.iter().filter(|it| matches!(it, Output::ReadLost { .. } | Output::ReadReady { .. }));
        require(ended.count() >= self.0.len(), "a leader that steps down returns its unconfirmed reads")
    }
}
