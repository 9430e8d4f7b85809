//! Tests the v2 API on real processes: crashes, backups, the quota and the limits. The differential test compares its
//! replies with etcd's.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use quorate_api::etcdserverpb as pb;
use serde_json::Value;

use crate::auth::{secured, unary};
use crate::etcd::tool;
use crate::process::{Node, TIMEOUT, cluster, start_all, wait_for};
use crate::snapshot::{restored, save};

/// Sends a request such as `PUT /v2/keys/a`. HTTP/1.0 makes the response's body end with the connection.
fn send(node: &Node, request: &str, form: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", node.client_port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let headers = format!("Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}", form.len());
    stream.write_all(format!("{request} HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n\r\n{form}").as_bytes()).unwrap();
    let mut response = BufReader::new(stream);
    response.by_ref().lines().find(|line| line.as_ref().unwrap().is_empty()).unwrap().unwrap();
    response
}

/// Returns the body of the reply to a request for keys, such as `PUT /a`.
pub(crate) fn keys(node: &Node, request: &str, form: &str) -> Value {
    serde_json::from_reader(send(node, &request.replacen(" /", " /v2/keys/", 1), form)).unwrap()
}

pub(crate) fn with_v2(mut nodes: Vec<Node>, flags: &[&str]) -> Vec<Node> {
    nodes.iter_mut().for_each(|node| node.add_flags(&[&["--enable-v2"], flags].concat()));
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_events_and_timers_survive_a_crash_of_all_members() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = with_v2(cluster(folder.path(), 3), &[]);
    start_all(&mut nodes);
    let kept = keys(&nodes[0], "PUT /d/kept", "value=1");
    assert_eq!(kept["node"]["modifiedIndex"], 4);
    keys(&nodes[1], "PUT /d/brief", "value=2&ttl=3");
    nodes.iter_mut().for_each(Node::kill);
    start_all(&mut nodes);

    let events = send(&nodes[2], "GET /v2/keys/d?wait=true&recursive=true&stream=true&waitIndex=4", "").lines();
    let mut events = events.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    assert_eq!(events.next(), Some(kept));
    assert_eq!(events.by_ref().take(2).map(|it| it["action"].clone()).collect::<Vec<_>>(), ["set", "expire"]);
    assert_eq!(keys(&nodes[0], "GET /d/brief?quorum=true", "")["errorCode"], 100);
    assert_eq!(nodes[2].terminate().0, Some(143));
    assert_eq!(events.next(), None, "a stop ends the stream");
}

