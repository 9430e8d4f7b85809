//! Determines which keys an operation may touch, and what its response reveals about them.

use quorate_core::request::{KeyRange, KeyValue, PutRequest, RequestOp, ResponseOp, TxnRequest, TxnResult};

use crate::history::{Op, Response};

/// Calls `touch` with every put that `op` may do, in either branch.
pub(super) fn puts(op: &Op, touch: &mut dyn FnMut(&PutRequest)) {
    match op {
        Op::Put(put) => touch(put),
        Op::Txn(txn) => each(txn, &mut |op| {
            if let RequestOp::Put(put) = op {
                touch(put);
            }
        }),
        _ => {}
    }
}

/// Calls `touch` with every range that `op` may delete, in either branch.
///
/// Without the keys that a revoke deletes: those attached to the lease.
pub(super) fn deletes(op: &Op, touch: &mut dyn FnMut(&KeyRange)) {
    match op {
        Op::DeleteRange(delete) => touch(&delete.range),
        Op::Txn(txn) => each(txn, &mut |op| {
            if let RequestOp::DeleteRange(delete) = op {
                touch(&delete.range);
            }
        }),
        _ => {}
    }
}

/// Calls `touch` with every range that `op` may write.
pub(super) fn writes(op: &Op, touch: &mut dyn FnMut(&KeyRange)) {
    puts(op, &mut |put| touch(&KeyRange::Key(put.key.clone())));
    deletes(op, touch);
}

/// Calls `touch` with every range that decides what `op` does and answers.
pub(super) fn ranges(op: &Op, touch: &mut dyn FnMut(&KeyRange)) {
    match op {
        Op::Range(range) => touch(&range.range),
        Op::Txn(txn) => {
            compares(txn, touch);
            each(txn, &mut |op| {
                if let RequestOp::Range(range) = op {
                    touch(&range.range);
                }
            });
            writes(op, touch);
        }
        _ => writes(op, touch),
    }
}

/// Calls `touch` with every operation of both branches, those of nested txns included.
fn each(txn: &TxnRequest, touch: &mut dyn FnMut(&RequestOp)) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Txn(inner) => each(inner, touch),
            op => touch(op),
        }
    }
}

fn compares(txn: &TxnRequest, touch: &mut dyn FnMut(&KeyRange)) {
    txn.compare.iter().for_each(|compare| touch(&compare.range));
    for op in txn.success.iter().chain(&txn.failure) {
        if let RequestOp::Txn(inner) = op {
            compares(inner, touch);
        }
    }
}

/// Whether `op` can change a key.
pub(super) fn may_write(op: &Op) -> bool {
    let mut any = matches!(op, Op::LeaseRevoke(_) | Op::Restore(_));
    writes(op, &mut |_| any = true);
    any
}

/// The most revisions that `op` can cause: its own, and one for the expiry of each lease to which it attaches a key.
pub(super) fn revisions_max(op: &Op) -> i64 {
    let mut leased = if let Op::Restore(backup) = op { backup.leases.len() as i64 } else { 0 };
    puts(op, &mut |put| leased += i64::from(put.lease.is_some()));
    i64::from(may_write(op)) + leased
}

/// Whether the answer says that keys were changed; `None` for revokes, whose answers do not say.
pub(super) fn changed(response: &Response) -> Option<bool> {
    fn txn_changed(txn: &TxnResult) -> bool {
        txn.responses.iter().any(|response| match response {
            ResponseOp::Put(_) => true,
            ResponseOp::DeleteRange(delete) => delete.deleted > 0,
            ResponseOp::Range(_) => false,
            ResponseOp::Txn(inner) => txn_changed(inner),
        })
    }
    match response {
        Response::Put(_) | Response::Restore(_) => Some(true),
        Response::DeleteRange(delete) => Some(delete.deleted > 0),
        Response::Txn(txn) => Some(txn_changed(txn)),
        Response::LeaseRevoke(_) => None,
        Response::Range(_) | Response::Compact(_) | Response::LeaseGrant(..) => Some(false),
    }
}

