//! Both programs form one Raft group with one log. (Invariants 1, 2, 3 and the second half of 5)

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_core::entry::Record;
use quorate_core::raft::{self, Body, Raft};
use quorate_core::replica::PeerMessage;
use quorate_core::{LogIndex, NodeId, Term};
use quorate_etcd::etcd_dir::RawEntry;
use quorate_etcd::peer::Message;

use crate::env::frames::Summary;
use crate::migration::etcd::request::{self, Content};
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::migration::Program;

/// The leaders, the votes and the entries of a run.
#[derive(Default)]
pub(crate) struct Log {
    leaders: BTreeMap<Term, (NodeId, Program)>,
    /// The candidate of each voter in each term.
    votes: BTreeMap<(Term, NodeId), NodeId>,
    /// The entries that each etcd leader has created, and the term of the entry before them.
    created: BTreeMap<u64, (u64, Vec<RawEntry>)>,
    /// The term of each committed entry from index 1 on, and a term in which it was committed or a later one.
    committed: Vec<(Term, Term)>,
    /// The index of the first entry that Quorate cannot translate.
    pub(crate) untranslatable: Option<u64>,
}

impl Log {
    /// Checks a new leader. `holds` returns whether its log or its state has the entry with an index and a term.
    pub(crate) fn elected(
        &mut self,
        id: NodeId,
        program: Program,
        term: Term,
        holds: impl Fn(u64, u64) -> bool,
    ) -> Verdict {
        if let Some((other, _)) = self.leaders.insert(term, (id, program)) {
            return Err(Oracle::Leader.violation(format!("{other:?} and {id:?} were both elected in term {term}")));
        }
        match self.committed.iter().rposition(|(_, by)| *by < term) {
            Some(at) if !holds(at as u64 + 1, self.committed[at].0.0) => Err(Oracle::Completeness
                .violation(format!("the leader {id:?} of term {term} lacks committed entry {}", at + 1))),
            _ => Ok(()),
        }
    }

    pub(crate) fn leader(&self, term: Term) -> Option<(NodeId, Program)> {
        self.leaders.get(&term).copied()
    }

    pub(crate) fn is_of_quorate(&self, term: Term) -> bool {
        matches!(self.leader(term), Some((_, Program::Quorate)))
    }

    fn last_term(&self) -> Term {
        self.leaders.last_key_value().map_or(Term(1), |(term, _)| *term)
    }

    /// Returns whether the leader of the latest term is a Quorate member.
    pub(crate) fn is_led_by_quorate(&self) -> bool {
        self.is_of_quorate(self.last_term())
    }

    /// Returns whether a leader was elected after the leader of `term`.
    pub(crate) fn is_deposed(&self, term: Term) -> bool {
        self.last_term() > term
    }

    pub(super) fn voted(&mut self, voter: NodeId, term: Term, candidate: NodeId) -> Verdict {
        match self.votes.insert((term, voter), candidate) {
            Some(other) if other != candidate => {
                Err(Oracle::Votes.violation(format!("{voter:?} votes for {other:?} and {candidate:?} in term {term}")))
            }
            _ => Ok(()),
        }
    }

    /// Checks the vote in a frame of Quorate's protocol, if it has one.
    pub(crate) fn check_frame(&mut self, from: NodeId, to: NodeId, frame: &Bytes) -> Verdict {
        let Summary::Short(message) = Summary::of(frame) else { return Ok(()) };
        match message {
            PeerMessage::Raft(raft::Message { term, body: Body::Vote { .. }, .. }) => self.voted(from, term, from),
            PeerMessage::Raft(raft::Message { term, body: Body::VoteReply { granted: true, .. }, .. }) => {
                self.voted(from, term, to)
            }
            _ => Ok(()),
        }
    }

    /// Checks an entry that an etcd leader has appended after an entry of term `previous`.
    pub(crate) fn created(&mut self, entry: RawEntry, previous: u64) -> Verdict {
        let index = entry.index;
        match request::decode(&entry) {
            None => return Err(Oracle::Harm.violation(format!("etcd cannot decode entry {index}, and panics"))),
            Some(Content::Alarm) => {
                return Err(Oracle::Harm.violation(format!("entry {index} raises an alarm in etcd")));
            }
            Some(Content::V2Put) => _ = self.untranslatable.get_or_insert(index),
            Some(Content::Empty | Content::Command(..)) => {}
        }
        self.check_order((index, entry.term), previous)?;
        self.created.entry(entry.term).or_insert((previous, Vec::new())).1.push(entry);
        Ok(())
    }

    pub(crate) fn is_untranslatable_through(&self, index: u64) -> bool {
        self.untranslatable.is_some_and(|first| first <= index)
    }

    /// Returns the entry at `index` in the log that the etcd leader of `term` had.
    pub(super) fn in_log_of(&self, mut term: u64, index: u64) -> Option<&RawEntry> {
        loop {
            let (previous, entries) = self.created.get(&term)?;
            match index.checked_sub(entries[0].index) {
                Some(offset) => return entries.get(offset as usize),
                None => term = *previous,
            }
        }
    }

    fn check_order(&self, (index, term): (u64, u64), previous: u64) -> Verdict {
        if self.is_of_quorate(Term(previous)) && !self.is_of_quorate(Term(term)) {
            return Err(Oracle::Switch.violation(format!("etcd's entry {index} follows an entry of Quorate")));
        }
        Ok(())
    }

    /// Checks the entries that a Quorate member writes to its log.
    pub(crate) fn check_records(&self, records: &[Record], raft: &Raft) -> Verdict {
        for record in records {
            if let Record::Entry(entry) = record
                && raft.entry(entry.index) == Some(entry)
                && let Some(previous) = raft.entry(LogIndex(entry.index.0 - 1))
            {
                self.check_order((entry.index.0, entry.term.0), previous.term.0)?;
            }
        }
        Ok(())
    }

    /// Checks that the leader of its term could have sent an append that member `id` passes on.
    pub(super) fn check_passed_on(&self, id: NodeId, append: &Message) -> Verdict {
        let leaders = |index| self.in_log_of(append.term, index);
        let is_prefix = leaders(append.index).map_or(0, |entry| entry.term) == append.log_term
            && append.entries.iter().all(|entry| leaders(entry.index) == Some(entry));
        if !is_prefix {
            let text = format!(
                "{id:?} passes on entries after {} that the leader of term {} did not have",
                append.index, append.term
            );
            return Err(Oracle::Relay.violation(text));
        }
        Ok(())
    }

    /// Checks an entry that member `id` applies. Returns whether it is the first member to do so.
    pub(super) fn commit(&mut self, id: NodeId, index: LogIndex, term: Term) -> Result<bool, Violation> {
        match self.committed_term(index) {
            Some(known) if known == term => Ok(false),
            None if index.0 == self.committed.len() as u64 + 1 => {
                self.committed.push((term, self.last_term()));
                Ok(true)
            }
            known => {
                Err(Oracle::Committed.violation(format!("{id:?} applies {index}@{term}, but {known:?} is committed")))
            }
        }
    }

    pub(super) fn committed_term(&self, index: LogIndex) -> Option<Term> {
        self.committed.get(index.0 as usize - 1).map(|(term, _)| *term)
    }
}
