//! Quorate names the reason why it cannot join a running etcd cluster, and changes nothing.

use quorate_api::etcdserverpb as pb;
use quorate_etcd::peer::Version;
use quorate_launcher::programs;
use serde_json::Value;

use super::cluster::{
    Cluster, Program, get_json, hash, id, members, metric, migration, replace, retry, wait_quoratectl, wait_switched,
    write,
};
use crate::auth::unary;
use crate::calls::get;
use crate::etcd::etcdctl;
use crate::offline_migration::files;
use crate::process::{self, Node, TIMEOUT, add, wait_for};
use crate::v2::keys;

/// Starts Quorate, and checks that it exits with an error that contains `text`, and changes no file.
fn assert_refused(node: &mut Node, text: &str) {
    let contents = |node: &Node| if node.data_dir().exists() { files(&node.data_dir()) } else { Vec::new() };
    let (before, logged) = (contents(node), node.log().len());
    node.start();
    assert_eq!(node.wait_end(TIMEOUT), Some(1), "{}", node.log());
    assert!(node.log()[logged..].contains(text), "{}", &node.log()[logged..]);
    assert!(contents(node) == before, "the directory was changed");
}

/// Returns the arguments of the last command for `program` that `node` has logged in backquotes.
fn advised(node: &Node, program: &str) -> String {
    node.log().rsplit_once(&format!("`{program} ")).unwrap().1.split_once('`').unwrap().0.to_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and a built quoratectl"]
async fn a_downgrade_in_progress_is_refused() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let (mut learner, _) = cluster.add_learner().await;
    let version = Version::new(3, program.version.minor - 1, 0).to_string();
    let action = pb::downgrade_request::DowngradeAction::Enable.into();
    // etcd 3.5 starts the downgrade, but never answers this call.
    let leader = &cluster.nodes[2];
    tokio::spawn(unary(leader.channel().await, "", pb::DowngradeRequest { action, version }));
    let has_started = async || get_json(leader.peer_port, "/downgrade/enabled").is_some_and(|it| it == true);
    wait_for("the downgrade does not start", leader, has_started).await;
    assert_refused(&mut learner, "a downgrade is in progress");

    let voter = &mut cluster.nodes[0];
    voter.stop_etcd();
    voter.add_flags(&["--forbid-unplanned-switch"]);
    assert_refused(voter, "a downgrade is in progress");
    let [voter, _, leader] = &mut cluster.nodes[..] else { unreachable!() };
    write(leader, "", "etcd still serves").await;

    wait_quoratectl(leader, &Vec::from_iter(advised(voter, "quoratectl").split(' ')), "").await;
    let has_ended = async || get_json(leader.peer_port, "/downgrade/enabled").is_some_and(|it| it == false);
    wait_for("the downgrade does not end", leader, has_ended).await;
    voter.start_and_wait();
    learner.start_and_wait();
}

/// Such a member has forgotten its votes and acknowledgements.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn an_empty_member_that_has_run_before_is_refused() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let [node, _, leader] = &mut cluster.nodes[..] else { unreachable!() };
    members(node, "").await; // A member serves only once its record has a name.
    let id = id(node).await;
    node.wipe();
    node.flag("--initial-cluster-state", "existing");
    assert_refused(node, &format!("member {id:x} has run before"));
    write(leader, "", "etcd still serves").await;

    assert!(etcdctl(leader.client_port, &format!("{} {id:x}", advised(node, "etcdctl"))).0);
    add(leader, node, false).await;
    node.start_and_wait();
    assert_eq!(retry(node, "", get("etcd still serves")).await.count, 1);
}

/// The leader would count the copy's acknowledgements for the original, which panics if it lacks a committed entry.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_copy_of_a_running_member_does_not_join() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let folder = tempfile::tempdir().unwrap();
    let (original, mut copy) = (&mut cluster.nodes[0], process::cluster(folder.path(), 1).remove(0));
    original.stop_etcd();
    assert!(programs::command("cp").arg("-a").args([original.data_dir(), copy.data_dir()]).status().unwrap().success());
    original.start_etcd(&program.path);
    write(original, "", "the original runs again").await;

    let id = id(original).await;
    let record = members(original, "").await.into_iter().find(|member| member.id == id).unwrap();
    copy.flag("--name", &record.name);
    copy.flag("--initial-cluster", &format!("{}={}", record.name, copy.peer_url()));
    let before = files(&copy.data_dir());
    copy.start();
    copy.wait_log("on a copy of its directory, use --force-new-cluster");
    assert!(files(&copy.data_dir()) == before, "the directory was changed");

    copy.kill();
    copy.add_flags(&["--force-new-cluster"]);
    copy.start_and_wait();
    assert_eq!(members(&copy, "").await.len(), 1);
    assert_eq!(members(original, "").await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn two_voters_are_too_few() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 2, &[]).await;
    let voter = &mut cluster.nodes[0];
    voter.stop_etcd();
    let flags = voter.flags();
    voter.add_flags(&["--forbid-unplanned-switch"]);
    assert_refused(voter, "too few voters");

    voter.replace_flags(flags);
    voter.start();
    voter.wait_log("a move without an outage is not supported");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd 3.4"]
