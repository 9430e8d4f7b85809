//! A member starts once the remedy in its refusal is followed. The tests of the flags are in `config/protection/tests.rs` of the
//! server, and those of the data directory in `datadir`.

use std::net::TcpListener;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;

use crate::process::{Node, TIMEOUT, add, cluster, joiner};

#[track_caller]
fn refuses(node: &mut Node, remedy: &str) {
    let earlier = node.log().len();
    node.start();
    assert!(node.wait_end(TIMEOUT).is_some());
    assert!(node.log()[earlier..].contains(remedy), "{}", node.log());
}

#[test]
fn a_member_starts_once_its_port_is_free() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster(folder.path(), 1).remove(0);
    let other = TcpListener::bind(("127.0.0.1", node.client_port)).unwrap();
    let remedy = format!("Stop the process that listens on 127.0.0.1:{}", node.client_port);
    refuses(&mut node, &remedy);
    drop(other);
    node.start_and_wait();
}

#[test]
fn a_member_that_cannot_join_can_create_a_new_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster(folder.path(), 1).remove(0);
    node.add_flags(&["--initial-cluster-state=existing"]);
    refuses(&mut node, "To create a new cluster instead, set --initial-cluster-state=new.");
    node.add_flags(&["--initial-cluster-state=new"]);
    node.start_and_wait();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn a_removed_member_joins_again() {
    let folder = tempfile::tempdir().unwrap();
    let (mut first, mut second) = (cluster(folder.path(), 1).remove(0), joiner(folder.path(), 2));
    first.start_and_wait();
    let id = add(&first, &mut second, true).await.member.unwrap().id;
    second.start_and_wait();
    ClusterClient::new(first.channel().await).member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
    second.wait_end(TIMEOUT);

    let remedy = format!("move {} aside, run `quoratectl member add`", second.data_dir().display());
    refuses(&mut second, &remedy);
    std::fs::rename(second.data_dir(), folder.path().join("aside")).unwrap();
    add(&first, &mut second, true).await;
    second.start_and_wait();
}
