//! Admits small writes while no quorum has room.
//!
//! kube-apiserver records each compaction with a guarded put, so it could never free a store that refuses all puts. Its
//! other writes must not use up the allowance first. A write may therefore take only a fixed share of the bytes that are
//! left, so the largest writes fail first, and the smallest last.

use crate::Instant;
use crate::command::Command;
use crate::format::codec;
use crate::operation::Operation;
use crate::request::{RequestOp, TxnRequest};

/// A write needs this multiple of its cost to be left.
const SHARES: u64 = 512;
/// The lowest cost of a transaction with a comparison, and of any other write.
const GUARDED_BYTES_MIN: u64 = 128;
const BYTES_MIN: u64 = 256;
/// The growth of the allowance. It pays for a compaction every few minutes, however long the shortage lasts.
const BYTES_PER_SECOND: u64 = 1;

/// The writes that one member has admitted during the current shortage.
#[derive(Clone, Debug, Default)]
pub(super) struct SmallWrites {
    since: Option<Instant>,
    spent_bytes: u64,
}

crate::at_rest! {
    SmallWrites {
        temporary: since, spent_bytes;
    }
}

impl SmallWrites {
    /// Returns whether `operation` fits into the rest of `allowed_bytes`, and counts it if so.
    pub(super) fn admit(&mut self, now: Instant, operation: &Operation, allowed_bytes: u64) -> bool {
        let bytes_min = match operation {
            Operation::V3(Command::Put(put)) if put.ignore_value => return false,
            Operation::V3(Command::Txn(txn)) if copies_value(txn) => return false,
            Operation::V3(Command::Txn(txn)) if !txn.compare.is_empty() => GUARDED_BYTES_MIN,
            Operation::V3(_)
            | Operation::Archive(_)
            | Operation::Quota(_)
            | Operation::Restore(_)
            | Operation::Bump(_)
            | Operation::Override(_) => BYTES_MIN,
            Operation::V2(_) => return false,
        };
        let cost = bytes_min.max(codec::encoded_len(operation) as u64);
        let earned_bytes = now.since(*self.since.get_or_insert(now)).as_secs() * BYTES_PER_SECOND;
        let fits = self.spent_bytes + cost * SHARES <= allowed_bytes + earned_bytes;
        if fits {
            reach!(SmallWriteAdmitted);
            self.spent_bytes += cost;
        }
        fits
    }
}

/// Whether `txn` may store an existing value again, which can be large although the request is small.
fn copies_value(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Put(put) => put.ignore_value,
        RequestOp::Txn(txn) => copies_value(txn),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}
