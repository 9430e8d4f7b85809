//! Checks Raft's safety properties (figure 3 of the Raft paper) from outside the members:
//! - `leader`: a term has at most one leader.
//! - `committed`: the committed entry at an index is the same on all members and never changes. No member's state
//!   depends on an uncommitted entry. A leader commits entries of earlier terms only together with an entry of its own
//!   term (Raft §5.4.2).
//! - `completeness`: a leader's log contains all entries that were committed in earlier terms.
//! - `apply`: a member applies entries in order, without gaps, and never moves backwards.
//! - `state`: all members have the same state at the same index.
//! - `matched`: a leader's match index for a follower's incarnation never decreases, and the follower's disk has the
//!   leader's entry at that index.
//! - `durable`: the last entry that a member considers durable is on its disk.
//!
//! `membership.rs` checks that a quorum stores each committed entry, because that file tracks the voters.

use std::collections::BTreeMap;

use quorate_core::entry::Entry;
use quorate_core::raft::{MatchIndex, Raft, Role, Status};
use quorate_core::store::io::Applied;
use quorate_core::{LogIndex, NodeId, Term};

use super::evidence::Clue;
use super::rules::size;
use super::sequence::Sequence;
use super::{Oracle, Verdict};
use crate::devices::disk::DurableLog;
use crate::devices::name::Name;
use crate::devices::trace::Digest;

/// The leaders, committed entries and state hashes observed so far.
#[derive(Debug)]
pub(crate) struct Consensus {
    leaders: BTreeMap<Term, (usize, NodeId)>,
    /// The committed entries, by index.
    committed: Sequence<Committed>,
    /// The state hash after an index, and the first member that had it.
    states: BTreeMap<LogIndex, (u64, usize)>,
    /// The next entry that each member has to apply.
    next: BTreeMap<usize, LogIndex>,
    /// For each member that has led.
    leading: BTreeMap<usize, Leading>,
}

/// A leader's last observed state.
#[derive(Debug, Default)]
struct Leading {
    term: Term,
    commit: LogIndex,
    matched: BTreeMap<NodeId, MatchIndex>,
}

#[derive(Clone, Copy, Debug)]
struct Committed {
    term: Term,
    digest: u64,
    /// The first member that knew that it is committed.
    member: usize,
    /// The term of that member at that time. The entry was committed in this term or an earlier one.
    known_in: Term,
    /// The size of this entry and of all earlier ones.
    total_bytes: u64,
}

impl Default for Consensus {
    fn default() -> Self {
        Self {
            leaders: BTreeMap::new(),
            committed: Sequence::new(1),
            states: BTreeMap::new(),
            next: BTreeMap::new(),
            leading: BTreeMap::new(),
        }
    }
}

impl Consensus {
    /// The number of terms that had a leader.
    #[must_use]
    pub(crate) fn terms_led(&self) -> usize {
        self.leaders.len()
    }

    /// The latest term that had a leader.
    pub(crate) fn latest_term(&self) -> Term {
        self.leaders.keys().next_back().copied().unwrap_or_default()
    }

    /// The last index that any member knows to be committed.
    #[must_use]
    pub(crate) fn last_committed(&self) -> LogIndex {
        LogIndex(self.committed.next() - 1)
    }

    /// Forgets everything before this index. The caller guarantees that no member can return to it.
    pub(crate) fn prune(&mut self, before: LogIndex) {
        self.committed.prune(before.0);
        self.states = self.states.split_off(&before);
    }

    /// Checks a member's new Raft status.
    ///
    /// # Errors
    /// Another member leads the same term.
    pub(crate) fn check_status(&mut self, member: usize, id: NodeId, status: &Status) -> Verdict {
        if status.role != Role::Leader {
            return Ok(());
        }
        let (first, leader) = *self.leaders.entry(status.term).or_insert((member, id));
        if leader == id {
            return Ok(());
        }
        Err(Oracle::Leader
            .violation(format!(
                "{first} and {member} both lead term {}",
                status.term,
                first = Name(first),
                member = Name(member)
            ))
            .involving([Clue::Member(first), Clue::Member(member), Clue::Term(status.term)]))
    }

    /// Checks the state of a member that starts with all entries up to `applied`.
    ///
    /// # Errors
    /// That index was never committed, or other members have a different state there.
    pub(crate) fn check_start(&mut self, member: usize, applied: LogIndex, hash: u64) -> Verdict {
        self.next.insert(member, applied.next());
        self.check_state(member, applied, hash)
    }

    /// Records that a member resumes after `applied` with a state that is known to be diverged or lost.
    pub(crate) fn observe_start(&mut self, member: usize, applied: LogIndex) {
        self.next.insert(member, applied.next());
    }

    /// Returns the size of the committed entries `after + 1 ..= through`, unless the oracle has forgotten them.
    pub(crate) fn bytes_between(&self, after: LogIndex, through: LogIndex) -> Option<u64> {
        let total = |index: LogIndex| Some(self.committed.get(index.0)?.total_bytes);
        Some(total(through)?.saturating_sub(total(after)?))
    }

