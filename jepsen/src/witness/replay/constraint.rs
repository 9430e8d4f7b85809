//! Collects the constraints that responses and observations place on revisions that no response claims.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::request::KeyValue;
use quorate_core::{Blob, Revision};

use super::super::footprint::{deletes, puts, seen};
use crate::history::{History, Observation, Op, show_kv, text};
use crate::model::Change;

/// Something that an unclaimed revision must have done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Constraint {
    /// Put exactly this; the flag says whether value and lease are known.
    Put(KeyValue, bool),
    /// Created the key.
    Create(Blob),
    /// Removed the key.
    Delete(Blob),
    /// Made this many changes.
    ChangeCount(u32),
    /// Changed these keys, in this order.
    ChangeOrder(Vec<Blob>),
}

/// The constraints on all revisions that `is_wanted` names. It also gets the revision of the state that shows a constraint.
pub(super) fn gather(
    history: &History,
    is_wanted: impl Fn(Revision, Revision) -> bool,
) -> BTreeMap<Revision, Vec<Constraint>> {
    let mut found: BTreeMap<Revision, Vec<Constraint>> = BTreeMap::new();
    let mut add = |revision: Revision, constraint: Constraint| {
        let list = found.entry(revision).or_default();
        if !list.contains(&constraint) {
            list.push(constraint);
        }
    };
    let mut see = |kv: &KeyValue, has_value: bool, at: Revision| {
        if is_wanted(kv.mod_revision, at) {
            add(kv.mod_revision, Constraint::Put(kv.clone(), has_value));
        } else if is_wanted(kv.create_revision, at) {
            add(kv.create_revision, Constraint::Create(kv.key.clone()));
        }
    };
    for (_, operation) in history.operations() {
        if let Some(response) = operation.response() {
            seen(&operation.op, response, &mut |kv, has_value| see(kv, has_value, response.revision()));
        }
    }
    for observation in history.observations() {
        if let Observation::Put(kv) = observation {
            see(kv, true, kv.mod_revision);
        }
    }
    for observation in history.observations() {
        match observation {
            Observation::Delete { key, revision } if is_wanted(*revision, *revision) => {
                add(*revision, Constraint::Delete(key.clone()));
            }
            Observation::ChangeCount { revision, changes } if is_wanted(*revision, *revision) => {
                add(*revision, Constraint::ChangeCount(*changes));
            }
            Observation::ChangeOrder { revision, keys } if is_wanted(*revision, *revision) => {
                add(*revision, Constraint::ChangeOrder(keys.clone()));
            }
            _ => {}
        }
    }
    found
}

impl Constraint {
    pub(super) fn key(&self) -> Option<&Blob> {
        match self {
            Self::Put(kv, _) => Some(&kv.key),
            Self::Create(key) | Self::Delete(key) => Some(key),
            Self::ChangeCount(_) | Self::ChangeOrder(_) => None,
        }
    }

    /// Whether `op` may satisfy it, as far as the request alone says.
    pub(super) fn allows(&self, op: &Op) -> bool {
        let mut allowed = false;
        match self {
            Self::Put(kv, has_value) => puts(op, &mut |put| {
                let value = !has_value || put.ignore_value || put.value == kv.value;
                let lease = !has_value || put.ignore_lease || put.lease == kv.lease;
                allowed |= put.key == kv.key && value && lease;
            }),
            Self::Create(key) => puts(op, &mut |put| allowed |= put.key == *key),
            Self::Delete(_) if matches!(op, Op::LeaseRevoke(_)) => allowed = true,
            Self::Delete(key) => deletes(op, &mut |range| allowed |= range.contains(key)),
            Self::ChangeCount(_) | Self::ChangeOrder(_) => allowed = true,
        }
        allowed
    }

    /// Whether `changes` satisfy it.
    pub(super) fn is_satisfied(&self, changes: &[Change]) -> bool {
        match self {
            Self::ChangeCount(count) => return changes.len() == *count as usize,
            Self::ChangeOrder(keys) => return changes.iter().map(Change::key).eq(keys),
            _ => {}
        }
        changes.iter().any(|change| match (self, change) {
            (Self::Put(seen, true), Change::Put { kv, .. }) => seen == kv,
            (Self::Put(seen, false), Change::Put { kv, .. }) => {
                (&seen.key, seen.create_revision, seen.version) == (&kv.key, kv.create_revision, kv.version)
            }
            (Self::Create(key), Change::Put { kv, .. }) => *key == kv.key && kv.create_revision == kv.mod_revision,
            (Self::Delete(key), Change::Delete { prev, .. }) => *key == prev.key,
            _ => false,
        })
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put(kv, _) => write!(f, "put {}", show_kv(kv)),
            Self::Create(key) => write!(f, "created {}", text(key)),
            Self::Delete(key) => write!(f, "deleted {}", text(key)),
            Self::ChangeCount(changes) => write!(f, "{changes} changes"),
            Self::ChangeOrder(keys) => {
                write!(f, "changed {}", keys.iter().map(text).collect::<Vec<_>>().join(", then "))
            }
        }
    }
}
