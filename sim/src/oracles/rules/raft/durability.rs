//! A member writes its state, sends nothing before the state behind it is durable, and withholds nothing afterwards.

use std::collections::VecDeque;

use quorate_core::entry::{Record, RecoveryState};
use quorate_core::knob::Knob;
use quorate_core::raft::eviction::Reader;
use quorate_core::raft::{Body, Input, Output, Raft, Role};
use quorate_core::{LogIndex, NodeId, Term, WriteId};

use super::step::{Step, size};
use crate::oracles::rules::{Check, require};

/// A member may drop messages once this many wait for its disk.
const OWED_MAX: usize = 1000;

/// A message that a rule requires, at the latest when `write` is durable.
#[derive(Clone, Debug)]
struct Owed {
    write: WriteId,
    to: NodeId,
    term: Term,
    body: Body,
    rule: &'static str,
}

#[derive(Clone, Debug)]
pub(super) struct Durability {
    issued: WriteId,
    persisted: WriteId,
    /// The durable term and vote, followed by those that are being written.
    votes: VecDeque<(WriteId, Term, Option<NodeId>)>,
    /// The last recovery state that was written.
    recovery_state: (WriteId, RecoveryState),
    /// The pending writes that have entries, each with its first index.
    unsynced: VecDeque<(WriteId, LogIndex)>,
    owed: VecDeque<Owed>,
    is_overflowing: bool,
    /// The last index that was passed to the applier.
    emitted: LogIndex,
    /// The index and size of each entry that the applier has not finished, and their total size.
    backlog: VecDeque<(LogIndex, u64)>,
    backlog_bytes: u64,
}

impl Durability {
    pub(super) fn new(raft: &Raft, applied: LogIndex) -> Self {
        Self {
            issued: WriteId(0),
            persisted: WriteId(0),
            votes: [(WriteId(0), raft.status().term, raft.vote())].into(),
            recovery_state: (WriteId(0), raft.status().recovery_state),
            unsynced: VecDeque::new(),
            owed: VecDeque::new(),
            is_overflowing: false,
            emitted: applied,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
        }
    }

    pub(super) fn is_vote_durable(&self) -> bool {
        self.votes.len() == 1
    }

    pub(super) fn last_write(&self) -> WriteId {
        self.issued
    }

    pub(super) fn written_recovery_state(&self) -> RecoveryState {
        self.recovery_state.1
    }

    /// Returns whether the applier is so far behind that the member may withhold acknowledgements.
    pub(super) fn is_backlogged(&self, step: &Step<'_>) -> bool {
        // Each unapplied entry may be about a lease, which counts 33 times.
        let entries = self.backlog.len() as u64 + step.after.last.0.saturating_sub(self.emitted.0);
        33 * entries > Knob::KeptEntries.or(1_000_000).max(step.raft.log_memory_bytes() / 8)
            || self.backlog_bytes + step.raft.unemitted_bytes()
                > step.settings.inflight_bytes_max.saturating_mul(Knob::BacklogWindows.or(64))
    }

    /// Requires a message. An acknowledgement may wait for all writes so far, and other messages only for the vote.
    pub(super) fn expect(&mut self, step: &Step<'_>, to: NodeId, body: Body, rule: &'static str) {
        let write =
            if matches!(body, Body::Accepted { .. }) { self.issued } else { self.votes[self.votes.len() - 1].0 };
        self.owed.push_back(Owed { write, to, term: step.after.term, body, rule });
    }

    pub(super) fn check_writes(&mut self, step: &Step<'_>) -> Check {
        let Step { before, after, raft, .. } = step;
        for output in step.outputs {
            match output {
                Output::Persist { write, records } => {
                    require(*write > self.issued && !records.is_empty(), "writes are not empty, and their IDs ascend")?;
                    self.issued = *write;
                    records.iter().try_for_each(|record| self.check_record(step, record))?;
                }
                Output::Commit { entries } => {
                    // A snapshot replaces the log after the entries that it has are applied.
                    let is_install = matches!(step.input, Input::Install { .. });
                    let durable = if is_install { before.durable } else { raft.durable() };
                    for entry in entries {
                        require(
                            entry.index <= after.commit.min(durable),
                            "only committed, durable entries are applied",
                        )?;
                        self.backlog.push_back((entry.index, size(entry)));
                        self.backlog_bytes += size(entry);
                        self.emitted = entry.index;
                    }
                }
                _ => {}
            }
        }
        match *step.input {
            Input::Persisted { write } => {
                self.persisted = self.persisted.max(write);
                self.unsynced.retain(|(pending, _)| *pending > write);
                require(
                    self.unsynced.iter().all(|(_, first)| *first > raft.durable()),
                    "an entry is not durable until its own write is",
                )?;
            }
            Input::Applied { index, durable } => self.check_compaction(step, index, durable)?,
            _ => {}
        }
        while self.votes.get(1).is_some_and(|(write, ..)| *write <= self.persisted) {
            self.votes.pop_front();
        }
        let (_, term, vote) = self.votes[self.votes.len() - 1];
        require((term, vote) == (after.term, raft.vote()), "each new term and vote is written at once")?;
        require(
            after.term >= before.term && after.commit >= before.commit,
            "the term and the commit index never fall",
        )?;
        require(
            after.term > before.term || before.vote.is_none() || before.vote == vote,
            "a vote is final for its term",
        )?;
        let (write, written) = self.recovery_state;
        let expected = if write <= self.persisted { written } else { before.recovery_state };
        require(after.recovery_state == expected, "a recovery state takes effect when it is durable")?;
        require(self.persisted < self.issued || raft.durable() == after.last, "synced entries count as durable")?;
        let (limit, last_bytes) = (raft.log_memory_bytes(), self.backlog.back().map_or(0, |(_, bytes)| *bytes));
        // A lower limit applies to the entries that follow it.
        let has_emitted = step.outputs.iter().any(|output| matches!(output, Output::Commit { .. }));
        step.policies.expect(
            !has_emitted || self.backlog_bytes - last_bytes < limit,
            "the applier's entries stay within the memory limit",
        );
        step.policies.expect(
            self.emitted >= after.commit.min(raft.durable())
                || self.backlog_bytes >= limit
                || step.reads_after(Reader::Applier) == Some(self.emitted),
            "committed, durable entries are applied or read at once, while the applier has room",
        );
        Ok(())
    }

