//! Both programs reach the same state, apply each write once, and give linearizable answers. (Invariants 6 and 7)

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::auth::AuthRevision;
use quorate_core::request::Alarm;
use quorate_core::rows::Rows;
use quorate_core::store::{LeaseRecord, Members, RevisionEvents, View};
use quorate_core::{Blob, LogIndex, NodeId, Revision};
use quorate_jepsen::history::{History, Observation};

use crate::migration::clients::MARKER;
use crate::oracles::{Oracle, Verdict};
use crate::time::Nanos;

/// The history is hashed at the indexes that are a multiple of this number, because that reads all values.
const HASH_INTERVAL: u64 = 32;

/// The parts of a state that are compared at each index.
#[derive(Debug, PartialEq, Eq)]
struct Summary {
    revision: Revision,
    compacted: Revision,
    leases: Vec<LeaseRecord>,
    members: Arc<Members>,
    alarms: Vec<Alarm>,
    auth: (bool, AuthRevision),
}

#[derive(Default)]
pub(crate) struct State {
    /// The calls of all clients, and the changes of each revision.
    pub(crate) history: History,
    /// The member records at the highest index that a member has applied.
    pub(crate) members: Arc<Members>,
    /// The Quorate member that stores a wrong value for [`MARKER`], until it is rebuilt.
    pub(crate) differing: Option<NodeId>,
    summaries: BTreeMap<LogIndex, Summary>,
    /// The hash of the history for a revision and a compacted revision.
    hashes: BTreeMap<(Revision, Revision), u32>,
    /// The changes of each revision from 2 on.
    changes: Vec<RevisionEvents>,
    /// The values that were put. Each write has its own.
    values: BTreeSet<Blob>,
}

impl State {
    /// Returns the highest revision that a member has reached.
    pub(crate) fn revision(&self) -> Revision {
        Revision(self.changes.len() as i64 + 1)
    }

    /// Returns the highest revision that a member has compacted.
    pub(crate) fn compacted(&self) -> Revision {
        self.summaries.last_key_value().map_or(Revision(-1), |(_, summary)| summary.compacted)
    }

    /// Compares the state of member `id` at `index` with the first state that a member had there.
    pub(crate) fn check(&mut self, id: NodeId, index: LogIndex, (view, rows): (&View, &dyn Rows)) -> Verdict {
        let summary = Summary {
            revision: view.revision(),
            compacted: view.compacted(),
            leases: view.all_leases(),
            members: Arc::clone(view.members()),
            alarms: view.alarms().collect(),
            auth: (view.auth().is_enabled(), view.auth().revision()),
        };
        match self.summaries.get(&index) {
            Some(first) if *first != summary => {
                return Err(
                    Oracle::State.violation(format!("at {index}, member {id} has {summary:?} instead of {first:?}"))
                );
            }
            Some(_) => {}
            None => {
                self.summaries.insert(index, summary);
                self.members = Arc::clone(&self.summaries.last_key_value().expect("one was inserted").1.members);
            }
        }
        if index.0.is_multiple_of(HASH_INTERVAL) { self.check_hash(id, view.revision(), (view, rows)) } else { Ok(()) }
    }

    /// Compares the hash of the history of member `id` up to `revision` with that of the other members.
    pub(crate) fn check_hash(&mut self, id: NodeId, revision: Revision, (view, rows): (&View, &dyn Rows)) -> Verdict {
        let Some(own) = view.hash_kv(rows, Some(revision)).ok().filter(|_| self.differing != Some(id)) else {
            return Ok(());
        };
        if *self.hashes.entry((revision, own.compacted)).or_insert(own.hash) != own.hash {
            return Err(Oracle::State.violation(format!("member {id} has another history up to revision {revision}")));
        }
        Ok(())
    }

    /// Checks the revisions that member `id` has created, and adds the new ones to the history.
    pub(crate) fn check_changes(&mut self, now: Nanos, id: NodeId, revisions: &[RevisionEvents]) -> Verdict {
        for created in revisions {
            let revision = created.revision;
            let pairs = |it: &RevisionEvents| it.events.iter().map(|event| event.kv.clone()).collect::<Vec<_>>();
            match self.changes.get(revision.0 as usize - 2) {
                // Only the hashes cover this key, because its value is wrong on purpose on one member.
                Some(_) if created.events[0].kv.key == Blob::from(MARKER) => {}
                Some(first) if pairs(first) == pairs(created) => {}
                Some(_) => return Err(Oracle::State.violation(format!("revision {revision} differs on member {id}"))),
                None => self.record(now, created)?,
            }
        }
        Ok(())
    }

    fn record(&mut self, now: Nanos, created: &RevisionEvents) -> Verdict {
        let revision = created.revision;
        self.changes.push(created.clone());
        for event in created.events.iter().filter(|event| event.kv.key != Blob::from(MARKER)) {
            let kv = event.kv.clone();
            if !event.deleted && !self.values.insert(kv.value.clone()) {
                return Err(
                    Oracle::History.violation(format!("revision {revision} applies the put of {:?} again", kv.value))
                );
            }
            self.history.observe(
                now,
                if event.deleted { Observation::Delete { key: kv.key, revision } } else { Observation::Put(kv) },
            );
        }
        self.history.observe(now, Observation::ChangeCount { revision, changes: created.events.len() as u32 });
        Ok(())
    }
}
