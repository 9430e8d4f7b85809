//! The members and their logs, side by side, at one moment.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::crashes::Crash;
use super::{View, entries, micros, role_in_words};
use crate::devices::name::Name;
use crate::devices::time::{Nanos, format_seconds};
use crate::env::states::{Condition, EntryId, Member, MemberState};

/// The most log indexes that a moment shows.
const ROWS_MAX: usize = 10;
/// How many of the rows go to marked entries at most.
const MARKED_ROWS_MAX: usize = 4;

/// The cluster at one moment. Each row has a cell for each card.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    pub(crate) cards: Vec<Card>,
    /// Ascending by index, with gaps.
    pub(crate) rows: Vec<Row<Cell>>,
    /// The faults that are active.
    pub(crate) faults: Vec<String>,
}

/// A member, without its log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Card {
    pub(super) name: String,
    pub(super) condition: Condition,
    pub(super) role: String,
    pub(super) vote: String,
    pub(super) is_vote_synced: bool,
    pub(super) synced: u64,
    pub(super) committed: u64,
    pub(super) applied: u64,
    /// The revision, and the beginning of the state's hash.
    pub(super) state: String,
    /// Explains the condition.
    pub(super) reason: Option<String>,
    /// What the latest crash has destroyed.
    pub(super) loss: Option<String>,
    pub(super) is_marked: bool,
}

/// One log index on all members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Row<C> {
    pub(crate) index: u64,
    /// Two members have different entries here.
    pub(crate) differs: bool,
    pub(crate) is_marked: bool,
    /// `None` if the member's log ends before this index.
    pub(crate) cells: Vec<Option<C>>,
}

/// An entry in one member's log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cell {
    pub(super) stage: Stage,
    pub(super) term: u64,
    pub(super) text: String,
    /// The entry survives a power cut. An entry can be committed and applied without that.
    pub(super) is_synced: bool,
    /// The most up-to-date log has another entry here.
    pub(super) differs: bool,
    pub(super) is_marked: bool,
}

/// How far a member has come with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    Appended,
    Committed,
    Applied,
    /// The entry is only in the applied state. If it came in a snapshot, the cell has no term and no text.
    Compacted,
    /// The member is down, and its crash has destroyed the entry.
    Destroyed,
}

