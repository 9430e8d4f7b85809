//! Tests that members keep their leader, and answer health checks and keep-alives, while a sync or an apply is stalled.
//! Only a leader that stays behind the others is replaced, and only a member that does so sends its clients away.

use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::lease_client::LeaseClient;

use crate::calls::{op, put};
use crate::hung_disk::HungDisk;
use crate::process::{Node, cluster, http_get, start_all, try_http_get, wait_for};

const LEASE: i64 = 7;
const TTL: i64 = 600;
/// The election timeout is long, so that a busy machine causes no election. None could finish while syncs are stalled.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// A follower that gets no heartbeat campaigns well within this time.
const ELECTION_TIMEOUT_MAX: Duration = ELECTION_TIMEOUT.saturating_mul(2);

/// Starts the members, and grants [`LEASE`]. Returns the leader's position and the term.
async fn start(nodes: &mut [Node]) -> (usize, u64) {
    nodes.iter_mut().for_each(|node| node.flag("--election-timeout", &ELECTION_TIMEOUT.as_millis().to_string()));
    start_all(nodes);
    let grant = pb::LeaseGrantRequest { ttl: TTL, id: LEASE };
    LeaseClient::new(nodes[0].channel().await).lease_grant(grant).await.unwrap();
    let mut leader = None;
    for (at, node) in nodes.iter().enumerate() {
        node.catch_up().await;
        let status = node.status().await;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            leader = Some((at, status.raft_term));
        }
    }
    leader.expect("a member leads")
}

/// Checks that each member answers `/livez`, `/metrics` and a keep-alive, and is still in `term`.
async fn probe(nodes: &[Node], term: u64) {
    for node in nodes {
        for page in ["/livez", "/metrics"] {
            assert!(http_get(node.client_port, page).starts_with("HTTP/1.1 200"), "{page}");
        }
        let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE });
        let mut renewals = LeaseClient::new(node.channel().await).lease_keep_alive(requests).await.unwrap();
        assert_eq!(renewals.get_mut().message().await.unwrap().map(|renewal| renewal.ttl), Some(TTL));
        assert_eq!(node.status().await.raft_term, term, "{}", node.log());
    }
}

