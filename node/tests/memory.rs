//! Tests the limits that follow from the memory, with clients that leak and with an index that keeps growing.

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tonic::Code;

use crate::budget::{metric, refusals};
use crate::calls::watch_key;
use crate::process::{Node, cluster, start_all, started_alone, try_http_get, wait_for};

const LIMIT_BYTES: usize = 32 << 20;
const CLIENTS: &str = r#"quorate_memory_held_bytes{by="clients"}"#;

/// Starts a cluster whose first member has little memory.
fn start(size: usize) -> (TempDir, Vec<Node>) {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = cluster(directory.path(), size);
    nodes[0].flag("--memory-limit-bytes", &LIMIT_BYTES.to_string());
    start_all(&mut nodes);
    (directory, nodes)
}

fn put(number: usize, key_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: format!("k{number}{}", "-".repeat(key_bytes)).into(), ..Default::default() }
}

/// Deletes all keys, and compacts before and after a small write, as the NOSPACE runbook does.
async fn clear(node: &Node) {
    let mut kv = node.kv().await;
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let revision = kv.delete_range(delete).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    let revision = kv.put(put(0, 0)).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_streams_are_refused_while_another_connection_is_served() {
    let (_directory, nodes) = start(1);
    let (node, mut leaked) = (&nodes[0], Vec::new());
    let mut leaker = WatchClient::new(node.channel().await);
    let refusal = loop {
        assert!(leaked.len() < 10_000, "no stream is refused");
        match leaker.watch(tokio_stream::once(watch_key("k0"))).await {
            Ok(stream) => leaked.push(stream),
            Err(status) if status.code() == Code::ResourceExhausted => break status,
            // The member's own memory has grown at the last moment, so it has closed the connection.
            Err(_) => leaker = WatchClient::new(node.channel().await),
        }
    };
    assert!(refusal.message().contains("client ip:127.0.0.1 already holds"), "{refusal}");
    let mut other =
        WatchClient::new(node.channel().await).watch(tokio_stream::once(watch_key("k0"))).await.unwrap().into_inner();
    assert!(!other.message().await.unwrap().unwrap().canceled);
    node.kv().await.put(put(0, 0)).await.unwrap();
    assert_eq!(other.message().await.unwrap().unwrap().events.len(), 1);
    assert!(refusals(node, "memory") > 0);
    drop(leaked);
    wait_for("the streams are released", node, async || metric(node, CLIENTS) < 1 << 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_connections_are_closed_while_another_address_is_served() {
    let (_directory, nodes) = start(1);
    let (node, mut leaked) = (&nodes[0], Vec::new());
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).unwrap();
    while refusals(node, "memory") == 0 {
        assert!(leaked.len() < LIMIT_BYTES / 15_000, "no connection is refused");
        for _ in 0..50 {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            let mut stream = socket.connect(([127, 0, 0, 1], node.client_port).into()).await.unwrap();
            // The member may have closed the connection already.
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
            leaked.push(stream);
        }
    }
    node.kv().await.put(put(0, 0)).await.unwrap();
    node.wait_log("the client that holds the most memory");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_index_refuses_puts_until_it_is_compacted() {
    let (_directory, nodes) = start(1);
    let (node, mut keys) = (&nodes[0], 0);
    let mut kv = node.kv().await;
    while kv.put(put(keys, 50_000)).await.is_ok() {
        keys += 1;
        assert!(keys * 50_000 < LIMIT_BYTES, "no put is refused");
    }
    let reports_nospace = || try_http_get(node.client_port, "/health").is_ok_and(|page| page.contains("NOSPACE"));
    wait_for("the health check fails", node, async || reports_nospace()).await;
    clear(node).await;
    wait_for("a large put succeeds", node, async || kv.put(put(0, 50_000)).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_member_steps_aside_and_returns_after_a_compaction() {
    let (_directory, nodes) = start(3);
    let mut kv = nodes[1].kv().await;
    for number in 0..120 {
        wait_for("a put succeeds", &nodes[1], async || kv.put(put(number, 50_000)).await.is_ok()).await;
    }
    let reports = |text| try_http_get(nodes[0].client_port, "/health").is_ok_and(|page| page.contains(text));
    wait_for("the small member steps aside", &nodes[0], async || reports("short of memory")).await;
    clear(&nodes[1]).await;
    wait_for("the small member returns", &nodes[0], async || reports(r#""health":"true""#)).await;
    nodes[0].kv().await.put(put(0, 0)).await.unwrap();
}

/// A thread keeps the memory of the replies that it has built until it exits.
#[tokio::test(flavor = "multi_thread")]
async fn the_threads_that_have_built_large_replies_exit() {
    let directory = tempfile::tempdir().unwrap();
    let node = &started_alone(&directory, &[]);
    let mut kv = node.kv().await;
    kv.put(pb::PutRequest { key: "k".into(), value: vec![7; 1 << 20].into(), ..Default::default() }).await.unwrap();
    let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
    wait_for("a thread builds a reply", node, async || {
        kv.range(get.clone()).await.unwrap();
        node.threads("quorate-task") > 0
    })
    .await;
    wait_for("the threads exit", node, async || node.threads("quorate-task") == 0).await;
}
