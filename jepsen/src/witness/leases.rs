//! Checks leases, which have no revisions of their own. Each use of a lease must lie between a grant and the next
//! revocation or expiry. A restore ends all leases, and grants those of its backup.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::error::Error;
use quorate_core::{LeaseId, Revision};

use super::{Author, Witness};
use crate::history::{History, Op, OpId, Operation, Response, Status};
use crate::model::Change;

/// What is known of one lease ID. The position of an event is the store's revision right after it.
#[derive(Clone, Debug, Default)]
struct LeaseRecord {
    /// Positions of answered grants; ascending.
    grants: Vec<Revision>,
    /// A grant of unknown outcome took effect after this position, if at all.
    pending_grant: Option<Revision>,
    /// How many grants there may have been.
    grants_max: usize,
    /// How many of them were restores.
    restores: usize,
    /// When the first answered grant was answered, as an event index.
    first_granted: Option<u32>,
    /// Positions of answered revokes; ascending.
    revokes: Vec<Revision>,
    /// Positions of the ends that the replay assumes; ascending.
    assumed_ends: Vec<Revision>,
    /// The event index of the latest invocation that found the lease alive.
    last_alive: Option<u32>,
    /// Of the truncated operations that were invoked after the grant and did not find the lease: the first to complete.
    first_not_found: Option<(u32, OpId)>,
}

/// All leases that anybody mentioned. A lease without keys may expire without a trace.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    by_id: BTreeMap<LeaseId, LeaseRecord>,
    /// A grant of unknown outcome whose ID the store was to choose took effect after this position, if at all. Its
    /// lease may have any ID, and a client may have found it in a list.
    pending_unnamed_grant: Option<Revision>,
    /// The revisions of all restores.
    restores: BTreeSet<Revision>,
}

impl Leases {
    /// Records what `operation` says about leases. It was invoked when `known` was the newest known revision.
    pub(super) fn record(&mut self, operation: &Operation, known: Revision) {
        match (&operation.op, &operation.status) {
            (_, Status::Returned(Response::LeaseGrant(lease, revision))) => {
                self.record_grant(lease.id, *revision, operation);
            }
            (Op::Restore(backup), Status::Returned(Response::Restore(revision))) => {
                self.restores.insert(*revision);
                for lease in &backup.leases {
                    self.record_grant(lease.id, *revision, operation);
                    self.by_id.entry(lease.id).or_default().restores += 1;
                }
            }
            (Op::LeaseGrant { id: Some(lease), .. }, Status::Pending) => {
                let record = self.by_id.entry(*lease).or_default();
                record.pending_grant = Some(record.pending_grant.map_or(known, |earlier| earlier.min(known)));
                record.grants_max += 1;
            }
            (Op::LeaseGrant { id: None, .. }, Status::Pending) => {
                let earlier = self.pending_unnamed_grant;
                self.pending_unnamed_grant = Some(earlier.map_or(known, |earlier| earlier.min(known)));
            }
            (Op::LeaseRevoke(lease), Status::Returned(response)) => {
                let record = self.by_id.entry(*lease).or_default();
                record.revokes.push(response.revision());
                record.last_alive = record.last_alive.max(Some(operation.invoked.index));
            }
            _ => {}
        }
    }

    fn record_grant(&mut self, lease: LeaseId, position: Revision, operation: &Operation) {
        let record = self.by_id.entry(lease).or_default();
        record.grants.push(position);
        record.grants_max += 1;
        let completed = operation.completed.map(|completed| completed.index);
        record.first_granted = record.first_granted.min(completed).or(completed);
    }

    /// Sorts what [`Leases::record`] added: the questions below need it.
    pub(super) fn sort(&mut self) {
        self.by_id.values_mut().for_each(LeaseRecord::sort);
    }

    /// Records that an operation which is about to be truncated did not find its lease. Txns are left out: they may
    /// have met any of several states, which are truncated as well.
    pub(super) fn record_not_found(&mut self, id: OpId, operation: &Operation) {
        let (Status::Refused(Error::LeaseNotFound), Some(completed)) = (&operation.status, operation.completed) else {
            return;
        };
        let lease = match &operation.op {
            Op::Put(put) => put.lease,
            Op::LeaseRevoke(lease) => Some(*lease),
            _ => None,
        };
        let Some(record) = lease.and_then(|lease| self.by_id.get_mut(&lease)) else { return };
        if record.first_granted.is_some_and(|granted| granted < operation.invoked.index) {
            let not_found = Some((completed.index, id));
            record.first_not_found = record.first_not_found.min(not_found).or(not_found);
        }
    }

    /// A truncated operation that did not find its lease, although the lease was found alive later.
    pub(super) fn wrongly_not_found(&self) -> Option<OpId> {
        self.by_id.values().find_map(|record| {
            let (completed, id) = record.first_not_found?;
            (record.grants_max == 1 && record.last_alive > Some(completed)).then_some(id)
        })
    }

