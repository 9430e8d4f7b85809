//! Tests the memory budget with clients that do not read, and with replies that are too large.

use std::time::Duration;

use prost::Message;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::calls::{create_watch, watch_key};
use crate::http2::{Client, END_STREAM, message, open};
use crate::process::{Node, http_get, metric_in, started_alone, wait_for};
use crate::proxy::Proxy;

const MIB: usize = 1 << 20;
const USED: &str = "quorate_memory_budget_used_bytes";
const WAITING: &str = r#"quorate_waiting_calls{queue="replies"}"#;

/// Starts a member with a budget of `mebibytes`, and stores `keys` values of 1 MiB under `k00`, `k01` and so on.
async fn start(mebibytes: usize, keys: usize) -> (TempDir, Node, KvClient<Channel>) {
    let directory = tempfile::tempdir().unwrap();
    let node = started_alone(&directory, &[&format!("--memory-budget-bytes={}", mebibytes * MIB)]);
    let mut kv = node.kv().await.max_decoding_message_size(usize::MAX);
    for key in 0..keys {
        kv.put(put(key)).await.unwrap();
    }
    (directory, node, kv)
}

fn put(key: usize) -> pb::PutRequest {
    pb::PutRequest { key: format!("k{key:02}").into(), value: vec![7; MIB].into(), ..Default::default() }
}

fn get() -> pb::RangeRequest {
    pb::RangeRequest { key: "k00".into(), ..Default::default() }
}

fn list() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

pub(crate) fn metric(node: &Node, series: &str) -> usize {
    metric_in(&http_get(node.client_port, "/metrics"), series)
}

pub(crate) fn refusals(node: &Node, limit: &str) -> usize {
    metric(node, &format!("quorate_refusals_total{{limit=\"{limit}\"}}"))
}