/// Whether the answer has the shape that the request asks for, operation by operation.
pub(super) fn fits(op: &Op, response: &Response) -> bool {
    match (op, response) {
        (Op::Txn(txn), Response::Txn(result)) => txn_fits(txn, result),
        (Op::Put(_), Response::Put(_))
        | (Op::DeleteRange(_), Response::DeleteRange(_))
        | (Op::Range(_), Response::Range(_))
        | (Op::Compact(_), Response::Compact(_))
        | (Op::LeaseGrant { .. }, Response::LeaseGrant(..))
        | (Op::LeaseRevoke(_), Response::LeaseRevoke(_))
        | (Op::Restore(_), Response::Restore(_)) => true,
        _ => false,
    }
}

fn txn_fits(txn: &TxnRequest, result: &TxnResult) -> bool {
    let ops = branch(txn, result);
    ops.len() == result.responses.len()
        && ops.iter().zip(&result.responses).all(|pair| match pair {
            (RequestOp::Txn(inner), ResponseOp::Txn(result)) => txn_fits(inner, result),
            (RequestOp::Range(_), ResponseOp::Range(_))
            | (RequestOp::Put(_), ResponseOp::Put(_))
            | (RequestOp::DeleteRange(_), ResponseOp::DeleteRange(_)) => true,
            _ => false,
        })
}

fn branch<'t>(txn: &'t TxnRequest, result: &TxnResult) -> &'t [RequestOp] {
    if result.succeeded { &txn.success } else { &txn.failure }
}

/// Calls `see` with every key-value of an answer that [`fits`], and whether it has its value and lease.
pub(super) fn seen(op: &Op, response: &Response, see: &mut dyn FnMut(&KeyValue, bool)) {
    match (op, response) {
        (Op::Range(request), Response::Range(range)) => range.kvs.iter().for_each(|kv| see(kv, !request.keys_only)),
        (Op::Txn(txn), Response::Txn(result)) => txn_seen(txn, result, see),
        (_, Response::Put(put)) => put.prev_kv.iter().for_each(|kv| see(kv, true)),
        (_, Response::DeleteRange(delete)) => delete.prev_kvs.iter().for_each(|kv| see(kv, true)),
        _ => {}
    }
}

fn txn_seen(txn: &TxnRequest, result: &TxnResult, see: &mut dyn FnMut(&KeyValue, bool)) {
    for pair in branch(txn, result).iter().zip(&result.responses) {
        match pair {
            (RequestOp::Range(request), ResponseOp::Range(range)) => {
                range.kvs.iter().for_each(|kv| see(kv, !request.keys_only));
            }
            (RequestOp::Txn(inner), ResponseOp::Txn(result)) => txn_seen(inner, result, see),
            (_, ResponseOp::Put(put)) => put.prev_kv.iter().for_each(|kv| see(kv, true)),
            (_, ResponseOp::DeleteRange(delete)) => delete.prev_kvs.iter().for_each(|kv| see(kv, true)),
            _ => {}
        }
    }
}

/// Whether two answers to the same txn are equal, except for the revisions of nested txns, which are not on the wire.
pub(super) fn same_txn(a: &TxnResult, b: &TxnResult) -> bool {
    a.succeeded == b.succeeded
        && a.responses.len() == b.responses.len()
        && a.responses.iter().zip(&b.responses).all(|pair| match pair {
            (ResponseOp::Txn(a), ResponseOp::Txn(b)) => same_txn(a, b),
            (a, b) => a == b,
        })
}

/// Whether a member may answer `op` from an old state.
pub(super) fn is_serializable(op: &Op) -> bool {
    match op {
        Op::Range(range) => range.serializable,
        Op::Txn(txn) => {
            let mut ops = txn.success.iter().chain(&txn.failure);
            ops.all(|op| matches!(op, RequestOp::Range(range) if range.serializable))
        }
        _ => false,
    }
}

/// Whether any key can be in both ranges.
pub(super) fn overlap(a: &KeyRange, b: &KeyRange) -> bool {
    match (a, b) {
        (KeyRange::Key(key), other) | (other, KeyRange::Key(key)) => other.contains(key),
        (KeyRange::From(start), KeyRange::Bounded { start: low, end })
        | (KeyRange::Bounded { start: low, end }, KeyRange::From(start)) => low < end && start < end,
        (KeyRange::From(_), KeyRange::From(_)) => true,
        (KeyRange::Bounded { start: a, end: b }, KeyRange::Bounded { start: c, end: d }) => a.max(c) < b.min(d),
    }
}
