//! Converts puts, deletes and txns to etcd's requests. This is the inverse of `quorate_member::wire::request`.

use bytes::Bytes;
use quorate_api::etcdserverpb::{self as pb, request_op::Request as Op};
use quorate_core::blob::NESTING_MAX;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, RequestOp,
    SortOrder, SortTarget, TxnRequest,
};

use crate::etcd_dir::Release;
use crate::peer::Version;

/// A number that none of etcd's enums contains.
const UNKNOWN: i32 = i32::MAX;

/// Whether etcd's API accepts `put`.
pub(super) fn is_valid_put(put: &PutRequest) -> bool {
    let is_ambiguous = (put.ignore_value && !put.value.is_empty()) || (put.ignore_lease && put.lease.is_some());
    !put.key.is_empty() && !is_ambiguous
}

/// Whether etcd's API accepts `range`, and can express it. An end that is empty or a zero byte has a special meaning.
pub(super) fn is_valid_range(range: &KeyRange) -> bool {
    let has_special_end = matches!(range, KeyRange::Bounded { end, .. } if matches!(end[..], [] | [0]));
    !range.start().is_empty() && !has_special_end
}

/// Whether etcd's API accepts the operations of `txn`, and etcd refuses the txn exactly if the store does.
pub(super) fn is_supported_txn(txn: &TxnRequest, version: Version) -> bool {
    // An etcd that drops such a range applies the writes even if the revision is compacted or in the future.
    let names_revision = |op: &RequestOp| matches!(op, RequestOp::Range(range) if range.revision.is_some());
    is_valid_txn(txn, 1) && !(drops_ranges(version) && txn.success.iter().chain(&txn.failure).any(names_revision))
}

fn is_valid_txn(txn: &TxnRequest, depth: u32) -> bool {
    depth <= NESTING_MAX
        && txn.compare.iter().all(|compare| is_valid_range(&compare.range))
        && txn.success.iter().chain(&txn.failure).all(|op| match op {
            RequestOp::Range(RangeRequest { range, .. }) | RequestOp::DeleteRange(DeleteRangeRequest { range, .. }) => {
                is_valid_range(range)
            }
            RequestOp::Put(put) => is_valid_put(put),
            RequestOp::Txn(txn) => is_valid_txn(txn, depth + 1),
        })
}

/// Whether this version drops the top-level ranges of a txn that another member has proposed.
fn drops_ranges(version: Version) -> bool {
    !Release::followed(version).is_some_and(Release::checks_ranges_in_txns)
}

/// Makes an etcd that drops the top-level ranges of `txn` check their permissions, as the store does. Otherwise etcd
/// could apply a txn that the store refuses. Returns whether `txn` was changed.
///
/// The *guard* is a nested txn at the end of `success`. It has copies of the ranges in a branch that is never taken.
pub(super) fn guard_ranges(txn: &mut pb::TxnRequest, version: Version) -> bool {
    if !drops_ranges(version) {
        return false;
    }
    let ranges = txn.success.iter().chain(&txn.failure).filter(|op| matches!(op.request, Some(Op::RequestRange(_))));
    let guard = pb::TxnRequest { failure: ranges.cloned().collect(), ..Default::default() };
    let is_needed = !guard.failure.is_empty();
    txn.success.extend(is_needed.then_some(pb::RequestOp { request: Some(Op::RequestTxn(guard)) }));
    is_needed
}

pub(super) fn put(put: &PutRequest) -> pb::PutRequest {
    pb::PutRequest {
        key: put.key.0.clone(),
        value: put.value.0.clone(),
        lease: put.lease.map_or(0, |lease| lease.0),
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value,
        ignore_lease: put.ignore_lease,
    }
}

pub(super) fn delete_range(delete: &DeleteRangeRequest) -> pb::DeleteRangeRequest {
    let (key, range_end) = keys(&delete.range);
    pb::DeleteRangeRequest { key, range_end, prev_kv: delete.prev_kv }
}

pub(super) fn txn(txn: &TxnRequest) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: txn.compare.iter().map(compare).collect(),
        success: txn.success.iter().map(operation).collect(),
        failure: txn.failure.iter().map(operation).collect(),
    }
}

fn operation(op: &RequestOp) -> pb::RequestOp {
    let request = match op {
        RequestOp::Range(it) => Op::RequestRange(range(it)),
        RequestOp::Put(it) => Op::RequestPut(put(it)),
        RequestOp::DeleteRange(it) => Op::RequestDeleteRange(delete_range(it)),
        RequestOp::Txn(it) => Op::RequestTxn(txn(it)),
    };
    pb::RequestOp { request: Some(request) }
}

/// Returns the key and the range end.
fn keys(range: &KeyRange) -> (Bytes, Bytes) {
    let end = match range {
        KeyRange::Key(_) => Bytes::new(),
        KeyRange::Bounded { end, .. } => end.0.clone(),
        KeyRange::From(_) => Bytes::from_static(&[0]),
    };
    (range.start().0.clone(), end)
}

fn range(range: &RangeRequest) -> pb::RangeRequest {
    use pb::range_request as sort;
    let (key, range_end) = keys(&range.range);
    let sort_order = match range.sort_order {
        SortOrder::None => sort::SortOrder::None,
        SortOrder::Ascend => sort::SortOrder::Ascend,
        SortOrder::Descend => sort::SortOrder::Descend,
    };
    let sort_target = match range.sort_target {
        SortTarget::Key => sort::SortTarget::Key,
        SortTarget::Version => sort::SortTarget::Version,
        SortTarget::Create => sort::SortTarget::Create,
        SortTarget::Mod => sort::SortTarget::Mod,
        SortTarget::Value => sort::SortTarget::Value,
    };
    pb::RangeRequest {
        key,
        range_end,
        limit: i64::try_from(range.limit).unwrap_or(i64::MAX),
        revision: range.revision.map_or(0, |revision| revision.0),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable: range.serializable,
        keys_only: range.keys_only,
        count_only: range.count_only,
        min_mod_revision: range.min_mod_revision.0,
        max_mod_revision: range.max_mod_revision.0,
        min_create_revision: range.min_create_revision.0,
        max_create_revision: range.max_create_revision.0,
    }
}

fn compare(compare: &Compare) -> pb::Compare {
    use pb::compare::{CompareResult as Wire, CompareTarget as Target, TargetUnion};
    let (key, range_end) = keys(&compare.range);
    let result = match compare.result {
        CompareResult::Equal => Wire::Equal.into(),
        CompareResult::Greater => Wire::Greater.into(),
        CompareResult::Less => Wire::Less.into(),
        CompareResult::NotEqual => Wire::NotEqual.into(),
        CompareResult::Unknown => UNKNOWN,
    };
    let (target, target_union) = match &compare.target {
        CompareTarget::Version(version) => (Target::Version.into(), Some(TargetUnion::Version(*version))),
        CompareTarget::Create(revision) => (Target::Create.into(), Some(TargetUnion::CreateRevision(revision.0))),
        CompareTarget::Mod(revision) => (Target::Mod.into(), Some(TargetUnion::ModRevision(revision.0))),
        CompareTarget::Value(value) => (Target::Value.into(), Some(TargetUnion::Value(value.0.clone()))),
        CompareTarget::Lease(lease) => (Target::Lease.into(), Some(TargetUnion::Lease(*lease))),
        CompareTarget::Unknown => (UNKNOWN, None),
    };
    pb::Compare { result, target, key, range_end, target_union }
}
