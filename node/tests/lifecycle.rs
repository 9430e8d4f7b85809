//! Tests how real members start for the first time, stop and continue alone, and how they notify systemd.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_launcher::{Process, Signal, programs};
use tokio_stream::StreamExt as _;

use crate::calls::{get, requiring_leader, watch_key};
use crate::process::{Node, cluster, eventually, http_get, joiner, started};

#[test]
fn the_service_manager_is_told_and_the_signal_ends_the_process() {
    let folder = tempfile::tempdir().unwrap();
    let name = format!("quorate-test-{}", std::process::id());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let hears = |expected: &str| {
        let mut buffer = [0; 100];
        // Others may come before.
        while socket.recv(&mut buffer).map(|length| &buffer[..length]).unwrap() != expected.as_bytes() {}
    };
    let mut command = programs::command(env!("CARGO_BIN_EXE_quorate"));
    command
        .args(cluster(folder.path(), 1)[0].flags())
        .env("NOTIFY_SOCKET", format!("@{name}"))
        .env("WATCHDOG_USEC", "300000");
    let mut server = Process::new("quorate", folder.path().join("quorate.log"));
    server.start(&mut command).unwrap();
    hears("READY=1");
    hears("WATCHDOG=1");
    server.signal(Signal::TERM).unwrap();
    hears("STOPPING=1");
    assert_eq!(server.wait().unwrap().signal(), Some(15));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_new_cluster_says_for_whom_it_waits_and_begins_with_a_majority_if_told_to() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    nodes[..2].iter_mut().for_each(Node::start);
    const WAITS: &str = "waiting for initial members to start: m3";
    eventually("it logs for whom it waits", || nodes[0].log().contains(WAITS));
    assert!(nodes[0].log().contains("--initial-cluster-majority"));
    let health = http_get(nodes[0].client_port, "/health");
    assert!(health.contains("503") && health.contains(WAITS), "{health}");
    let ready = http_get(nodes[0].client_port, "/readyz");
    assert!(ready.contains(&format!("[-]linearizable_read failed: {WAITS}")), "{ready}");

    for node in &mut nodes[..2] {
        node.terminate();
        node.add_flags(&["--initial-cluster-majority=true"]);
        node.start();
    }
    nodes[..2].iter_mut().for_each(|node| node.wait_ready(1));
    nodes[0].eventually_write("k1").await;
    nodes[2].start();
    nodes[2].wait_counts();
    nodes[0].kill();
    nodes[2].eventually_write("k2").await;
    assert_eq!(nodes[1].count_keys().await, 2);

    nodes[2].kill();
    let names_others = |line: &str| line.contains("lost its quorum") && line.contains("m1") && line.contains("m3");
    eventually("it logs who is missing", || nodes[1].log().lines().any(names_others));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_goes_on_alone_and_grows_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    for n in 0..20 {
        nodes[n % 3].eventually_write(&format!("k{n:02}")).await;
    }
    let header = async |node: &Node| node.kv().await.range(get("k")).await.unwrap().into_inner().header.unwrap();
    let before = header(&nodes[1]).await;
    nodes.iter_mut().for_each(Node::kill);

    let mut survivor = nodes.remove(1);
    survivor.moves();
    survivor.add_flags(&["--force-new-cluster"]);
    for starts in 2..=3 {
        survivor.start_and_wait();
        let left = survivor.members().await;
        assert_eq!((left.len(), &left[0].peer_ur_ls), (1, &vec![survivor.peer_url()]), "start {starts}");
        assert_eq!(survivor.count_keys().await, 20);
        let after = header(&survivor).await;
        assert_eq!((after.cluster_id, after.member_id), (before.cluster_id, before.member_id));
        survivor.terminate();
    }
    survivor.start_and_wait();
    let mut new = joiner(folder.path(), 4);
    let request = pb::MemberAddRequest { peer_ur_ls: vec![new.peer_url()], is_learner: false };
    let added = ClusterClient::new(survivor.channel().await).member_add(request).await.unwrap().into_inner();
    new.joins(&added.members, added.member.unwrap().id);
    new.start_and_wait();
    assert_eq!(new.count_keys().await, 20);
    assert_eq!(new.members().await.len(), 2);

    // The leftover flag does not remove the new member, however often the survivor restarts.
    survivor.terminate();
    for _ in 0..2 {
        survivor.start();
        assert_eq!(survivor.wait_end(Duration::from_secs(30)), Some(1));
    }
    assert!(survivor.log().contains("member/forced"), "{}", survivor.log());
    survivor.add_flags(&["--force-new-cluster=false"]);
    survivor.start_and_wait();
    assert_eq!(survivor.members().await.len(), 2);

    // After a start without the flag, it acts again.
    new.kill();
    survivor.kill();
    survivor.add_flags(&["--force-new-cluster"]);
    survivor.start_and_wait();
    assert_eq!(survivor.members().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_not_forced_while_the_others_have_a_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    nodes[0].eventually_write("k1").await;
    nodes[0].terminate();
    nodes[1].eventually_write("k2").await;

    nodes[0].add_flags(&["--force-new-cluster"]);
    nodes[0].start();
    assert_eq!(nodes[0].wait_end(Duration::from_secs(30)), Some(1));
    assert!(nodes[0].log().contains("stop them first"), "{}", nodes[0].log());
    assert_eq!((nodes[1].members().await.len(), nodes[1].count_keys().await), (3, 2));

    // A copy at another address never contacts them, not even without the flag and with the old --initial-cluster.
    nodes[0].moves();
    for _ in 0..2 {
        nodes[0].start_and_wait();
        nodes[0].eventually_write("k3").await;
        assert_eq!((nodes[0].members().await.len(), nodes[1].members().await.len()), (1, 3));
        nodes[0].terminate();
        let flags = nodes[0].flags().into_iter().filter(|flag| flag != "--force-new-cluster").collect();
        nodes[0].replace_flags(flags);
    }
    let log = nodes[0].log();
    let (_, since_forced) = log.split_once("forcing a new cluster with this member").unwrap();
    assert!(!since_forced.contains("stream to a peer"), "{since_forced}");
    assert_eq!(nodes[1].count_keys().await, 2);
}

/// A client ends its watch for good when it is told that there is no leader, so a member that starts must not say that.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_wants_a_leader_waits_for_a_starting_member() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    for node in &mut nodes {
        node.terminate();
    }
    nodes[0].start();
    nodes[0].wait_listening().await;
    let channel = nodes[0].channel().await;
    let watch = tokio::spawn(async move {
        loop {
            let request = requiring_leader(tokio_stream::iter([watch_key("k")]).chain(tokio_stream::pending()));
            match WatchClient::new(channel.clone()).watch(request).await {
                Ok(mut stream) => return stream.get_mut().message().await.unwrap().expect("a reply"),
                // After a while it says this, and clients ask again.
                Err(status) => assert_eq!(status.message(), "etcdserver: unhealthy cluster"),
            }
        }
    });
    nodes[1].start();
    let created = watch.await.unwrap();
    assert!(created.created && !created.canceled);
}
