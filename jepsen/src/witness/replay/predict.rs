//! Executes single operations on the replayed store, and compares the predicted responses with the recorded ones.

use quorate_core::request::{KeyRange, RangeRequest, TxnResult};
use quorate_core::{LeaseId, Revision};

use super::super::footprint::{is_serializable, ranges, same_txn};
use super::super::{Author, Rule, Violation, Witness};
use super::conflict::{Conflict, ConflictKeys};
use crate::history::{History, Observation, Op, OpId, Response, show_kv};
use crate::model::{Change, Kv};

/// Executes `op`, whose answer is unknown, unless the store would refuse it. Whether it changed anything.
pub(super) fn execute(kv: &mut Kv, op: &Op) -> bool {
    let before = kv.revision();
    match op {
        Op::Put(put) if kv.check_put(put, before).is_ok() => {
            kv.put(put);
        }
        Op::DeleteRange(delete) => {
            kv.delete_range(delete);
        }
        Op::Txn(txn) if kv.check_txn(txn, before, compacted(kv, before), &any_lease).is_ok() => {
            kv.txn(txn);
        }
        Op::LeaseRevoke(lease) => {
            kv.delete_attached(*lease);
        }
        Op::Put(_) | Op::Txn(_) | Op::Range(_) | Op::Compact(_) | Op::LeaseGrant { .. } | Op::Restore(_) => {}
    }
    kv.revision() > before
}

/// Executes an answered write at the next revision and checks its answer.
pub(super) fn check_write(history: &History, kv: &mut Kv, id: OpId) -> Result<(), Conflict> {
    let operation = history.get(id);
    let before = kv.revision();
    let possible = match &operation.op {
        Op::Put(put) => kv.check_put(put, before),
        Op::Txn(txn) => kv.check_txn(txn, before, compacted(kv, before), &any_lease),
        _ => Ok(()),
    };
    if let Err(error) = possible {
        return Err(conflict(history, id, &format!("at revision {before} it had to be refused: {error}")));
    }
    let expected = match (&operation.op, operation.response()) {
        (Op::Put(put), Some(Response::Put(given))) => {
            let expected = kv.put(put);
            (expected != *given).then_some(Response::Put(expected))
        }
        (Op::DeleteRange(delete), Some(Response::DeleteRange(given))) => {
            let expected = kv.delete_range(delete);
            (expected != *given).then_some(Response::DeleteRange(expected))
        }
        (Op::Txn(txn), Some(Response::Txn(given))) => {
            let expected = kv.txn(txn);
            (!same(&expected, given)).then_some(Response::Txn(expected))
        }
        (Op::Restore(backup), Some(&Response::Restore(revision))) => {
            if revision <= before.next() {
                let what = format!("it skips no revision, so a watcher that has seen revision {before} would miss it");
                return Err(conflict(history, id, &what));
            }
            kv.restore(&backup.keys, revision);
            None
        }
        _ => None,
    };
    wrong(history, kv, id, before, expected)
}

