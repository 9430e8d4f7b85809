//! Tests the guarantees of a three-member cluster when one member is killed or loses its disk.

use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_launcher::relay::Relay;

use crate::calls::{get, requiring_leader};
use crate::process::{self, Node, cluster, eventually, start_all, started, wait_at_most, wait_for};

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
    let mut nodes = started(&folder, 3, &[]);
    for n in 0..30 {
        nodes[n % 3].write(&format!("k{n:02}")).await.unwrap();
    }
    let lost = leader(&nodes, 0).await;
    nodes[lost].kill();
    let asked = (lost + 1) % 3;
    let next = leader(&nodes, asked).await;
    assert_ne!(next, lost);
    nodes[asked].write("k30").await.unwrap();
    nodes[lost].start_and_wait();
    assert_eq!(nodes[lost].count_keys().await, 31);
    nodes[lost].write("k31").await.unwrap();
    let (code, took) = nodes[next].terminate();
    assert!(code == Some(143) && took < Duration::from_millis(1500), "{code:?} after {took:?}");
    assert_eq!(nodes[lost].count_keys().await, 32, "leadership was handed over");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_return_of_the_same_leader_is_no_leader_change() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 2, &[]);
    let at = leader(&nodes, 0).await;
    let (leader, follower) = (&nodes[at], &nodes[1 - at]);
    let losses = leader.log().matches("lost leader").count();
    follower.pause();
    process::wait_for("the leader stays", leader, async || leader.log().matches("lost leader").count() > losses).await;
    follower.resume();
    leader.write("k").await.unwrap();
    let (metrics, log) = (process::http_get(leader.client_port, "/metrics"), leader.log());
    let mut elected = Vec::from_iter(log.split("elected leader ").skip(1).map(|rest| rest.split(' ').next()));
    elected.dedup();
    assert!(metrics.contains(&format!("\netcd_server_leader_changes_seen_total {}\n", elected.len())), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_disk_is_wiped_comes_back_without_loss() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    for n in 0..30 {
        nodes[n % 3].write(&format!("k{n:02}")).await.unwrap();
    }
    for (n, wiped) in (30..).zip(&mut nodes) {
        wiped.wipe();
        wiped.start_and_wait();
        wiped.wait_log("Recovering");
        assert_eq!(wiped.count_keys().await, n);
        // It takes part again before the next one is wiped, or two of three would have forgotten.
        wait_for("never trusted again", wiped, async || wiped.log().matches("\"Normal\"").count() >= 2).await;
        wiped.write(&format!("k{n}")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_single_survivor_serves_only_calls_that_need_no_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    nodes[0].write("k0").await.unwrap();
    assert_eq!(nodes[0].count_keys().await, 1);
    let (_requests, requests) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
    let led = requiring_leader(tokio_stream::wrappers::ReceiverStream::new(requests));
    let mut stream = WatchClient::new(nodes[0].channel().await).watch(led).await.unwrap().into_inner();
    let _ = nodes.drain(1..);
    let has_no_leader = async || process::http_get(nodes[0].client_port, "/health").contains("RAFT NO LEADER");
    wait_at_most(10, "a member without a quorum still has a leader", &nodes[0], has_no_leader).await;
    let read = pb::RangeRequest { key: "k0".into(), serializable: true, ..Default::default() };
    assert_eq!(nodes[0].kv().await.range(read.clone()).await.unwrap().into_inner().count, 1);
    let status = nodes[0].kv().await.range(requiring_leader(read)).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::Unavailable, "etcdserver: no leader"));
    let status = stream.message().await.unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::Unavailable, "etcdserver: no leader"));
    let status = nodes[0].write("k1").await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(status.message().starts_with("etcdserver: request timed out"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_may_not_open_its_files_discards_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &["--snapshot-count", "5", "--snapshot-catchup-entries", "5"]);
    for n in 0..40 {
        nodes[0].write(&format!("k{n:02}")).await.unwrap();
    }
    assert_eq!(nodes[2].count_keys().await, 40);
    nodes[2].terminate();
    for files in (14..30).step_by(2) {
        let restored = |node: &Node| node.log().matches("kvstore restored").count();
        let before = restored(&nodes[2]);
        nodes[2].limit_files(Some(files));
        nodes[2].start();
        eventually("it exits or opens its state", || nodes[2].has_ended() || restored(&nodes[2]) != before);
        nodes[2].kill();
    }
    let log = nodes[2].log();
    assert!(log.contains("the applied state cannot be opened"), "{log}");
    for entry in walk(&nodes[2].data_dir()) {
        assert!(!entry.contains("damaged"), "{entry}");
    }
    nodes[2].limit_files(None);
    nodes[2].start_and_wait();
    assert!(!nodes[2].log().contains("recovering from the other members"));
    assert_eq!(nodes[2].count_keys().await, 40);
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
    }
    start_all(&mut nodes);
    nodes[0].write("k1").await.unwrap();
    assert_eq!(nodes[1].count_keys().await, 1);
    nodes[2].kill();
    assert!(path(2).exists(), "nobody could remove it");
    nodes[2].start_and_wait();
    assert_eq!(nodes[2].count_keys().await, 1);
    nodes[2].terminate();
    assert!(!path(2).exists());
}

/// Three members that take requests of 100 MiB, and have time for them on a slow machine.
fn started_for_large_requests(folder: &tempfile::TempDir) -> Vec<Node> {
    let large = ["--max-request-bytes=104857600", "--election-timeout=10000", "--heartbeat-interval=500"];
    started(folder, 3, &[&large[..], &["--snapshot-count=5", "--snapshot-catchup-entries=0"]].concat())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: writes a lot of data"]
async fn large_values_are_served_by_all_members_after_a_restart_and_from_a_snapshot() {
    const BYTES: usize = 61 << 20;
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started_for_large_requests(&folder);
    let value: bytes::Bytes = (0..BYTES).map(|n| (n % 251) as u8).collect();
    let check = async |node: &Node| {
        let reply =
            node.kv().await.max_decoding_message_size(usize::MAX).range(get("large")).await.unwrap().into_inner();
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
    start_all(&mut nodes);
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
    joiner.start_and_wait();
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
    }
    start_all(&mut nodes);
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
            nodes[at].write("k1").await.unwrap();
            assert_eq!(leader(&nodes, at).await, first);
        }

        // The bulk streams reopen without a log line.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    nodes[first].kill();
    let resumed = tokio::time::timeout(Duration::from_secs(9), nodes[followers[0]].write("k2")).await;
    resumed.expect("the followers wait for their election timeout").unwrap();
}

/// etcd does not apply such a write. It could overwrite the client's next one, or take a lock that nobody releases.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_cancelled_during_an_outage_is_not_applied_afterwards() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    let survivor = (leader(&nodes, 0).await + 1) % 3;
    let others = [(survivor + 1) % 3, (survivor + 2) % 3];
    others.iter().for_each(|other| nodes[*other].kill());
    tokio::time::timeout(Duration::from_millis(500), nodes[survivor].write("k1")).await.unwrap_err();
    others.iter().for_each(|other| nodes[*other].start());
    others.iter().for_each(|other| nodes[*other].wait_ready(2));
    nodes[survivor].write("k2").await.unwrap();
    assert_eq!(nodes[survivor].count_keys().await, 1);
}
