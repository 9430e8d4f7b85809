//! Finds the writes that can no longer take effect. The history keeps a write with an unknown outcome until then.
//!
//! A write is decided once the members have committed as many entries as the longest log had when the write could last have reached
//! it. That never happens in a cluster that commits nothing, so a write also counts as lost if it has not reached any log in time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::command::Command;
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{self, Proposal};
use quorate_core::request::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quorate_core::{Blob, LogIndex, Revision, Term};
use quorate_jepsen::history::{Op, Operation};

use super::incremental_check::IN_TRANSIT_MAX;
use crate::devices::time::{Nanos, SECOND};

/// A proposal reaches a log within this time after it was sent, or never. No pause or slow clock delays it for longer.
const PROPOSAL_LIFETIME_MAX: Nanos = 120 * SECOND;

/// The shortest time between two [`Mark`]s.
const MARK_INTERVAL: Nanos = 5 * SECOND;

/// All entries that had been appended to any log by the time `at`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Nanos,
    last: LogIndex,
    /// When a member first applied an entry at `last` or later, and its revision then.
    applied: Option<(Nanos, Revision)>,
}

/// The progress of all logs.
#[derive(Debug, Default)]
pub(crate) struct Decided {
    /// The highest index that any log has ever had.
    last: LogIndex,
    /// In ascending order.
    marks: VecDeque<Mark>,
    /// Each proposal that had reached a log by this time is decided.
    until: Nanos,
    /// The recent proposals in any log, each with the time at which it was first seen there.
    proposals: BTreeMap<(LogIndex, Term), (Nanos, Blob)>,
}

impl Decided {
    /// Records that a member's log ends at `last`, with these uncommitted entries.
    pub(crate) fn observe_log<'a>(
        &mut self,
        now: Nanos,
        last: LogIndex,
        uncommitted: impl DoubleEndedIterator<Item = &'a Entry>,
    ) {
        for entry in uncommitted.rev() {
            // The entries before a known one are known too, or are recorded when they are committed.
            if self.observe_entry(now, entry) {
                break;
            }
        }
        self.last = self.last.max(last);
        if self.marks.back().is_none_or(|mark| now >= mark.at + MARK_INTERVAL) {
            self.marks.push_back(Mark { at: now, last: self.last, applied: None });
        }
    }

    /// Records an entry of any log. Returns whether it was known.
    pub(crate) fn observe_entry(&mut self, now: Nanos, entry: &Entry) -> bool {
        let Payload::Command(proposal) = &entry.payload else { return false };
        let is_known = self.proposals.contains_key(&(entry.index, entry.term));
        if !is_known {
            self.proposals.insert((entry.index, entry.term), (now, proposal.clone()));
        }
        is_known
    }

    /// Records that a member has applied the entry `index`, and is at `revision`.
    pub(crate) fn observe_state(&mut self, now: Nanos, index: LogIndex, revision: Revision) {
        let open = self.marks.iter_mut().rev().take_while(|mark| mark.applied.is_none());
        open.filter(|mark| mark.last <= index).for_each(|mark| mark.applied = Some((now, revision)));
    }

    /// Returns the writes that are lost by now, and forgets older proposals. Clients have seen the revision `seen`.
    pub(crate) fn advance(&mut self, now: Nanos, seen: Revision) -> Lost {
        let is_shown = |(at, revision): (Nanos, Revision)| now >= at + IN_TRANSIT_MAX && revision <= seen;
        while let Some(mark) = self.marks.front().filter(|mark| mark.applied.is_some_and(is_shown)) {
            self.until = mark.at;
            self.marks.pop_front();
        }
        let before = self.until.saturating_sub(PROPOSAL_LIFETIME_MAX);
        self.proposals.retain(|_, (at, _)| *at >= before);
        let logged = self.proposals.values().flat_map(|(_, proposal)| changes_of_proposal(proposal)).collect();
        Lost { before, unless_logged_before: now.saturating_sub(PROPOSAL_LIFETIME_MAX), logged }
    }
}

