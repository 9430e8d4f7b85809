//! `migrate status` calls a step safe only if Quorate will work afterwards.

use quorate_api::etcdserverpb as pb;

use super::cluster::{
    Cluster, Program, SHORT_TIMEOUTS, add_user, backup, enable_authentication, hash, replace, restore, retry,
    wait_equal, wait_quoratectl, write,
};
use crate::process::{Node, free_port};

const STATUS: &[&str] = &["migrate", "status"];
const SAFE: &str = r#""safe":true"#;

/// Kills `node`, and makes it listen for peers on `port` from its next start. Its advertised URL does not change.
fn listen_on(node: &mut Node, port: u16) {
    node.kill();
    node.flag("--listen-peer-urls", &format!("http://127.0.0.1:{port}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and a built quoratectl"]
async fn a_peer_url_that_cannot_be_dialled_holds_up_the_migration() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let [first, second, leader] = &mut cluster.nodes[..] else { unreachable!() };
    let expect = async |to: &Node, from: &str| {
        let text = format!("{} cannot be reached at {} from {from}", to.name, to.peer_url());
        let output = wait_quoratectl(leader, STATUS, &text).await;
        assert!(output.contains(r#""safe":false"#), "{output}");
    };
    listen_on(second, free_port());
    second.start_etcd(&program.path);
    expect(second, "this machine").await;
    replace(first);
    expect(second, &first.name).await;

    listen_on(second, second.peer_port);
    second.start_etcd(&program.path);
    wait_quoratectl(leader, STATUS, SAFE).await;

    let port = free_port();
    let moved = format!("http://127.0.0.1:{port}");
    listen_on(first, port);
    first.start_and_wait();
    expect(first, "m").await;
    let update = ["member", "update", &first.name, "--peer-urls", &moved];
    wait_quoratectl(leader, &update, &moved).await;
    wait_quoratectl(leader, STATUS, SAFE).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and a built quoratectl"]
async fn each_remedy_makes_the_next_step_safe() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let (mut learner, _) = cluster.add_learner().await;
    let [first, _, leader] = &mut cluster.nodes[..] else { unreachable!() };
    first.stop_etcd();
    wait_quoratectl(leader, STATUS, "start it, or read its log").await;
    let url = format!("http://127.0.0.1:{}", free_port());
    first.flag("--listen-client-http-urls", &url);
    first.start_etcd(&program.path);
    let output = wait_quoratectl(leader, STATUS, "--http-endpoints").await;
    let mut words = [STATUS, &[flag_after(&output, "pass all --listen-client-http-urls in "), &url]].concat();

    let output = wait_quoratectl(leader, &words, "has not joined yet: start it").await;
    assert!(!output.contains("does not serve"), "{output}");
    let revision = write(leader, "", "compacted").await;
    retry(leader, "", pb::CompactionRequest { revision, physical: true }).await;
    learner.start_and_wait();
    wait_quoratectl(leader, &words, "if the latest revision is compacted, write a key").await;
    write(leader, "", "key").await;
    wait_quoratectl(leader, &words, SAFE).await;

    replace(first);
    wait_quoratectl(leader, STATUS, "or pass --http-endpoints").await;
    wait_quoratectl(leader, &words, SAFE).await;

    retry(leader, "", add_user("other")).await;
    enable_authentication(leader).await;
    let output = wait_quoratectl(leader, &words, "log in with").await;
    words.extend([flag_after(&output, "log in with "), "other:secret"]);
    let output = wait_quoratectl(leader, &words, "needs the root role").await;
    words.extend([flag_after(&output, "retry with "), "root:secret"]);
    wait_quoratectl(leader, &words, SAFE).await;
}

/// Returns the word that follows `text` in the JSON `output`.
fn flag_after<'a>(output: &'a str, text: &str) -> &'a str {
    output.split_once(text).unwrap_or_else(|| panic!("{output}")).1.split([' ', '"']).next().unwrap()
}

/// The second bump replaces the mark of the first.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn hashes_agree_after_restores_with_a_bumped_revision() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 1, &SHORT_TIMEOUTS).await;
    for key in ["first", "second"] {
        let etcd = &mut cluster.nodes[0];
        write(etcd, "", key).await;
        let backup = backup(etcd);
        etcd.kill();
        restore(etcd, &backup, &["--bump-revision=1000", "--mark-compacted"]);
        etcd.start_etcd(&program.path);
    }
    let revision = write(&cluster.nodes[0], "", "third").await;
    let (canary, id) = cluster.add_canary(&[]).await;
    let node = &mut cluster.nodes[0];
    wait_equal(&canary, revision).await;

    // Only the mark is live now, which changes the rules of the hash.
    retry(node, "", pb::CompactionRequest { revision, physical: true }).await;
    let all = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
    let revision = retry(node, "", all).await.header.unwrap().revision;
    wait_equal(&canary, revision).await;
    retry(node, "", pb::MemberRemoveRequest { id }).await;

    // A conversion and the way back keep the hash.
    let expected = hash(node, "", revision).await;
    replace(node);
    assert_eq!(hash(node, "", revision).await, expected);
    let backup = backup(node);
    node.kill();
    restore(node, &backup, &[]);
    node.start_etcd(&program.path);
    assert_eq!(hash(node, "", revision).await, expected);
}