/// Moves forwards through the changes of a run.
pub(crate) struct Replay<'a> {
    view: &'a View<'a>,
    members: Vec<Member>,
    /// The number of changes that `members` include.
    position: usize,
    texts: BTreeMap<EntryId, String>,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(view: &'a View<'a>) -> Self {
        Self { view, members: vec![Member::default(); view.spans.len()], position: 0, texts: BTreeMap::new() }
    }

    /// Returns the moment at the end of the microsecond of `at`. The times of successive calls must not decrease.
    pub(crate) fn moment(&mut self, at: Nanos) -> Moment {
        let view = self.view;
        let is_past = |time: Nanos| micros(time) <= micros(at);
        while let Some(change) = view.states.changes.get(self.position).filter(|change| is_past(change.at)) {
            self.members[change.member].apply(change);
            self.position += 1;
        }
        let active = view.faults.iter().filter(|fault| is_past(fault.at) && !is_past(fault.until));
        let reference = self.reference();
        Moment {
            cards: (0..self.members.len()).map(|member| self.card(member, at)).collect(),
            rows: self.indexes(reference).into_iter().map(|index| self.row(index, reference)).collect(),
            faults: active.map(|fault| fault.text.clone()).collect(),
        }
    }

    fn latest_crash(&self, member: usize) -> Option<&'a Crash> {
        let crashes = &self.view.crashes;
        crashes[..crashes.partition_point(|crash| crash.change < self.position)].iter().rfind(|it| it.member == member)
    }

    /// Returns the first index that the crash of a member that is down has destroyed.
    fn first_destroyed(&self, member: usize) -> Option<u64> {
        let crash = self.latest_crash(member).filter(|_| self.members[member].state.condition == Condition::Down)?;
        crash.lost_entries.as_ref().map(|lost| *lost.start())
    }

    fn card(&self, member: usize, at: Nanos) -> Card {
        let View { states, spans, focus, .. } = self.view;
        let state = &self.members[member].state;
        let spans = &spans[member];
        let span = &spans[spans.partition_point(|span| micros(span.from) <= micros(at)) - 1];
        let is_down = state.condition == Condition::Down;
        let is_shown = |crash: &&Crash| state.condition != Condition::Absent && (is_down || crash.has_losses());
        let loss = |crash: &Crash| format!("The crash at {} {}.", format_seconds(crash.at), crash.describe(states));
        Card {
            name: Name(member).to_string(),
            condition: span.condition,
            role: describe_role(state),
            vote: state.ballot.vote.map(|vote| states.name(vote)).unwrap_or_default(),
            is_vote_synced: state.ballot.vote.is_none() || state.ballot == state.synced_ballot,
            synced: state.synced,
            committed: state.commit,
            applied: state.applied,
            state: match state.revision.0 {
                0 => String::new(),
                revision => format!("revision {revision}, hash {:04x}", state.hash >> 48),
            },
            reason: span.reason.as_ref().map(|reason| format!("It {reason}.")),
            loss: self.latest_crash(member).filter(is_shown).map(loss),
            is_marked: focus.has_member(member),
        }
    }

    /// Returns the member with the most up-to-date log, preferring those that run. (Raft §5.4.1)
    fn reference(&self) -> usize {
        let recency = |number: &usize| {
            let Member { state, log } = &self.members[*number];
            let term = log.last_key_value().map(|(_, id)| self.view.states.entries[*id].term);
            (state.process.is_some(), term, state.last)
        };
        (0..self.members.len()).max_by_key(recency).unwrap_or(0)
    }

    /// Chooses the indexes that are worth a row: marked ones, the first that differ or are destroyed, and the end of each log.
    fn indexes(&self, reference: usize) -> BTreeSet<u64> {
        let members = &self.members;
        let last = members.iter().map(|member| member.state.last).max().unwrap_or(0);
        let marked = || self.view.focus.indexes.range(..=last).take(MARKED_ROWS_MAX).copied();
        let conflicts = members.iter().filter_map(|member| first_conflict(member, &members[reference]));
        let candidates = marked()
            .chain([last])
            .chain(conflicts)
            .chain((0..members.len()).filter_map(|member| self.first_destroyed(member)))
            .chain(members.iter().map(|member| member.state.last))
            .chain(marked().flat_map(|index| [index.saturating_sub(1), index + 1]))
            .chain((1..last).rev());
        let mut indexes = BTreeSet::new();
        for index in candidates.filter(|index| (1..=last).contains(index)) {
            indexes.insert(index);
            if indexes.len() == ROWS_MAX {
                break;
            }
        }
        indexes
    }

    fn row(&mut self, index: u64, reference: usize) -> Row<Cell> {
        let surviving = |member: usize| {
            let is_destroyed = self.first_destroyed(member).is_some_and(|first| first <= index);
            self.members[member].log.get(&index).copied().filter(|_| !is_destroyed)
        };
        let expected = surviving(reference).or_else(|| (0..self.members.len()).find_map(surviving));
        let cells = Vec::from_iter((0..self.members.len()).map(|member| self.cell(member, index, expected)));
        let differs = cells.iter().flatten().any(|cell| cell.differs);
        Row { index, differs, is_marked: self.view.focus.indexes.contains(&index), cells }
    }

    fn cell(&mut self, member: usize, index: u64, expected: Option<EntryId>) -> Option<Cell> {
        let View { states, focus, .. } = self.view;
        let state = self.members[member].state;
        let id = self.members[member].log.get(&index).copied();
        let stage = match id {
            _ if index > state.last => return None,
            _ if self.first_destroyed(member).is_some_and(|first| first <= index) => Stage::Destroyed,
            None => Stage::Compacted,
            Some(_) if index <= state.start => Stage::Compacted,
            Some(_) if index <= state.applied => Stage::Applied,
            Some(_) if index <= state.commit => Stage::Committed,
            Some(_) => Stage::Appended,
        };
        let text = id.map(|id| self.texts.entry(id).or_insert_with(|| entries::describe(states, id)).clone());
        Some(Cell {
            stage,
            term: id.map_or(0, |id| states.entries[id].term.0),
            text: text.unwrap_or_default(),
            is_synced: index <= state.synced,
            differs: id.is_some() && stage != Stage::Destroyed && id != expected,
            is_marked: id.is_some_and(|id| focus.entries.contains(&id)),
        })
    }
}

/// Returns the index from which the log of `member` contradicts that of `reference`.
fn first_conflict(member: &Member, reference: &Member) -> Option<u64> {
    let common = member.log.range(..=reference.state.last).rev();
    let conflicts = common.take_while(|(index, id)| reference.log.get(index).is_some_and(|other| other != *id));
    conflicts.last().map(|(index, _)| *index)
}

fn describe_role(state: &MemberState) -> String {
    if state.role.is_empty() {
        return String::new();
    }
    let role = if state.is_learner { "learner".into() } else { role_in_words(state.role) };
    let tense = if state.condition == Condition::Down { "was " } else { "" };
    format!("{tense}{role} in term {}", state.ballot.term)
}
