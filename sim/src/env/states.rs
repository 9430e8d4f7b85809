//! Records each member's state and log after every event, so that a report can show any moment of a run.
//!
//! Only the replay for a report records them. Recording reads the members and changes nothing, so the trace stays the same.

use std::collections::BTreeMap;

use quorate_core::entry::{Payload, RecoveryState};
use quorate_core::raft::Raft;
use quorate_core::{LogIndex, NodeId, Revision, Term};
use quorate_member::lifecycle::Phase;
use serde::Serialize;

use super::Env;
use super::machine::Machine;
use super::member::Process;
use super::recorder::role_name;
use super::timeline::TimelineEvent;
use crate::devices::disk::DurableLog;
use crate::devices::name::Roster;
use crate::devices::time::Nanos;

/// A position in [`States::entries`]. Two members have the same entry exactly if they have the same ID.
pub(crate) type EntryId = usize;

/// The changes of all members during a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct States {
    /// Ascending by time.
    pub(crate) changes: Vec<Change>,
    /// Every entry that any log has had, in the order of their first appearance.
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) roster: Roster,
    entries_at: BTreeMap<(u64, Term), Vec<EntryId>>,
    latest: BTreeMap<usize, Member>,
}

/// An entry of some member's log.
#[derive(Clone, Debug)]
pub(crate) struct LogEntry {
    pub(crate) index: u64,
    pub(crate) term: Term,
    /// `None` if no member has had the entry in memory.
    pub(crate) payload: Option<Payload>,
    pub(crate) first_seen: Nanos,
}

/// The new state of a member.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) at: Nanos,
    pub(crate) member: usize,
    pub(crate) state: MemberState,
    pub(crate) splice: Option<Splice>,
}

/// Replaces the end of a log, from the index `from` on.
#[derive(Clone, Debug)]
pub(crate) struct Splice {
    pub(crate) from: u64,
    pub(crate) entries: Vec<EntryId>,
}

/// How well a member works. If several conditions apply, the first one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Condition {
    /// The machine has no member.
    #[default]
    Absent,
    Down,
    Paused,
    /// The machine runs a guest, whose log is not recorded. See [`Machine::has_guest`].
    Guest,
    Diverged,
    /// The member has lost its log or its applied state, and does not count yet.
    Recovering,
    /// The member has stepped aside for lack of disk space or memory.
    Aside,
    Stopping,
    /// The member has work, and makes no progress. Only later states show that, so no recorded state has this condition.
    Stuck,
    Starting,
    Healthy,
}

/// A term, and the vote in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ballot {
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
}

/// A member at one moment. A member that is down keeps the state in which it crashed, except for what its disk has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberState {
    pub(crate) condition: Condition,
    pub(crate) id: Option<NodeId>,
    /// A number that distinguishes the process from the previous one, or `None` if no process of Quorate runs.
    pub(crate) process: Option<u64>,
    pub(crate) role: &'static str,
    pub(crate) is_learner: bool,
    pub(crate) ballot: Ballot,
    /// The term and the vote that survive a power cut.
    pub(crate) synced_ballot: Ballot,
    /// The log has the indexes `start + 1 ..= last`.
    pub(crate) start: u64,
    pub(crate) last: u64,
    /// The last index that the member considers durable.
    pub(crate) written: u64,
    /// The last index that survives a power cut. It is read from the disk, so it does not depend on what the member believes.
    pub(crate) synced: u64,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) revision: Revision,
    /// The hash of the applied state.
    pub(crate) hash: u64,
}

/// A member with its log, as the changes so far have left it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(crate) state: MemberState,
    /// The entries by index, including those that the member has compacted since it had them.
    pub(crate) log: BTreeMap<u64, EntryId>,
}

impl Member {
    pub(crate) fn apply(&mut self, change: &Change) {
        self.edit_log(change.state.start, change.splice.as_ref());
        self.state = change.state;
    }

    /// Returns the splice that empties the log, unless it is empty.
    fn clearing(&self) -> Option<Splice> {
        (!self.log.is_empty()).then(|| Splice { from: 0, entries: Vec::new() })
    }

