//! Writes that require their key to be unchanged, for `undo`, `import`, `mv` and the conditions of `put`.

use bytes::Bytes;
use quorate_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp};
use quorate_api::mvccpb::KeyValue;
use quorate_core::error::Error;
use quorate_member::status::Reason;
use tonic::Status;

use crate::flags::Flag;

pub(crate) const ACCEPT_SKIPPED: Flag = Flag::bool("accept-skipped", "succeed even if some keys are skipped");
/// The maximum number of consecutive retries of a write.
pub(crate) const RETRIES_MAX: u32 = 8;
/// The size limit for the keys and values in one transaction. etcd accepts requests of up to 1.5 MiB by default.
pub(crate) const TXN_BYTES: usize = 1 << 20;
/// The most transactions in flight.
pub(crate) const ROUND_TXNS_MAX: usize = 32;

/// Returns the number of keys for the next *round*: the transactions of `txn_keys` keys each that are sent at the same
/// time. The caller also limits a round to [`TXN_BYTES`].
///
/// Rounds grow with the number of consecutive `successes`, so that few transactions are wasted on a cluster that refuses
/// them.
pub(crate) fn round_keys(txn_keys: usize, successes: usize) -> usize {
    txn_keys.saturating_mul(successes.clamp(1, ROUND_TXNS_MAX))
}

/// Returns the comparison that `key` has this `mod_revision`, which is 0 for a missing key.
pub(crate) fn has_revision(key: &Bytes, mod_revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
    }
}

/// Returns the comparison that no existing key from `key` up to `range_end` was written after `revision`.
pub(crate) fn is_unwritten_since(key: &Bytes, range_end: Bytes, revision: i64) -> Compare {
    Compare { result: CompareResult::Less.into(), range_end, ..has_revision(key, revision + 1) }
}

/// Returns the comparison that `key` has this `mod_revision`, and the operation that gives it `state`.
pub(crate) fn guarded(key: &Bytes, mod_revision: i64, state: Option<&KeyValue>) -> (Compare, RequestOp) {
    let (compare, key) = (has_revision(key, mod_revision), key.clone());
    let request = match state {
        Some(kv) => {
            Request::RequestPut(PutRequest { key, value: kv.value.clone(), lease: kv.lease, ..Default::default() })
        }
        None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
    };
    (compare, RequestOp { request: Some(request) })
}

/// Whether the server or this client has refused a transaction because of its size.
pub(crate) fn is_too_large(status: &Status) -> bool {
    matches!(
        Reason::of(status.message()),
        Reason::Error(Error::TooManyOps | Error::RequestTooLarge) | Reason::MessageTooLarge
    )
}

/// Whether the key has Kubernetes' default prefix, or the value has one of its binary formats.
pub(crate) fn is_kubernetes_object(key: &[u8], value: &[u8]) -> bool {
    key.starts_with(b"/registry/") || quorate_values::is_binary_object(value)
}
