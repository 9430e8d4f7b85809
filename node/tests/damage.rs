//! Members that start with a damaged log, or with an applied state that cannot be read.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::quorate::peer::v1::MembersRequest;
use quorate_api::quorate::peer::v1::peer_client::PeerClient;

use crate::process::{Node, add, joiner, started, wait_for};

async fn put(node: &Node, key: &str, value: &str) {
    let request = pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    node.kv().await.put(request).await.unwrap();
}

/// Writes `value` to the key `k`, and ensures that this write is not in the last synced batch of the member's log. After
/// a kill, damage to that batch looks like a torn write.
async fn put_before_last_sync(node: &Node, value: &str) {
    // A member syncs an entry before it applies it, so the second put is in a later batch.
    for (key, value) in [("k", value), ("l", "a later batch")] {
        put(node, key, value).await;
        assert_eq!(get(node, key).await.as_deref(), Some(value));
    }
}

async fn get(node: &Node, key: &str) -> Option<String> {
    let request = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let found = node.kv().await.range(request).await.unwrap().into_inner();
    found.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

async fn id_of(name: &str, by: &Node) -> u64 {
    by.members().await.iter().find(|member| member.name == name).expect("a member").id
}

/// The number of voters of each active configuration, as `node` says.
async fn active_configs(node: &Node) -> Vec<usize> {
    let mut client = PeerClient::connect(node.peer_url()).await.unwrap();
    let answer = client.members(MembersRequest::default()).await.unwrap().into_inner();
    answer.active_configs.iter().map(|voters| voters.ids.len()).collect()
}

/// The entries of a member's folder.
fn names(node: &Node, folder: &str) -> Vec<String> {
    let entries = fs::read_dir(node.data_dir().join("member").join(folder)).unwrap();
    let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Flips a bit of the first `text` in the log; done twice, nothing has happened.
fn flip(node: &Node, text: &str) {
    let segments = names(node, "wal").into_iter().filter(|name| name.ends_with(".wal"));
    let paths: Vec<PathBuf> = segments.map(|name| node.data_dir().join("member/wal").join(name)).collect();
    let flipped = |byte: u8| byte ^ 0x80;
    for path in paths {
        let mut bytes = fs::read(&path).unwrap();
        let is_text = |window: &[u8]| {
            window[1..] == text.as_bytes()[1..] && [window[0], flipped(window[0])].contains(&text.as_bytes()[0])
        };
        if let Some(at) = bytes.windows(text.len()).position(is_text) {
            bytes[at] = flipped(bytes[at]);
            return fs::write(path, bytes).unwrap();
        }
    }
    panic!("{text} is nowhere in the log");
}

/// Tells the cluster that `node` has moved, and starts it there; its command line names other IDs from now on.
async fn moves(nodes: &mut [Node], n: usize) {
    let (name, by) = (nodes[n].name.clone(), usize::from(n == 0 && nodes.len() > 1));
    let id = id_of(&name, &nodes[by]).await;
    if nodes.len() > 1 {
        nodes[n].kill();
    }
    nodes[n].moves();
    let update = pb::MemberUpdateRequest { id, peer_ur_ls: vec![nodes[n].peer_url()] };
    ClusterClient::new(nodes[by].channel().await).member_update(update).await.unwrap();
    nodes[n].kill();
    nodes[n].start_and_wait();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_does_not_discard_the_only_copy_after_a_move() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 1, &[]);
    moves(&mut nodes, 0).await;
    put_before_last_sync(&nodes[0], "a-value-of-some-length").await;
    nodes[0].kill();
    flip(&nodes[0], "a-value-of-some-length");
    let before = (names(&nodes[0], "wal"), names(&nodes[0], "kv"), names(&nodes[0], ""));
    nodes[0].start();
    assert_eq!(nodes[0].wait_end(Duration::from_secs(20)), Some(1), "{}", nodes[0].log());
    assert!(nodes[0].log().contains("damaged record at byte offset"), "{}", nodes[0].log());
    assert_eq!((names(&nodes[0], "wal"), names(&nodes[0], "kv"), names(&nodes[0], "")), before);
    flip(&nodes[0], "a-value-of-some-length");
    nodes[0].start_and_wait();
    assert_eq!(get(&nodes[0], "k").await.as_deref(), Some("a-value-of-some-length"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_keeps_its_id_and_its_old_state_when_it_is_restored_after_a_move() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    let before = nodes[0].members().await;
    moves(&mut nodes, 2).await;
    put_before_last_sync(&nodes[2], "a-value-of-some-length").await;
    nodes[2].kill();
    let former = names(&nodes[2], "kv");
    flip(&nodes[2], "a-value-of-some-length");
    nodes[2].start_and_wait();
    assert!(nodes[2].log().contains("the write-ahead log is damaged and was moved aside"), "{}", nodes[2].log());
    assert_eq!(names(&nodes[2], "kv.damaged-1"), former);
    let trusted = async || nodes[2].log().matches(r#""recovery-state":"Normal""#).count() >= 3;
    wait_for("it is not readmitted", &nodes[2], trusted).await;
    nodes[0].kill();
    wait_for("its vote does not count", &nodes[2], async || nodes[2].write("x").await.is_ok()).await;
    let ids = |members: &[pb::Member]| members.iter().map(|member| member.id).collect::<Vec<_>>();
    assert_eq!(ids(&nodes[2].members().await), ids(&before));
}

/// Its log is damaged. The member list shows three voters, but the third one never started and does not vote yet.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_joined_member_goes_by_the_active_voters_and_not_by_the_member_list() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 1, &[]);
    let (mut second, mut third) = (joiner(folder.path(), 2), joiner(folder.path(), 3));
    add(&nodes[0], &mut second, false).await;
    second.start_and_wait();
    wait_for("it does not get its vote", &second, async || active_configs(&second).await == [2]).await;
    let mut members = add(&nodes[0], &mut third, false).await.members;
    members.iter_mut().filter(|it| it.name.is_empty()).for_each(|it| it.name.clone_from(&third.name));
    put_before_last_sync(&second, "a-value-of-some-length").await;
    let id = id_of("m2", &nodes[0]).await;
    second.joins(&members, id);
    second.kill();
    flip(&second, "a-value-of-some-length");
    let before = names(&second, "wal");
    second.start();
    assert_eq!(second.wait_end(Duration::from_secs(20)), Some(1), "{}", second.log());
    assert!(second.log().contains("damaged record at byte offset"), "{}", second.log());
    assert_eq!(names(&second, "wal"), before);

    // Once the third one votes, the second one can be restored.
    flip(&second, "a-value-of-some-length");
    second.start_and_wait();
    third.start_and_wait();
    wait_for("it does not get its vote", &third, async || active_configs(&second).await == [3]).await;
    put_before_last_sync(&second, "a-value-of-other-length").await;
    second.kill();
    flip(&second, "a-value-of-other-length");
    second.start_and_wait();
    assert!(second.log().contains("the write-ahead log is damaged and was moved aside"), "{}", second.log());
    let trusted = async || second.log().matches(r#""recovery-state":"Normal""#).count() >= 3;
    wait_for("it is not readmitted", &second, trusted).await;
    nodes[0].kill();
    wait_for("its vote does not count", &second, async || second.write("x").await.is_ok()).await;
}

/// Members whose logs are compacted, and whose applied state is on disk.
async fn compacted(folder: &tempfile::TempDir, size: usize) -> Vec<Node> {
    let nodes = started(folder, size, &["--snapshot-count=1", "--snapshot-catchup-entries=3"]);
    for n in 0..20 {
        put(&nodes[0], &format!("k{n}"), "v").await;
    }
    for node in &nodes {
        node.flush().await;
    }
    // Members keep entries for the node that proposed them, until it reports twice per second that it has applied them.
    tokio::time::sleep(Duration::from_secs(2)).await;
    // A member compacts its log when it applies the next entry, and has synced that when it applies the one after.
    for key in ["compacts", "syncs"] {
        put(&nodes[0], key, "v").await;
        for node in &nodes {
            node.catch_up().await;
        }
    }
    nodes
}

/// Its applied state was found damaged on disk, and its process has ended. (server::fjall)
fn loses_state(node: &mut Node) {
    node.kill();
    for generation in names(node, "kv") {
        fs::write(node.data_dir().join("member/kv").join(generation).join("damaged"), "by a test").unwrap();
    }
}

const WAITS: &str = "this member has its log but no applied state";
const ENDED: &str = "starting over as a recovering member";

fn count(node: &Node, text: &str) -> usize {
    node.log().matches(text).count()
}

/// Regression: it discarded its log at once, while another member that had lost its disk needed it to be readmitted.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_member_without_its_state_keeps_its_log_until_the_others_can_do_without_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = compacted(&folder, 3).await;
    nodes[2].wipe();
    nodes[0].eventually_write("two are left").await;
    tokio::time::sleep(Duration::from_secs(1)).await; // Who was heard a moment ago counts as there.
    loses_state(&mut nodes[1]);
    let former = names(&nodes[1], "kv");
    nodes[1].start();
    wait_for("it does not wait", &nodes[1], async || count(&nodes[1], WAITS) > 0).await;
    nodes[1].wait_log("is marked as damaged: by a test");
    nodes[0].eventually_write("it votes and stores").await;
    let request = pb::RangeRequest { key: "k1".into(), serializable: true, ..Default::default() };
    assert_eq!(nodes[1].kv().await.range(request).await.unwrap_err().message(), "etcdserver: server stopped");
    // Neither a restart nor time changes anything.
    nodes[1].kill();
    nodes[1].start();
    wait_for("it does not wait", &nodes[1], async || count(&nodes[1], WAITS) > 1).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(count(&nodes[1], ENDED), 0, "{}", nodes[1].log());
    nodes[2].start_and_wait();
    wait_for("it is not excluded", &nodes[1], async || count(&nodes[1], ENDED) == 1).await;
    nodes[1].wait_log("another member reports that the cluster has excluded this incarnation");
    nodes[1].wait_ready(2);
    let trusted = async || count(&nodes[1], r#""recovery-state":"Normal""#) >= 4;
    wait_for("it is not readmitted", &nodes[1], trusted).await;
    assert_eq!(names(&nodes[1], "kv.damaged-1"), former);
    nodes[0].kill();
    nodes[1].eventually_write("x").await;
    assert_eq!(get(&nodes[2], "k1").await.as_deref(), Some("v"));
    assert_eq!(get(&nodes[1], "it votes and stores").await.as_deref(), Some("v"));
}

/// The first member keeps its damaged log until a quorum has intact logs. The second is excluded only after the first is back.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_member_with_a_damaged_log_and_one_without_its_state_are_both_rebuilt() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = compacted(&folder, 3).await;
    put_before_last_sync(&nodes[2], "a-value-of-some-length").await;
    nodes[2].kill();
    flip(&nodes[2], "a-value-of-some-length");
    nodes[0].eventually_write("two are left").await;
    tokio::time::sleep(Duration::from_secs(1)).await; // The leader still counts a member that it heard a moment ago.
    loses_state(&mut nodes[1]);
    nodes[1].start();
    wait_for("it does not wait", &nodes[1], async || count(&nodes[1], WAITS) > 0).await;
    nodes[2].start();
    for node in nodes[1..].iter_mut().rev() {
        node.wait_ready(2);
        assert_eq!(get(node, "k").await.as_deref(), Some("a-value-of-some-length"));
    }
    nodes[2].wait_log("the write-ahead log is damaged and was moved aside");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incarnation_that_was_replaced_is_excluded_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = compacted(&folder, 3).await;
    nodes[1].kill();
    let kept = folder.path().join("kept");
    fs::rename(nodes[1].data_dir(), &kept).unwrap();
    nodes[1].start_and_wait();
    let trusted = async || count(&nodes[1], r#""recovery-state":"Normal""#) >= 2;
    wait_for("it is not readmitted", &nodes[1], trusted).await;
    // Its former disk is put back, without the applied state; the leader may take its word for it, but needs it no
    // more.
    nodes[1].wipe();
    fs::rename(kept, nodes[1].data_dir()).unwrap();
    fs::remove_dir_all(nodes[1].data_dir().join("member/kv")).unwrap();
    nodes[1].start();
    wait_for("it is not excluded", &nodes[1], async || count(&nodes[1], ENDED) == 1).await;
    nodes[1].wait_ready(3);
    // A recovering member serves clients, but its votes do not count.
    let counts =
        async || nodes[1].log().rsplit(ENDED).next().is_some_and(|log| log.contains(r#""recovery-state":"Normal""#));
    wait_for("its new incarnation does not count", &nodes[1], counts).await;
    nodes[0].kill();
    nodes[1].eventually_write("x").await;
    assert_eq!(get(&nodes[1], "k1").await.as_deref(), Some("v"));
}

/// No other member could restore it, so people have to decide.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_state_that_nobody_can_restore_stays_as_it_is_and_so_does_the_log() {
    for size in [1, 2] {
        let folder = tempfile::tempdir().unwrap();
        let mut nodes = compacted(&folder, size).await;
        let last = size - 1;
        loses_state(&mut nodes[last]);
        let before = (names(&nodes[last], "wal"), names(&nodes[last], "kv"), names(&nodes[last], ""));
        nodes[last].start();
        assert_eq!(nodes[last].wait_end(Duration::from_secs(20)), Some(1), "{}", nodes[last].log());
        assert!(nodes[last].log().contains("no other member can restore it"), "{}", nodes[last].log());
        assert_eq!((names(&nodes[last], "kv"), names(&nodes[last], "")), (before.1, before.2));
        let lost: Vec<&String> = before.0.iter().filter(|name| !names(&nodes[last], "wal").contains(name)).collect();
        assert!(lost.is_empty(), "{lost:?}");
    }
}