/// Checks the answer of an operation that changed nothing. It saw revision `now`, which `author` made: the newest one,
/// except for serializable reads.
pub(super) fn check_read(
    history: &History,
    kv: &mut Kv,
    id: OpId,
    now: Revision,
    author: Option<Author>,
) -> Result<(), Conflict> {
    let operation = history.get(id);
    let newest = kv.revision();
    let refused = |error| conflict(history, id, &format!("at revision {now} it had to be refused: {error}"));
    let expected = match (&operation.op, operation.response()) {
        (Op::Range(range), Some(Response::Range(given))) => {
            kv.check_range(range, now, compacted(kv, now)).map_err(refused)?;
            let expected = kv.range(range, now);
            (expected != *given).then_some(Response::Range(expected))
        }
        (Op::DeleteRange(delete), Some(Response::DeleteRange(given))) => {
            let expected = kv.delete_range(delete);
            (expected != *given).then_some(Response::DeleteRange(expected))
        }
        (Op::Txn(txn), Some(Response::Txn(given))) => {
            kv.check_txn(txn, now, compacted(kv, now), &any_lease).map_err(refused)?;
            let expected = if is_serializable(&operation.op) { kv.read(txn, now) } else { kv.txn(txn) };
            (!same(&expected, given)).then_some(Response::Txn(expected))
        }
        (Op::Compact(at), _) if *at > now => {
            return Err(refused(quorate_core::error::Error::FutureRevision));
        }
        (Op::Compact(at), _) if kv.restored_by(now).is_some_and(|restored| *at <= restored) => {
            return Err(refused(quorate_core::error::Error::Compacted { oldest: compacted(kv, now) }));
        }
        (Op::LeaseGrant { id: asked, ttl }, Some(Response::LeaseGrant(lease, _))) => {
            if asked.is_some_and(|asked| asked != lease.id) || lease.ttl < *ttl {
                return Err(conflict(history, id, "another lease was granted than was asked for"));
            }
            if kv.attached(lease.id).next().is_some() {
                return Err(lease_conflict(history, id, &format!("at revision {now} this lease exists and has keys")));
            }
            None
        }
        (Op::LeaseRevoke(revoked), _) => {
            if author != Some(Author::Op(id)) && kv.attached(*revoked).next().is_some() {
                return Err(lease_conflict(
                    history,
                    id,
                    &format!("at revision {now} keys are still attached to the lease"),
                ));
            }
            None
        }
        _ => None,
    };
    kv.rewind(newest);
    wrong(history, kv, id, now, expected)
}

/// Checks that a revision did what was observed.
pub(super) fn check_observation(
    history: &History,
    witness: &Witness,
    observation: &Observation,
) -> Result<(), Conflict> {
    let revision = observation.revision();
    let changes = witness.kv.changes(revision);
    let (key, right) = match observation {
        Observation::Revision(_) => return Ok(()),
        Observation::ChangeCount { changes: count, .. } => (None, changes.len() == *count as usize),
        Observation::ChangeOrder { keys, .. } => (None, changes.iter().map(Change::key).eq(keys)),
        Observation::Put(seen) => {
            (Some(&seen.key), changes.iter().any(|c| matches!(c, Change::Put { kv, .. } if kv == seen)))
        }
        Observation::Delete { key, .. } => {
            (Some(key), changes.iter().any(|c| matches!(c, Change::Delete { prev, .. } if prev.key == *key)))
        }
    };
    if right {
        return Ok(());
    }
    let author: Vec<OpId> = witness.author(revision).and_then(Author::operation).into_iter().collect();
    let what = format!("{observation}, but revision {revision} did {changes:?}");
    let ranges = key.map(|key| KeyRange::Key(key.clone())).into_iter().collect();
    let keys = ConflictKeys { all: key.is_none(), ranges };
    Err(Conflict { violation: Violation::new(history, Rule::Observation, &author, &what), keys })
}

/// Returns the revision that restores have compacted by revision `now`. `compaction.rs` checks all other compactions.
fn compacted(kv: &Kv, now: Revision) -> Revision {
    kv.restored_by(now).unwrap_or(Revision(-1))
}

fn any_lease(_: LeaseId) -> bool {
    true
}

fn same(expected: &TxnResult, given: &TxnResult) -> bool {
    expected.revision == given.revision && same_txn(expected, given)
}

fn wrong(history: &History, kv: &Kv, id: OpId, before: Revision, expected: Option<Response>) -> Result<(), Conflict> {
    let Some(expected) = expected else { return Ok(()) };
    let mut conflict = conflict(history, id, &format!("expected: {expected}"));
    ranges(&history.get(id).op, &mut |range| {
        let mut first = RangeRequest::new(range.clone());
        first.limit = 3;
        for stored in kv.range(&first, before).kvs {
            conflict.violation.text.push_str(&format!("\n  stored at revision {before}: {}", show_kv(&stored)));
        }
    });
    Err(conflict)
}

fn conflict(history: &History, id: OpId, what: &str) -> Conflict {
    let keys = ConflictKeys::of(&history.get(id).op);
    Conflict { violation: Violation::new(history, Rule::Answer, &[id], what), keys }
}

fn lease_conflict(history: &History, id: OpId, what: &str) -> Conflict {
    Conflict { violation: Violation::new(history, Rule::Lease, &[id], what), keys: ConflictKeys::ALL }
}
