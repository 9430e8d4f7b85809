//! Builds the requests that several benchmarks send.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::mvccpb::KeyValue;

pub(crate) fn watch(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

pub(crate) fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Returns a txn that executes all `puts`.
pub(crate) fn batch(puts: impl IntoIterator<Item = pb::PutRequest>) -> pb::TxnRequest {
    pb::TxnRequest { success: puts.into_iter().map(Request::RequestPut).map(op).collect(), ..Default::default() }
}

/// Returns a txn that executes `write` if the `target` of `key` equals `expected`, and otherwise reads the key.
pub(crate) fn guarded(key: Bytes, target: CompareTarget, expected: TargetUnion, write: Request) -> pb::TxnRequest {
    let read = Request::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() });
    let guard = pb::Compare { key, target: target.into(), target_union: Some(expected), ..Default::default() };
    pb::TxnRequest { compare: vec![guard], success: vec![op(write)], failure: vec![op(read)] }
}

/// Returns the key that a [`guarded`] txn has read because its guard failed.
pub(crate) fn found(response: pb::TxnResponse) -> Option<KeyValue> {
    match response.responses.into_iter().next()?.response? {
        pb::response_op::Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}
