//! The limits of a member also hold for the requests that pass through a gRPC proxy.

use pb::request_op::Request;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use tonic::Code;

use super::{Proxy, Watch, serializable, value};
use crate::calls::{get, put};
use crate::process::{cluster, started};

fn puts(count: usize, value: &str) -> pb::TxnRequest {
    let op = |number| pb::RequestOp { request: Some(Request::RequestPut(put(&format!("k{number}"), value))) };
    pb::TxnRequest { success: (0..count).map(op).collect(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_operations_are_refused_without_being_decoded() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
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

const LITTLE_MEMORY: &str = "--memory-limit-bytes=33554432";
const SHORTAGE: &str = "this proxy is short of memory, and client ip:127.0.0.1 already holds";

fn watch(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), ..Default::default() }
}

/// Asserts that the proxy has counted a refusal, and that it still serves a new connection.
async fn assert_serves_others(proxy: &Proxy) {
    assert!(proxy.metric(r#"quorate_refusals_total{limit="memory"}"#) > 0);
    let mut other = Watch::open(proxy.channel().await, watch("other")).await;
    KvClient::new(proxy.channel().await).put(put("other", "")).await.unwrap();
    assert_eq!(other.next().await.events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_streams_are_refused_while_another_connection_is_served() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[LITTLE_MEMORY]);
    let (mut leaker, mut leaked) = (LeaseClient::new(proxy.channel().await), Vec::new());
    let refusal = loop {
        assert!(leaked.len() < 10_000, "no stream is refused");
        match leaker.lease_keep_alive(tokio_stream::pending()).await {
            Ok(stream) => leaked.push(stream),
            Err(status) if status.code() == Code::ResourceExhausted => break status,
            // The proxy's own memory has grown at the last moment, so it has closed the connection.
            Err(_) => leaker = LeaseClient::new(proxy.channel().await),
        }
    };
    assert!(refusal.message().starts_with(SHORTAGE), "{refusal}");
    assert_serves_others(&proxy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_watchers_are_refused_while_another_connection_is_served() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[LITTLE_MEMORY]);
    let (mut leaker, mut leaked) = (Watch::open(proxy.channel().await, watch("k")).await, 0);
    let refusal = loop {
        leaked += 1;
        assert!(leaked < 10_000, "no watcher is refused");
        leaker.send(RequestUnion::CreateRequest(watch(&format!("k{leaked}")))).await;
        match leaker.replies.message().await {
            Ok(Some(reply)) if reply.canceled => break reply.cancel_reason,
            Ok(Some(_)) => {}
            // The proxy's own memory has grown at the last moment, so it has closed the connection.
            _ => leaker = Watch::open(proxy.channel().await, watch("k")).await,
        }
    };
    assert!(refusal.contains(SHORTAGE), "{refusal}");
    assert_serves_others(&proxy).await;
}
