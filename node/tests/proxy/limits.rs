//! The limits of a member also hold for the requests that pass through a gRPC proxy.

use pb::request_op::Request;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;

use super::{Proxy, get, put, serializable, started, value};
use crate::process::cluster;

fn puts(count: usize, value: &str) -> pb::TxnRequest {
    let op = |number| pb::RequestOp { request: Some(Request::RequestPut(put(&format!("k{number}"), value))) };
    pb::TxnRequest { success: (0..count).map(op).collect(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_operations_are_refused_without_being_decoded() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1);
    // Decoded, these 0.6 MB need about 40 MB.
    let request = pb::TxnRequest { success: vec![pb::RequestOp::default(); 300_000], ..Default::default() };
    for flags in [&[][..], &["--namespace=app/"]] {
        let proxy = Proxy::grpc(folder.path(), &nodes, flags);
        let mut kv = KvClient::new(proxy.channel().await);
        kv.txn(puts(100, "")).await.unwrap();
        let before = proxy.memory_peak();
        let refusal = kv.txn(request.clone()).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: too many operations in txn request");
        let grown = proxy.memory_peak() - before;
        assert!(grown < 30 << 20, "{flags:?}: {grown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_higher_limit_of_the_members_applies_too() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 1);
    nodes[0].add_flags(&["--max-txn-ops=1000"]);
    nodes[0].start_and_wait();
    for prefix in ["", "app/"] {
        let proxy = Proxy::grpc(folder.path(), &nodes, &[&format!("--namespace={prefix}")]);
        let mut kv = KvClient::new(proxy.channel().await);
        // The second round also shows that the cached value is dropped.
        for text in ["old", "new"] {
            assert_eq!(kv.txn(puts(1000, text)).await.unwrap().into_inner().responses.len(), 1000);
            assert_eq!(value(kv.range(serializable("k999")).await.unwrap()), text);
        }
        assert_eq!(value(nodes[0].kv().await.range(get(&format!("{prefix}k999"))).await.unwrap()), "new");
        assert!(kv.txn(puts(1001, "")).await.unwrap_err().message().contains("too many operations"));
    }
}
