//! Data format 2 on real members: when they use it, and the sizes that they report.

use std::fs;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;

use crate::budget::metric;
use crate::process::{Node, cluster, joiner, started_alone, unpack, wait_for};

/// Checks that `node` reports data format 2, and that its format file names it.
pub(crate) async fn check_format(node: &Node) {
    wait_for("the format is measured", node, async || metric(node, "quorate_data_format") > 0).await;
    assert_eq!(metric(node, "quorate_data_format"), 2);
    let text = fs::read_to_string(format!("{}/member/format", node.flag_value("--data-dir"))).unwrap();
    assert_eq!(text, "quorate data directory, format 2\nfeatures:\n");
}

async fn put(node: &Node, bytes: usize) -> i64 {
    let request = pb::PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..Default::default() };
    node.kv().await.put(request).await.unwrap().into_inner().header.unwrap().revision
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_compresses_and_reports_the_size_that_etcd_would() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(folder.path(), &["--snapshot-count=1"]);
    check_format(&node).await;
    for _ in 0..8 {
        let revision = put(&node, 500_000).await;
        node.kv().await.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
        let status = node.status().await;
        assert!((status.db_size_in_use..1_010_000).contains(&status.db_size), "{status:?}");
    }
    node.flush().await;
    let is_small = async || (1..50_000).contains(&metric(&node, "quorate_disk_table_bytes"));
    wait_for("the tables are compressed", &node, is_small).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_threshold_for_a_defragmentation_at_startup_counts_uncompressed_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = started_alone(folder.path(), &["--snapshot-count=1", "--bootstrap-defrag-threshold-megabytes=1"]);
    check_format(&node).await;
    put(&node, 1_400_000).await;
    node.flush().await;
    let revision = put(&node, 1).await;
    node.kv().await.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    // The check precedes the replay of the log, so the compaction must be in the tables. The first flush may predate it.
    for _ in 0..3 {
        let before = metric(&node, "quorate_disk_table_bytes");
        let has_flushed = async || put(&node, 1).await > 0 && metric(&node, "quorate_disk_table_bytes") != before;
        wait_for("the member flushes", &node, has_flushed).await;
    }
    node.kill();
    node.start_and_wait();
    node.wait_log("finished defragmentation at startup");
}

/// Adds `node` to the cluster of `leader` as a learner, and waits until it has installed a snapshot.
async fn join(leader: &Node, mut node: Node) -> Node {
    for _ in 0..3 {
        put(leader, 10).await;
        leader.flush().await;
    }
    let request = pb::MemberAddRequest { peer_ur_ls: vec![node.peer_url()], is_learner: true };
    let added = ClusterClient::new(leader.channel().await).member_add(request).await.unwrap().into_inner();
    node.joins(&added.members, added.member.unwrap().id);
    node.start_and_wait();
    node.wait_log("finished receiving a snapshot");
    node
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn an_old_member_is_converted_at_startup_and_its_snapshot_is_written_in_format_2() {
    let folder = tempfile::tempdir().unwrap();
    unpack("released/format-1-1f126044/one-clean.tar.xz", folder.path());
    let mut first = cluster(folder.path(), 1).remove(0);
    first.flag("--data-dir", folder.path().join("m1").to_str().unwrap());
    first.add_flags(&["--snapshot-count=1", "--snapshot-catchup-entries=1", "--max-learners=2"]);
    first.add_flags(&["--strict-reconfig-check=false"]);
    first.start_and_wait();
    let mut members = ClusterClient::new(first.channel().await);
    let id = members.member_list(pb::MemberListRequest::default()).await.unwrap().into_inner().members[0].id;
    members.member_update(pb::MemberUpdateRequest { id, peer_ur_ls: vec![first.peer_url()] }).await.unwrap();

    let second = join(&first, joiner(folder.path(), 2)).await;
    check_format(&first).await;
    check_format(&second).await;
    assert!(first.log().contains("finished the conversion to data format 2"));
    assert!(!second.log().contains("conversion to data format 2"));
}