async fn wait_until_healthy(node: &Node) {
    let is_healthy =
        async || try_http_get(node.client_port, "/health").is_ok_and(|page| page.starts_with("HTTP/1.1 200"));
    wait_for("the member does not recover", node, is_healthy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_sync_delays_only_writes() {
    let folder = tempfile::tempdir().unwrap();
    let disk = HungDisk::new(folder.path(), "shared");
    let mut nodes = cluster(folder.path(), 3);
    nodes.iter_mut().for_each(|node| disk.attach(node));
    let (leader, term) = start(&mut nodes).await;

    disk.hang();
    let mut kv = nodes[leader].kv().await;
    let write = tokio::spawn(async move { kv.put(put("stalled", "v")).await });
    wait_for("no sync is stalled", &nodes[leader], async || disk.has_blocked_a_sync()).await;
    let began = Instant::now();
    while began.elapsed() < ELECTION_TIMEOUT_MAX {
        probe(&nodes, term).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    probe(&nodes, term).await;
    // On a busy machine the put may have timed out by now.
    assert!(!write.is_finished() || write.await.unwrap().is_err(), "the stall ended before the probes were answered");

    disk.recover();
    nodes[leader].kv().await.put(put("resumed", "v")).await.unwrap();
    probe(&nodes, term).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_leader_with_a_hung_disk_hands_over_so_that_leases_work() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    let disks = HungDisk::for_each(folder.path(), &mut nodes);
    let (leader, _) = start(&mut nodes).await;
    let (hung, healthy) = (&nodes[leader], &nodes[(leader + 1) % nodes.len()]);
    let hung_id = hung.status().await.leader;

    disks[leader].hang();
    let mut leases = LeaseClient::new(healthy.channel().await);
    let long = leases.lease_grant(pb::LeaseGrantRequest { ttl: TTL, id: 0 }).await.unwrap().into_inner().id;
    let short = leases.lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 0 }).await.unwrap().into_inner().id;
    wait_for("no reason is logged", hung, async || hung.log().contains("syncs its log much more slowly")).await;
    wait_for("the leader stays", hung, async || ![0, hung_id].contains(&healthy.status().await.leader)).await;

    let mut renewals =
        leases.lease_keep_alive(tokio_stream::once(pb::LeaseKeepAliveRequest { id: long })).await.unwrap();
    assert_eq!(renewals.get_mut().message().await.unwrap().map(|renewal| renewal.ttl), Some(TTL));
    let has_expired = async || {
        let left = leases.clone().lease_time_to_live(pb::LeaseTimeToLiveRequest { id: short, keys: false }).await;
        left.is_ok_and(|left| left.get_ref().granted_ttl == 0)
    };
    wait_for("the lease does not expire", healthy, has_expired).await;

    disks[leader].recover();
    wait_until_healthy(hung).await;
    hung.catch_up().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_apply_delays_no_heartbeat_or_keep_alive() {
    const KEYS: usize = 5000;
    /// Probes must succeed for this long during one apply. It can be shorter than the election timeout, because each
    /// keep-alive needs a round of heartbeats.
    const PROBED_MIN: Duration = Duration::from_millis(500);
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    nodes.iter_mut().for_each(|node| node.flag("--max-txn-ops", "100000"));
    let (leader, term) = start(&mut nodes).await;
    let (leader, mut kv) = (&nodes[leader], nodes[leader].kv().await);
    let operation = |n| op(pb::request_op::Request::RequestPut(put(&format!("k{n}"), "v")));
    kv.txn(pb::TxnRequest { success: (0..KEYS).map(operation).collect(), ..Default::default() }).await.unwrap();

    // Each compare reads all values. Their number grows until the apply outlasts the probes on this machine.
    let compare = pb::Compare {
        key: "k".into(),
        range_end: "l".into(),
        target: pb::compare::CompareTarget::Value.into(),
        target_union: Some(pb::compare::TargetUnion::Value("v".into())),
        ..Default::default()
    };
    for compares in (6..16).map(|power| 1 << power) {
        let (compare, success) = (vec![compare.clone(); compares], vec![operation(0)]);
        let (mut kv, applied) = (kv.clone(), leader.status().await.raft_applied_index);
        let write = tokio::spawn(async move { kv.txn(pb::TxnRequest { compare, success, failure: vec![] }).await });
        let began = Instant::now();
        loop {
            let probed = began.elapsed();
            probe(&nodes, term).await;
            if write.is_finished() || leader.status().await.raft_applied_index > applied {
                break;
            }
            if probed >= PROBED_MIN {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // It may time out on a busy machine.
        if let Err(error) = write.await.unwrap() {
            assert!(error.message().contains("timed out"), "{compares} compares: {error}");
        }
    }
    panic!("no probe was answered during an apply");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_renewals_of_a_stream_wait_together_and_are_answered_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    let (leader, _) = start(&mut nodes).await;
    let leader = nodes.remove(leader);
    let mut client = LeaseClient::new(leader.channel().await);
    nodes.iter().for_each(Node::pause);
    let requests = tokio_stream::iter((1..=300).map(|id| pb::LeaseKeepAliveRequest { id }));
    let replies = tokio::spawn(async move { client.lease_keep_alive(requests).await.unwrap().into_inner() });
    let is_full = |line: &str| {
        line.starts_with("grpc_server_msg_received_total") && line.contains("LeaseKeepAlive") && line.ends_with(" 128")
    };
    wait_for("overlapping renewals", &leader, async || http_get(leader.client_port, "/metrics").lines().any(is_full))
        .await;
    nodes.iter().for_each(Node::resume);
    let mut replies = replies.await.unwrap();
    for id in 1..=300 {
        let reply = replies.message().await.unwrap().unwrap();
        assert_eq!((reply.id, reply.ttl), (id, if id == LEASE { TTL } else { 0 }));
    }
    assert_eq!(replies.message().await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_member_with_a_hung_disk_is_away_only_while_the_others_have_a_healthy_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    let disks = HungDisk::for_each(folder.path(), &mut nodes);
    let (leader, _) = start(&mut nodes).await;
    let [first, second] = [1, 2].map(|place| (leader + place) % nodes.len());
    let (hung, mut kv) = (&nodes[first], nodes[leader].kv().await);
    let shows = |path, text| try_http_get(hung.client_port, path).is_ok_and(|page| page.contains(text));
    let is_away = async || shows("/health", "out of service: stalled: writes to its log");

    disks[first].hang();
    kv.put(put("first", "v")).await.unwrap();
    wait_for("the member does not leave", hung, is_away).await;
    assert!(shows("/metrics", "quorate_member_stalled 1") && !shows("/version", "etcdserver"));
    hung.wait_log("clients must use the other members");

    disks[second].hang();
    kv.put(put("second", "v")).await.unwrap_err();
    wait_for("the member does not come back", hung, async || shows("/version", "etcdserver")).await;
    assert!(hung.status().await.errors.iter().any(|error| error.starts_with("stalled")));

    disks[second].recover();
    wait_for("the member does not leave again", hung, is_away).await;

    disks[first].recover();
    wait_until_healthy(hung).await;
    hung.write("recovered").await.unwrap();
    assert!(shows("/metrics", "quorate_member_stalled 0"));
}
