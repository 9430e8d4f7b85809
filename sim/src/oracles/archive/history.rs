//! The changes of each revision of one cluster. The reference model forgets compacted revisions, but an archive does not.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::request::{KeyValue, PutRequest};
use quorate_core::{Blob, BootId, Revision};
use quorate_jepsen::model::{Change, Kv};
use quorate_member::archive::Id;

use crate::devices::time::Nanos;
use crate::plan::workload::operator::everything;

/// A key with its new version, or with `None` if it was deleted.
pub(super) type KeyChange = (Blob, Option<KeyValue>);

/// The history of one cluster. An offline restore or a rollback of all disks begins another one.
#[derive(Default)]
pub(crate) struct History {
    pub(super) changes: BTreeMap<Revision, Vec<KeyChange>>,
    /// The revision of each online restore, with the last revision before it. Its changes replace all keys.
    pub(super) restores: BTreeMap<Revision, Revision>,
    /// The revision of each bump, with the last revision before it. It changes no key.
    bumps: BTreeMap<Revision, Revision>,
    /// The timelines that the cluster has changed.
    pub(crate) timelines: BTreeSet<Id>,
    /// The timelines to which the cluster has uploaded a segment or a part of a base.
    pub(super) has_data: BTreeSet<Id>,
    /// When the bucket first had a head that later leaders can recognize as their own.
    pub(super) has_head_since: Option<Nanos>,
    /// The witness in the head that was stored last.
    pub(super) witness: Option<BootId>,
    /// The proposals that [`History::execute`] has seen.
    executed: BTreeSet<Origin>,
}

impl History {
    pub(crate) fn revision(&self) -> Revision {
        self.changes.keys().next_back().copied().unwrap_or(Revision(1))
    }

    /// Returns the last revision before `revision`, if a restore or a bump has skipped from there to `revision`.
    pub(super) fn before_skip(&self, revision: Revision) -> Option<Revision> {
        self.restores.get(&revision).or(self.bumps.get(&revision)).copied()
    }

    /// Copies the new revisions of the reference model.
    pub(super) fn follow(&mut self, kv: &Kv) {
        let convert = |change: &Change| match change {
            Change::Put { kv, .. } => (kv.key.clone(), Some(kv.clone())),
            Change::Delete { prev, .. } => (prev.key.clone(), None),
        };
        for revision in kv.revisions(self.revision().next()..=kv.revision()) {
            let mut changes = Vec::from_iter(kv.changes(revision).iter().map(convert));
            if kv.restored_by(revision) == Some(revision) {
                self.restores.insert(revision, self.revision());
                changes.extend(self.keys_at(self.revision()).into_iter().map(|old| (old.key.clone(), None)));
                kv.visit(&everything(), revision, |new| changes.push((new.key.clone(), Some(new.clone()))));
            }
            self.changes.insert(revision, changes);
        }
    }

    /// Returns the history of another cluster, which starts from `revision`.
    pub(crate) fn fork(&self, revision: Revision) -> Self {
        let changes = self.changes.range(..=revision).map(|(at, changes)| (*at, changes.clone())).collect();
        let restores = self.restores.range(..=revision).map(|(at, before)| (*at, *before)).collect();
        Self { changes, restores, ..Self::default() }
    }

    /// Returns the keys at `revision`.
    pub(super) fn keys_at(&self, revision: Revision) -> Vec<&KeyValue> {
        let changes = self.changes.range(..=revision).flat_map(|(_, changes)| changes);
        BTreeMap::from_iter(changes.map(|(key, kv)| (key, kv))).into_values().flatten().collect()
    }

    /// Executes a committed entry of a cluster that starts from a fork, which the reference model cannot follow. The keys
    /// of such a cluster change only by plain puts and by the expiry of leases.
    pub(crate) fn execute(&mut self, entry: &Entry) {
        let Payload::Command(bytes) = &entry.payload else { return };
        let Proposal { provenance, operation, .. } = codec::decode(bytes.0.clone()).expect("the store can read it too");
        match operation {
            _ if !self.executed.insert(provenance.into()) => {}
            Operation::V3(Command::Put(PutRequest { key, value, lease, .. })) => {
                let mod_revision = self.revision().next();
                let old =
                    self.changes.values().flatten().rfind(|(other, _)| *other == key).and_then(|it| it.1.as_ref());
                let (create_revision, version) =
                    old.map_or((mod_revision, 1), |it| (it.create_revision, it.version + 1));
                let kv = KeyValue { key: key.clone(), create_revision, mod_revision, version, value, lease };
                self.changes.insert(mod_revision, vec![(key, Some(kv))]);
            }
            Operation::V3(Command::LeaseExpire(leases)) => {
                for lease in leases {
                    let attached = self.keys_at(self.revision()).into_iter().filter(|kv| kv.lease == Some(lease));
                    let deletes = Vec::from_iter(attached.map(|kv| (kv.key.clone(), None)));
                    if !deletes.is_empty() {
                        self.changes.insert(self.revision().next(), deletes);
                    }
                }
            }
            Operation::Bump(command) => {
                let revision = command.bump.raise_revision(self.revision());
                self.bumps.insert(revision, self.revision());
                self.changes.insert(revision, Vec::new());
            }
            _ => {}
        }
    }
}
