//! Tests multi-step procedures: moving the log, restoring backups, and rolling a machine back to an old image.

use std::fs;
use std::path::Path;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;

use super::files::{copy, remove, restore_for};
use super::{Outcome, keys, put, refuses, start};
use crate::etcd::tool;
use crate::process::{Node, cluster, start_all, started, unpack, wait_for};

/// The only member of a cluster, which has stored the key `first` and is stopped.
pub(super) async fn stopped(folder: &Path, flags: &[&str]) -> Node {
    let mut node = cluster(folder, 1).remove(0);
    node.add_flags(flags);
    assert_eq!(start(&mut node), Outcome::Serves);
    put(&node, "first").await;
    node.terminate();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_follows_wal_dir_and_an_outdated_copy_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let mut node = stopped(folder.path(), &[]).await;
    let link = node.data_dir().join("member/wal");
    copy(&link, &path("copied"));
    for (wal_dir, key) in [("copied", "second"), ("empty", "third")] {
        node.flag("--wal-dir", path(wal_dir).to_str().unwrap());
        assert_eq!(start(&mut node), Outcome::Serves);
        put(&node, key).await;
        node.kill();
    }
    node.flag("--wal-dir", path("copied").to_str().unwrap());
    refuses(&mut node, "two different write-ahead logs");
    remove(&link);
    refuses(&mut node, "is older than the log that this member last used");
    node.flag("--wal-dir", path("empty").to_str().unwrap());
    assert_eq!(start(&mut node), Outcome::Serves);
    assert_eq!(keys(&node).await, ["first", "second", "third"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_was_copied_while_the_member_ran_is_refused_until_the_loss_is_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = stopped(folder.path(), &[]).await;
    let (log, image) = (node.data_dir().join("member/wal"), folder.path().join("image"));
    assert_eq!(start(&mut node), Outcome::Serves);
    copy(&log, &image);
    put(&node, "second").await;
    node.terminate();
    copy(&image, &log);
    refuses(&mut node, "log-stamp aside to accept the loss");
    remove(&node.data_dir().join("member/log-stamp"));
    assert_eq!(start(&mut node), Outcome::Serves);
    assert_eq!(keys(&node).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_of_a_member_without_a_log_can_be_restored() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster(folder.path(), 1).remove(0);
    assert_eq!(start(&mut node), Outcome::Serves);
    put(&node, "flushed").await;
    node.flush().await;
    node.kill();
    let old = folder.path().join("old");
    fs::rename(node.data_dir(), &old).unwrap();
    remove(&old.join("member/wal"));
    let refused = restore_for(&node, &old, &node.data_dir()).unwrap_err().to_string();
    assert!(refused.contains("the write-ahead log is missing"), "{refused}");
    restore_for(&node, &old.join("member/kv"), &node.data_dir()).unwrap();
    assert_eq!(start(&mut node), Outcome::Serves);
    assert_eq!(keys(&node).await, ["flushed"]);
}

/// Two members come up without their log disks. If they started over, no quorum would be left.
#[tokio::test(flavor = "multi_thread")]
async fn a_majority_without_logs_waits_for_its_disks() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    put(&nodes[0], "first").await;
    let paths = |node: &Node| (node.data_dir().join("member/wal"), node.data_dir().with_extension("unmounted"));
    for node in &mut nodes[..2] {
        node.kill();
        let (log, unmounted) = paths(node);
        fs::rename(log, unmounted).unwrap();
    }
    refuses(&mut nodes[0], "the write-ahead log is missing");
    for node in &nodes[..2] {
        let (log, unmounted) = paths(node);
        fs::rename(unmounted, log).unwrap();
    }
    start_all(&mut nodes[..2]);
    assert_eq!(keys(&nodes[0]).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_from_an_old_image_is_rebuilt() {
    const DETECTED: &str = "has lost log entries that it had acknowledged";
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    // The leader must not change, because a new leader cannot tell this follower from one that lags.
    nodes.iter_mut().for_each(|node| node.add_flags(&["--election-timeout", "3000"]));
    start_all(&mut nodes);
    let status = MaintenanceClient::new(nodes[0].channel().await).status(pb::StatusRequest {}).await.unwrap();
    let is_leader = status.get_ref().header.as_ref().unwrap().member_id == status.get_ref().leader;
    let (follower, image) = (&mut nodes[usize::from(is_leader)], folder.path().join("image"));
    follower.kill();
    copy(&follower.data_dir(), &image);
    assert_eq!(start(follower), Outcome::Serves);
    // By the time that it serves the second key, it has acknowledged the first one.
    for key in ["first", "second"] {
        put(follower, key).await;
    }
    follower.kill();
    remove(&follower.data_dir());
    fs::rename(image, follower.data_dir()).unwrap();
    follower.start();
    follower.wait_log("starting over as a recovering member");
    let counts = async || follower.log().rsplit("starting over").next().unwrap().contains(r#""Normal""#);
    wait_for("it is not readmitted", follower, counts).await;
    assert_eq!(keys(follower).await, ["first", "second"]);
    let is_reported = async || nodes.iter().any(|node| node.log().contains(&format!("a follower {DETECTED}")));
    wait_for("the leader does not report the loss", &nodes[0], is_reported).await;
}

/// The usual restore under kubeadm, on a member that was converted from etcd.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdutl"]
async fn member_is_swapped_for_a_restored_backup_again_and_again() {
    for has_wal_dir in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let mut node = cluster(folder.path(), 1).remove(0);
        let member = node.data_dir().join("member");
        unpack("etcd/etcd-3.7.1.tar.xz", &path("etcd"));
        copy(&path("etcd/m1"), &node.data_dir());
        if has_wal_dir {
            fs::rename(member.join("wal"), path("wal")).unwrap();
            node.flag("--wal-dir", path("wal").to_str().unwrap());
        }
        assert_eq!(start(&mut node), Outcome::Serves);
        for round in 1..=2 {
            put(&node, "later").await;
            node.kill();
            let (backup, restored) = (path("etcd/m1/member/snap/db"), path(&format!("restored{round}")));
            let mut words = vec!["snapshot", "restore", "--skip-hash-check", backup.to_str().unwrap()];
            let flags =
                ["--name", "--initial-cluster", "--initial-advertise-peer-urls"].map(|it| (it, node.flag_value(it)));
            words.extend(flags.iter().flat_map(|(name, value)| [*name, value]));
            words.extend(["--data-dir", restored.to_str().unwrap()]);
            assert!(tool("etcdutl", &words).0);

            copy(&restored.join("member"), &member);
            refuses(&mut node, "holds both Quorate's data and etcd's");
            fs::rename(&member, path(&format!("before{round}"))).unwrap();
            fs::rename(restored.join("member"), &member).unwrap();
            if has_wal_dir {
                refuses(&mut node, "out of --wal-dir");
                fs::rename(path("wal"), path(&format!("wal{round}"))).unwrap();
            }
            assert_eq!(start(&mut node), Outcome::Serves, "{}", node.log());
            assert!(!keys(&node).await.contains(&"later".to_owned()));
            assert!(node.data_dir().join(format!("member.etcd-{round}/snap/db")).exists());
        }
    }
}

/// The log in `--wal-dir` has writes from after the conversion, and an unmarked copy of etcd's `member` comes back.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_conversion_does_not_replace_a_newer_log() {
    let folder = tempfile::tempdir().unwrap();
    let (original, wal) = (folder.path().join("m1"), folder.path().join("wal"));
    let mut node = cluster(folder.path(), 1).remove(0);
    unpack("etcd/etcd-3.7.1.tar.xz", folder.path());
    fs::rename(original.join("member/wal"), &wal).unwrap();
    copy(&original, &node.data_dir());
    node.flag("--wal-dir", wal.to_str().unwrap());
    assert_eq!(start(&mut node), Outcome::Serves);
    put(&node, "later").await;
    node.kill();
    remove(&node.data_dir());
    copy(&original, &node.data_dir());
    refuses(&mut node, "may be newer");
}