    /// Keeps only the last position of each kind: later operations depend on no other.
    pub(super) fn keep_last_positions(&mut self) {
        for record in self.by_id.values_mut() {
            record.sort();
            for positions in [&mut record.grants, &mut record.revokes, &mut record.assumed_ends] {
                positions.drain(..positions.len().saturating_sub(1));
            }
        }
    }

    /// Discards the leases that `keep` does not name.
    pub(super) fn retain(&mut self, keep: impl Fn(LeaseId) -> bool) {
        self.by_id.retain(|lease, _| keep(*lease));
    }

    /// Whether a key can have been attached to `lease` at `revision`.
    pub(super) fn may_attach(&self, lease: LeaseId, revision: Revision) -> bool {
        self.may_exist(lease, revision, Revision(revision.0 - 1))
    }

    /// Whether a revoke that was answered with `revision` can have succeeded.
    pub(super) fn may_revoke(&self, lease: LeaseId, revision: Revision) -> bool {
        self.may_exist(lease, revision, revision)
    }

    /// Whether `lease` can have been granted after its last end before `revision`, and not after `latest`.
    fn may_exist(&self, lease: LeaseId, revision: Revision, latest: Revision) -> bool {
        let record = self.by_id.get(&lease);
        let is_new = record.is_none_or(|record| record.is_new(revision));
        let restored = self.restores.range(..=revision).next_back().copied();
        record.is_some_and(|record| record.may_exist(revision, latest, restored))
            || (is_new && self.pending_unnamed_grant.is_some_and(|after| after <= latest))
    }

    /// The replay assumes that `lease` ended at `revision`, its newest.
    pub(super) fn assume_end(&mut self, lease: LeaseId, revision: Revision) {
        self.by_id.entry(lease).or_default().assumed_ends.push(revision);
    }

    /// Undoes the last [`Leases::assume_end`] of `lease`.
    pub(super) fn retract_end(&mut self, lease: LeaseId) {
        self.by_id.entry(lease).or_default().assumed_ends.pop();
    }

    /// Records which leases the writes of a complete replay found alive, and when.
    pub(super) fn with_uses(mut self, history: &History, witness: &Witness) -> Self {
        for (author, revision) in witness.authors() {
            self.record_uses(history, witness, author, revision);
        }
        self
    }

    /// Records which leases `author` found alive when it made `revision`.
    pub(super) fn record_uses(&mut self, history: &History, witness: &Witness, author: Author, revision: Revision) {
        let Author::Op(id) = author else { return };
        for change in witness.kv.changes(revision) {
            if let Change::Put { kv, .. } = change
                && let Some(lease) = kv.lease
            {
                let record = self.by_id.entry(lease).or_default();
                record.last_alive = record.last_alive.max(Some(history.get(id).invoked.index));
            }
        }
    }

    /// Whether the lease may ever have been granted.
    pub(super) fn may_have_been_granted(&self, lease: LeaseId) -> bool {
        self.pending_unnamed_grant.is_some() || self.by_id.get(&lease).is_some_and(|record| record.grants_max > 0)
    }

    /// Whether the lease may have been missing at some time between the events `invoked` and `completed`.
    pub(super) fn may_be_missing(&self, lease: LeaseId, invoked: u32, completed: u32) -> bool {
        let Some(record) = self.by_id.get(&lease) else { return true };
        let was_granted_before = record.first_granted.is_some_and(|granted| granted < invoked);
        let was_alive_after = record.last_alive.is_some_and(|alive| alive > completed);
        let is_alive = record.grants_max == 1 && was_granted_before && was_alive_after;
        !is_alive
    }
}

impl LeaseRecord {
    fn sort(&mut self) {
        self.grants.sort_unstable();
        self.revokes.sort_unstable();
    }

    /// Whether it can have been granted after its last end before `revision` and after the latest restore, and not after
    /// `latest`.
    fn may_exist(&self, revision: Revision, latest: Revision, restored: Option<Revision>) -> bool {
        let granted = self.grants[..self.grants.partition_point(|grant| *grant <= latest)].last();
        granted.is_some_and(|grant| Some(*grant) >= self.last_end(revision).max(restored))
            || self.pending_grant.is_some_and(|after| after <= latest)
    }

    /// Whether nothing before `revision` shows where it comes from. A later restore may bring back a lease of any origin.
    fn is_new(&self, revision: Revision) -> bool {
        let was_restored = self.grants.first().is_some_and(|grant| *grant <= revision);
        self.grants_max == self.restores && !was_restored && self.last_end(revision).is_none()
    }

    /// Its last end before `revision`.
    fn last_end(&self, revision: Revision) -> Option<Revision> {
        last_before(&self.revokes, revision).max(last_before(&self.assumed_ends, revision))
    }
}

/// The last of the ascending `positions` before `revision`.
fn last_before(positions: &[Revision], revision: Revision) -> Option<Revision> {
    positions[..positions.partition_point(|position| *position < revision)].last().copied()
}
