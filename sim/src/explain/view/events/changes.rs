//! Tells the changes of the members' states as events, such as `syncs entries 5 to 7`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Event, Kind, Mark, Order};
use crate::env::states::{Ballot, Change, EntryId, Member, Splice};
use crate::explain::view::crashes::Crash;
use crate::explain::view::{View, entries, role_in_words};

/// Returns the events in all changes, in order.
pub(super) fn events(view: &View<'_>) -> Vec<Event> {
    let mut narrator = Narrator { view, events: Vec::new(), appended: BTreeSet::new(), committed: BTreeSet::new() };
    let mut members: BTreeMap<usize, Member> = BTreeMap::new();
    let mut crashes = view.crashes.iter().peekable();
    for (position, change) in view.states.changes.iter().enumerate() {
        let member = members.entry(change.member).or_default();
        let before = member.state;
        let is_same_process = before.process.is_some() && before.process == change.state.process;
        if let Some(crash) = crashes.next_if(|crash| crash.change == position) {
            narrator.tell_crash(change, member, crash);
        }
        narrator.tell_election(change, member, is_same_process);
        if is_same_process {
            narrator.tell_log(change, member);
        }
        member.apply(change);
        if is_same_process {
            let after = change.state;
            narrator.tell_progress(change, member, Step::Sync, (before.synced, after.synced));
            narrator.tell_progress(change, member, Step::Commit, (before.commit, after.commit));
            narrator.tell_progress(change, member, Step::Apply, (before.applied, after.applied));
        }
    }
    narrator.events
}

#[derive(Clone, Copy)]
enum Step {
    Sync,
    Commit,
    Apply,
}

struct Narrator<'a> {
    view: &'a View<'a>,
    events: Vec<Event>,
    /// The marked entries that some member has appended. Only the first append of an entry is a key event.
    appended: BTreeSet<EntryId>,
    /// The marked entries that some member has committed.
    committed: BTreeSet<EntryId>,
}

impl Narrator<'_> {
    fn tell(&mut self, change: &Change, kind: Kind, mark: Mark, text: &str) {
        self.events.push(Event {
            mark,
            order: Order::Change,
            ..Event::of_member(change.at, kind, change.member, text)
        });
    }

    /// Returns the marked entries that `member` has from index `first` to `last`.
    fn marked(&self, member: &Member, first: u64, last: u64) -> Vec<EntryId> {
        let focus = &self.view.focus;
        let held = focus.indexes.range(first..=last).filter_map(|index| member.log.get(index).copied());
        held.filter(|id| focus.entries.contains(id)).collect()
    }

    fn tell_crash(&mut self, change: &Change, before: &Member, crash: &Crash) {
        let lost = crash.lost_entries.as_ref().map(|lost| self.marked(before, *lost.start(), *lost.end()));
        let is_key = lost.is_some_and(|marked| !marked.is_empty())
            || (self.view.focus.is_trial && crash.has_losses())
            || crash.lost_ballot.is_some_and(|ballot| self.view.focus.terms.contains(&ballot.term));
        let text = format!("goes down, which {}", crash.describe(self.view.states));
        self.tell(change, Kind::Member, Mark::Key.only_if(is_key), &text);
    }

    fn tell_election(&mut self, change: &Change, before: &Member, is_same_process: bool) {
        let (before, after) = (&before.state, &change.state);
        let Ballot { term, vote } = after.ballot;
        let is_marked = self.view.focus.terms.contains(&term);
        if !after.role.is_empty() && (before.role, before.ballot.term) != (after.role, term) {
            let mark = if after.role == "Leader" { Mark::Key } else { Mark::Involved };
            let text = format!("becomes {} in term {term}", role_in_words(after.role));
            self.tell(change, Kind::Member, mark.only_if(is_marked), &text);
        }
        if !is_same_process {
            return;
        }
        if let Some(vote) = vote.filter(|_| before.ballot != after.ballot) {
            let text = format!("votes for {} in term {term}", self.view.states.name(vote));
            self.tell(change, Kind::Progress, Mark::Key.only_if(is_marked), &text);
        }
        if let Ballot { term, vote: Some(vote) } = after.synced_ballot
            && before.synced_ballot != after.synced_ballot
        {
            let text = format!("syncs its vote for {} in term {term}", self.view.states.name(vote));
            self.tell(change, Kind::Progress, Mark::Involved.only_if(self.view.focus.terms.contains(&term)), &text);
        }
    }

    fn tell_log(&mut self, change: &Change, before: &Member) {
        let last = before.state.last;
        if change.state.start > last {
            self.tell(
                change,
                Kind::Member,
                Mark::None,
                &format!("installs a snapshot of index {}", change.state.start),
            );
        }
        let Some(Splice { from, entries: new }) = &change.splice else { return };
        if *from <= last {
            let mark = Mark::Key.only_if(!self.marked(before, *from, last).is_empty());
            self.tell(change, Kind::Progress, mark, &format!("discards {}", entries::range(*from, last)));
        }
        let marked = Vec::from_iter(new.iter().copied().filter(|id| self.view.focus.entries.contains(id)));
        let Some(shown) = marked.first().or(new.first()) else { return };
        let entry = &self.view.states.entries[*shown];
        let range = entries::range(*from, from + new.len() as u64 - 1);
        let which = if new.len() == 1 { String::new() } else { format!(", with {}", entry.index) };
        let text =
            format!("appends {range}{which} of term {}: {}", entry.term, entries::describe(self.view.states, *shown));
        let mark = mark_first(&mut self.appended, marked);
        self.tell(change, Kind::Progress, mark, &text);
    }

    fn tell_progress(&mut self, change: &Change, member: &Member, step: Step, (before, after): (u64, u64)) {
        if after <= before {
            return;
        }
        let marked = self.marked(member, before + 1, after);
        let involved = Mark::Involved.only_if(!marked.is_empty());
        let range = entries::range(before + 1, after);
        let (mark, text) = match step {
            Step::Sync => (involved, format!("syncs {range}")),
            Step::Commit => (mark_first(&mut self.committed, marked), format!("commits {range}")),
            Step::Apply => (involved, format!("applies {range}, and has revision {}", change.state.revision)),
        };
        self.tell(change, Kind::Progress, mark, &text);
    }
}

/// Returns the mark of an event that concerns the `marked` entries. It is a key event if one of them is new to `seen`.
fn mark_first(seen: &mut BTreeSet<EntryId>, marked: Vec<EntryId>) -> Mark {
    let marks = marked.into_iter().map(|id| if seen.insert(id) { Mark::Key } else { Mark::Involved });
    marks.max().unwrap_or(Mark::None)
}
