//! Both programs reach the same state. (Invariant 6)

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::auth::AuthRevision;
use quorate_core::request::Alarm;
use quorate_core::store::{LeaseRecord, Members, RevisionEvents, View};
use quorate_core::{Blob, LogIndex, NodeId, Revision};
use quorate_member::applier::Published;

use super::MARKER;
use crate::devices::backend::SimSnapshot;
use crate::oracles::{Oracle, Verdict};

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
    /// The member records at the highest index that a member has applied.
    pub(crate) members: Arc<Members>,
    /// The Quorate member that stores a wrong value for [`MARKER`], until it starts as a new incarnation.
    pub(crate) differing: Option<NodeId>,
    /// The differing member, from its restart until its state is equal or replaced. It must not serve.
    pub(crate) fenced: Option<NodeId>,
    summaries: BTreeMap<LogIndex, Summary>,
    /// The hash of the history for a revision and a compacted revision.
    hashes: BTreeMap<(Revision, Revision), u32>,
    /// The changes of each revision from 2 on.
    changes: Vec<RevisionEvents>,
}

impl State {
    /// Compares the state of member `id` with the first state that a member had at the same index.
    pub(crate) fn check(&mut self, id: NodeId, state: &Published<SimSnapshot>) -> Verdict {
        let (index, view) = (state.applied, &state.view);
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
                return Err(Oracle::State.violation(format!("at {index}, {id:?} has {summary:?} instead of {first:?}")));
            }
            Some(_) => {}
            None => {
                self.summaries.insert(index, summary);
                self.members = Arc::clone(&self.summaries.last_key_value().expect("one was inserted").1.members);
            }
        }
        if index.0.is_multiple_of(HASH_INTERVAL) {
            self.check_hash(id, view.revision(), (view, &state.rows))
        } else {
            Ok(())
        }
    }

    /// Compares the hash of the history of member `id` up to `revision` with that of the other members.
    pub(crate) fn check_hash(
        &mut self,
        id: NodeId,
        revision: Revision,
        (view, rows): (&View, &SimSnapshot),
    ) -> Verdict {
        let Some(own) = view.hash_kv(rows, Some(revision)).ok().filter(|_| self.differing != Some(id)) else {
            return Ok(());
        };
        if *self.hashes.entry((revision, own.compacted)).or_insert(own.hash) != own.hash {
            return Err(Oracle::State.violation(format!("{id:?} has another history up to revision {revision}")));
        }
        Ok(())
    }

    /// Checks the revisions that member `id` has created.
    pub(crate) fn check_changes(&mut self, id: NodeId, revisions: &[RevisionEvents]) -> Verdict {
        for created in revisions {
            let revision = created.revision;
            let pairs = |it: &RevisionEvents| it.events.iter().map(|event| event.kv.clone()).collect::<Vec<_>>();
            match self.changes.get(revision.0 as usize - 2) {
                // Only the hashes cover this key, because its value is wrong on purpose on one member.
                Some(_) if created.events[0].kv.key == Blob::from(MARKER) => {}
                Some(first) if pairs(first) == pairs(created) => {}
                Some(_) => return Err(Oracle::State.violation(format!("revision {revision} differs on {id:?}"))),
                None => self.changes.push(created.clone()),
            }
        }
        Ok(())
    }
}
