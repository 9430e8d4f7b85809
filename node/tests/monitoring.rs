//! Tests a member's log lines about slow operations, and its metrics about communication with other members.

use std::time::{Duration, Instant};

use crate::calls::{get, put};
use crate::process::{Node, cluster, http_get, started};

/// The value of the series that begins with this; `None` if there is none.
fn metric(node: &Node, series: &str) -> Option<f64> {
    let page = http_get(node.client_port, "/metrics");
    page.lines().find(|line| line.starts_with(series)).map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap())
}

fn wait_for(node: &Node, series: &str, is_right: impl Fn(f64) -> bool) {
    let until = Instant::now() + Duration::from_secs(30);
    while !metric(node, series).is_some_and(&is_right) {
        assert!(Instant::now() < until, "{series} is {:?}", metric(node, series));
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_are_logged_with_etcds_messages_and_without_values() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster(folder.path(), 1).remove(0);
    // Everything takes longer than that.
    node.flag("--warning-apply-duration", "1ns");
    node.flag("--warning-unary-request-duration", "1ns");
    node.start_and_wait();
    let mut kv = node.kv().await;
    kv.put(put("the-key", "a-secret")).await.unwrap();
    let range = get("the-key");
    kv.range(range).await.unwrap();
    assert!(metric(&node, "etcd_server_slow_apply_total").unwrap() >= 2.0);
    node.terminate(); // The last lines may still be queued.
    let log = node.log();
    let line = |words: &[&str]| {
        let found = log.lines().any(|line| words.iter().all(|word| line.contains(word)));
        assert!(found, "no line with {words:?} in:\n{log}");
    };
    // The member's own first commands may be in the same batch.
    line(&["apply request took too long", r#""prefix":"""#, r#"Put:1""#, r#""expected-duration":"1ns""#]);
    line(&["apply request took too long", r#""prefix":"read-only range ""#, r#"key:\"the-key\""#]);
    line(&["request stats", r#""response type":"/etcdserverpb.KV/Put""#, "value_size:8", r#""remote":"127.0.0.1:"#]);
    line(&["request stats", r#""response type":"/etcdserverpb.KV/Range""#, "time spent", "start time", "consensus"]);
    assert!(!log.contains("a-secret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_measure_each_other() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    nodes[0].kv().await.put(put("k", "v")).await.unwrap();
    for node in &nodes {
        for series in [
            "etcd_network_active_peers",
            "etcd_network_known_peers",
            "etcd_network_peer_received_bytes_total",
            "etcd_network_peer_sent_bytes_total",
            "etcd_network_peer_round_trip_time_seconds_count",
            "etcd_debugging_mvcc_keys_total",
        ] {
            wait_for(node, series, |value| value > 0.0);
        }
        assert_eq!(metric(node, "etcd_network_disconnected_peers_total"), None);
    }
    nodes[2].kill();
    wait_for(&nodes[0], "etcd_network_disconnected_peers_total", |lost| lost == 1.0);

    // A leader that was held up says so, unless another one is elected meanwhile.
    let late = "leader failed to send out heartbeat on time";
    let until = Instant::now() + Duration::from_secs(60);
    while !nodes.iter().any(|node| node.log().contains(late)) {
        assert!(Instant::now() < until, "no leader has noticed");
        for node in &nodes[..2] {
            if metric(node, "etcd_server_is_leader") == Some(1.0) {
                node.pause();
                std::thread::sleep(Duration::from_millis(200)); // Four heartbeats.
                node.resume();
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}