    fn check_record(&mut self, step: &Step<'_>, record: &Record) -> Check {
        match record {
            Record::HardState(state) => {
                if self.votes.back().is_some_and(|(_, term, vote)| (*term, *vote) != (state.term, state.vote)) {
                    self.votes.push_back((self.issued, state.term, state.vote));
                }
                let safe = step.after.commit.min(step.raft.durable().max(step.raft.log_start()));
                require(state.commit <= safe, "the stored commit index covers only committed, durable entries")?;
            }
            Record::Identity(identity) => self.recovery_state = (self.issued, identity.recovery_state),
            Record::Snapshot { .. } => {
                (self.backlog, self.backlog_bytes, self.emitted) = (VecDeque::new(), 0, step.after.commit)
            }
            Record::Entry(entry) if self.unsynced.back().is_none_or(|(write, _)| *write < self.issued) => {
                self.unsynced.push_back((self.issued, entry.index))
            }
            Record::Entry(_) | Record::Compact { .. } => {}
        }
        Ok(())
    }

    fn check_compaction(&mut self, step: &Step<'_>, applied: LogIndex, durable: LogIndex) -> Check {
        while let Some(&(_, bytes)) = self.backlog.front().filter(|(index, _)| *index <= applied) {
            self.backlog.pop_front();
            self.backlog_bytes -= bytes;
        }
        let (start, kept) = (step.raft.log_start(), step.settings.catchup_entries);
        if start > step.before.start {
            require(start <= durable, "the log keeps all entries after the durable state")?;
            let is_written = step.records().any(|it| matches!(it, Record::Compact { index, .. } if *index == start));
            require(is_written, "a compaction of the log is written")?;
        }
        // `rules/replica/results.rs` checks that entries are kept for results only while a client can be waiting.
        let limit = step.raft.kept_for_results().map_or(durable, |needed| needed.min(durable));
        let surplus = applied.0.saturating_sub(kept).min(limit.0).saturating_sub(start.0);
        step.policies.expect(
            step.after.role == Role::Leader || surplus <= kept / 10,
            "a follower compacts a log that exceeds its limit",
        );
        Ok(())
    }

    pub(super) fn check_messages(&mut self, step: &Step<'_>) -> Check {
        let (_, term, vote) = self.votes[0];
        for (to, message) in step.sent() {
            let has_vote = |candidate| term > message.term || (term, vote) == (message.term, Some(candidate));
            require(
                !message.is_normal || step.after.recovery_state == RecoveryState::Normal,
                "a recovering member does not claim to count",
            )?;
            match message.body {
                Body::Vote { .. } => {
                    require(has_vote(step.own().0), "a candidate syncs its own vote before it asks for others")?;
                    let is_current = step.before.role == Role::Candidate && message.term == step.before.term;
                    require(is_current, "only a candidate asks for votes")?;
                }
                Body::VoteReply { granted: true, .. } => require(has_vote(to), "a vote is synced before it is sent")?,
                Body::Accepted { matched } | Body::HeartbeatReply { matched, .. } => {
                    let is_durable =
                        message.term < step.after.term || matched <= step.raft.durable().max(step.raft.log_start());
                    require(
                        term >= message.term && is_durable,
                        "entries and their leader's term are synced before they are acknowledged",
                    )?;
                }
                _ => {}
            }
            self.owed.retain(|owed| {
                let covers = match (&message.body, &owed.body) {
                    (Body::Accepted { matched }, Body::Accepted { matched: needed }) => matched >= needed,
                    (sent, needed) => sent == needed,
                };
                !(covers && (owed.to, owed.term) == (to, message.term))
            });
        }
        if step.reports_change() {
            let is_candidate = |term| (step.after.role, step.after.term) == (Role::Candidate, term);
            self.owed.retain(|owed| !matches!(owed.body, Body::Vote { .. }) || is_candidate(owed.term));
        }
        if self.is_overflowing || self.owed.len() > OWED_MAX {
            self.owed.clear();
            self.is_overflowing = self.persisted < self.issued;
        }
        for owed in &self.owed {
            let may_wait = owed.write > self.persisted;
            match owed.body {
                // These messages promise nothing, or are only late if they are missing.
                Body::PreVote { .. } | Body::PreVoteReply { .. } | Body::Stale | Body::Accepted { .. } => {
                    step.policies.expect(may_wait, owed.rule)
                }
                _ => require(may_wait, owed.rule)?,
            }
        }
        Ok(())
    }
}