async fn etcd_3_4_is_not_joined_but_is_converted_one_member_at_a_time() {
    let program = Program::release("3.4");
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let (mut learner, id) = cluster.add_learner().await;
    assert_refused(&mut learner, "etcd is too old");
    let nodes = &mut cluster.nodes;
    retry(&nodes[2], "", pb::MemberRemoveRequest { id }).await;
    write(&nodes[0], "", "before").await;

    nodes[0].stop_etcd();
    let flags = nodes[0].flags();
    nodes[0].add_flags(&["--forbid-unplanned-switch"]);
    assert_refused(&mut nodes[0], "etcd is too old");

    // Without the flag, the member waits while etcd has a majority.
    let (before, logged) = (files(&nodes[0].data_dir()), nodes[0].log().len());
    nodes[0].replace_flags(flags);
    nodes[0].start();
    let has_logged = async || nodes[0].log()[logged..].contains("etcd is too old");
    wait_for("it logs no reason", &nodes[0], has_logged).await;
    let revision = write(&nodes[1], "", "while the first member waits").await;
    let expected = hash(&nodes[1], "", revision).await;
    assert!(files(&nodes[0].data_dir()) == before, "the directory was changed");

    nodes[1].stop_etcd();
    nodes[1].start_and_wait();
    assert_eq!(retry(&nodes[0], "", get("while the first member waits")).await.count, 1);
    write(&nodes[0], "", "two of three").await;
    nodes[2].kill();
    nodes[2].start_and_wait();
    for node in &*nodes {
        assert_eq!(retry(node, "", get("two of three")).await.count, 1);
        assert_eq!(hash(node, "", revision).await, expected);
    }
}

/// Sets a v2 key, and returns its node. Retries, because an election can drop the write.
async fn put_v2(node: &Node, key: &str, value: &str) -> Value {
    let mut reply = Value::Null;
    wait_for("the v2 write fails", node, async || {
        reply = keys(node, &format!("PUT {key}"), &format!("value={value}"));
        reply["action"] == "set"
    })
    .await;
    reply["node"].take()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd 3.5"]
async fn a_cluster_with_v2_data_is_not_joined_but_is_converted_one_member_at_a_time() {
    let program = Program::release("3.5");
    let mut cluster = Cluster::start(&program, 3, &["--enable-v2"]).await;
    let nodes = &mut cluster.nodes;
    put_v2(&nodes[0], "/before", "1").await;
    nodes[0].stop_etcd();
    nodes[0].start();
    nodes[0].wait_log("data of the v2 API, which a rolling move does not support");
    write(&nodes[1], "", "a leader is elected").await;
    let written = put_v2(&nodes[1], "/meanwhile", "2").await;

    nodes[1].stop_etcd();
    nodes[1].start_and_wait();
    assert_eq!(keys(&nodes[0], "GET /meanwhile?quorum=true", "")["node"], written);
    let written = put_v2(&nodes[0], "/two-of-three", "3").await;
    nodes[2].kill();
    nodes[2].start_and_wait();
    assert_eq!(keys(&nodes[2], "GET /two-of-three?quorum=true", "")["node"], written);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd 3.5"]
async fn a_member_with_v2_data_does_not_stop_the_etcds_before_the_switch() {
    let program = Program::release("3.5");
    let mut cluster = Cluster::start(&program, 3, &["--enable-v2"]).await;
    let nodes = &mut cluster.nodes;
    put_v2(&nodes[0], "/before", "1").await;
    nodes.iter_mut().for_each(Node::kill);
    nodes[0].start();
    nodes[0].wait_log("serving peer traffic");
    nodes[1..].iter_mut().for_each(|node| node.start_etcd(&program.path));
    write(&nodes[1], "", "the etcds still serve").await;
    assert!(nodes[1..].iter_mut().all(|node| !node.has_ended()));
    assert_eq!((&migration(&nodes[0])["phase"], metric(&nodes[0], "halted")), (&"following".into(), 1));

    nodes[1..].iter_mut().for_each(Node::kill);
    nodes[1].start();
    wait_switched(&nodes[0]).await;
    assert_eq!(metric(&nodes[0], "halted"), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd 3.5"]
async fn v2_data_that_appears_during_a_migration_stops_the_next_conversion() {
    let program = Program::release("3.5");
    let mut cluster = Cluster::start(&program, 3, &["--enable-v2"]).await;
    let nodes = &mut cluster.nodes;
    replace(&mut nodes[0]);
    let refusal = keys(&nodes[0], "PUT /a", "value=1")["cause"].clone();
    assert_eq!(refusal, "etcdserver: v2 writes are not supported until the move from etcd is complete");
    put_v2(&nodes[1], "/a", "1").await;

    nodes[1].stop_etcd();
    let before = files(&nodes[1].data_dir());
    nodes[1].start();
    nodes[1].wait_log("data of the v2 API, which a rolling move does not support");
    assert!(files(&nodes[1].data_dir()) == before, "the directory was changed");

    nodes[2].kill();
    nodes[2].start_and_wait();
    for node in &*nodes {
        wait_switched(node).await;
        write(node, "", "after the switch").await;
        assert_eq!(keys(node, "GET /a", "")["node"]["value"], "1");
    }
}
