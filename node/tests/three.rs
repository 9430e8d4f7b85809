//! Tests the guarantees of a three-member cluster when one member is killed or loses its disk.

use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_launcher::relay::Relay;

use crate::process::{self, Node, cluster};

fn started(folder: &tempfile::TempDir) -> Vec<Node> {
    let mut nodes = cluster(folder.path(), 3);
    nodes.iter_mut().for_each(Node::start);
    nodes.iter_mut().for_each(|node| node.wait_ready(1));
    nodes
}

async fn put(node: &Node, key: &str) -> Result<i64, tonic::Status> {
    let request = pb::PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() };
    node.kv().await.put(request).await.map(|reply| reply.into_inner().header.unwrap().revision)
}

async fn count(node: &Node) -> i64 {
    let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), count_only: true, ..Default::default() };
    node.kv().await.range(all).await.unwrap().into_inner().count
}

/// The position of the leader, as `node` knows it.
async fn leader(nodes: &[Node], asked: usize) -> usize {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let mut ids = Vec::new();
        for node in nodes {
            let status = match MaintenanceClient::connect(format!("http://127.0.0.1:{}", node.client_port)).await {
                Ok(mut client) => client.status(pb::StatusRequest {}).await.ok(),
                Err(_) => None,
            };
            ids.push(
                status.map(|status| (status.get_ref().header.as_ref().unwrap().member_id, status.get_ref().leader)),
            );
        }
        let known = ids[asked].map(|(_, leader)| leader);
        if let Some(at) = ids.iter().position(|id| id.is_some_and(|(id, _)| Some(id) == known)) {
            return at;
        }
        assert!(Instant::now() < until, "no leader: {ids:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_and_catches_up() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder);
    for n in 0..30 {
        put(&nodes[n % 3], &format!("k{n:02}")).await.unwrap();
    }
    let lost = leader(&nodes, 0).await;
    nodes[lost].kill();
    let asked = (lost + 1) % 3;
    let next = leader(&nodes, asked).await;
    assert_ne!(next, lost);
    put(&nodes[asked], "k30").await.unwrap();
    nodes[lost].start();
    nodes[lost].wait_ready(2);
    assert_eq!(count(&nodes[lost]).await, 31);
    put(&nodes[lost], "k31").await.unwrap();
    let (code, took) = nodes[next].terminate();
    assert!(code == Some(143) && took < Duration::from_millis(1500), "{code:?} after {took:?}");
    assert_eq!(count(&nodes[lost]).await, 32, "leadership was handed over");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_return_of_the_same_leader_is_no_leader_change() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 2);
    nodes.iter_mut().for_each(Node::start);
    nodes.iter_mut().for_each(|node| node.wait_ready(1));
    let at = leader(&nodes, 0).await;
    let (leader, follower) = (&nodes[at], &nodes[1 - at]);
    let losses = leader.log().matches("lost leader").count();
    follower.pause();
    process::wait_for("the leader stays", leader, async || leader.log().matches("lost leader").count() > losses).await;
    follower.resume();
    put(leader, "k").await.unwrap();
    let (metrics, log) = (process::http_get(leader.client_port, "/metrics"), leader.log());
    let mut elected = Vec::from_iter(log.split("elected leader ").skip(1).map(|rest| rest.split(' ').next()));
    elected.dedup();
    assert!(metrics.contains(&format!("\netcd_server_leader_changes_seen_total {}\n", elected.len())), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_disk_is_wiped_comes_back_without_loss() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder);
    for n in 0..30 {
        put(&nodes[n % 3], &format!("k{n:02}")).await.unwrap();
    }
    for (n, wiped) in (30..).zip(&mut nodes) {
        wiped.kill();
        std::fs::remove_dir_all(wiped.data_dir()).unwrap();
        wiped.start();
        wiped.wait_ready(2);
        wiped.wait_log("Recovering");
        assert_eq!(count(wiped).await, n);
        // It takes part again before the next one is wiped, or two of three would have forgotten.
        let until = Instant::now() + Duration::from_secs(30);
        while wiped.log().matches("\"Normal\"").count() < 2 {
            assert!(Instant::now() < until, "never trusted again:\n{}", wiped.log());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        put(wiped, &format!("k{n}")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_single_survivor_serves_only_calls_that_need_no_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder);
    put(&nodes[0], "k0").await.unwrap();
    assert_eq!(count(&nodes[0]).await, 1);
    let (_requests, requests) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
    let mut led = tonic::Request::new(tokio_stream::wrappers::ReceiverStream::new(requests));
    led.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut stream = WatchClient::new(nodes[0].channel().await).watch(led).await.unwrap().into_inner();
    let _ = nodes.drain(1..);
    let until = Instant::now() + Duration::from_secs(10);
    while !process::http_get(nodes[0].client_port, "/health").contains("RAFT NO LEADER") {
        assert!(Instant::now() < until, "a member without a quorum still has a leader");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let read = pb::RangeRequest { key: "k0".into(), serializable: true, ..Default::default() };
    assert_eq!(nodes[0].kv().await.range(read.clone()).await.unwrap().into_inner().count, 1);
    let mut led = tonic::Request::new(read);
    led.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let status = nodes[0].kv().await.range(led).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::Unavailable, "etcdserver: no leader"));
    let status = stream.message().await.unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::Unavailable, "etcdserver: no leader"));
    let status = put(&nodes[0], "k1").await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(status.message().starts_with("etcdserver: request timed out"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_may_not_open_its_files_discards_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    for node in &mut nodes {
        node.add_flags(&["--snapshot-count", "5", "--snapshot-catchup-entries", "5"]);
        node.start();
    }
    nodes.iter_mut().for_each(|node| node.wait_ready(1));
    for n in 0..40 {
        put(&nodes[0], &format!("k{n:02}")).await.unwrap();
    }
    assert_eq!(count(&nodes[2]).await, 40);
    nodes[2].terminate();
    for files in (14..30).step_by(2) {
        let restored = |node: &Node| node.log().matches("kvstore restored").count();
        let before = restored(&nodes[2]);
        nodes[2].limit_files(Some(files));
        nodes[2].start();
        let until = Instant::now() + Duration::from_secs(30);
        while !nodes[2].has_ended() && restored(&nodes[2]) == before {
            assert!(Instant::now() < until, "{}", nodes[2].log());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        nodes[2].kill();
    }
    let log = nodes[2].log();
    assert!(log.contains("the applied state cannot be opened"), "{log}");
    for entry in walk(&nodes[2].data_dir()) {
        assert!(!entry.contains("damaged"), "{entry}");
    }
    let before = log.matches("ready to serve client requests").count();
    nodes[2].limit_files(None);
    nodes[2].start();
    nodes[2].wait_ready(before + 1);
    assert!(!nodes[2].log().contains("recovering from the other members"));
    assert_eq!(count(&nodes[2]).await, 40);
}

/// All paths below `folder`.
fn walk(folder: &std::path::Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        found.push(path.display().to_string());
        if path.is_dir() {
            found.extend(walk(&path));
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn members_reach_each_other_over_unix_sockets() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    let path = |n: usize| folder.path().join(format!("peer{n}"));
    let url = |n: usize| format!("unix://{}", path(n).display());
    let members: Vec<String> = (0..3).map(|n| format!("{}={}", nodes[n].name, url(n))).collect();
    for (n, node) in nodes.iter_mut().enumerate() {
        node.flag("--listen-peer-urls", &url(n));
        node.flag("--initial-advertise-peer-urls", &url(n));
        node.flag("--initial-cluster", &members.join(","));
        node.start();
    }
    nodes.iter_mut().for_each(|node| node.wait_ready(1));
    put(&nodes[0], "k1").await.unwrap();
    assert_eq!(count(&nodes[1]).await, 1);
    nodes[2].kill();
    assert!(path(2).exists(), "nobody could remove it");
    nodes[2].start();
    nodes[2].wait_ready(2);
    assert_eq!(count(&nodes[2]).await, 1);
    nodes[2].terminate();
    assert!(!path(2).exists());
}

/// Three members that take requests of 100 MiB, and have time for them on a slow machine.
fn started_for_large_requests(folder: &tempfile::TempDir) -> Vec<Node> {
    let mut nodes = cluster(folder.path(), 3);
    for node in &mut nodes {
        node.add_flags(&["--max-request-bytes=104857600", "--election-timeout=10000", "--heartbeat-interval=500"]);
        node.add_flags(&["--snapshot-count=5", "--snapshot-catchup-entries=0"]);
        node.start();
    }
    nodes.iter_mut().for_each(|node| node.wait_ready(1));
    nodes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes a lot of data"]
async fn large_values_are_served_by_all_members_after_a_restart_and_from_a_snapshot() {
    const BYTES: usize = 61 << 20;
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started_for_large_requests(&folder);
    let value: bytes::Bytes = (0..BYTES).map(|n| (n % 251) as u8).collect();
    let check = async |node: &Node| {
        let range = pb::RangeRequest { key: "large".into(), ..Default::default() };
        let reply = node.kv().await.max_decoding_message_size(usize::MAX).range(range).await.unwrap().into_inner();
        assert!(reply.kvs[0].value == value, "{} has another value", node.name);
    };
    let put = pb::PutRequest { key: "large".into(), value: value.clone(), ..Default::default() };
    // The first member that asks may do so before all have said that they support it.
    let until = Instant::now() + Duration::from_secs(120);
    while let Err(refused) = nodes[1].kv().await.put(put.clone()).await {
        assert!(refused.message().contains("too large") && Instant::now() < until, "{refused}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for node in &nodes {
        check(node).await;
    }
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    nodes.iter_mut().for_each(|node| node.wait_ready(2));
    check(&nodes[2]).await;

    // Once the others do not keep the first part of the log any more, a new member gets a snapshot.
    let begins = |node: &Node| node.data_dir().join("member/wal/0000000000000001.wal").exists();
    while nodes.iter().any(begins) {
        assert!(Instant::now() < until, "the log is kept");
        let small = pb::PutRequest { key: "small".into(), ..Default::default() };
        nodes[0].kv().await.put(small).await.unwrap();
    }
    let mut joiner = process::joiner(folder.path(), 4);
    process::add(&nodes[0], &mut joiner, false).await;
    joiner.start();
    joiner.wait_ready(1);
    check(&joiner).await;
    let metrics = process::http_get(joiner.client_port, "/metrics");
    assert!(metrics.contains("etcd_network_snapshot_receive_success{"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_proxy_keeps_the_leader_and_a_killed_leader_is_replaced_without_a_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let timers = [("--election-timeout", "10000".to_owned()), ("--heartbeat-interval", "200".to_owned())];
    let mut nodes = process::cluster_of(folder.path(), 3, "http", &timers);
    let targets = [(); 3].map(|()| quorate_launcher::free_address().unwrap());
    let relay = |node: &Node, target| {
        Relay::start(&format!("127.0.0.1:{}", node.peer_port), target, |_| Duration::ZERO).unwrap()
    };
    let mut relays = Vec::new();
    for (node, target) in nodes.iter_mut().zip(&targets) {
        relays.push(Some(relay(node, target)));
        node.flag("--listen-peer-urls", &format!("http://{target}"));
        node.start();
    }
    nodes.iter_mut().for_each(|node| node.wait_ready(1));
    let first = leader(&nodes, 0).await;
    let followers = [1, 2].map(|n| (first + n) % 3);

    // First the leader's proxy restarts, and then all proxies do.
    for restarted in [&[first][..], &[followers[0], followers[1], first]] {
        restarted.iter().for_each(|at| relays[*at] = None);
        tokio::time::sleep(Duration::from_millis(500)).await;
        let opened = |node: &Node| node.log().matches("opened the stream to a peer").count();
        let expected = followers.map(|at| (at, opened(&nodes[at]) + restarted.len().min(2)));
        restarted.iter().for_each(|at| relays[*at] = Some(relay(&nodes[*at], &targets[*at])));
        for (at, count) in expected {
            process::wait_for("it does not reconnect", &nodes[at], async || opened(&nodes[at]) >= count).await;
            put(&nodes[at], "k1").await.unwrap();
            assert_eq!(leader(&nodes, at).await, first);
        }

        // The bulk streams reopen without a log line.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    nodes[first].kill();
    let resumed = tokio::time::timeout(Duration::from_secs(9), put(&nodes[followers[0]], "k2")).await;
    resumed.expect("the followers wait for their election timeout").unwrap();
}

/// etcd does not apply such a write. It could overwrite the client's next one, or take a lock that nobody releases.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_cancelled_during_an_outage_is_not_applied_afterwards() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder);
    let survivor = (leader(&nodes, 0).await + 1) % 3;
    let others = [(survivor + 1) % 3, (survivor + 2) % 3];
    others.iter().for_each(|other| nodes[*other].kill());
    tokio::time::timeout(Duration::from_millis(500), put(&nodes[survivor], "k1")).await.unwrap_err();
    others.iter().for_each(|other| nodes[*other].start());
    others.iter().for_each(|other| nodes[*other].wait_ready(2));
    put(&nodes[survivor], "k2").await.unwrap();
    assert_eq!(count(&nodes[survivor]).await, 1);
}
