//! Tests of the proxy's key namespace. The simulated proxy has no namespace.

use bytes::Bytes;
use quorate_api::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use quorate_api::mvccpb::KeyValue;
use quorate_member::proxy::namespace::Namespace;

/// Returns a txn with every kind of operation on `key`, nested `depth` times.
fn request(key: &'static str, depth: u32) -> pb::TxnRequest {
    let operations = [
        Some(Request::RequestRange(pb::RangeRequest { key: key.into(), ..Default::default() })),
        Some(Request::RequestPut(pb::PutRequest { key: key.into(), ..Default::default() })),
        Some(Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key.into(), ..Default::default() })),
        (depth > 0).then(|| Request::RequestTxn(request(key, depth - 1))),
    ];
    pb::TxnRequest { success: operations.map(|request| pb::RequestOp { request }).into(), ..Default::default() }
}

/// Returns the reply to [`request`].
fn reply(key: &'static str, depth: u32) -> pb::TxnResponse {
    let kv = || KeyValue { key: key.into(), ..Default::default() };
    let results = [
        Some(Response::ResponseRange(pb::RangeResponse { kvs: vec![kv()], ..Default::default() })),
        Some(Response::ResponsePut(pb::PutResponse { prev_kv: Some(kv()), ..Default::default() })),
        Some(Response::ResponseDeleteRange(pb::DeleteRangeResponse { prev_kvs: vec![kv()], ..Default::default() })),
        (depth > 0).then(|| Response::ResponseTxn(reply(key, depth - 1))),
    ];
    pb::TxnResponse { responses: results.map(|response| pb::ResponseOp { response }).into(), ..Default::default() }
}

#[test]
fn the_prefix_is_added_to_every_operation_of_a_txn_and_removed_from_every_result() {
    for (prefix, stored) in [("ns/", "ns/k"), ("", "k")] {
        let (mut sent, mut received) = (request("k", 1), reply(stored, 1));
        Namespace::new(prefix).enter_txn(&mut sent);
        Namespace::new(prefix).leave_txn(&mut received);
        assert_eq!((sent, received), (request(stored, 1), reply("k", 1)));
    }
}

#[test]
fn the_keys_of_a_lease_outside_the_namespace_are_hidden() {
    let mut keys = vec![Bytes::from("ns/k"), Bytes::from("other/k")];
    Namespace::new("ns/").leave_keys(&mut keys);
    assert_eq!(keys, ["k"]);
}
