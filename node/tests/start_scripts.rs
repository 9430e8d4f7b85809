//! The command lines that containers use, and the log lines that their start scripts wait for.
//!
//! Before it restarts a member with data, Bitnami's script runs the server and reads its log, without a time limit, until
//! one of five texts appears. After any text but [`CONNECTED`], the script replaces the member.

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;

use crate::process::{Node, cluster, run, start_all, wait_for};

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";
const OTHER_MEMBER: &str = "ignored streaming request; ID mismatch";
const OTHER_CLUSTER: &str = r#""error":"cluster ID mismatch""#;
const FATAL: &str = r#""level":"fatal""#;

fn start(nodes: &mut [Node]) {
    start_all(nodes);
    nodes.iter().for_each(Node::wait_counts);
}

/// Starts a stopped member and waits until it logs `text`. Returns the log of this start.
async fn restart_until(node: &mut Node, text: &str) -> String {
    let earlier = node.log().len();
    node.start();
    wait_for(text, node, async || node.log()[earlier..].contains(text)).await;
    node.log().split_off(earlier)
}

/// Removes the stopped member `gone` from the cluster of `node`.
async fn remove(node: &Node, gone: &Node) {
    let mut client = ClusterClient::new(node.channel().await);
    wait_for("the member cannot be removed", node, async || {
        let Ok(list) = client.member_list(pb::MemberListRequest { linearizable: true }).await else { return false };
        let Some(member) = list.get_ref().members.iter().find(|it| it.peer_ur_ls == [gone.peer_url()]) else {
            return true;
        };
        client.member_remove(pb::MemberRemoveRequest { id: member.id }).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_restarted_member_logs_whether_it_still_belongs_to_the_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    start(&mut nodes);
    nodes[2].terminate();
    restart_until(&mut nodes[2], CONNECTED).await;
    nodes[2].wait_ready(2);
    for text in [REMOVED, OTHER_MEMBER, OTHER_CLUSTER, FATAL] {
        assert!(nodes.iter().all(|node| !node.log().contains(text)), "{text}");
    }

    // The member is replaced by a new one with the same URL while it is down.
    nodes[2].terminate();
    remove(&nodes[0], &nodes[2]).await;
    let mut client = ClusterClient::new(nodes[0].channel().await);
    let add = pb::MemberAddRequest { peer_ur_ls: vec![nodes[2].peer_url()], is_learner: true };
    wait_for("no member can be added", &nodes[0], async || client.member_add(add.clone()).await.is_ok()).await;
    nodes[1].catch_up().await;
    let log = restart_until(&mut nodes[2], REMOVED).await;
    assert!(!log.contains(CONNECTED), "{log}");
}

#[tokio::test]
async fn a_member_logs_that_peers_expect_another_member_at_its_url() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    start(&mut nodes);
    nodes[1].terminate();
    nodes[2].terminate();
    let url = nodes[1].peer_url();
    nodes[2].flag("--listen-peer-urls", &url);
    restart_until(&mut nodes[2], OTHER_MEMBER).await;
}

#[tokio::test]
async fn a_member_logs_that_its_peers_belong_to_another_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 2);
    start(&mut nodes);
    nodes.iter_mut().for_each(Node::kill);
    let alone = format!("{}={}", nodes[0].name, nodes[0].peer_url());
    nodes[0].flag("--initial-cluster", &alone);
    nodes[0].flag("--data-dir", folder.path().join("new").to_str().unwrap());
    nodes[0].start_and_wait();
    let log = restart_until(&mut nodes[1], OTHER_CLUSTER).await;
    assert!(!log.contains(CONNECTED), "{log}");
    assert!(!nodes[0].log().contains(OTHER_CLUSTER), "the member of the new cluster must not be replaced");
}

#[test]
fn a_failed_start_is_logged_as_fatal() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster(folder.path(), 1).remove(0);
    std::fs::write(node.data_dir(), "not a directory").unwrap();
    node.start();
    assert_eq!(node.wait_end(Duration::from_secs(60)), Some(1));
    let log = node.log();
    let last = log.lines().last().unwrap();
    assert!(
        last.contains(FATAL) && last.contains("cannot use the data directory") && !last.contains("is-fatal"),
        "{log}"
    );
}

#[test]
fn the_entry_point_accepts_the_name_of_the_server_before_its_flags() {
    let first_arguments =
        [("etcd", true), ("/usr/local/bin/etcd", true), ("quorate", false), ("--data-dir=/var/lib/etcd", false)];
    for (first, runs_as_etcd) in first_arguments {
        let (code, stdout, stderr) = run(&[first, "--version"], &[]);
        assert_eq!(code, 0, "{first}: {stderr}");
        assert_eq!(stdout.contains("Quorate Version"), !runs_as_etcd, "{first}: {stdout}");
    }
}