    fn edit_log(&mut self, start: u64, splice: Option<&Splice>) {
        if let Some(Splice { from, entries }) = splice {
            self.log.split_off(from);
            self.log.extend((*from..).zip(entries.iter().copied()));
        }
        // A snapshot may contradict the entries that were not committed.
        let settled = self.state.commit.max(self.state.start);
        if start > settled {
            self.log.extract_if(settled + 1..=start, |_, _| true).for_each(drop);
        }
    }
}

impl States {
    /// Records the member's state if it has changed. `guest` is the latest status of a guest on the machine.
    fn sample(&mut self, at: Nanos, member: usize, machine: &Machine, guest: Option<&TimelineEvent>) {
        let mut latest = self.latest.remove(&member).unwrap_or_default();
        let (mut state, splice) = match &machine.process {
            Some(process) => {
                let state = state_of_process(process, machine.id, machine.epoch, condition_on(machine, process));
                (state, self.splice(at, &latest, &state, process.replica().raft()))
            }
            None if machine.has_guest => (state_of_guest(machine, guest), latest.clearing()),
            None if machine.id.is_none() => (MemberState::default(), latest.clearing()),
            None => (MemberState { condition: Condition::Down, id: machine.id, process: None, ..latest.state }, None),
        };
        latest.edit_log(state.start, splice.as_ref());

        // A member that does not sync keeps only what the kernel has written back.
        let disk = machine.written_back.as_ref().map_or(&machine.disk, |(_, image)| &image.log).durable_log();
        state.synced = self.synced_index(&latest, state.last, &disk);
        state.synced_ballot = match disk.ballot() {
            Some((term, vote)) => Ballot { term, vote },
            // A new log has its first ballot in its header, which `DurableLog` does not read.
            None if state.process.is_some() && state.process != latest.state.process => state.ballot,
            None if state.process.is_none() && machine.has_new_disk => Ballot::default(),
            None => latest.state.synced_ballot,
        };
        self.keep(latest, Change { at, member, state, splice });
    }

    /// Records the state of a trial's member if it has changed. The disks of a trial take no time, so everything is synced.
    /// Call this between two processes of a member, or else they count as one.
    pub(crate) fn sample_in_trial(&mut self, at: Nanos, member: usize, id: Option<NodeId>, process: Option<&Process>) {
        let mut latest = self.latest.remove(&member).unwrap_or_default();
        let (state, splice) = match process {
            Some(process) => {
                let number = latest.state.process.unwrap_or(self.changes.len() as u64);
                let is_stopping = process.gate().phase() > Phase::Serving;
                let state = state_of_process(process, id, number, condition(process, is_stopping));
                let state = MemberState { synced: state.written, synced_ballot: state.ballot, ..state };
                (state, self.splice(at, &latest, &state, process.replica().raft()))
            }
            None if id.is_none() => (MemberState::default(), latest.clearing()),
            None => (MemberState { condition: Condition::Down, id, process: None, ..latest.state }, None),
        };
        latest.edit_log(state.start, splice.as_ref());
        self.keep(latest, Change { at, member, state, splice });
    }

    /// Records `change`, unless it changes nothing. The log of `latest` already includes it.
    fn keep(&mut self, mut latest: Member, change: Change) {
        let member = change.member;
        if change.state != latest.state || change.splice.is_some() {
            latest.state = change.state;
            self.changes.push(change);
        }
        self.latest.insert(member, latest);
    }

    /// Returns the number of machines that have been sampled.
    pub(crate) fn machines(&self) -> usize {
        self.latest.len()
    }

    /// Returns the difference between the recorded log and that of `raft`. A new process has its whole log recorded.
    fn splice(&mut self, at: Nanos, latest: &Member, state: &MemberState, raft: &Raft) -> Option<Splice> {
        let is_same_process = state.process == latest.state.process;
        let common = if is_same_process { state.last.min(latest.state.last) } else { state.start };
        let is_kept = |index: &u64| self.term_in(latest, *index) == raft.term_at(LogIndex(*index));
        let from = (state.start + 1..=common).rev().find(is_kept).unwrap_or(state.start) + 1;
        if is_same_process && from > state.last.max(latest.state.last) {
            return None;
        }
        let entries = (from..=state.last).map_while(|index| {
            let term = raft.term_at(LogIndex(index))?;
            let payload = raft.entry(LogIndex(index)).map(|entry| &entry.payload);
            Some(self.identify(at, (index, term), payload, latest.log.get(&index)))
        });
        Some(Splice { from, entries: entries.collect() })
    }

