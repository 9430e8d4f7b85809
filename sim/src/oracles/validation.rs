//! `validation`: a request that is invalid in etcd's API is never executed, and a valid request is never rejected as
//! invalid.
//!
//! This file implements the rules independently of the server, and applies them to the request as the client sent it.

use quorate_core::error::Error;
use quorate_core::request::{KeyRange, PutRequest, RequestOp, TxnRequest};
use quorate_jepsen::history::Op;

use super::{Oracle, Verdict};
use crate::plan::wire;
pub(crate) use crate::plan::workload::limits::{REQUEST_BYTES_LIMIT, REQUEST_BYTES_MAX, TXN_OPS_MAX};

/// The longest TTL of a lease, in seconds. (etcd: MaxLeaseTTL)
const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// Checks that `op` is valid if it was executed (`refusal` is `None`), and that it has the reported defect if it was
/// rejected as invalid.
///
/// # Errors
/// An invalid request was executed, or a request was rejected for a defect that it does not have.
pub(crate) fn check(op: &Op, refusal: Option<&Error>) -> Verdict {
    let fail = |text: String| Err(Oracle::Validation.violation(text));
    let mut defects = Vec::new();
    match op {
        Op::Put(put) => of_put(put, &mut defects),
        Op::Range(range) => of_keys(&range.range, &mut defects),
        Op::DeleteRange(delete) => of_keys(&delete.range, &mut defects),
        Op::Txn(txn) => of_txn(txn, TXN_OPS_MAX, &mut defects),
        Op::LeaseGrant { ttl, .. } if ttl.0 > LEASE_TTL_MAX => defects.push(Error::LeaseTtlTooLarge),
        Op::Compact(_) | Op::LeaseGrant { .. } | Op::LeaseRevoke(_) | Op::Restore(_) => {}
    }
    let value_bytes = match op {
        Op::Put(put) => put.value.len(),
        Op::Txn(txn) => value_bytes(txn),
        _ => 0,
    };
    // Encoding every operation again would take too long.
    if value_bytes > REQUEST_BYTES_LIMIT / 2 && wire::encode(op).1.len() > REQUEST_BYTES_LIMIT {
        defects.push(Error::RequestTooLarge);
    }
    let is_right = match refusal {
        None => defects.is_empty(),
        Some(Error::RequestTooLarge) => wire::encode(op).1.len() > REQUEST_BYTES_MAX,
        Some(
            error @ (Error::EmptyKey
            | Error::ValueProvided
            | Error::LeaseProvided
            | Error::TooManyOps
            | Error::DuplicateKey
            | Error::LeaseTtlTooLarge
            | Error::InvalidSortOption),
        ) => defects.contains(error),
        Some(_) => true,
    };
    match refusal {
        _ if is_right => Ok(()),
        None => fail(format!("{op:?} was executed, although it is invalid: {defects:?}")),
        Some(error) => fail(format!("{op:?} was refused with {error:?}; its defects are {defects:?}")),
    }
}

/// The bytes of all values that `txn` may put.
fn value_bytes(txn: &TxnRequest) -> usize {
    let bytes = |op: &RequestOp| match op {
        RequestOp::Put(put) => put.value.len(),
        RequestOp::Txn(nested) => value_bytes(nested),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
    };
    txn.success.iter().chain(&txn.failure).map(bytes).sum()
}

fn of_keys(range: &KeyRange, defects: &mut Vec<Error>) {
    if wire::key_range(range).0.is_empty() {
        defects.push(Error::EmptyKey);
    }
}

fn of_put(put: &PutRequest, defects: &mut Vec<Error>) {
    let rules = [
        (put.key.is_empty(), Error::EmptyKey),
        (put.ignore_value && !put.value.is_empty(), Error::ValueProvided),
        (put.ignore_lease && put.lease.is_some_and(|lease| lease.0 != 0), Error::LeaseProvided),
    ];
    defects.extend(rules.into_iter().filter_map(|(is_broken, error)| is_broken.then_some(error)));
}

