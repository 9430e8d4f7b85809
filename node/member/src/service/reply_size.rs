//! The sizes of replies, and the errors for replies that are too large.

use quorate_core::command::Outcome;
use quorate_core::request::{KeyValue, ResponseOp};
use quorate_core::store::{Allowance, PAIR_BYTES};

use crate::status::{Limit, Status};

/// The memory that an item of a list, such as a name, takes in a reply in addition to its own bytes.
pub(super) const ITEM_BYTES: u64 = 64;

/// Returns the status for a read whose reply needs at least `needed` bytes of memory, if it may have only `limit`.
#[must_use]
pub fn reply_too_large(needed: u64, limit: u64) -> Status {
    let message = format!(
        "etcdserver: the reply needs at least {needed} bytes of memory, and this member allows {limit}: read the keys \
         in pages by setting a limit, or use RangeStream"
    );
    Status::exhausted(Limit::ReplyBytes, message)
}

/// Returns the status for a write that was applied, but whose reply was too large to build.
#[must_use]
pub fn write_reply_too_large() -> Status {
    let message = "etcdserver: the request was executed and its writes, if any, were applied, but its reply is too large \
                   for this member's memory budget: do not retry it unchanged, and read large ranges separately \
                   instead of with prev_kv or in a txn that can write";
    Status::exhausted(Limit::WriteReplyBytes, message)
}

/// Counts a list of names towards `allowance`.
pub(super) fn take_names(names: impl Iterator<Item = impl AsRef<str>>, allowance: &mut Allowance) {
    allowance.take_each(names.map(|name| ITEM_BYTES + name.as_ref().len() as u64));
}

/// Returns the bytes that the pairs in the outcome of a write hold, and counts the work of converting them towards
/// `allowance`.
pub(super) fn of_outcome(outcome: &Outcome, allowance: &mut Allowance) -> u64 {
    match outcome {
        Outcome::Put(put) => of_pairs(put.prev_kv.as_slice(), allowance),
        Outcome::DeleteRange(delete) => of_pairs(&delete.prev_kvs, allowance),
        Outcome::Txn(txn) => of_responses(&txn.responses, allowance),
        _ => 0,
    }
}

fn of_responses(responses: &[ResponseOp], allowance: &mut Allowance) -> u64 {
    let bytes = |response: &ResponseOp| match response {
        ResponseOp::Range(range) => of_pairs(&range.kvs, allowance),
        ResponseOp::Put(put) => of_pairs(put.prev_kv.as_slice(), allowance),
        ResponseOp::DeleteRange(delete) => of_pairs(&delete.prev_kvs, allowance),
        ResponseOp::Txn(txn) => of_responses(&txn.responses, allowance),
    };
    PAIR_BYTES * responses.len() as u64 + responses.iter().map(bytes).sum::<u64>()
}

fn of_pairs(pairs: &[KeyValue], allowance: &mut Allowance) -> u64 {
    if !allowance.work(pairs.len() as u64) {
        return 0;
    }
    pairs.iter().map(|kv| PAIR_BYTES + (kv.key.len() + kv.value.len()) as u64).sum()
}