    /// Returns the ID of an entry. An entry that is only on the disk has no `payload`, so it is taken for the entry `former`
    /// that the member had before, or else for the latest one with its index and term.
    fn identify(
        &mut self,
        at: Nanos,
        place: (u64, Term),
        payload: Option<&Payload>,
        former: Option<&EntryId>,
    ) -> EntryId {
        let known = self.entries_at.entry(place).or_default();
        let found = match payload {
            Some(_) => known.iter().find(|id| self.entries[**id].payload.as_ref() == payload),
            None => former.filter(|id| known.contains(id)).or(known.last()),
        };
        if let Some(id) = found {
            return *id;
        }
        let id = self.entries.len();
        known.push(id);
        self.entries.push(LogEntry { index: place.0, term: place.1, payload: payload.cloned(), first_seen: at });
        id
    }

    fn term_in(&self, member: &Member, index: u64) -> Option<Term> {
        member.log.get(&index).map(|id| self.entries[*id].term)
    }

    fn synced_index(&self, member: &Member, last: u64, disk: &DurableLog) -> u64 {
        let is_held = |index: &u64| disk.holds(LogIndex(*index), self.term_in(member, *index));
        (0..=last.min(disk.last().0)).rev().find(is_held).unwrap_or(0)
    }

    /// Returns the name of a member.
    pub(crate) fn name(&self, id: NodeId) -> String {
        self.roster.rename(&format!("{id:?}"))
    }
}

fn state_of_process(process: &Process, id: Option<NodeId>, number: u64, condition: Condition) -> MemberState {
    let raft = process.replica().raft();
    let status = raft.status();
    let published = process.published();
    MemberState {
        condition,
        id,
        process: Some(number),
        role: role_name(status.role),
        is_learner: raft.is_learner(),
        ballot: Ballot { term: status.term, vote: raft.vote() },
        start: raft.log_start().0,
        last: status.last.0,
        written: raft.durable().0,
        commit: status.commit.0,
        applied: published.applied.0,
        revision: published.view.revision(),
        hash: published.hash,
        ..MemberState::default()
    }
}

fn state_of_guest(machine: &Machine, status: Option<&TimelineEvent>) -> MemberState {
    let condition = if machine.paused { Condition::Paused } else { Condition::Guest };
    let state = MemberState { condition, id: machine.id, ..MemberState::default() };
    let Some(&TimelineEvent::Status { role, term, commit, .. }) = status else { return state };
    MemberState { role, ballot: Ballot { term: Term(term), vote: None }, commit, ..state }
}

fn condition_on(machine: &Machine, process: &Process) -> Condition {
    if machine.paused {
        Condition::Paused
    } else if machine.damage.diverged_since.is_some() || machine.damage.differs_from_etcd {
        Condition::Diverged
    } else {
        condition(process, machine.connections.stop.is_some())
    }
}

fn condition(process: &Process, is_stopping: bool) -> Condition {
    let phase = process.gate().phase();
    if process.is_state_lost() || process.status().recovery_state == RecoveryState::Recovering {
        Condition::Recovering
    } else if process.replica().is_aside() {
        Condition::Aside
    } else if is_stopping {
        Condition::Stopping
    } else if phase == Phase::Serving {
        Condition::Healthy
    } else if phase == Phase::Starting {
        Condition::Starting
    } else {
        // A member whose disk hangs sends its clients away, although nobody has stopped it.
        Condition::Aside
    }
}

impl Env {
    /// Records the changes of all members since the last call, if the run records states.
    pub(crate) fn note_states(&mut self, now: Nanos) {
        let Some(timeline) = &mut self.recorder.timeline else { return };
        let Some(states) = &mut timeline.states else { return };
        for (member, machine) in self.machines.iter().enumerate() {
            states.sample(now, member, machine, timeline.statuses.get(&member).map(|it| &it.event));
        }
    }
}