/// The writes that will never take effect, unless the history already shows their effect.
pub(crate) struct Lost {
    /// Every write that was sent before this time is lost.
    pub(crate) before: Nanos,
    /// A write that was sent before this time is lost if one of its changes is not in `logged`.
    unless_logged_before: Nanos,
    logged: BTreeSet<Change>,
}

impl Lost {
    pub(crate) fn contains(&self, Operation { op, invoked, .. }: &Operation) -> bool {
        let is_unlogged = || changes_of_op(op).iter().any(|change| !self.logged.contains(change));
        invoked.time < self.before || (invoked.time < self.unless_logged_before && is_unlogged())
    }
}

/// A part of a write, by which it is recognized in a log.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Put { key: Blob, value: Blob },
    Delete { start: Blob },
}

fn put(request: &PutRequest) -> Vec<Change> {
    vec![Change::Put { key: request.key.clone(), value: request.value.clone() }]
}

fn delete(request: &DeleteRangeRequest) -> Vec<Change> {
    vec![Change::Delete { start: request.range.start().clone() }]
}

fn txn(request: &TxnRequest) -> Vec<Change> {
    let changes = |op: &RequestOp| match op {
        RequestOp::Put(request) => put(request),
        RequestOp::DeleteRange(request) => delete(request),
        RequestOp::Txn(request) => txn(request),
        RequestOp::Range(_) => Vec::new(),
    };
    request.success.iter().chain(&request.failure).flat_map(changes).collect()
}

fn changes_of_op(op: &Op) -> Vec<Change> {
    match op {
        Op::Put(request) => put(request),
        Op::DeleteRange(request) => delete(request),
        Op::Txn(request) => txn(request),
        _ => Vec::new(),
    }
}

fn changes_of_proposal(proposal: &Blob) -> Vec<Change> {
    match codec::decode::<Proposal>(proposal.0.clone()).map(|proposal| proposal.operation) {
        Ok(operation::Operation::V3(Command::Put(request))) => put(&request),
        Ok(operation::Operation::V3(Command::DeleteRange(request))) => delete(&request),
        Ok(operation::Operation::V3(Command::Txn(request))) => txn(&request),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::request::KeyRange;
    use quorate_jepsen::history::History;

    use super::*;

    #[test]
    fn a_write_is_decided_only_once_clients_have_seen_the_end_of_the_longest_log() {
        let mut decided = Decided::default();
        decided.observe_log(199 * SECOND, LogIndex(9), [].iter());
        decided.observe_log(205 * SECOND, LogIndex(5), [].iter());
        decided.observe_state(210 * SECOND, LogIndex(8), Revision(3));
        assert_eq!(decided.advance(300 * SECOND, Revision(3)).before, 0, "entry 9 may still commit");
        decided.observe_state(310 * SECOND, LogIndex(9), Revision(4));
        assert_eq!(decided.advance(400 * SECOND, Revision(3)).before, 0, "no client has seen its revision");
        assert_eq!(decided.advance(400 * SECOND, Revision(4)).before, 85 * SECOND);
    }

    #[test]
    fn an_undecided_write_is_lost_only_if_it_has_reached_no_log_in_time() {
        let request = DeleteRangeRequest { range: KeyRange::Key("k".into()), prev_kv: false };
        let mut history = History::new();
        let id = history.invoke(0, SECOND, Op::DeleteRange(request.clone()));
        let lost_at = |now| Decided::default().advance(now, Revision(1));
        assert!(!lost_at(100 * SECOND).contains(history.get(id)));
        assert!(lost_at(200 * SECOND).contains(history.get(id)));
        let logged = Lost { logged: delete(&request).into_iter().collect(), ..lost_at(200 * SECOND) };
        assert!(!logged.contains(history.get(id)));
    }
}
