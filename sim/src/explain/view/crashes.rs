//! Finds what each crash has destroyed, by comparing the member before the crash with the member at its next start.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::entries;
use crate::devices::time::Nanos;
use crate::env::states::{Ballot, Condition, Member, MemberState, States};

/// The end of a member's process.
#[derive(Clone, Debug)]
pub(super) struct Crash {
    pub(super) at: Nanos,
    pub(super) member: usize,
    /// The position of the crash in [`States::changes`].
    pub(super) change: usize,
    pub(super) lost_entries: Option<RangeInclusive<u64>>,
    pub(super) lost_ballot: Option<Ballot>,
    /// The applied index of the next process. `None` if the run ends before a start, in which case everything that was not
    /// synced counts as lost.
    resumes_at: Option<u64>,
    before: MemberState,
    /// The term and the vote that the disk has while the member is down.
    stored_ballot: Ballot,
}

/// Returns the crashes of a run in order.
pub(super) fn find(states: &States) -> Vec<Crash> {
    let mut crashes: Vec<Crash> = Vec::new();
    let mut members: BTreeMap<usize, Member> = BTreeMap::new();
    // The position in `crashes` of each member that is down.
    let mut open: BTreeMap<usize, usize> = BTreeMap::new();
    for (position, change) in states.changes.iter().enumerate() {
        let member = members.entry(change.member).or_default();
        if change.state.condition == Condition::Down {
            if member.state.process.is_some() {
                open.insert(change.member, crashes.len());
                crashes.push(Crash {
                    at: change.at,
                    member: change.member,
                    change: position,
                    lost_entries: None,
                    lost_ballot: None,
                    resumes_at: None,
                    before: member.state,
                    stored_ballot: Ballot::default(),
                });
            }
            if let Some(number) = open.get(&change.member) {
                crashes[*number].stored_ballot = change.state.synced_ballot;
                crashes[*number].lose(change.state.synced + 1, change.state.synced_ballot);
            }
        } else if let Some(number) = open.remove(&change.member).filter(|_| change.state.process.is_some()) {
            let mut started = member.clone();
            started.apply(change);
            crashes[number].compare(member, &started);
        }
        member.apply(change);
    }
    crashes
}

impl Crash {
    fn compare(&mut self, crashed: &Member, started: &Member) {
        let MemberState { start, last, ballot, applied, .. } = started.state;
        let replaced = crashed.log.range(start + 1..).find(|(index, id)| started.log.get(index) != Some(id));
        self.lose(replaced.map_or(u64::MAX, |(index, _)| *index).min(last + 1), ballot);
        self.resumes_at = Some(applied);
    }

    fn lose(&mut self, first_lost: u64, kept: Ballot) {
        let MemberState { last, ballot, .. } = self.before;
        self.lost_entries = (first_lost <= last).then_some(first_lost..=last);
        let is_forgotten = kept.term < ballot.term || (kept.term == ballot.term && kept.vote != ballot.vote);
        self.lost_ballot = is_forgotten.then_some(ballot);
    }

    /// Whether the member has lost more than its applied state, which its log restores.
    pub(super) fn has_losses(&self) -> bool {
        self.lost_entries.is_some() || self.lost_ballot.is_some()
    }

    /// Describes the losses, such as `destroys entries 5 to 7 (committed through 6)`.
    pub(super) fn describe(&self, states: &States) -> String {
        let MemberState { commit, applied, .. } = self.before;
        let entries = self.lost_entries.as_ref().map(|lost| {
            let range = entries::range(*lost.start(), *lost.end());
            match commit {
                _ if commit < *lost.start() => range,
                _ if commit >= *lost.end() => format!("the committed {range}"),
                _ => format!("{range} (committed through {commit})"),
            }
        });
        let how = if self.lost_ballot == Some(self.stored_ballot) { "synced, but not restored" } else { "not on disk" };
        let ballot = self.lost_ballot.map(|Ballot { term, vote }| match vote {
            Some(vote) => format!("the vote for {} in term {term} ({how})", states.name(vote)),
            None => format!("the knowledge of term {term} ({how})"),
        });
        let losses = Vec::from_iter(entries.into_iter().chain(ballot)).join(" and ");
        let text = match (self.has_losses(), self.resumes_at) {
            (false, _) => "destroys no entry and no vote".into(),
            (true, Some(_)) => format!("destroys {losses}"),
            (true, None) => format!("may destroy {losses}"),
        };
        match self.resumes_at.filter(|index| *index < applied) {
            Some(index) => format!("{text}, and takes the applied index from {applied} back to {index}"),
            None => text,
        }
    }
}
