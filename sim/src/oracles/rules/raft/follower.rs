//! The rules for a follower's log, commit index and replies. (Raft thesis §3.5, §5.1)

use quorate_core::entry::{Entry, RecoveryState};
use quorate_core::raft::{Body, Input, Output, Raft, Role};
use quorate_core::{LogIndex, NodeId, Term};

use super::durability::Durability;
use super::offers::Received;
use super::step::{Step, has_entry, term_at};
use crate::oracles::rules::{Check, require};

#[derive(Clone, Debug)]
pub(super) struct Follower {
    /// The index up to which the member can know that its log matches the current leader's.
    matching: LogIndex,
    pub(super) offers: Received,
}

impl Follower {
    pub(super) fn new(raft: &Raft) -> Self {
        let status = raft.status();
        let matching = if term_at(raft, status.last) == Some(status.term) { status.last } else { status.commit };
        Self { matching, offers: Received::default() }
    }

    pub(super) fn assume_matching(&mut self, index: LogIndex) {
        self.matching = self.matching.max(index);
    }

    pub(super) fn check(&mut self, step: &Step<'_>, owed: &mut Durability) -> Check {
        let Step { before, after, .. } = step;
        if after.term > before.term || before.role == Role::Leader {
            (self.matching, self.offers) = (before.commit, Received::default());
        }
        if let Input::Install { index, term, .. } = *step.input {
            return self.check_install(step, index, term, owed);
        }
        let Some((leader, body)) = step.leaders_message() else {
            if before.role == Role::Leader || after.role == Role::Leader {
                return Ok(());
            }
            require(after.last == before.last, "only the current leader changes a follower's log")?;
            return self.offers.check(step, before.commit, self.matching, owed.is_backlogged(step));
        };
        let announced = match *body {
            // Only a faulty leader contradicts a committed entry, and the `completeness` oracle reports that leader.
            Body::Append { prev_index, .. } if !before.has_position && prev_index <= before.commit => return Ok(()),
            Body::Append { .. } if before.first_new.is_some_and(|index| index <= before.commit) => return Ok(()),
            Body::Append { prev_index, prev_term, .. } if !before.has_position => {
                check_refusal(step, leader, (prev_index, prev_term), owed)?;
                before.commit
            }
            Body::Append { prev_index, ref entries, commit, .. } => {
                self.check_append(step, prev_index, entries, owed)?;
                commit
            }
            Body::Heartbeat { round, commit } if !owed.is_backlogged(step) => {
                let (matched, level) = (self.matching.min(step.raft.durable()), step.settings.feature_level_max);
                let reply = Body::HeartbeatReply { round, received: self.matching, matched, level };
                owed.expect(
                    step,
                    leader,
                    reply,
                    "a heartbeat is answered with the matching entries, without waiting for their sync",
                );
                commit
            }
            Body::Heartbeat { commit, .. } | Body::Commit { commit } => commit,
            _ => before.commit,
        };
        self.offers.check(
            step,
            before.commit.max(announced.min(self.matching)),
            self.matching,
            owed.is_backlogged(step),
        )
    }

    fn check_append(&mut self, step: &Step<'_>, prev: LogIndex, entries: &[Entry], owed: &mut Durability) -> Check {
        let end = entries.last().map_or(prev, |entry| entry.index);
        require(
            entries.iter().all(|entry| has_entry(step.raft, entry.index, entry.term)),
            "a follower stores the entries of a matching append",
        )?;
        let last = if step.before.first_new.is_some() { end } else { step.before.last };
        require(step.after.last == last, "a follower truncates its log at a conflict, and only there")?;
        self.matching = self.matching.max(end);
        expect_acknowledgement(step, end, owed);
        Ok(())
    }

    fn check_install(&mut self, step: &Step<'_>, index: LogIndex, term: Term, owed: &mut Durability) -> Check {
        let Step { before, after, raft, .. } = step;
        let is_useful = index > before.commit
            && after.role != Role::Leader
            && before.recovery_state != RecoveryState::Bootstrapping;
        let is_discarded = step.outputs.iter().any(|output| matches!(output, Output::DiscardSnapshot { .. }));
        if is_useful && !before.has_position {
            let is_replaced = raft.log_start() == index && step.log_end() == (term, index);
            require(is_replaced && !is_discarded, "a snapshot replaces a log that lacks its last entry")?;
        } else {
            let is_kept = raft.log_start() == before.start && after.last >= before.last;
            require(is_kept && is_discarded, "a snapshot is discarded if the log has its last entry")?;
        }
        if is_useful {
            require(
                (after.commit, after.role) == (index, Role::Follower),
                "a snapshot commits its entries, and ends a campaign",
            )?;
            self.matching = self.matching.max(index);
            expect_acknowledgement(step, index, owed);
        }
        Ok(())
    }
}

fn expect_acknowledgement(step: &Step<'_>, matched: LogIndex, owed: &mut Durability) {
    if let Some(leader) = step.after.leader.filter(|_| !owed.is_backlogged(step)) {
        owed.expect(step, leader, Body::Accepted { matched }, "entries are acknowledged as soon as they are durable");
    }
}

fn check_refusal(
    step: &Step<'_>,
    leader: NodeId,
    (prev_index, prev_term): (LogIndex, Term),
    owed: &mut Durability,
) -> Check {
    let Step { before, after, raft, .. } = step;
    let mut earlier = (before.start.0..prev_index.0.min(after.last.0 + 1)).rev().map(LogIndex);
    let hint_index = earlier.find(|index| term_at(raft, *index) <= Some(prev_term)).unwrap_or(before.start);
    let reply = Body::Refused { prev_index, hint_index, hint_term: term_at(raft, hint_index).unwrap_or_default() };
    owed.expect(step, leader, reply, "an append that does not match is refused, with the last position that may match");
    require(after.last == before.last, "a refused append changes nothing")
}
