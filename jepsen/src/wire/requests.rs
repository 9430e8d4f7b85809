//! Decodes requests, because recorded histories and scripts store operations as the messages that were sent.

use bytes::Bytes;
use prost::Message;
use quorate_api::etcdserverpb as pb;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, RequestOp,
    SortOrder, SortTarget, TxnRequest,
};
use quorate_core::{Blob, LeaseId, Revision, Ttl};

use crate::history::Op;

/// Decodes a request for this [path](super::path). Returns `None` unless [`super::encode`] could have produced it.
#[must_use]
pub fn operation(path: &str, bytes: &Bytes) -> Option<Op> {
    Some(match path {
        "/etcdserverpb.KV/Put" => Op::Put(put(read(bytes)?)),
        "/etcdserverpb.KV/DeleteRange" => Op::DeleteRange(delete(read(bytes)?)),
        "/etcdserverpb.KV/Txn" => Op::Txn(txn(read(bytes)?)?),
        "/etcdserverpb.KV/Range" => Op::Range(range(read(bytes)?)?),
        "/etcdserverpb.KV/Compact" => Op::Compact(Revision(read::<pb::CompactionRequest>(bytes)?.revision)),
        "/etcdserverpb.Lease/LeaseGrant" => {
            let request: pb::LeaseGrantRequest = read(bytes)?;
            Op::LeaseGrant { id: lease(request.id), ttl: Ttl(request.ttl) }
        }
        "/etcdserverpb.Lease/LeaseRevoke" => Op::LeaseRevoke(LeaseId(read::<pb::LeaseRevokeRequest>(bytes)?.id)),
        super::restore::NAME => Op::Restore(super::restore::decode(bytes)?.into()),
        _ => return None,
    })
}

/// Returns the range of keys that the fields `key` and `range_end` describe.
#[must_use]
pub fn keys_of(key: Bytes, range_end: Bytes) -> KeyRange {
    match &range_end[..] {
        [] => KeyRange::Key(Blob(key)),
        [0] => KeyRange::From(Blob(key)),
        _ => KeyRange::Bounded { start: Blob(key), end: Blob(range_end) },
    }
}

fn read<M: Message + Default>(bytes: &Bytes) -> Option<M> {
    M::decode(bytes.clone()).ok()
}

fn lease(id: i64) -> Option<LeaseId> {
    (id != 0).then_some(LeaseId(id))
}

fn put(put: pb::PutRequest) -> PutRequest {
    PutRequest {
        key: Blob(put.key),
        value: Blob(put.value),
        lease: lease(put.lease),
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value,
        ignore_lease: put.ignore_lease,
    }
}

fn delete(delete: pb::DeleteRangeRequest) -> DeleteRangeRequest {
    DeleteRangeRequest { range: keys_of(delete.key, delete.range_end), prev_kv: delete.prev_kv }
}

fn range(range: pb::RangeRequest) -> Option<RangeRequest> {
    Some(RangeRequest {
        limit: u64::try_from(range.limit).ok()?,
        revision: (range.revision != 0).then_some(Revision(range.revision)),
        sort_order: match range.sort_order {
            0 => SortOrder::None,
            1 => SortOrder::Ascend,
            2 => SortOrder::Descend,
            _ => return None,
        },
        sort_target: match range.sort_target {
            0 => SortTarget::Key,
            1 => SortTarget::Version,
            2 => SortTarget::Create,
            3 => SortTarget::Mod,
            4 => SortTarget::Value,
            _ => return None,
        },
        serializable: range.serializable,
        keys_only: range.keys_only,
        count_only: range.count_only,
        min_mod_revision: Revision(range.min_mod_revision),
        max_mod_revision: Revision(range.max_mod_revision),
        min_create_revision: Revision(range.min_create_revision),
        max_create_revision: Revision(range.max_create_revision),
        ..RangeRequest::new(keys_of(range.key, range.range_end))
    })
}

fn compare(compare: pb::Compare) -> Option<Compare> {
    use pb::compare::TargetUnion;
    Some(Compare {
        range: keys_of(compare.key, compare.range_end),
        target: match compare.target_union {
            Some(TargetUnion::Version(version)) => CompareTarget::Version(version),
            Some(TargetUnion::CreateRevision(revision)) => CompareTarget::Create(Revision(revision)),
            Some(TargetUnion::ModRevision(revision)) => CompareTarget::Mod(Revision(revision)),
            Some(TargetUnion::Value(value)) => CompareTarget::Value(Blob(value)),
            Some(TargetUnion::Lease(lease)) => CompareTarget::Lease(lease),
            None => CompareTarget::Unknown,
        },
        result: match compare.result {
            0 => CompareResult::Equal,
            1 => CompareResult::Greater,
            2 => CompareResult::Less,
            3 => CompareResult::NotEqual,
            _ => CompareResult::Unknown,
        },
    })
}

fn txn(request: pb::TxnRequest) -> Option<TxnRequest> {
    use pb::request_op::Request;
    let op = |op: pb::RequestOp| {
        Some(match op.request? {
            Request::RequestRange(request) => RequestOp::Range(range(request)?),
            Request::RequestPut(request) => RequestOp::Put(put(request)),
            Request::RequestDeleteRange(request) => RequestOp::DeleteRange(delete(request)),
            Request::RequestTxn(request) => RequestOp::Txn(txn(request)?),
        })
    };
    Some(TxnRequest {
        compare: request.compare.into_iter().map(compare).collect::<Option<_>>()?,
        success: request.success.into_iter().map(op).collect::<Option<_>>()?,
        failure: request.failure.into_iter().map(op).collect::<Option<_>>()?,
    })
}
