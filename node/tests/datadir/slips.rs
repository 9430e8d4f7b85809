//! Mistakes during a recovery. None of them may end in a healthy cluster without the data.

use std::fs;
use std::os::unix::fs::FileExt as _;

use quorate_launcher::programs;
use quorate_member::survivor::Condition;
use quorate_storage::offline::{Reading, Stopped};

use super::files::{copy, remove, restore_for};
use super::runbooks::stopped;
use super::{Outcome, keys, put, refuses, start};
use crate::etcd::etcdctl;
use crate::process::{Node, add, cluster, start_all, started, wait_for};

const SALVAGE: Reading<'static> = Reading { wal_dir: None, salvages: true };

/// Damages the log of a stopped member at the entry that writes `key`.
fn damage(node: &Node, key: &str) {
    let path = node.data_dir().join("member/wal/0000000000000001.wal");
    let offset = fs::read(&path).unwrap().windows(key.len()).position(|bytes| bytes == key.as_bytes()).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"?", offset as u64).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn a_restore_at_another_level_than_the_data_directory_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = stopped(folder.path(), &[]).await;
    let (source, root) = (node.data_dir(), folder.path().join("root"));
    for (restored, started, error) in [
        ("", "member", "belong in its subdirectory"),
        ("", "data", "it has no data, but"),
        ("member", "", "it has no data, but"),
        ("default.etcd", "", "it has no data, but"),
        ("restore/m1", "", "it has no data, but"),
    ] {
        restore_for(&node, &source, &root.join(restored)).unwrap();
        node.flag("--data-dir", root.join(started).to_str().unwrap());
        (0..2).for_each(|_| refuses(&mut node, error));
        node.flag("--data-dir", root.join(restored).to_str().unwrap());
        assert_eq!(start(&mut node), Outcome::Serves);
        assert_eq!(keys(&node).await, ["first"]);
        node.kill();
        remove(&root);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_is_set_aside_only_once_a_quorum_answers() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    for key in ["first", "second", "third"] {
        put(&nodes[0], key).await;
    }
    nodes.iter_mut().for_each(Node::kill);
    let (node, others) = nodes.split_first_mut().unwrap();
    damage(node, "second");
    let salvaged = |node: &Node| {
        let survivor = Stopped::open(&node.data_dir(), SALVAGE).unwrap().survivor();
        (survivor.condition, survivor.keys)
    };
    node.start();
    node.wait_log("asking the other members");
    node.kill();
    node.add_flags(&["--force-new-cluster"]);
    refuses(node, "export --salvage");
    assert_eq!(salvaged(node), (Condition::Damaged, 1));

    // The flags of a cluster's first member may list no others.
    node.add_flags(&["--force-new-cluster=false"]);
    node.flag("--initial-cluster", &format!("{}={}", node.name, node.peer_url()));
    start_all(others);
    assert_eq!(start(node), Outcome::Serves);
    assert_eq!(keys(node).await, ["first", "second", "third"]);

    node.kill();
    remove(&node.data_dir().join("member/wal/0000000000000001.wal"));
    remove(&node.data_dir().join("member/kv"));
    assert_eq!(salvaged(node), (Condition::Damaged, 1), "the files that were set aside are read");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_member_is_neither_forced_nor_restored_from() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster(folder.path(), 3).remove(0);
    node.start();
    node.wait_log("serving peer traffic");
    node.kill();
    let refused = restore_for(&node, &node.data_dir(), &folder.path().join("new")).unwrap_err().to_string();
    assert!(refused.contains("holds no data"), "{refused}");
    node.add_flags(&["--force-new-cluster"]);
    refuses(&mut node, "needs the cluster's data");
    remove(&node.data_dir());
    refuses(&mut node, "needs the cluster's data");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_does_not_use_the_log_of_its_original() {
    let folder = tempfile::tempdir().unwrap();
    let [wal, copied, copied_wal, moved] = ["wal", "copy", "copy-wal", "moved"].map(|name| folder.path().join(name));
    let mut node = stopped(folder.path(), &["--wal-dir", wal.to_str().unwrap()]).await;
    let original = node.data_dir();
    copy(&original, &copied);
    copy(&wal, &copied_wal);
    assert_eq!(start(&mut node), Outcome::Serves);
    put(&node, "second").await;
    node.kill();
    node.add_flags(&["--wal-dir=", "--data-dir", copied.to_str().unwrap()]);
    refuses(&mut node, "it is a copy of");

    let keys = |path, wal_dir| Stopped::open(path, Reading { wal_dir, ..SALVAGE }).map(|it| it.survivor().keys);
    assert!(keys(&copied, None).unwrap_err().to_string().contains("it is a copy of"));
    assert_eq!(keys(&copied, Some(&copied_wal)).unwrap(), 1);
    assert_eq!(keys(&original, None).unwrap(), 2);
    fs::rename(&original, &moved).unwrap();
    assert_eq!(keys(&moved, None).unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_late_member_gives_a_quorum_only_if_it_has_the_same_backup() {
    let (before, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut source = stopped(before.path(), &[]).await;
    let mut nodes = cluster(folder.path(), 3);
    let backup = source.data_dir();
    let restore = |node: &Node| restore_for(node, &backup, &node.data_dir()).unwrap();
    restore(&nodes[2]);
    assert_eq!(start(&mut source), Outcome::Serves);
    put(&source, "second").await;
    source.kill();
    nodes[..2].iter().for_each(restore);
    nodes[2].start();
    start_all(&mut nodes[..2]);
    put(&nodes[0], "third").await;
    nodes[2].wait_log("restored from the same state");
    assert!(!nodes[2].log().contains(r#""Normal""#));
    nodes[1..].iter_mut().for_each(Node::kill);
    remove(&nodes[2].data_dir());
    restore(&nodes[2]);
    assert_eq!(start(&mut nodes[2]), Outcome::Serves);
    assert_eq!(keys(&nodes[2]).await, ["first", "second", "third"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn empty_members_that_replace_etcd_keep_refusing_after_the_last_etcd_has_stopped() {
    let etcd = programs::etcd("etcd");
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    nodes.iter_mut().for_each(|node| node.start_etcd(&etcd));
    put(&nodes[2], "first").await;
    let moved = |node: &Node| folder.path().join(format!("disk-of-{}", node.name));
    for node in &mut nodes[..2] {
        node.kill();
        fs::rename(node.data_dir(), moved(node)).unwrap();
        refuses(node, "has already been bootstrapped");
    }
    nodes[2].kill();
    refuses(&mut nodes[0], "has already been bootstrapped");

    // The refusal names three remedies.
    let initial_flags = Vec::from_iter(nodes.iter().map(Node::flags));
    let [found, lost, kept] = &mut nodes[..] else { unreachable!() };
    let refusal = found.log();
    let record = refusal.rsplit_once("stop every etcd and delete ").unwrap().1.split('"').next().unwrap();
    kept.start_etcd(&etcd);
    found.flag("--data-dir", moved(found).to_str().unwrap());
    assert_eq!(start(found), Outcome::Serves);
    assert_eq!(keys(found).await, ["first"]);

    let listed = etcdctl(kept.client_port, "member list").1;
    let id = listed.lines().find(|line| line.contains(&lost.peer_url())).unwrap().split(',').next().unwrap();
    wait_for("it is not removed", kept, async || etcdctl(kept.client_port, &format!("member remove {id}")).0).await;
    add(kept, lost, false).await;
    assert_eq!(start(lost), Outcome::Serves);
    assert_eq!(keys(lost).await, ["first"]);

    for (node, flags) in nodes.iter_mut().zip(initial_flags) {
        node.kill();
        node.replace_flags(flags);
    }
    nodes[1..].iter().for_each(|node| remove(&node.data_dir()));
    fs::remove_file(record).unwrap();
    start_all(&mut nodes);
    assert!(keys(&nodes[0]).await.is_empty());
}
