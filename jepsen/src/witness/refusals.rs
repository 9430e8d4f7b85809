//! Checks that each refusal is justified by a state that the request may have seen.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_core::error::Error;
use quorate_core::request::{RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResult};
use quorate_core::{LeaseId, Revision};

use super::checkpoint::{Checkpoint, NEVER};
use super::compaction::{self, Bounds};
use super::footprint::is_serializable;
use super::leases::Leases;
use super::real_time::RealTimeOrder;
use super::{Rule, Violation, Witness};
use crate::history::{History, Op, OpId, Operation, Response, Status};
use crate::model::Kv;

/// A violation, unless other authors of some revisions explain it.
#[derive(Debug)]
pub(super) struct PossibleViolation {
    pub(super) violation: Violation,
    pub(super) affected: AffectedRevisions,
}

/// The revisions whose author may have to be another one for a violation to go away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AffectedRevisions {
    /// None: it is a violation in any case.
    None,
    /// Those up to this one that touch the keys of this operation.
    Touching(OpId, Revision),
    /// All.
    All,
}

/// Checks all refusals, and that no answer reads what was compacted. Returns the refusals that only a revision which
/// nobody has seen yet can explain.
pub(super) fn check(
    history: &History,
    checkpoint: &Checkpoint,
    order: &RealTimeOrder,
    leases: Leases,
    witness: &Witness,
) -> Result<BTreeSet<OpId>, PossibleViolation> {
    let certain = |violation| PossibleViolation { violation, affected: AffectedRevisions::None };
    compaction::check_order(history, checkpoint).map_err(certain)?;
    let leases = &leases.with_uses(history, witness);
    if let Some(id) = leases.wrongly_not_found() {
        let violation = Violation::new(history, Rule::Refusal, &[id], "the lease that it did not find was alive later");
        return Err(PossibleViolation { violation, affected: AffectedRevisions::All });
    }
    let compactions = compaction::bounds(history, checkpoint);
    let made_after = earliest_events(history, witness);
    let revisions = Vec::from_iter(witness.kv.revisions(witness.after..=witness.kv.revision()));
    let unseen_since = unseen_revisions_since(history, checkpoint, witness);
    let mut tentative = BTreeSet::new();
    for (id, operation) in checkpoint.unexplained(history) {
        let compacted = compactions[id];
        match &operation.status {
            Status::Returned(_) => {
                let is_compacted = oldest_read(operation).is_some_and(|oldest| oldest < compacted.certain);
                if is_compacted {
                    let what = format!("history below revision {} had been compacted", compacted.certain);
                    return Err(certain(Violation::new(history, Rule::Compaction, &[id], &what)));
                }
            }
            Status::Refused(error) => {
                let completed = operation.completed.map_or(u32::MAX, |completed| completed.index);
                let made = made_after.partition_point(|event| *event < completed);
                let (newest, next) = (revisions[made], revisions.get(made + 1));
                // A serializable request may be refused by a member that lags.
                let oldest = if is_serializable(&operation.op) { Revision(1) } else { order.known_at(id) };
                let states = PossibleStates {
                    kv: &witness.kv,
                    leases,
                    oldest_revision: checkpoint.oldest_revision,
                    revisions: oldest..=newest,
                    events: (operation.invoked.index, completed),
                    compacted,
                };
                if states.may_refuse(&operation.op, error) {
                    continue;
                }
                // A restore hides the revisions before it that nobody has seen.
                let may_hide = |pair: &[Revision]| pair[1] > oldest && pair[1].0 > pair[0].0 + 2;
                if depends_on_keys(&operation.op, error) && revisions.windows(2).take(made + 1).any(may_hide) {
                    continue;
                }
                let is_last = next.is_none();
                if is_last
                    && unseen_since.is_some_and(|event| event < completed)
                    && depends_on_keys(&operation.op, error)
                {
                    tentative.insert(id);
                } else {
                    let what = "nothing that the request can have met is a reason to refuse it";
                    let violation = Violation::new(history, Rule::Refusal, &[id], what);
                    // The revision after `newest` is affected, too: its author decides that the range ends here.
                    let affected = match error {
                        Error::LeaseNotFound => AffectedRevisions::All,
                        _ => AffectedRevisions::Touching(id, Revision(newest.0 + 1)),
                    };
                    return Err(PossibleViolation { violation, affected });
                }
            }
            Status::Pending | Status::Failed => {}
        }
    }
    Ok(tentative)
}

/// The event since when there may be revisions that nobody has seen, made by pending operations or by leases that
/// expired.
fn unseen_revisions_since(history: &History, checkpoint: &Checkpoint, witness: &Witness) -> Option<u32> {
    if witness.kv.leases_with_keys().next().is_some() {
        return Some(0);
    }
    let authors = witness.operations();
    let pending = checkpoint.pending_writes(history).filter(|(id, _)| !authors.contains(id));
    pending.map(|(_, operation)| operation.invoked.index).min()
}

