//! The key in which Kubernetes records each compaction. It skips the compaction if that write fails, so a full store must
//! accept the write.

// Differs from etcd: NOSPACE refuses every put, so Kubernetes can never free a full store.

use crate::FeatureLevel;
use crate::command::Command;
use crate::operation::Operation;
use crate::request::RequestOp;

/// The lowest feature level at which NOSPACE lets the record pass. Older builds refuse it when they apply the entry.
pub const LEVEL: FeatureLevel = FeatureLevel(11);

/// The record's key. A proxy may put its namespace before it.
pub const KEY: &str = "compact_rev_key";
/// The length of the longest value, which is the highest revision in decimal.
pub const VALUE_BYTES_MAX: usize = 19;
/// The room that a full quota leaves for the record. It holds hundreds of revisions, and each compaction frees them.
pub const ROOM_BYTES: u64 = 32 << 10;

/// Returns the record's key if `operation` is a txn like that of Kubernetes, which puts the record and otherwise only reads.
pub(crate) fn key_written_by(operation: &Operation) -> Option<&[u8]> {
    let Operation::V3(Command::Txn(txn)) = operation else { return None };
    let [RequestOp::Put(put)] = &txn.success[..] else { return None };
    let is_record = put.key.ends_with(KEY.as_bytes()) && !put.ignore_value && put.value.len() <= VALUE_BYTES_MAX;
    (is_record && txn.failure.iter().all(|op| matches!(op, RequestOp::Range(_)))).then_some(&put.key[..])
}