    /// The state hash after this index, if any member had a state there.
    #[must_use]
    pub(crate) fn state_hash_at(&self, index: LogIndex) -> Option<u64> {
        self.states.get(&index).map(|(hash, _)| *hash)
    }

    /// Checks the committed entries that a member in `term` is about to apply.
    ///
    /// # Errors
    /// Other entries were committed at these indexes, or they are not the next ones.
    pub(crate) fn check_commit(&mut self, member: usize, term: Term, entries: &[Entry]) -> Verdict {
        for entry in entries {
            let expected = self.next.entry(member).or_insert(LogIndex(1));
            let clues = || [Clue::Member(member), Clue::Entry(entry.index)];
            if entry.index != *expected {
                let text =
                    format!("{member} applies index {}, expected {expected}", entry.index, member = Name(member));
                return Err(Oracle::Apply.violation(text).involving(clues()));
            }
            *expected = entry.index.next();
            let digest = digest(entry);
            match self.committed.get(entry.index.0) {
                Some(known) => {
                    if (known.term, known.digest) != (entry.term, digest) {
                        let text = format!(
                            "index {}: {} committed an entry of term {}, {member} another of term {}",
                            entry.index,
                            Name(known.member),
                            known.term,
                            entry.term,
                            member = Name(member)
                        );
                        return Err(Oracle::Committed
                            .violation(text)
                            .involving(clues())
                            .involving([Clue::Member(known.member)]));
                    }
                }
                None if entry.index.0 == self.committed.next() => {
                    let total_bytes = self.committed.last().map_or(0, |last| last.total_bytes) + size(entry);
                    self.committed.push(Committed { term: entry.term, digest, member, known_in: term, total_bytes });
                }
                None if self.committed.is_pruned(entry.index.0) => {
                    let text = format!(
                        "{member} committed {} again, which no member can still have",
                        entry.index,
                        member = Name(member)
                    );
                    return Err(Oracle::Committed.violation(text).involving(clues()));
                }
                None => {
                    let text = format!("{member} committed {} after a gap", entry.index, member = Name(member));
                    return Err(Oracle::Committed.violation(text).involving(clues()));
                }
            }
        }
        Ok(())
    }

    /// Checks a leader's log (Raft §5.4) and match indexes. `all` has every running member with its durable log.
    ///
    /// # Errors
    /// Its log lacks an entry that was committed in an earlier term, it has committed up to an entry of an earlier
    /// term, a match index of the same incarnation has fallen, or a follower does not have the entries up to its match
    /// index durably.
    pub(crate) fn check_leader(&mut self, member: usize, raft: &Raft, all: &[Option<(&Raft, DurableLog)>]) -> Verdict {
        let Status { term, commit, .. } = *raft.status();
        let leading = self.leading.entry(member).or_default();
        if leading.term != term {
            *leading = Leading { term, commit, matched: BTreeMap::new() };
            if let Some((last, known)) = self.committed.rfind(|committed| committed.known_in < term) {
                let index = LogIndex(last);
                let held = raft.term_at(index);
                let is_complete = index <= raft.log_start() || held == Some(known.term);
                if !is_complete {
                    let text = format!(
                        "{member} leads term {term} with {held:?} at index {index}, where an entry of term {} was \
                         committed by {} in term {}",
                        known.term,
                        Name(known.member),
                        known.known_in,
                        member = Name(member)
                    );
                    let clues = [Clue::Member(member), Clue::Entry(index), Clue::Term(term)];
                    return Err(Oracle::Completeness.violation(text).involving(clues));
                }
            }
        }
        if commit > std::mem::replace(&mut leading.commit, commit)
            && let Some(entry) = raft.entry(commit).filter(|entry| entry.term != term)
        {
            let text = format!(
                "in term {term} {member} commits up to {commit}, an entry of term {}",
                entry.term,
                member = Name(member)
            );
            return Err(Oracle::Committed.violation(text).involving([Clue::Member(member), Clue::Entry(commit)]));
        }
        for now in raft.match_indexes() {
            let MatchIndex { member: follower, incarnation, index, .. } = now;
            let clues = |index| [Clue::Member(member), Clue::MemberId(follower), Clue::Entry(index)];
            // The leader resets the match index whenever it hears another incarnation, even an earlier one, whose
            // message is late.
            let is_continued = |it: &MatchIndex| (it.incarnation, it.resets) == (incarnation, now.resets);
            let before = leading.matched.insert(follower, now).filter(is_continued);
            if let Some(before) = before.map(|before| before.index).filter(|before| index < *before) {
                let text = format!(
                    "in term {term} {member} lowered {follower:?}'s match index from {before} to {index}",
                    member = Name(member)
                );
                return Err(Oracle::Matched.violation(text).involving(clues(before)));
            }
            let running = all.iter().flatten().find(|(raft, _)| raft.identity().member == follower);
            let Some((other, log)) = running else { continue };
            let is_comparable = other.identity().incarnation == incarnation && other.status().term == term;
            let entry_term = raft.term_at(index).filter(|_| index > raft.log_start());
            if is_comparable && !log.holds(index, entry_term) {
                let text = format!(
                    "in term {term} {member} has match index {index} for {follower:?}, whose disk has {} entries and \
                     no entry of term {entry_term:?} at that index",
                    log.last(),
                    member = Name(member)
                );
                return Err(Oracle::Matched.violation(text).involving(clues(index)));
            }
        }
        Ok(())
    }