/// For each revision of the witness the event before which it cannot have been made; ascending.
fn earliest_events(history: &History, witness: &Witness) -> Vec<u32> {
    let mut latest = 0;
    let made = witness.authors.iter().map(|author| {
        if let Some(id) = author.operation() {
            latest = latest.max(history.get(id).invoked.index);
        }
        latest
    });
    made.collect()
}

/// Whether the refusal depends on which keys exist.
fn depends_on_keys(op: &Op, error: &Error) -> bool {
    match op {
        Op::Put(put) => *error == Error::KeyNotFound && (put.ignore_value || put.ignore_lease),
        Op::Txn(_) => true,
        _ => false,
    }
}

/// The states in which the store may have evaluated a refused request.
struct PossibleStates<'w> {
    kv: &'w Kv,
    leases: &'w Leases,
    /// The oldest revision that `kv` still has. Of the earlier ones only the first, the empty store, can have been met.
    oldest_revision: Revision,
    revisions: RangeInclusive<Revision>,
    /// The event indexes of its invocation and its refusal.
    events: (u32, u32),
    compacted: Bounds,
}

impl PossibleStates<'_> {
    fn may_refuse(&self, op: &Op, error: &Error) -> bool {
        if !matches!(
            error,
            Error::KeyNotFound
                | Error::LeaseNotFound
                | Error::LeaseExists
                | Error::FutureRevision
                | Error::Compacted { .. }
        ) {
            return true; // The model knows no quotas, alarms or validation.
        }
        let first = *self.revisions.start();
        match (op, error) {
            (Op::Put(put), Error::LeaseNotFound) => put.lease.is_some_and(|lease| self.may_be_missing(lease)),
            (Op::Put(put), Error::KeyNotFound) => self.any(|now| self.kv.check_put(put, now).is_err()),
            (Op::Txn(txn), error) => self.any(|now| self.may_refuse_txn(txn, now, error)),
            (Op::Range(range), Error::FutureRevision) => range.revision.is_some_and(|revision| revision > first),
            (Op::Range(RangeRequest { revision: Some(at), .. }), Error::Compacted { .. }) => {
                *at < self.compacted.possible
            }
            (Op::Compact(at), Error::Compacted { .. }) => *at <= self.compacted.possible,
            (Op::Compact(at), Error::FutureRevision) => *at > first,
            (Op::LeaseGrant { id: Some(id), .. }, Error::LeaseExists) => self.leases.may_have_been_granted(*id),
            (Op::LeaseRevoke(lease), Error::LeaseNotFound) => self.may_be_missing(*lease),
            _ => false,
        }
    }

    fn may_be_missing(&self, lease: LeaseId) -> bool {
        let (invoked, completed) = self.events;
        self.leases.may_be_missing(lease, invoked, completed)
    }

    fn any(&self, test: impl Fn(Revision) -> bool) -> bool {
        let (first, last) = (*self.revisions.start(), *self.revisions.end());
        test(first) || self.kv.revisions(first.next().max(self.oldest_revision)..=last).any(test)
    }

    fn may_refuse_txn(&self, txn: &TxnRequest, now: Revision, error: &Error) -> bool {
        let exists = |lease| *error != Error::LeaseNotFound || !self.may_be_missing(lease);
        let compacted = if matches!(error, Error::Compacted { .. }) { self.compacted.possible } else { NEVER };
        let refusal = self.kv.check_txn(txn, now, compacted, &exists).err();
        refusal.is_some_and(|refusal| std::mem::discriminant(&refusal) == std::mem::discriminant(error))
    }
}

/// The oldest revision that an answered, linearizable read named.
fn oldest_read(operation: &Operation) -> Option<Revision> {
    match (&operation.op, operation.response()?) {
        (Op::Range(range), _) => named_revision(range),
        (Op::Txn(txn), Response::Txn(result)) => oldest_read_in(txn, result),
        _ => None,
    }
}

fn oldest_read_in(txn: &TxnRequest, result: &TxnResult) -> Option<Revision> {
    let ops = if result.succeeded { &txn.success } else { &txn.failure };
    let oldest = ops.iter().zip(&result.responses).filter_map(|pair| match pair {
        (RequestOp::Range(range), _) => named_revision(range),
        (RequestOp::Txn(inner), ResponseOp::Txn(result)) => oldest_read_in(inner, result),
        _ => None,
    });
    oldest.min()
}

fn named_revision(range: &RangeRequest) -> Option<Revision> {
    range.revision.filter(|at| at.0 != 0 && !range.serializable)
}
