//! Tests `--audit-log` on real processes: the records of each API, and files that block, move or fill up.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use serde_json::{Value, json};

use crate::auth::{secured, token, unary, with};
use crate::calls::get;
use crate::process::{Node, TIMEOUT, cluster, http_get, run, start_all, started_alone, wait_for};

fn started(log: &Path, flags: &[&str]) -> Node {
    started_alone(log.parent().unwrap(), &[&["--bcrypt-cost=4", "--audit-log", log.to_str().unwrap()], flags].concat())
}

/// Sends a request such as `PUT /v2/keys/a`, and waits for its reply.
fn http(node: &Node, request: &str, authorization: &str, body: &str) {
    let mut stream = TcpStream::connect(("127.0.0.1", node.client_port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let headers = format!("Host: localhost\r\nAuthorization: {authorization}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
}

fn put(key: impl Into<bytes::Bytes>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: "secret".into(), ..Default::default() }
}

/// Checks that the log has no secret, and ends with records that have the `expected` fields. `null` means absent.
fn assert_ends_with(log: &Path, expected: &[Value]) {
    let text = fs::read_to_string(log).unwrap();
    for secret in ["secret", "c2VjcmV0", "-password", "$2"] {
        assert!(!text.contains(secret), "{secret} in {text}");
    }
    let lines: Vec<&str> = text.lines().collect();
    for (line, expected) in lines[lines.len() - expected.len()..].iter().zip(expected) {
        let record: Value = serde_json::from_str(line).unwrap();
        assert!(record["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        for (name, value) in expected.as_object().unwrap() {
            assert_eq!(&record[name], value, "{name} in {line}\n{text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_are_escaped() {
    let directory = tempfile::tempdir().unwrap();
    let (log, key) = (directory.path().join("audit.log"), "é\x7f\u{9b}\\\u{202e}\u{200f}z");
    let mut node = started(&log, &[]);
    node.kv().await.put(put(key)).await.unwrap();
    node.terminate();
    assert_ends_with(&log, &[json!({"keys": [{"op": "put", "key": key}]})]);
    assert!(fs::read_to_string(&log).unwrap().contains(r"é\u007f\u009b\\\u202e\u200fz"));
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_logins_and_denials_are_recorded_without_secrets() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("audit.log");
    let mut node = started(&log, &[]);
    secured(std::slice::from_ref(&node)).await;
    let (channel, mut kv) = (node.channel().await, node.kv().await);
    let (root, writer) = (token(&node, "root").await.unwrap(), token(&node, "writer").await.unwrap());
    http(&node, "POST /v3/auth/authenticate", "", r#"{"name":"root","password":"secret"}"#);
    http(&node, "POST /v3/auth/authenticate", "", r#"{"name":"secret","password":"root"}"#);
    kv.put(with(&writer, put(&b"b\n\xff"[..]))).await.unwrap();
    kv.put(with(&writer, put("z".repeat(2000)))).await.unwrap_err();
    kv.put(with("secret.1", put("b"))).await.unwrap_err();
    // The comparison fails. The other branch deletes `a..c`, and puts `y` in a nested txn.
    let txn = json!({
        "compare": [{"key": "YQ==", "target": "VALUE", "value": "c2VjcmV0"}],
        "success": [{"request_put": {"key": "eA=="}}],
        "failure": [
            {"request_range": {"key": "YQ=="}},
            {"request_delete_range": {"key": "YQ==", "range_end": "Yw==", "prev_kv": true}},
            {"request_txn": {"success": [{"request_put": {"key": "eQ=="}}], "failure": [{"request_put": {"key": "eg=="}}]}},
        ],
    });
    http(&node, "POST /v3/kv/txn", &root, &txn.to_string());
    http(&node, "POST /v3/kv/deleterange", &root, r#"{"key":"YQ=="}"#);
    http(&node, "POST /v3/lock/lock", &root, r#"{"name":"bA==","lease":7}"#);
    kv.put(with(&root, pb::PutRequest { lease: 9, ..put("b") })).await.unwrap_err();

    // Permitted reads, probes and health checks leave no record.
    let range = get("y");
    kv.range(with(&root, range.clone())).await.unwrap();
    kv.range(quorate_member::client::probe_request()).await.unwrap_err();
    http_get(node.client_port, "/health");

    kv.range(with(&writer, quorate_member::client::probe_request())).await.unwrap_err();
    kv.range(range.clone()).await.unwrap_err();
    kv.range_stream(with(&writer, range)).await.unwrap_err();
    let create = RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "y".into(), ..Default::default() });
    let requests = with(&writer, tokio_stream::once(pb::WatchRequest { request_union: Some(create) }));
    WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner().message().await.unwrap();
    MaintenanceClient::new(channel.clone()).snapshot(with(&root, pb::SnapshotRequest {})).await.unwrap();
    http(&node, "POST /v3/cluster/member/add", &root, r#"{"peerURLs":["http://a:secret@127.0.0.1:1"]}"#);
    http(&node, "POST /v3/auth/user/changepw", &root, r#"{"name":"root:secret","password":"secret"}"#);
    let change =
        pb::AuthUserChangePasswordRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    unary(channel, &root, change).await.unwrap();
    node.terminate();

    let read = json!([{"op": "read", "key": "y"}]);
    let expected = [
        json!({"method": "RoleGrantPermission", "role": "w", "permission": "WRITE"}),
        json!({"method": "LeaseGrant", "lease": "0000000000000007", "ttl": 600}),
        json!({"method": "Put", "client": "ip:127.0.0.1", "api": "grpc", "result": "ok", "revision": 2}),
        json!({"method": "AuthEnable", "result": "ok", "error": null}),
        json!({"method": "Authenticate", "client": "user:root", "result": "ok"}),
        json!({"method": "Authenticate", "client": "user:writer", "result": "ok"}),
        json!({"method": "Authenticate", "client": "ip:127.0.0.1", "result": "denied", "login": "root"}),
        json!({"method": "Authenticate", "result": "denied", "login": null}),
        json!({"client": "user:writer", "keys": [{"op": "put", "key": "b\n\u{fffd}", "key_base64": "Ygr/"}]}),
        json!({"result": "denied", "truncated": true, "keys": [{"op": "put", "key": "z".repeat(512)}]}),
        json!({"client": "ip:127.0.0.1", "result": "denied", "error": "etcdserver: invalid auth token"}),
        json!({"client": "user:root", "api": "json", "succeeded": false, "revision": 4, "keys": [
            {"op": "delete", "key": "a", "range_end": "c", "deleted": 2}, {"op": "put", "key": "y"},
        ]}),
        json!({"result": "ok", "revision": null, "keys": [{"op": "delete", "key": "a", "deleted": 0}]}),
        json!({"method": "Txn", "keys": [{"op": "put", "key": "l/7", "lease": "0000000000000007"}]}),
        json!({"result": "failed", "error": "etcdserver: requested lease not found"}),
        json!({"client": "user:writer", "result": "denied", "keys": [{"op": "read", "key": "health"}]}),
        json!({"method": "Range", "result": "denied", "keys": read}),
        json!({"method": "RangeStream", "result": "denied", "keys": read}),
        json!({"method": "Watch", "client": "user:writer", "result": "denied", "keys": read}),
        json!({"method": "Snapshot", "client": "user:root", "result": "ok"}),
        json!({"method": "MemberAdd", "result": "failed"}),
        json!({"method": "UserChangePassword", "user": "root:...", "result": "failed"}),
        json!({"method": "UserChangePassword", "client": "user:root", "user": "root", "result": "ok"}),
    ];
    assert_ends_with(&log, &expected);
    assert!(!fs::read_to_string(&log).unwrap().contains(&root));
}

#[test]
fn a_new_directory_for_the_file_is_private() {
    let folder = tempfile::tempdir().unwrap();
    let (directory, mut node) = (folder.path().join("new"), cluster(folder.path(), 1).remove(0));
    node.flag("--audit-log", directory.join("audit.log").to_str().unwrap());
    node.start_and_wait();
    assert_eq!(fs::metadata(directory).unwrap().mode() & 0o777, 0o700);
}

#[test]
fn v2_calls_are_recorded_without_secrets() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("audit.log");
    let mut node = started(&log, &["--enable-v2"]);
    let [root, wrong] = ["root:secret", "root:secret2"].map(|it| format!("Basic {}", BASE64_STANDARD.encode(it)));
    http(&node, "PUT /v2/keys/d/a?value=secret", &root, "");
    http(&node, "POST /v2/keys/d?value=secret", "", "");
    http(&node, "PUT /v2/keys/d/a?prevValue=secret2", "", "");
    http(&node, "GET /v2/keys/d/a", "", "");
    http(&node, "PUT /v2/auth/users/root", "", r#"{"user":"root","password":"secret"}"#);
    http(&node, "PUT /v2/auth/roles/r", "", r#"{"role":"r","permissions":{"kv":{"read":["/d/*"]}}}"#);
    http(&node, "PUT /v2/auth/enable", "", "");
    http(&node, "GET /v2/keys/", &wrong, "");
    http(&node, "DELETE /v2/members/1f", "", "");
    http(&node, "DELETE /v2/keys/d?recursive=true", &root, "");
    node.terminate();
    let expected = [
        // Nothing has checked the password yet, so the name is not trusted.
        json!({"api": "v2", "method": "Put", "client": "ip:127.0.0.1", "result": "ok", "index": 4}),
        json!({"method": "Post", "keys": [{"op": "put", "key": "/d/00000000000000000005"}]}),
        json!({"result": "failed", "error": "HTTP status 412", "index": null}),
        json!({"method": "UserPut", "user": "root", "sets_password": true, "result": "ok"}),
        json!({"method": "RoleAdd", "role": "r", "grant_read": ["/d/*"]}),
        json!({"method": "AuthEnable", "result": "ok"}),
        json!({"client": "ip:127.0.0.1", "login": "root", "result": "denied", "keys": [{"op": "read", "key": "/"}]}),
        json!({"method": "MemberRemove", "target": "1f", "result": "denied"}),
        json!({"client": "v2-user:root", "recursive": true, "keys": [{"op": "delete", "key": "/d"}]}),
    ];
    assert_ends_with(&log, &expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_write_has_an_unknown_result() {
    let folder = tempfile::tempdir().unwrap();
    let (log, mut nodes) = (folder.path().join("audit.log"), cluster(folder.path(), 2));
    nodes[0].flag("--audit-log", log.to_str().unwrap());
    start_all(&mut nodes);
    nodes[1].pause();
    let mut kv = nodes[0].kv().await;
    wait_for("no record", &nodes[0], async || {
        let _ = tokio::time::timeout(Duration::from_millis(100), kv.put(put("a"))).await;
        fs::read_to_string(&log).unwrap().contains(r#""result":"unknown","error":"the client has gone"#)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_file_drops_and_counts_records() {
    const CALLS: u64 = 12;
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&log).status().unwrap().success());
    let node = started(&log, &[]);
    let delete = pb::DeleteRangeRequest { key: vec![b'k'; 1 << 20].into(), ..Default::default() };
    for _ in 0..CALLS {
        node.kv().await.delete_range(delete.clone()).await.unwrap();
    }
    assert!(http_get(node.client_port, "/metrics").contains("\nquorate_audit_records_dropped_total 4\n"));
    node.wait_log("dropping audit records");

    let read = tokio::task::spawn_blocking(move || {
        let (mut lines, mut written, mut dropped) = (BufReader::new(File::open(log).unwrap()).lines(), 0, 0);
        // The dropped records may be reported in several lines.
        while written + dropped < CALLS {
            match serde_json::from_str::<Value>(&lines.next().unwrap().unwrap()).unwrap()["dropped"].as_u64() {
                Some(count) => dropped += count,
                None => written += 1,
            }
        }
        (written, dropped)
    });
    assert_eq!(tokio::time::timeout(TIMEOUT, read).await.unwrap().unwrap(), (8, 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_is_rotated_and_recovers_from_errors() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("audit.log");
    fs::write(&log, "{\"cut").unwrap();
    let node = started(&log, &[r#"--audit-log-rotation-config-json={"maxsize": 1}"#]);
    let logged = async |text: &str| {
        wait_for(text, &node, async || fs::read_to_string(&log).is_ok_and(|it| it.contains(text))).await;
    };
    let mut kv = node.kv().await;
    kv.put(put("a".repeat(600_000))).await.unwrap();
    kv.put(put("b".repeat(600_000))).await.unwrap();
    logged("bb\"}]}\n").await;
    let mut paths = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path());
    let old = fs::read_to_string(paths.find(|path| path.to_str().unwrap().contains("/audit-2")).unwrap()).unwrap();
    assert!(old.starts_with("{\"cut\n{\"time\"") && old.ends_with("aa\"}]}\n"));
    assert_eq!(fs::metadata(&log).unwrap().mode() & 0o777, 0o600);

    fs::remove_file(&log).unwrap();
    fs::create_dir(&log).unwrap();
    let (code, _, error) = run(&node.flags(), &[]);
    assert!(code != 0 && error.contains("--audit-log") && error.contains("Is a directory"), "{error}");
    kv.put(put("lost")).await.unwrap();
    node.wait_log("dropping audit records");
    fs::remove_dir(&log).unwrap();
    logged("\"dropped\":1}\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_recorded_as_a_write() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("audit.log");
    let mut node = started(&log, &[]);
    let revision = crate::restore::restore(&node, &crate::restore::save(&node).await).await;
    node.terminate();
    let commit = json!({"method": "CommitRestore", "restore": "1", "replaces_users": false, "revision": revision});
    let [begin, pause] = ["BeginRestore", "PauseRestore"].map(|method| json!({"method": method, "restore": "1"}));
    assert_ends_with(&log, &[begin, pause, commit]);
}
