//! Passes entries on to an etcd whose log is too short to win an election.
//!
//! If the leader dies while a Quorate member is ahead of the remaining etcd, the etcd cannot get that member's vote,
//! and the Quorate members may have no majority. The member therefore keeps etcd's recent entries as it received them,
//! and sends the missing ones as an append in the term of its own last entry. Its log is a prefix of the log of that
//! term's leader, so the leader could have sent the same append. The answers count towards nothing.

use std::collections::BTreeMap;

use quorate_core::raft::Raft;
use quorate_core::{LogIndex, NodeId, Term};

use super::{Output, Turn};
use crate::etcd_dir::RawEntry;
use crate::peer::{Kind, Message};

/// The most data that is kept. Entries that have left the member's log are not kept either.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// The data after which an append ends. (etcd: maxSizePerMsg)
const APPEND_BYTES: usize = 1 << 20;

/// etcd's recent entries in their original form, because a translated entry cannot be translated back.
#[derive(Debug, Default)]
pub(super) struct Relay {
    entries: BTreeMap<LogIndex, RawEntry>,
    bytes: usize,
    /// For each etcd, the index after which the entries were last passed on to it.
    sent_after: BTreeMap<NodeId, LogIndex>,
}

/// Returns whether the log has the translation of `raw`. An index and a term identify an entry. (Raft §5.3)
fn is_in_log(raw: &RawEntry, raft: &Raft) -> bool {
    raft.entry(LogIndex(raw.index)).is_some_and(|entry| entry.term == Term(raw.term))
}

impl Relay {
    /// Keeps those entries of an append that Raft has accepted, and drops the oldest entries.
    pub(super) fn keep(&mut self, entries: Vec<RawEntry>, raft: &Raft) {
        for raw in entries.into_iter().filter(|raw| is_in_log(raw, raft)) {
            self.bytes += raw.data.len();
            self.bytes -= self.entries.insert(LogIndex(raw.index), raw).map_or(0, |old| old.data.len());
        }
        while let Some(first) = self.entries.first_entry()
            && (self.bytes > KEPT_BYTES_MAX || *first.key() <= raft.log_start())
        {
            self.bytes -= first.remove().data.len();
        }
    }

    /// Sends `to` the entries that it may lack, if its log has `term` at `index` and is behind this member's log.
    /// `its_term` is its current term.
    pub(super) fn pass_on(
        &mut self,
        (to, its_term): (NodeId, Term),
        (index, term): (LogIndex, Term),
        turn: &mut Turn<'_>,
    ) {
        let (own, raft) = (turn.own(), turn.driver.replica().raft());
        let Some(last) = raft.entry(raft.status().last).filter(|last| (last.term, last.index) > (term, index)) else {
            return;
        };
        if its_term > last.term {
            return; // It would ignore the append, and no leader of a later term has sent these entries.
        }
        let Some((after, mut previous_term)) = raft.last_possible_match(index, term) else { return };
        let kept = |index| self.entries.get(&LogIndex(index)).filter(|raw| is_in_log(raw, raft));
        // Only the whole rest of the log wins this member's vote. It is not kept if it ends in an entry of Quorate.
        let Some(missing) = (after.0 + 1..=last.index.0).map(kept).collect::<Option<Vec<_>>>() else { return };
        let mut missing = missing.into_iter().peekable();
        while let Some(first) = missing.peek() {
            let mut append = Message::new(Kind::Append, own.0, to.0, last.term.0);
            (append.index, append.log_term, append.commit) = (first.index - 1, previous_term.0, raft.status().commit.0);
            let mut bytes = 0;
            while let Some(raw) = missing.next_if(|_| bytes < APPEND_BYTES) {
                (bytes, previous_term) = (bytes + raw.data.len(), Term(raw.term));
                append.entries.push(raw.clone());
            }
            turn.out.push(Output::Send(append));
        }
        self.sent_after.insert(to, after);
    }

    /// Handles an etcd's reply to entries that were passed on. If its log differs before them, starts again earlier.
    pub(super) fn answered(&mut self, reply: &Message, turn: &mut Turn<'_>) {
        let from = NodeId(reply.from);
        if reply.reject && reply.reject_hint < reply.index && self.sent_after.get(&from) == Some(&LogIndex(reply.index))
        {
            self.sent_after.remove(&from);
            self.pass_on((from, Term(reply.term)), (LogIndex(reply.reject_hint), Term(reply.log_term)), turn);
        }
    }
}
