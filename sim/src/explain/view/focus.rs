//! Finds the members, entries and requests of a run that the evidence of its violation refers to.

use std::collections::BTreeSet;

use quorate_core::{LeaseId, Revision, Term};
use quorate_jepsen::history::Op;

use super::{entries, micros};
use crate::devices::time::Nanos;
use crate::env::states::{EntryId, LogEntry, States};
use crate::env::timeline::{TimedEvent, Timeline, TimelineEvent};
use crate::oracles::evidence::Clue;
use crate::oracles::{Class, Oracle, Violation};

/// The most entries, and the most requests, that a lease or a revision marks.
const MARKS_PER_CLUE_MAX: usize = 3;

/// What a report marks. A run without a violation has an empty focus.
#[derive(Debug, Default)]
pub(super) struct Focus {
    /// The time of the violation.
    at: Option<Nanos>,
    /// A bit mask.
    members: u64,
    pub(super) entries: BTreeSet<EntryId>,
    pub(super) indexes: BTreeSet<u64>,
    pub(super) terms: BTreeSet<Term>,
    /// Each call as its client and its number.
    pub(super) calls: BTreeSet<(usize, u64)>,
    pub(super) waited_since: Option<Nanos>,
    /// The violation is a lack of progress, so the members that are unwell during the wait matter.
    pub(super) is_about_progress: bool,
    /// A trial gives no evidence, so every loss matters, and every member that is unwell at the end.
    pub(super) is_trial: bool,
}

impl Focus {
    pub(super) fn new(violation: &Violation, at: Nanos, timeline: &Timeline, states: &States) -> Self {
        let mut focus = Self { at: Some(at), ..Self::default() };
        // A trial without a timeline of its own has failed.
        if timeline.events.iter().any(|it| it.at <= at && matches!(it.event, TimelineEvent::TrialFailed { .. })) {
            return focus;
        }
        focus.is_about_progress = matches!(
            violation.kind(),
            Some(Oracle::Liveness | Oracle::Availability | Oracle::Load | Oracle::Idle | Oracle::Retries)
        ) || violation.class() == Class::MissedExpectation;
        let past = Past {
            states,
            entries: &states.entries[..states.entries.partition_point(|entry| entry.first_seen <= at)],
            events: &timeline.events[..timeline.events.partition_point(|event| event.at <= at)],
        };
        violation.evidence.iter().for_each(|clue| focus.add(clue, &past));
        focus.indexes.extend(focus.entries.iter().map(|id| states.entries[*id].index));
        focus
    }

    fn add(&mut self, clue: &Clue, past: &Past<'_>) {
        match clue {
            Clue::Member(member) => self.members |= 1 << member,
            Clue::MemberId(id) => {
                let change = past.states.changes.iter().find(|change| change.state.id == Some(*id));
                self.members |= change.map_or(0, |change| 1 << change.member);
            }
            Clue::Entry(index) => self.entries.extend(past.entries_where(|entry| entry.index == index.0)),
            Clue::Term(term) => _ = self.terms.insert(*term),
            Clue::Call(call) => _ = self.calls.insert((call.client, call.call)),
            Clue::Operation { client, sent, ended, op } => {
                let span = (*sent, ended.unwrap_or(Nanos::MAX));
                self.calls.extend(past.call_of(*client, span));
                self.entries.extend(past.entry_of(op, span));
            }
            Clue::Revision(revision) => self.entries.extend(past.entries_of_revision(*revision)),
            Clue::Lease(lease) => {
                let concerned = past.entries_where(|entry| entries::concerns(entry, *lease));
                self.entries.extend(concerned.rev().take(MARKS_PER_CLUE_MAX));
                self.calls.extend(past.calls_of_lease(*lease).rev().take(MARKS_PER_CLUE_MAX));
            }
            Clue::WaitedSince(since) => self.waited_since = Some(*since),
        }
    }

    /// Whether the run has a violation, and `at` is not after it.
    pub(super) fn precedes_violation(&self, at: Nanos) -> bool {
        self.at.is_some_and(|violation| at <= violation)
    }

    /// Whether something that the `members` do at time `at` is part of the step that the violation is about.
    pub(super) fn is_final_step(&self, at: Nanos, members: u64) -> bool {
        self.at.map(micros) == Some(micros(at)) && (self.members == 0 || self.members & members != 0)
    }

    pub(super) fn has_member(&self, member: usize) -> bool {
        self.members >> member & 1 == 1
    }
}

/// The run up to its violation.
struct Past<'a> {
    states: &'a States,
    entries: &'a [LogEntry],
    events: &'a [TimedEvent],
}

impl Past<'_> {
    fn entries_where(&self, holds: impl Fn(&LogEntry) -> bool) -> impl DoubleEndedIterator<Item = EntryId> {
        (0..self.entries.len()).filter(move |id| holds(&self.entries[*id]))
    }

    fn entry_of(&self, op: &Op, (sent, ended): (Nanos, Nanos)) -> Option<EntryId> {
        self.entries_where(|entry| (sent..=ended).contains(&entry.first_seen) && entries::carries(entry, op)).next()
    }

    /// Returns the first call of `client` during an operation. Drills have other numbers in the history than on the
    /// timeline, so their calls are recognized by their time alone.
    fn call_of(&self, client: u64, (sent, ended): (Nanos, Nanos)) -> Option<(usize, u64)> {
        let calls = || {
            self.events.iter().filter(|it| (sent..=ended).contains(&it.at)).filter_map(|it| match it.event {
                TimelineEvent::RequestSent { client, call, .. } => Some((it.at, (client, call))),
                _ => None,
            })
        };
        let own = calls().find(|(_, (sender, _))| *sender as u64 == client);
        own.or_else(|| calls().find(|(at, _)| *at == sent)).map(|(_, call)| call)
    }

    fn calls_of_lease(&self, id: LeaseId) -> impl DoubleEndedIterator<Item = (usize, u64)> {
        self.events.iter().filter_map(move |it| match it.event {
            TimelineEvent::RequestArrived { call, lease, .. } if lease == Some(id) => Some((call.client, call.call)),
            _ => None,
        })
    }

    /// Returns the entries of the first batch whose application reached `revision`.
    fn entries_of_revision(&self, revision: Revision) -> Vec<EntryId> {
        let changes = &self.states.changes;
        let Some(first) = changes.iter().position(|change| change.state.revision >= revision) else {
            return Vec::new();
        };
        let after = changes[..first].iter().map(|change| change.state.applied).max().unwrap_or(0);
        let batch = after + 1..=changes[first].state.applied;
        let is_in_batch = |entry: &LogEntry| batch.contains(&entry.index) && entry.first_seen <= changes[first].at;
        self.entries_where(is_in_batch).rev().take(MARKS_PER_CLUE_MAX).collect()
    }
}
