//! Members with new addresses come back by their flags, and copies of members stay out of the original cluster.

use std::path::Path;
use std::process::Command;

use quorate_api::etcdserverpb::MemberUpdateRequest;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;

use crate::process::{Node, form_cluster, joiner, start_all, started, until_ok, wait_for};

/// Gives all `nodes` each other's current peer URLs in their flags.
fn list_current_urls(nodes: &mut [Node]) {
    let entries = Vec::from_iter(nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())));
    for node in nodes {
        let url = node.peer_url();
        node.flag("--listen-peer-urls", &url);
        node.flag("--initial-advertise-peer-urls", &url);
        node.flag("--initial-cluster", &entries.join(","));
    }
}

/// Waits until each of the `nodes` lists exactly their peer URLs.
async fn wait_listed(nodes: &[Node]) {
    let expected = Vec::from_iter(nodes.iter().map(|node| (node.name.clone(), vec![node.peer_url()])));
    for node in nodes {
        let is_listed = async || {
            let mut listed = Vec::from_iter(node.members().await.into_iter().map(|it| (it.name, it.peer_ur_ls)));
            listed.sort();
            listed == expected
        };
        wait_for("the member list has other URLs", node, is_listed).await;
    }
}

/// Returns copies of the stopped `originals` in `folder`, each with new addresses and the flags of a cluster of copies.
fn copies(originals: &[Node], folder: &Path) -> Vec<Node> {
    let copies = form_cluster((1..=originals.len()).map(|n| joiner(folder, n)).collect(), &[]);
    for (original, copy) in originals.iter().zip(&copies) {
        assert!(Command::new("cp").arg("-a").args([original.data_dir(), copy.data_dir()]).status().unwrap().success());
    }
    copies
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_come_back_at_new_and_swapped_addresses() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    nodes[0].eventually_write("k").await;
    nodes.iter_mut().for_each(Node::kill);
    (nodes[0].peer_port, nodes[1].peer_port) = (nodes[1].peer_port, nodes[0].peer_port);
    nodes[2].moves();
    list_current_urls(&mut nodes);
    start_all(&mut nodes);
    wait_listed(&nodes).await;
    assert_eq!(nodes[2].count_keys().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_the_initial_cluster_keeps_its_listed_url() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    nodes[0].eventually_write("before").await;
    nodes[0].kill();
    let mut flags = nodes[0].flags();
    let position = flags.iter().position(|flag| flag == "--initial-cluster").unwrap();
    flags.drain(position..=position + 1);
    nodes[0].replace_flags(flags);
    let other_spelling = nodes[0].peer_url().replace("127.0.0.1", "localhost");
    nodes[0].flag("--initial-advertise-peer-urls", &other_spelling);
    nodes[0].start_and_wait();
    nodes[0].eventually_write("after").await;
    assert!(!nodes[0].log().contains("has new peer URLs"));
    wait_listed(&nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: restarts members many times"]
async fn members_move_while_the_others_run_or_are_down() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    let first_flags = nodes[0].flags();
    for is_first_down in [false, true] {
        for node in &mut nodes[usize::from(!is_first_down)..] {
            node.kill();
        }
        nodes[1..].iter_mut().for_each(Node::moves);
        list_current_urls(&mut nodes);
        nodes[0].replace_flags(first_flags.clone());
        start_all(&mut nodes[1..]);
        nodes[1].eventually_write("k").await;
        if is_first_down {
            nodes[0].start_and_wait();
        }
        wait_listed(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits until refusals are logged"]
async fn a_copy_replaces_its_original_only_after_member_update() {
    let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut nodes = started(&folder, 3, &[]);
    nodes.iter_mut().for_each(Node::kill);
    let mut copy = copies(&nodes, elsewhere.path()).remove(2);
    let initial_cluster = nodes[2].flag_value("--initial-cluster").replace(&nodes[2].peer_url(), &copy.peer_url());
    copy.flag("--initial-cluster", &initial_cluster);
    start_all(&mut nodes[..2]);
    copy.start();
    copy.wait_log("its data directory is a copy");
    nodes[2].start_and_wait();
    copy.kill();
    copy.start();
    copy.wait_log("another process runs as that member");
    wait_listed(&nodes).await;

    let mut original = nodes.remove(2);
    original.kill();
    let id = nodes[0].members().await.iter().find(|member| member.name == "m3").unwrap().id;
    let update = MemberUpdateRequest { id, peer_ur_ls: vec![copy.peer_url()] };
    let mut client = ClusterClient::new(nodes[0].channel().await);
    until_ok(&nodes[0], async || client.member_update(update.clone()).await).await;
    copy.wait_ready(1);
    copy.eventually_write("k").await;
    copy.kill();
    original.start();
    original.wait_log("it does not answer at the peer URLs in the member list");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn copies_of_all_members_form_a_cluster_beside_the_originals() {
    let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut nodes = started(&folder, 3, &[]);
    nodes[0].eventually_write("key of both").await;
    nodes.iter_mut().for_each(Node::kill);
    let mut copies = copies(&nodes, elsewhere.path());
    start_all(&mut nodes[1..]);
    start_all(&mut copies[..2]);
    copies[0].eventually_write("key of the rehearsal").await;
    copies[2].start_and_wait();
    nodes[0].start_and_wait();
    wait_listed(&copies).await;
    wait_listed(&nodes).await;
    assert_eq!([nodes[0].count_keys().await, copies[2].count_keys().await], [1, 2]);
}
