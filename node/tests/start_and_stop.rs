//! Tests how a real member responds to clients while it starts and stops.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::grpc::health::v1::HealthCheckRequest;
use quorate_api::grpc::health::v1::health_check_response::ServingStatus;
use quorate_api::grpc::health::v1::health_client::HealthClient;
use quorate_api::v3lockpb::LockRequest;
use quorate_api::v3lockpb::lock_client::LockClient;
use tonic::Code;

use crate::calls::put;
use crate::process::{Node, cluster, http_get, started, started_alone, wait_for};

/// The preface of HTTP/2 and an empty SETTINGS frame. A gRPC client sends these, and then waits for the server's SETTINGS.
const HTTP2_OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

fn connect(node: &Node, first_bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", node.client_port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    socket.write_all(first_bytes).unwrap();
    socket
}

/// The type of the next HTTP/2 frame, or `None` at the end of the connection.
fn next_frame(socket: &mut TcpStream) -> Option<u8> {
    let mut header = [0; 9];
    socket.read_exact(&mut header).ok()?;
    let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
    socket.read_exact(&mut vec![0; length as usize]).ok()?;
    Some(header[3])
}

fn json_request(path: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn response(mut socket: TcpStream) -> String {
    let mut text = String::new();
    socket.read_to_string(&mut text).unwrap();
    text
}

/// The member has applied the last put before the crash, but its log does not say that the put is committed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_member_that_starts_without_a_quorum_serves_nothing_and_takes_no_grpc_client() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    nodes[0].kv().await.put(put("k", "")).await.unwrap();
    nodes.iter_mut().for_each(Node::kill);
    nodes[0].start();
    nodes[0].wait_listening().await;
    let mut grpc_client = connect(&nodes[0], HTTP2_OPENING);
    let json_read = json_request("/v3/kv/range", r#"{"key": "aw==", "serializable": true}"#);
    let json_read = connect(&nodes[0], json_read.as_bytes());

    // tonic sends its calls without waiting for the server's SETTINGS.
    let channel = nodes[0].channel().await;
    let read = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let (mut kv, mut cluster) = (nodes[0].kv().await, ClusterClient::new(channel.clone()));
    let mut maintenance = [(); 2].map(|()| MaintenanceClient::new(channel.clone()));
    let ([status, backup], mut watch) = (&mut maintenance, WatchClient::new(channel.clone()));
    let codes = tokio::join!(
        async { kv.range(read.clone()).await.unwrap_err().code() },
        async { watch.watch(tokio_stream::pending()).await.unwrap_err().code() },
        async { backup.snapshot(pb::SnapshotRequest {}).await.unwrap_err().code() },
        async { status.status(pb::StatusRequest {}).await.unwrap_err().code() },
        async { cluster.member_list(pb::MemberListRequest { linearizable: false }).await.unwrap_err().code() },
    );
    assert_eq!(<[Code; 5]>::from(codes), [Code::Unavailable; 5]);
    assert!(response(json_read).starts_with("HTTP/1.1 503"));
    assert!(http_get(nodes[0].client_port, "/livez").starts_with("HTTP/1.1 200"));
    assert!(http_get(nodes[0].client_port, "/readyz").starts_with("HTTP/1.1 503"));
    let mut health = HealthClient::new(channel).watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(health.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    grpc_client.set_nonblocking(true).unwrap();
    assert_eq!(grpc_client.peek(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    grpc_client.set_nonblocking(false).unwrap();

    nodes[1].start();
    assert_eq!(next_frame(&mut grpc_client), Some(SETTINGS));
    assert_eq!(health.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    assert_eq!(kv.range(read).await.unwrap().into_inner().count, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_name_and_client_url_are_listed_as_soon_as_the_member_is_ready() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    for start in 2..=5 {
        let (name, url) = (format!("name{start}"), format!("http://127.0.0.1:{start}"));
        nodes[0].terminate();
        nodes[0].add_flags(&["--name", &name, "--advertise-client-urls", &url]);
        nodes[0].start_and_wait();
        let mut cluster = ClusterClient::new(nodes[0].channel().await);
        let members = cluster.member_list(pb::MemberListRequest::default()).await.unwrap().into_inner().members;
        assert!(members.iter().any(|it| it.name == name && it.client_ur_ls == [url.clone()]), "{members:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_member_sends_goaway_and_finishes_the_calls_in_flight() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = started_alone(&folder, &[]);
    let mut grpc_client = connect(&node, HTTP2_OPENING);
    assert_eq!(next_frame(&mut grpc_client), Some(SETTINGS));
    // This client never sends anything, and must not keep the member alive.
    let _silent = connect(&node, b"");
    let put = json_request("/v3/kv/put", r#"{"key": "aw=="}"#).replace("Host: a", "Host: a\r\nExpect: 100-continue");
    let (head, body) = put.split_at(put.find('{').unwrap());
    let mut slow_put = connect(&node, head.as_bytes());
    slow_put.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();

    let (mut leases, mut locks) = (LeaseClient::new(node.channel().await), LockClient::new(node.channel().await));
    for id in [1, 2] {
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id }).await.unwrap();
    }
    locks.lock(LockRequest { name: "l".into(), lease: 1 }).await.unwrap();
    let waiter = tokio::spawn(async move { locks.lock(LockRequest { name: "l".into(), lease: 2 }).await });
    let count = async |node: &Node, key: &'static str| {
        let get = pb::RangeRequest { key: key.into(), ..Default::default() };
        node.kv().await.range(get).await.unwrap().into_inner().count
    };
    wait_for("the second client does not queue", &node, async || count(&node, "l/2").await == 1).await;
    let mut watch = WatchClient::new(node.channel().await).watch(tokio_stream::pending()).await.unwrap().into_inner();

    let port = node.client_port;
    let stopping = std::thread::spawn(move || (node.terminate().0, node));
    while next_frame(&mut grpc_client).expect("GOAWAY comes before the end of the connection") != GOAWAY {}
    assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
    let stopped = waiter.await.unwrap().unwrap_err();
    assert_eq!((stopped.code(), stopped.message()), (Code::Unavailable, "etcdserver: server stopped"));
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "new clients are refused");
    slow_put.write_all(body.as_bytes()).unwrap();
    assert!(response(slow_put).starts_with("HTTP/1.1 200"));
    let (code, mut node) = stopping.join().unwrap();
    assert_eq!(code, Some(143));

    node.start_and_wait();
    assert_eq!(count(&node, "k").await, 1);
    assert_eq!(count(&node, "l/2").await, 0, "the failed call has left its key in the queue");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_member_runs_the_consoles_checks_but_decodes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster(folder.path(), 3).remove(0);
    node.add_flags(&["--enable-console"]);
    node.start();
    node.wait_listening().await;
    let post = |path, body| connect(&node, json_request(path, body).replace("Host: a", "Host: localhost").as_bytes());
    let decode = post("/console/decode", r#"{"value": ""}"#);
    let doctor = post("/console/doctor", r#"[{"id":"1","name":"","client_urls":[],"is_learner":false}]"#);
    for (stream, expected) in [(decode, "cannot check your login"), (doctor, "has never started")] {
        let reply = response(stream);
        assert!(reply.contains(expected), "{reply}");
    }
}