fn of_txn(txn: &TxnRequest, ops_max: usize, defects: &mut Vec<Error>) {
    let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if longest > ops_max {
        defects.push(Error::TooManyOps);
    }
    txn.compare.iter().for_each(|compare| of_keys(&compare.range, defects));
    for branch in [&txn.success, &txn.failure] {
        for (at, op) in branch.iter().enumerate() {
            match op {
                RequestOp::Put(put) => of_put(put, defects),
                RequestOp::Range(range) => of_keys(&range.range, defects),
                RequestOp::DeleteRange(delete) => of_keys(&delete.range, defects),
                RequestOp::Txn(nested) => of_txn(nested, ops_max.saturating_sub(longest), defects),
            }
            if branch[..at].iter().any(|earlier| overlap(earlier, op)) {
                defects.push(Error::DuplicateKey);
            }
        }
    }
}

/// Whether either operation may put a key that the other may put or delete. This avoids `KeyRange::contains`, because a
/// bug there would affect both the oracle and the member.
fn overlap(one: &RequestOp, two: &RequestOp) -> bool {
    match (one, two) {
        (RequestOp::Txn(txn), other) | (other, RequestOp::Txn(txn)) => {
            txn.success.iter().chain(&txn.failure).any(|op| overlap(op, other))
        }
        (RequestOp::Put(one), RequestOp::Put(two)) => one.key == two.key,
        (RequestOp::Put(put), RequestOp::DeleteRange(delete))
        | (RequestOp::DeleteRange(delete), RequestOp::Put(put)) => match &delete.range {
            KeyRange::Key(key) => put.key == *key,
            KeyRange::From(start) => put.key >= *start,
            KeyRange::Bounded { start, end } => (start..end).contains(&&put.key),
        },
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::request::DeleteRangeRequest;

    use super::*;

    fn put(key: &'static str) -> RequestOp {
        RequestOp::Put(PutRequest::new(key, "value"))
    }

    fn delete(start: &'static str, end: &'static str) -> RequestOp {
        let range = KeyRange::Bounded { start: start.into(), end: end.into() };
        RequestOp::DeleteRange(DeleteRangeRequest { range, prev_kv: false })
    }

    fn txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
        TxnRequest { compare: Vec::new(), success, failure }
    }

    /// Whether such a txn may be carried out, and whether it may be refused with `error`.
    fn verdicts(success: Vec<RequestOp>, error: &Error) -> (bool, bool) {
        let op = Op::Txn(txn(success, Vec::new()));
        (check(&op, None).is_ok(), check(&op, Some(error)).is_ok())
    }

    #[test]
    fn a_txn_must_be_refused_exactly_if_it_may_write_a_key_twice() {
        let either = || RequestOp::Txn(txn(vec![put("b")], vec![delete("a", "c")]));
        for valid in [vec![delete("a", "b"), put("b")], vec![either(), put("c")], vec![delete("a", "c"); 2]] {
            assert_eq!(verdicts(valid, &Error::DuplicateKey), (true, false));
        }
        for invalid in [vec![put("a"), delete("a", "b")], vec![either(), put("a")], vec![put("b"), either()]] {
            assert_eq!(verdicts(invalid, &Error::DuplicateKey), (false, true));
        }
    }

    #[test]
    fn a_nested_txn_has_what_the_lists_around_it_leave() {
        let nested = |ops| vec![RequestOp::Txn(txn(vec![delete("a", "b"); ops], Vec::new()))];
        assert_eq!(verdicts(nested(TXN_OPS_MAX - 1), &Error::TooManyOps), (true, false));
        assert_eq!(verdicts(nested(TXN_OPS_MAX), &Error::TooManyOps), (false, true));
    }

    #[test]
    fn a_write_beyond_the_size_limit_must_be_refused() {
        let RequestOp::Put(small) = put("a") else { unreachable!("it is a put") };
        let of = |bytes: usize| vec![RequestOp::Put(PutRequest { value: vec![0; bytes].into(), ..small.clone() })];
        assert_eq!(verdicts(of(REQUEST_BYTES_MAX - 32), &Error::RequestTooLarge), (true, false));
        assert_eq!(verdicts(of(REQUEST_BYTES_LIMIT), &Error::RequestTooLarge), (false, true));
    }

    #[test]
    fn a_refusal_must_name_a_defect_of_the_request() {
        assert_eq!(verdicts(vec![put("")], &Error::EmptyKey), (false, true));
        assert_eq!(verdicts(vec![put("")], &Error::ValueProvided), (false, false));
        assert_eq!(verdicts(vec![put("a")], &Error::RequestTooLarge), (true, false));
    }
}