    /// Checks a member's state after it has applied entries.
    ///
    /// # Errors
    /// Another member had a different state at the same index.
    pub(crate) fn check_applied(&mut self, member: usize, applied: &Applied) -> Verdict {
        for (index, hash) in &applied.hashes {
            self.check_state(member, *index, *hash)?;
        }
        self.check_state(member, applied.index, applied.hash.into())
    }

    /// Checks a snapshot at `index` that a member has installed. Its log now starts after that index.
    ///
    /// # Errors
    /// It had already applied later entries.
    pub(crate) fn check_snapshot_install(&mut self, member: usize, index: LogIndex) -> Verdict {
        let next = self.next.entry(member).or_insert(LogIndex(1));
        if index.next() < *next {
            let text = format!("{member} went back from {next} to a snapshot of {index}", member = Name(member));
            return Err(Oracle::Apply.violation(text).involving([Clue::Member(member), Clue::Entry(index)]));
        }
        *next = index.next();
        Ok(())
    }

    /// Checks the state that a member has loaded from a snapshot.
    ///
    /// # Errors
    /// Another member had a different state at the same index.
    pub(crate) fn check_restored(&mut self, member: usize, index: LogIndex, hash: u64) -> Verdict {
        self.check_state(member, index, hash)
    }

    fn check_state(&mut self, member: usize, index: LogIndex, hash: u64) -> Verdict {
        if index > self.last_committed() {
            let text =
                format!("{member} has the state after {index}, which was never committed", member = Name(member));
            return Err(Oracle::Committed.violation(text).involving([Clue::Member(member), Clue::Entry(index)]));
        }
        let (other, first) = *self.states.entry(index).or_insert((hash, member));
        if other == hash {
            return Ok(());
        }
        let text = format!(
            "after index {index} {first} has state {other:016x}, {member} has {hash:016x}",
            first = Name(first),
            member = Name(member)
        );
        Err(Oracle::State.violation(text).involving([Clue::Member(first), Clue::Member(member), Clue::Entry(index)]))
    }
}

fn digest(entry: &Entry) -> u64 {
    let mut digest = Digest::default();
    match &entry.payload {
        quorate_core::entry::Payload::Command(command) => digest.number(1).bytes(command),
        other => digest.text(&format!("{other:?}")),
    };
    digest.get()
}

/// Checks a member's durable index against `log`, the entries that its disk has synced.
///
/// # Errors
/// The log lacks the entry that the member considers durable.
pub(crate) fn check_durable(member: usize, raft: &Raft, log: &DurableLog) -> Verdict {
    let (index, term) = (raft.durable(), raft.entry(raft.durable()).map(|entry| entry.term));
    if log.holds(index, term) {
        return Ok(());
    }
    let text = format!(
        "{member} considers entry {index} of term {term:?} durable, but it is not on disk",
        member = Name(member)
    );
    Err(Oracle::Durable.violation(text).involving([Clue::Member(member), Clue::Entry(index)]))
}

#[cfg(test)]
mod tests {
    use quorate_core::entry::Payload;

    use super::*;

    fn entry(index: u64, term: u64, command: &'static str) -> Entry {
        Entry { term: Term(term), index: LogIndex(index), payload: Payload::Command(command.into()) }
    }

    #[test]
    fn another_entry_at_a_committed_index_is_a_violation() {
        let mut consensus = Consensus::default();
        consensus.check_commit(0, Term(1), &[entry(1, 1, "a"), entry(2, 1, "b")]).unwrap();
        consensus.check_commit(1, Term(1), &[entry(1, 1, "a")]).unwrap();
        assert_eq!(consensus.check_commit(1, Term(1), &[entry(2, 1, "c")]).unwrap_err().oracle, "committed");
        assert_eq!(consensus.check_commit(2, Term(1), &[entry(2, 1, "b")]).unwrap_err().oracle, "apply");
    }

    #[test]
    fn different_states_after_the_same_index_are_a_violation() {
        let mut consensus = Consensus::default();
        consensus.check_commit(0, Term(1), &[entry(1, 1, "a")]).unwrap();
        consensus.check_restored(1, LogIndex(1), 7).unwrap();
        assert_eq!(consensus.check_restored(2, LogIndex(1), 8).unwrap_err().oracle, "state");
        assert_eq!(consensus.check_restored(2, LogIndex(9), 8).unwrap_err().oracle, "committed");
    }
}
