//! The JSON gateway over WebSocket. Where Quorate does not differ on purpose, the tests also run against real etcd.

use std::path::Path;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_tls::Stream;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};

use crate::listening::{Listening, quorate, test_both_servers};
use crate::process::{eventually, http_get};

/// The key of RFC 6455's example.
const KEY: &str = "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const WATCH_K: &str = r#"{"create_request":{"key":"aw=="}}"#;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request for an upgrade. Returns the head of the response, and the connection.
async fn handshake(server: &Listening, request: &str, headers: &str) -> (String, Stream) {
    let mut stream = server.connect().await;
    let upgrade = "Host: localhost\r\nUpgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n";
    stream.write_all(format!("{request} HTTP/1.1\r\n{upgrade}{headers}\r\n").as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    (head, stream)
}

struct Socket(WebSocketStream<Stream>);

impl Socket {
    async fn open(server: &Listening, path: &str, headers: &str) -> Self {
        let (head, stream) = handshake(server, &format!("GET {path}"), &format!("{KEY}{headers}")).await;
        assert!(head.starts_with("HTTP/1.1 101") && head.contains(": s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{head}");
        let has_protocol = |text: &str| text.to_lowercase().contains("sec-websocket-protocol: bearer");
        assert_eq!(has_protocol(&head), has_protocol(headers), "{head}");
        Self(WebSocketStream::from_raw_socket(stream, Role::Client, None).await)
    }

    async fn next(&mut self) -> Message {
        tokio::time::timeout(TIMEOUT, self.0.next()).await.unwrap().unwrap().unwrap()
    }

    async fn reply(&mut self) -> Value {
        let Message::Text(text) = self.next().await else { panic!("the reply is not a text message") };
        assert!(!text.ends_with('\n'), "{text}");
        serde_json::from_str(&text).unwrap()
    }

    async fn ask(&mut self, request: impl Into<Message>) -> Value {
        self.0.send(request.into()).await.unwrap();
        self.reply().await
    }

    async fn close_code(&mut self) -> CloseCode {
        let Message::Close(Some(frame)) = self.next().await else { panic!("the connection stays open") };
        frame.code
    }
}

test_both_servers!(watches_and_keep_alives_are_streams_in_both_directions);
async fn watches_and_keep_alives_are_streams_in_both_directions(program: &Path) {
    let server = Listening::member(program, "http", &[]).await;
    let mut watch = Socket::open(&server, "/v3/watch", "Origin: http://localhost\r\n").await;
    assert_eq!(watch.ask(WATCH_K).await["result"]["created"], true);
    // A reply that is larger than every buffer on its way.
    let put = pb::PutRequest { key: "k".into(), value: vec![0; 900_000].into(), ..Default::default() };
    KvClient::new(server.channel()).put(put).await.unwrap();
    assert_eq!(watch.reply().await["result"]["events"][0]["kv"]["value"], "A".repeat(1_200_000));
    watch.0.send(Message::Ping("there?".into())).await.unwrap();
    assert_eq!(watch.next().await, Message::Pong("there?".into()));
    // A request may be binary, span frames or messages, or share a message with another request.
    assert_eq!(watch.ask(br#"{"progress_request":{}}"#.to_vec()).await["result"]["watch_id"], "-1");
    watch.0.send(Message::Frame(Frame::message(&WATCH_K[..5], OpCode::Data(Data::Text), false))).await.unwrap();
    let rest = Frame::message(&WATCH_K[5..], OpCode::Data(Data::Continue), true);
    assert_eq!(watch.ask(Message::Frame(rest)).await["result"]["watch_id"], "1");
    watch.0.send(r#"{"cancel_request":"#.into()).await.unwrap();
    assert_eq!(watch.ask(format!(r#"{{"watch_id":1}}}} {WATCH_K}"#)).await["result"]["canceled"], true);
    assert_eq!(watch.reply().await["result"]["watch_id"], "2");

    LeaseClient::new(server.channel()).lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    let mut lease = Socket::open(&server, "/v3beta/lease/keepalive?method=GET", "").await;
    for _ in 0..3 {
        assert_eq!(lease.ask(r#"{"ID":7}"#).await["result"]["TTL"], "600");
    }
    assert_eq!(Socket::open(&server, "/v3/nope", "").await.reply().await["code"], 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_response_that_is_converted_in_parts_arrives_as_one_message() {
    let server = Listening::member(&quorate(), "http", &[]).await;
    let mut kv = KvClient::new(server.channel());
    for key in ["k", "k1", "k2", "k3"] {
        kv.put(pb::PutRequest { key: key.into(), value: vec![0; 900_000].into(), ..Default::default() }).await.unwrap();
    }
    let mut watch = Socket::open(&server, "/v3/watch", "").await;
    watch.ask(r#"{"create_request":{"key":"aw==","range_end":"bA==","prev_kv":true}}"#).await;
    kv.delete_range(pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false }).await.unwrap();
    let reply = watch.reply().await;
    assert!((0..4).all(|at| reply["result"]["events"][at]["prev_kv"]["value"] == "A".repeat(1_200_000)));
}

test_both_servers!(a_token_is_taken_from_the_subprotocol_or_the_cookie);
async fn a_token_is_taken_from_the_subprotocol_or_the_cookie(program: &Path) {
    let server = Listening::member(program, "http", &[]).await;
    let (mut auth, name) = (AuthClient::new(server.channel()), || "root".to_owned());
    auth.user_add(pb::AuthUserAddRequest { name: name(), password: name(), ..Default::default() }).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name(), role: name() }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let token = auth.authenticate(pb::AuthenticateRequest { name: name(), password: name() }).await.unwrap();
    let token = token.into_inner().token;
    for (headers, is_accepted) in [
        (format!("Sec-WebSocket-Protocol: Bearer, {token}\r\n"), true),
        (format!("Sec-WebSocket-Protocol: Bearer,{token}\r\n"), true),
        (format!("Cookie: a=b; token={token}\r\nSec-WebSocket-Protocol: Bearer, wrong\r\n"), true),
        (format!("Cookie: token=\"{token}\"\r\n"), true),
        (format!("Cookie: token=wrong\r\nSec-WebSocket-Protocol: Bearer, {token}\r\n"), false),
        (format!("Cookie: mytoken={token}\r\n"), false),
        (String::new(), false),
    ] {
        // etcd before 3.6 does not remove the prefix `Bearer` from a token, so it accepts none of these.
        if is_accepted && ["3.4.", "3.5."].iter().any(|old| http_get(server.port, "/version").contains(old)) {
            continue;
        }
        let reply = Socket::open(&server, "/v3/watch", &headers).await.ask(WATCH_K).await;
        assert_eq!(reply["result"]["canceled"].is_null(), is_accepted, "{headers}{reply}: {}", server.name);
    }
}

test_both_servers!(invalid_handshakes_are_refused);
async fn invalid_handshakes_are_refused(program: &Path) {
    let server = Listening::member(program, "http", &[]).await;
    for (request, headers, status) in [
        ("POST /v3/watch", KEY, "405"),
        ("GET /v3/watch", &KEY.replace("13", "8"), "400"),
        ("GET /v3/watch", "Sec-WebSocket-Version: 13\r\n", "400"),
        ("GET /version", KEY, "200"),
    ] {
        assert_eq!(&handshake(&server, request, headers).await.0[9..12], status, "{headers}: {}", server.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_with_one_request_is_answered_and_closed_over_tls() {
    let server = Listening::member(&quorate(), "https", &[]).await;
    for (request, field, expected) in
        [(r#"{"key":"aw=="}"#, "count", Value::from("1")), ("{}", "code", 3.into()), ("x", "code", 3.into())]
    {
        let mut range = Socket::open(&server, "/v3/kv/range", "").await;
        assert_eq!(range.ask(request).await[field], expected);
        assert_eq!(range.close_code().await, CloseCode::Normal);
    }
    let mut snapshot = Socket::open(&server, "/v3/maintenance/snapshot", "").await;
    assert!(snapshot.ask("{}").await["result"]["blob"].is_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn origins_and_sizes_are_limited_and_a_closed_socket_ends_its_call() {
    let server =
        Listening::member(&quorate(), "http", &["--cors=http://friend.example", "--max-request-bytes=1000"]).await;
    for (origin, status) in
        [("http://friend.example", "101"), ("http://localhost", "101"), ("http://foe.example", "403"), ("null", "403")]
    {
        let (head, _) = handshake(&server, "GET /v3/watch", &format!("{KEY}Origin: {origin}\r\n")).await;
        assert_eq!(&head[9..12], status, "{origin}");
    }
    let mut sockets = Vec::new();
    for _ in 0..3 {
        let mut watch = Socket::open(&server, "/v3/watch", "").await;
        assert_eq!(watch.ask(WATCH_K).await["result"]["created"], true);
        sockets.push(watch);
    }
    // The header of a frame of 1 GiB.
    sockets[0].0.get_mut().write_all(b"\x82\xff\0\0\0\0\x40\0\0\0mask").await.unwrap();
    assert_eq!(sockets[0].close_code().await, CloseCode::Size);
    sockets[1].0.close(None).await.unwrap();
    assert!(sockets[1].next().await.is_close());
    sockets.truncate(2);
    let metrics = || http_get(server.port, "/metrics");
    eventually("the watch ends", || metrics().contains("\netcd_debugging_mvcc_watch_stream_total 0\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_has_the_limit_of_operations() {
    let server = Listening::member(&quorate(), "http", &[]).await;
    let mut socket = Socket::open(&server, "/v3/kv/txn", "").await;
    let reply = socket.ask(format!(r#"{{"compare":[{}{{}}]}}"#, "{},".repeat(20_000))).await;
    assert_eq!(reply["message"], "etcdserver: too many operations in txn request");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_is_charged_while_it_arrives() {
    let server = Listening::member(&quorate(), "http", &[]).await;
    let await_charge = async |is_charged: bool| {
        let until = tokio::time::Instant::now() + TIMEOUT;
        while http_get(server.port, "/metrics").contains("\nquorate_request_bytes 0\n") == is_charged {
            assert!(tokio::time::Instant::now() < until, "expected a charge: {is_charged}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let start = format!(r#"{{"progress_request":{{}},"padding":"{}"#, "x".repeat(100_000));
    let mut watch = Socket::open(&server, "/v3/watch", "").await;
    // The request is split into the frames of one message, and then into two messages.
    for is_message in [false, true] {
        let first = Frame::message(start.clone(), OpCode::Data(Data::Text), is_message);
        watch.0.send(Message::Frame(first)).await.unwrap();
        await_charge(true).await;
        let last = Frame::message("\"}", OpCode::Data(if is_message { Data::Text } else { Data::Continue }), true);
        watch.0.send(Message::Frame(last)).await.unwrap();
        await_charge(false).await;
    }
    let mut http = server.connect().await;
    let head = "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 200000\r\n\r\n";
    http.write_all(format!("{head}{start}").as_bytes()).await.unwrap();
    await_charge(true).await;
    drop(http);
    await_charge(false).await;
    assert_eq!(watch.ask(WATCH_K).await["result"]["header"]["revision"], "2");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_socket_without_a_call_does_not_hold_up_the_stop() {
    // With this election timeout, a stopping member waits up to 25 seconds for calls in flight.
    let mut server = Listening::member(&quorate(), "http", &["--election-timeout=10000"]).await;
    let _idle = Socket::open(&server, "/v3/kv/range", "").await;
    server.terminate_within(Duration::from_secs(15));
}

#[tokio::test]
async fn a_reply_in_pieces_is_one_message() {
    let server = Listening::member(&quorate(), "http", &[]).await;
    let value = "dmFs".repeat(150_000);
    for key in 1000..1003 {
        Socket::open(&server, "/v3/kv/put", "").await.ask(format!(r#"{{"key":"{key}","value":"{value}"}}"#)).await;
    }
    let mut range = Socket::open(&server, "/v3/kv/range", "").await;
    let reply = range.ask(r#"{"key":"1000","range_end":"1003"}"#).await;
    assert!((0..3).all(|index| reply["kvs"][index]["value"] == value));
    assert_eq!(range.close_code().await, CloseCode::Normal);
}
