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
    #[prost(bytes = "bytes", optional, tag = "4")]
    txn: Option<Bytes>,
}

/// How much of a txn is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    /// The parts that can change the state or make the txn fail.
    Effect,
    /// Also the parts that only shape the reply: the options of ranges, and empty nested txns.
    Reply,
}

/// Decodes a txn of at most [`NESTING_MAX`] levels, which is as many as etcd's default `--max-txn-ops` allows.
pub(super) fn decode(bytes: Bytes, detail: Detail) -> Result<TxnRequest, RequestError> {
    level(bytes, 1, detail)
}

fn level(bytes: Bytes, depth: u32, detail: Detail) -> Result<TxnRequest, RequestError> {
    if depth > NESTING_MAX {
        return Err(RequestError::TooDeep);
    }
    let Level { compare, success, failure } = Level::decode(bytes)?;
    let mut txn = request::txn(pb::TxnRequest { compare, ..Default::default() }, LIMITS)?;
    for (ops, decoded) in [(success, &mut txn.success), (failure, &mut txn.failure)] {
        for mut op in ops {
            match op.txn.take().filter(|nested| !nested.is_empty() || detail == Detail::Reply) {
                Some(nested) => decoded.push(RequestOp::Txn(level(nested, depth + 1, detail)?)),
                None => decoded.extend(leaf(op, detail)?),
            }
        }
    }
    Ok(txn)
}

/// Returns the range, put or delete in `op`, or `None` for an empty nested txn.
fn leaf(op: Op, detail: Detail) -> Result<Option<RequestOp>, Error> {
    Ok(Some(if let Some(range) = op.range {
        let revision = (range.revision != 0).then_some(Revision(range.revision));
        let range = match detail {
            // Nobody reads the result. Only the keys and the revision matter, because the txn can be refused for them.
            Detail::Effect => {
                RangeRequest { count_only: true, ..RangeRequest::new(request::key_range(range.key, range.range_end)?) }
            }
            Detail::Reply => request::range(range)?,
        };
        RequestOp::Range(RangeRequest { revision, ..range })
    } else if let Some(put) = op.put {
        RequestOp::Put(request::put(put, LIMITS)?)
    } else if let Some(delete) = op.delete {
        RequestOp::DeleteRange(request::delete_range(delete, LIMITS)?)
    } else {
        return Ok(None);
    }))
}
