//! Tests the rollback of `kubeadm upgrade`, which copies a live data directory and later copies it back.

use std::fs;

use quorate_launcher::programs;

use super::files::{copy, remove, restore_for};
use super::runbooks::stopped;
use super::{Outcome, keys, put, refuses, start};
use crate::process::{cluster, start_all};

/// The events between the two copies.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Put,
    Flush,
    Stop,
    Kill,
    Start,
    RemoveMember,
    CopyBack,
}

async fn roll_back(steps: &[Step], flags: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let (mut node, backup) = (cluster(folder.path(), 1).remove(0), folder.path().join("backup"));
    node.add_flags(flags);
    node.start_and_wait();
    put(&node, "a").await;
    put(&node, "b").await;
    node.flush().await;
    // A flush during the copy would make the test depend on the order of the files.
    node.pause();
    copy(&node.data_dir(), &backup);
    node.resume();
    let mut written = vec!["a".to_owned(), "b".to_owned()];
    for step in steps {
        match step {
            Step::Put => {
                written.push(format!("c{}", written.len()));
                put(&node, written.last().unwrap()).await;
            }
            Step::Flush => node.flush().await,
            Step::Stop => _ = node.terminate(),
            Step::Kill => node.kill(),
            Step::Start => assert_eq!(start(&mut node), Outcome::Serves, "{steps:?} {flags:?}"),
            Step::RemoveMember => remove(&node.data_dir().join("member")),
            Step::CopyBack => copy(&backup, &node.data_dir()),
        }
    }
    assert_eq!(start(&mut node), Outcome::Serves, "{steps:?} {flags:?}");
    let mut kept = keys(&node).await;
    assert!(kept.len() >= 2 && written.starts_with(&kept), "{steps:?} {flags:?}: {kept:?}");
    assert_eq!(node.log().contains("continuing from the older copy"), !steps.contains(&Step::RemoveMember));
    put(&node, "d").await;
    node.flush().await;
    node.kill();
    assert_eq!(start(&mut node), Outcome::Serves, "{steps:?} {flags:?}");
    kept.push("d".to_owned());
    assert_eq!(keys(&node).await, kept, "{steps:?} {flags:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn a_single_member_continues_from_a_live_copy_that_comes_back() {
    use Step::*;
    let compacting = ["--snapshot-count=1", "--snapshot-catchup-entries=1"];
    roll_back(&[Put, Stop, CopyBack], &[]).await;
    roll_back(&[Put, Stop, Start, Put, Kill, CopyBack, Start, Stop, CopyBack], &[]).await;
    roll_back(&[Put, Stop, Start, CopyBack, Put, Flush, Stop], &[]).await;
    roll_back(&[Put, Stop, RemoveMember, CopyBack], &[]).await;
    roll_back(&[Kill, Start, Put, Put, Flush, Put, Put, Stop, CopyBack], &compacting).await;
    roll_back(&[Put, Stop, Start, Put, Stop, Start, Put, Flush, Put, Put, Stop, CopyBack], &compacting).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_member_of_a_larger_cluster_does_not_continue_from_the_copy() {
    let folder = tempfile::tempdir().unwrap();
    let (mut nodes, backup) = (cluster(folder.path(), 3), folder.path().join("backup"));
    start_all(&mut nodes);
    nodes.iter().for_each(crate::process::Node::wait_counts);
    let node = &mut nodes[0];
    put(node, "a").await;
    copy(&node.data_dir(), &backup);
    put(node, "b").await;
    node.terminate();
    node.start_and_wait();
    node.terminate();
    copy(&backup, &node.data_dir());
    assert_eq!(start(node), Outcome::Serves);
    assert_eq!(keys(node).await, ["a", "b"]);
    assert!(!node.log().contains("older copy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_is_copied_over_a_member_is_described_with_its_revision() {
    let folder = tempfile::tempdir().unwrap();
    let (mut node, restored) = (stopped(folder.path(), &[]).await, folder.path().join("restored"));
    restore_for(&node, &node.data_dir(), &restored).unwrap();
    copy(&restored, &node.data_dir());
    refuses(&mut node, "member/wal is at revision 2, and was last written or copied ");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn after_a_rollback_to_etcd_the_advice_keeps_either_history() {
    for has_wal_dir in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let (mut node, etcd) = (cluster(folder.path(), 1).remove(0), programs::etcd("etcd"));
        let data = node.data_dir();
        if has_wal_dir {
            node.flag("--wal-dir", path("wal").to_str().unwrap());
        }
        node.start_etcd(&etcd);
        put(&node, "before").await;
        node.stop_etcd();
        copy(&data, &path("backup"));
        assert_eq!(start(&mut node), Outcome::Serves);
        put(&node, "quorate").await;
        node.terminate();
        copy(&path("backup"), &data);
        node.start_etcd(&etcd);
        put(&node, "etcd1").await;
        put(&node, "etcd2").await;
        node.stop_etcd();
        refuses(&mut node, "member/snap/db is at revision 4, and was last written");
        refuses(&mut node, "member/wal is at revision 3, and was last written");

        fs::rename(data.join("member/snap"), path("snap")).unwrap();
        assert_eq!(start(&mut node), Outcome::Serves);
        assert_eq!(keys(&node).await, ["before", "quorate"]);
        node.kill();
        fs::rename(path("snap"), data.join("member/snap")).unwrap();

        remove(&data.join("member/format"));
        remove(&data.join("member/kv"));
        refuses(&mut node, "member.etcd/snap/db is at revision 2");
        remove(&data.join("member.etcd"));
        for file in fs::read_dir(path("wal")).into_iter().flatten().flatten() {
            if quorate_member::wal::begins_log(file.file_name().to_str().unwrap()) {
                remove(&file.path());
            }
        }
        assert_eq!(start(&mut node), Outcome::Serves);
        assert_eq!(keys(&node).await, ["before", "etcd1", "etcd2"]);
    }
}