/// Saves a backup with v2 data, and checks the member whose directory `restore` creates from that file.
async fn check_backup(restore: impl FnOnce(&[Node], &Path)) {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut original, mut nodes] = folders.each_ref().map(|it| with_v2(cluster(it.path(), 1), &[]));
    start_all(&mut original);
    for number in 0..5 {
        keys(&original[0], &format!("PUT /d/{number}"), &format!("value={}", "x".repeat(50_000)));
    }
    keys(&original[0], "PUT /_hidden", "value=1&ttl=5000");
    let (listing, file) = (keys(&original[0], "GET /?recursive=true", ""), folders[0].path().join("backup.db"));
    assert_eq!(listing["node"]["nodes"][0]["nodes"].as_array().unwrap().len(), 5);
    save(&original[0], &file).await;
    restore(&nodes, &file);
    start_all(&mut nodes);
    assert_eq!(keys(&nodes[0], "GET /?recursive=true", ""), listing);
    assert!((4900..=5000).contains(&keys(&nodes[0], "GET /_hidden", "")["node"]["ttl"].as_u64().unwrap()));
    assert_eq!(keys(&nodes[0], "PUT /next", "")["node"]["createdIndex"], 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_the_v2_data() {
    check_backup(|nodes, file| _ = restored(nodes, file)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdutl"]
async fn etcdutl_restores_the_v2_data_of_a_backup() {
    check_backup(|nodes, file| {
        let (node, file) = (&nodes[0], file.to_str().unwrap());
        let (data_dir, name, url) = (node.data_dir().display().to_string(), &node.name, node.peer_url());
        let flags = format!("--name={name} --initial-cluster={name}={url} --initial-advertise-peer-urls={url}");
        let words = ["snapshot", "restore", file, "--data-dir", &data_dir].into_iter().chain(flags.split(' '));
        assert!(tool("etcdutl", &["snapshot", "status", file]).0 && tool("etcdutl", &words.collect::<Vec<_>>()).0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_and_the_quota_refuse_writes() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = with_v2(cluster(folder.path(), 1), &["--quota-backend-bytes=19000", "--max-request-bytes=10000"]);
    start_all(&mut nodes);
    let (node, value) = (&nodes[0], |bytes| format!("value={}", "x".repeat(bytes)));
    let error = |request: &str, form: &str| keys(node, request, form)["errorCode"].as_u64();
    assert_eq!(error("PUT /a", &value(10_001)), Some(210));
    assert_eq!(error(&format!("PUT {}", "/d".repeat(61)), ""), Some(209));
    assert_eq!(error(&format!("PUT /{}", "n".repeat(4096)), ""), Some(209));
    let role = send(node, "PUT /v2/auth/roles/r", &format!(r#"{{"role":"r","x":[{}0]}}"#, "{},".repeat(5000)));
    assert_eq!(serde_json::from_reader::<_, Value>(role).unwrap()["message"], "the body is too large");
    assert_eq!(error("PUT /a", &value(10_000)), None);
    // Below three quarters of the quota, the alarm would end by itself.
    assert_eq!(error("PUT /c", &value(5000)), None);
    assert_eq!(keys(node, "PUT /b", &value(9000))["cause"], "etcdserver: mvcc: database space exceeded");

    let alarms = unary(node.channel().await, "", pb::AlarmRequest::default()).await.unwrap().alarms;
    let (action, alarm) = (pb::alarm_request::AlarmAction::Deactivate.into(), pb::AlarmType::Nospace.into());
    assert_eq!(alarms.iter().map(|it| it.alarm).collect::<Vec<_>>(), [alarm]);
    assert_eq!((error("DELETE /a", ""), error("DELETE /c", "")), (None, None));
    unary(node.channel().await, "", pb::AlarmRequest { action, member_id: alarms[0].member_id, alarm }).await.unwrap();
    assert_eq!(error(&format!("PUT {}", "/d".repeat(60)), &value(10)), None);
    assert_eq!(keys(node, "GET /?recursive=true", "")["action"], "get", "a common parser reads the deepest listing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_whose_client_has_gone_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = with_v2(cluster(folder.path(), 1), &[]);
    start_all(&mut nodes);
    let watchers =
        || serde_json::from_reader::<_, Value>(send(&nodes[0], "GET /v2/stats/store", "")).unwrap()["watchers"].clone();
    let watch = send(&nodes[0], "GET /v2/keys/a?wait=true", "");
    assert_eq!(watchers(), 1);
    drop(watch);
    wait_for("the watch is kept", &nodes[0], async || watchers() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_ends_when_its_client_loses_the_permission() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = with_v2(cluster(directory.path(), 1), &["--bcrypt-cost=4"]);
    start_all(&mut nodes);
    let mut stream = send(&nodes[0], "GET /v2/keys/a?wait=true&stream=true", "");
    let guest = r#"{"role":"guest","permissions":{"kv":{"write":["/*"]}}}"#;
    send(&nodes[0], "PUT /v2/auth/roles/guest", guest);
    send(&nodes[0], "PUT /v2/auth/users/root", r#"{"user":"root","password":"r"}"#);
    send(&nodes[0], "PUT /v2/auth/enable", "");
    keys(&nodes[0], "PUT /a", "value=secret");
    let mut body = String::new();
    stream.read_to_string(&mut body).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["errorCode"], 110);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_does_not_complete_a_watch() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = with_v2(cluster(folder.path(), 1), &[]);
    start_all(&mut nodes);
    let watches = ["wait=true", "wait=true&stream=true"].map(|query| {
        let mut stream = TcpStream::connect(("127.0.0.1", nodes[0].client_port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET /v2/keys/a?{query} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
        assert!(head.iter().any(|line| line == "transfer-encoding: chunked"), "{head:?}");
        lines
    });
    nodes[0].terminate();
    for mut body in watches {
        assert_eq!(body.next(), None, "the body must lack its last chunk");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes a lot of data"]
async fn a_stream_that_falls_behind_ends_with_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = with_v2(cluster(folder.path(), 1), &[]);
    start_all(&mut nodes);
    let stream = send(&nodes[0], "GET /v2/keys/a?wait=true&stream=true", "");
    // These values fill the socket's buffers and then the history, which holds 64 MiB.
    let value = format!("value={}", "x".repeat(1 << 20));
    for _ in 0..100 {
        send(&nodes[0], "PUT /v2/keys/a?noValueOnSuccess=true", &value);
    }
    let mut lines: Vec<Value> = stream.lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect();
    assert_eq!(lines.pop().unwrap()["errorCode"], 401);
    assert!((4..).zip(&lines).all(|(index, event)| event["node"]["modifiedIndex"] == index), "the events have a gap");
}

#[tokio::test(flavor = "multi_thread")]
async fn v3_authentication_shuts_out_guests_and_the_log_says_so() {
    const WARNING: &str = "the v2 API serves only";
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = with_v2(cluster(folder.path(), 1), &["--bcrypt-cost=4"]);
    start_all(&mut nodes);
    secured(&nodes).await;
    assert!(!nodes[0].log().contains(WARNING));
    nodes[0].terminate();
    start_all(&mut nodes);
    nodes[0].wait_log(WARNING);
    assert_eq!(keys(&nodes[0], "PUT /a", "value=1")["errorCode"], 110);

    // The members are shared, so v2 must not be a way around v3's authentication.
    let mut refusal = String::new();
    send(&nodes[0], "DELETE /v2/members/1", "").read_to_string(&mut refusal).unwrap();
    assert!(refusal.contains("Insufficient credentials"), "{refusal}");
}
