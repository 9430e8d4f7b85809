//! Decodes the txns in etcd's log. Unlike a client's txn, these may write a key twice and may be nested more deeply than
//! the protobuf decoder allows, so they are decoded one level at a time.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::blob::NESTING_MAX;
use quorate_core::error::Error;
use quorate_core::request::{RangeRequest, RequestOp, TxnRequest};
use quorate_member::wire::request;

use super::entry_error::RequestError;
use super::request::LIMITS;

/// One level of a txn. (etcd: TxnRequest)
#[derive(Clone, PartialEq, prost::Message)]
struct Level {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<pb::Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<Op>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<Op>,
}

/// (etcd: RequestOp)
#[derive(Clone, PartialEq, prost::Message)]
struct Op {
    #[prost(message, tag = "1")]
    range: Option<pb::RangeRequest>,
    #[prost(message, tag = "2")]
    put: Option<pb::PutRequest>,
    #[prost(message, tag = "3")]
    delete: Option<pb::DeleteRangeRequest>,
    #[prost(bytes = "bytes", tag = "4")]
    txn: Bytes,
}

/// Decodes a txn of at most [`NESTING_MAX`] levels, which is as many as etcd's default `--max-txn-ops` allows.
pub(super) fn decode(bytes: Bytes) -> Result<TxnRequest, RequestError> {
    level(bytes, 1)
}

fn level(bytes: Bytes, depth: u32) -> Result<TxnRequest, RequestError> {
    if depth > NESTING_MAX {
        return Err(RequestError::TooDeep);
    }
    let Level { compare, success, failure } = Level::decode(bytes)?;
    let mut txn = request::txn(pb::TxnRequest { compare, ..Default::default() }, LIMITS)?;
    for (ops, decoded) in [(success, &mut txn.success), (failure, &mut txn.failure)] {
        for op in ops {
            if op.txn.is_empty() {
                decoded.extend(leaf(op)?);
            } else {
                decoded.push(RequestOp::Txn(level(op.txn, depth + 1)?));
            }
        }
    }
    Ok(txn)
}

/// Returns the range, put or delete in `op`, or `None` for an empty nested txn.
fn leaf(op: Op) -> Result<Option<RequestOp>, Error> {
    Ok(Some(if let Some(range) = op.range {
        // Nobody reads the result. Only the keys and the revision matter, because the txn can be refused for them.
        let revision = (range.revision != 0).then_some(Revision(range.revision));
        let keys = request::key_range(range.key, range.range_end)?;
        RequestOp::Range(RangeRequest { revision, count_only: true, ..RangeRequest::new(keys) })
    } else if let Some(put) = op.put {
        RequestOp::Put(request::put(put, LIMITS)?)
    } else if let Some(delete) = op.delete {
        RequestOp::DeleteRange(request::delete_range(delete, LIMITS)?)
    } else {
        return Ok(None);
    }))
}