/// Opens a connection that sends `calls` copies of `request`, and reads nothing until it is told to.
async fn send(port: u16, calls: u32, request: &pb::RangeRequest) -> Client {
    let client = Client::new(Box::new(TcpStream::connect(("127.0.0.1", port)).await.unwrap())).await;
    for stream in (0..calls).map(|number| 2 * number + 1) {
        let call = [open(stream, "/etcdserverpb.KV/Range"), message(stream, END_STREAM, &request.encode_to_vec())];
        client.send(call.concat());
    }
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_replies_stay_within_the_budget_while_another_client_is_served() {
    let (_directory, node, mut kv) = start(32, 1).await;
    let before = node.memory_peak();
    let greedy = send(node.client_port, 1000, &get()).await;
    let is_stuck =
        async || metric(&node, WAITING) > 900 && metric(&node, r#"quorate_waiting_calls{queue="threads"}"#) == 0;
    wait_for("most calls wait", &node, is_stuck).await;
    assert!((MIB..=32 * MIB).contains(&metric(&node, USED)));
    assert_eq!(kv.range(get()).await.unwrap().into_inner().kvs[0].value.len(), MIB);
    kv.put(put(1)).await.unwrap();
    let grown = node.memory_peak() - before;
    assert!(grown < 200 * MIB as u64, "the peak has grown by {grown} bytes");
    assert_eq!(refusals(&node, "unread_replies"), 0, "nobody else needs the memory");
    drop(greedy);
    wait_for("the budget is free", &node, async || metric(&node, USED) + metric(&node, WAITING) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_calls_are_answered_once_their_client_reads() {
    let (_directory, node, _) = start(16, 1).await;
    let mut client = send(node.client_port, 60, &get()).await;
    wait_for("calls wait", &node, async || metric(&node, WAITING) > 0).await;
    let (mut bytes, mut answered) = (0, 0);
    while answered < 60 {
        let frame = client.next().await.unwrap();
        bytes += frame.payload.len();
        answered += usize::from(frame.stream != 0 && frame.flags & END_STREAM != 0);
    }
    assert!(bytes > 60 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_do_not_read_are_closed_when_their_memory_is_needed() {
    let (_directory, node, mut kv) = start(32, 14).await;
    let mut stalled = Vec::new();
    // Each reply is larger than a socket's buffers, and the list needs 14 of the 28 MiB.
    for _ in 0..2 {
        stalled.push(send(node.client_port, 1, &pb::RangeRequest { limit: 8, ..list() }).await);
    }
    wait_for("both replies are unread", &node, async || metric(&node, WAITING) == 0 && metric(&node, USED) > 16 * MIB)
        .await;
    assert_eq!(kv.range(list()).await.unwrap().into_inner().kvs.len(), 14);
    assert!(refusals(&node, "unread_replies") > 0);
    node.wait_log("does not read its replies");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_that_cannot_fit_is_refused_but_can_be_paged_or_streamed() {
    let (_directory, node, mut kv) = start(8, 8).await;
    let refusal = kv.range(list()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("RangeStream"), "{refusal}");
    assert_eq!(refusals(&node, "reply_bytes"), 1);
    assert_eq!(kv.range(pb::RangeRequest { limit: 6, ..list() }).await.unwrap().into_inner().kvs.len(), 6);
    let chunks = kv.range_stream(list()).await.unwrap().into_inner();
    assert_eq!(chunks.fold(0, |keys, chunk| keys + chunk.unwrap().range_response.unwrap().kvs.len()).await, 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_reply_cannot_fit_is_applied() {
    let (_directory, node, mut kv) = start(8, 6).await;
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let refusal = kv.delete_range(delete).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("applied"), "{refusal}");
    assert_eq!(refusals(&node, "write_reply_bytes"), 1);
    assert_eq!(kv.range(list()).await.unwrap().into_inner().count, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_json_replies_are_charged() {
    let (_directory, node, _) = start(64, 16).await;
    let mut socket = TcpStream::connect(("127.0.0.1", node.client_port)).await.unwrap();
    let body = r#"{"key":"aw==","range_end":"bA=="}"#;
    let request =
        format!("POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).await.unwrap();
    wait_for("the reply is charged", &node, async || (16 * MIB..17 * MIB).contains(&metric(&node, USED))).await;
    drop(socket);
    wait_for("the budget is free", &node, async || metric(&node, USED) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_do_not_read_fall_behind_and_lose_nothing() {
    const PUTS: usize = 12;
    let (_directory, node, mut kv) = start(8, 0).await;
    // A small window keeps the unread events on the server.
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", node.client_port)).unwrap();
    let channel = endpoint.initial_stream_window_size(64 << 10).connect().await.unwrap();
    let mut streams = Vec::new();
    for _ in 0..3 {
        let create = pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let create = create_watch(create);
        let mut watch = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let mut stream = watch.watch(tokio_stream::once(create)).await.unwrap().into_inner();
        assert!(stream.message().await.unwrap().unwrap().created);
        streams.push(stream);
    }
    for key in 0..PUTS {
        kv.put(put(key)).await.unwrap();
    }
    wait_for("all are behind", &node, async || metric(&node, "etcd_debugging_mvcc_slow_watcher_total") == 3).await;
    assert!((MIB..=8 * MIB).contains(&metric(&node, USED)));
    let read = async |mut stream: tonic::Streaming<pb::WatchResponse>| {
        let mut keys = Vec::new();
        while keys.len() < PUTS {
            keys.extend(stream.message().await.unwrap().unwrap().events.into_iter().map(|it| it.kv.unwrap().key));
        }
        assert_eq!(keys, (0..PUTS).map(|key| put(key).key).collect::<Vec<_>>());
    };
    for reader in streams.into_iter().map(|stream| tokio::spawn(read(stream))).collect::<Vec<_>>() {
        reader.await.unwrap();
    }
    wait_for("the budget is free", &node, async || metric(&node, USED) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_other_watches_are_served_on_the_connection_of_a_paused_watch() {
    // Small events fill the bytes that bypass the budget and then the share for small replies.
    for (puts, bytes) in [(192, 16 << 10), (16, MIB)] {
        // The paused watch takes half of the budget, and the other calls need 4 MiB at once.
        let (_directory, node, mut writer) = start(16, 1).await;
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", node.client_port)).unwrap();
        let channel = endpoint.initial_stream_window_size(64 << 10).connect().await.unwrap();
        let watch = async |key: &'static str| {
            let create = watch_key(key);
            let mut client = WatchClient::new(channel.clone());
            let mut stream = client.watch(tokio_stream::once(create)).await.unwrap().into_inner();
            assert!(stream.message().await.unwrap().unwrap().created);
            stream
        };
        let write = |key: &'static str| pb::PutRequest { key: key.into(), value: vec![7; bytes].into(), ..put(0) };
        let (mut paused, mut other) = (watch("paused").await, watch("other").await);
        for _ in 0..puts {
            writer.put(write("paused")).await.unwrap();
        }
        wait_for("it is behind", &node, async || metric(&node, "etcd_debugging_mvcc_slow_watcher_total") == 1).await;
        let mut kv = KvClient::new(channel.clone());
        let calls = async {
            for _ in 0..3 {
                kv.put(pb::PutRequest { prev_kv: true, ..write("other") }).await.unwrap();
                assert_eq!(other.message().await.unwrap().unwrap().events.len(), 1);
                let read = kv.range(pb::RangeRequest { key: "paused".into(), ..get() }).await.unwrap();
                assert_eq!(read.into_inner().kvs[0].value.len(), bytes);
            }
        };
        tokio::time::timeout(Duration::from_secs(60), calls).await.expect("the paused watch blocks its connection");
        let mut events = 0;
        while events < puts {
            events += paused.message().await.unwrap().unwrap().events.len();
        }
        assert_eq!(refusals(&node, "unread_replies"), 0);
    }
}

async fn start_proxy(directory: &TempDir, node: &Node, mebibytes: usize) -> (Proxy, KvClient<Channel>) {
    let flag = format!("--memory-budget-bytes={}", mebibytes * MIB);
    let proxy = Proxy::grpc(directory.path(), std::slice::from_ref(node), &[&flag]);
    let kv = KvClient::new(proxy.channel().await).max_decoding_message_size(usize::MAX);
    (proxy, kv)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_keeps_unread_replies_within_its_budget_and_answers_them_later() {
    const CALLS: u32 = 300;
    let (directory, node, _) = start(256, 1).await;
    let (proxy, mut kv) = start_proxy(&directory, &node, 32).await;
    let before = proxy.memory_peak();
    let mut greedy = send(proxy.port, CALLS, &get()).await;
    let has_seen_all = async || metric(&node, "etcd_mvcc_range_total") >= CALLS as usize && metric(&node, USED) == 0;
    wait_for("the member has answered all calls", &node, has_seen_all).await;
    assert!((MIB as u64..=32 * MIB as u64).contains(&proxy.metric(USED)));
    assert_eq!(kv.range(get()).await.unwrap().into_inner().kvs[0].value.len(), MIB);
    let replaced = kv.put(pb::PutRequest { prev_kv: true, ..put(0) }).await.unwrap().into_inner();
    assert_eq!(replaced.prev_kv.unwrap().value.len(), MIB);
    let (mut bytes, mut answered) = (0, 0);
    while answered < CALLS {
        let frame = greedy.next().await.unwrap();
        bytes += frame.payload.len();
        answered += u32::from(frame.stream != 0 && frame.flags & END_STREAM != 0);
    }
    assert!(bytes > CALLS as usize * MIB);
    let grown = proxy.memory_peak() - before;
    assert!(grown < 150 * MIB as u64, "the peak has grown by {grown} bytes");
    wait_for("the budget is free", &node, async || proxy.metric(USED) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_closes_a_stalled_connection_to_serve_a_reply_that_exceeds_its_budget() {
    let (directory, node, _) = start(256, 20).await;
    let (proxy, mut kv) = start_proxy(&directory, &node, 16).await;
    let _stalled = send(proxy.port, 1, &pb::RangeRequest { limit: 12, ..list() }).await;
    wait_for("the reply is unread", &node, async || proxy.metric(USED) > 8 * MIB as u64).await;
    assert_eq!(kv.range(list()).await.unwrap().into_inner().kvs.len(), 20);
    assert_eq!(proxy.metric(r#"quorate_refusals_total{limit="unread_replies"}"#), 1);
    let mut chunks = kv.range_stream(list()).await.unwrap().into_inner();
    while chunks.message().await.unwrap().is_some() {}
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    assert_eq!(kv.delete_range(delete).await.unwrap().into_inner().prev_kvs.len(), 20);
    wait_for("the budget is free", &node, async || proxy.metric(USED) == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_refuses_a_reply_above_its_size_limit_as_etcd_does() {
    let (directory, node, _) = start(256, 1).await;
    let proxy = Proxy::grpc(directory.path(), std::slice::from_ref(&node), &["--max-recv-bytes=1000"]);
    let status = KvClient::new(proxy.channel().await).range(get()).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(status.message().starts_with("grpc: received message larger than max"), "{status}");
}
