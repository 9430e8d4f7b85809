//! Tests `--archive` on real processes, with a directory as the storage.

use std::fs;
use std::path::Path;

use quorate_api::etcdserverpb as pb;
use quorate_archive::{Access, Download};
use quorate_core::restore::AWAITED;
use quorate_member::archive::{Source as _, read_timelines};

use crate::auth::{secured, token, with};
use crate::calls::get;
use crate::process::{Node, add, cluster, http_get, joiner, metric_in, run, start_all, started_alone, wait_for};
use crate::restore;

const PUBLIC_KEY: &str = "age1w3yumte47nv0vhgwrtuxm4gcj5qttpq5z7axl92mwrrky2prfg7q7ju6r6";

fn started(archive: &Path) -> Node {
    started_alone(archive.parent().unwrap(), &["--bcrypt-cost=4", "--archive", archive.to_str().unwrap()])
}

fn metric(node: &Node, name: &str) -> i64 {
    metric_in(&http_get(node.client_port, "/metrics"), &format!("quorate_archive_{name}"))
}

async fn wait_at_least(node: &Node, name: &str, value: i64) {
    wait_for(name, node, async || metric(node, name) >= value).await;
}

/// Writes a key, and returns its revision.
async fn put(node: &Node, token: &str) -> i64 {
    let request = pb::PutRequest { key: "key".into(), value: "archived value".into(), ..Default::default() };
    node.kv().await.put(with(token, request)).await.unwrap().into_inner().header.unwrap().revision
}

fn read<T>(archive: &Path, reader: impl FnOnce(&mut Download) -> T) -> T {
    let location = archive.to_str().unwrap().parse().unwrap();
    tokio::task::block_in_place(|| reader(&mut Download::open(&location, &Access::default()).unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_stop_archives_everything_and_a_restart_leaves_no_gap() {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive");
    let mut node = started(&archive);
    for is_restart in [false, true] {
        if is_restart {
            node.start_and_wait();
        }
        wait_at_least(&node, "restorable_revision", 1).await;
        put(&node, "").await;
        let last = put(&node, "").await;
        assert_eq!(["is_writer", "gaps_total"].map(|name| metric(&node, name)), [1, 0]);
        node.terminate();
        let timelines = read(&archive, |source| read_timelines(source).unwrap());
        let ranges = timelines.iter().flat_map(|timeline| timeline.ranges());
        assert_eq!(Vec::from_iter(ranges.map(|it| (it.first.revision.0, it.last.revision.0))), [(1, last)]);
        assert_eq!(timelines[0].bases().count(), 1);
        assert!(node.log().contains(&timelines[0].id().to_string()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_object_contains_a_token_or_a_password() {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive");
    let mut node = started(&archive);
    wait_at_least(&node, "restorable_revision", 1).await;
    secured(std::slice::from_ref(&node)).await;
    let token = token(&node, "root").await.unwrap();
    let revision = put(&node, &token).await;
    node.terminate();
    // The first archive has the login in a segment. The second one has a base from after the login.
    node.flag("--archive", archive.join("second").to_str().unwrap());
    node.start_and_wait();
    wait_at_least(&node, "restorable_revision", revision).await;
    let objects = read(&archive, |source| {
        Vec::from_iter(source.list("").unwrap().iter().flat_map(|name| source.get(name).unwrap().unwrap()))
    });
    let text = String::from_utf8_lossy(&objects);
    assert!(text.matches("archived value").count() >= 2);
    assert!(!text.contains(token.split_once('.').unwrap().0) && !text.contains("root-password"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unwritable_archive_is_reported_and_does_not_stop_writes() {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive");
    let mut node = started(&archive);
    node.terminate();
    fs::remove_dir_all(&archive).unwrap();
    fs::write(&archive, "Unlike permissions, a file in the way also stops root.").unwrap();
    node.start_and_wait();
    wait_at_least(&node, "failures_total", 2).await;
    let revision = put(&node, "").await;
    wait_at_least(&node, "restorable_age_seconds", 1).await;
    assert_eq!(["restorable_revision", "uploaded_bytes_total"].map(|name| metric(&node, name)), [0, 0]);

    fs::remove_file(&archive).unwrap();
    wait_at_least(&node, "restorable_revision", revision).await;
    assert!(metric(&node, "uploaded_bytes_total") > 0);
    node.wait_log("the archive works again");
    assert_eq!(node.log().matches("cannot update the archive").count(), 1);
}

/// Starts a cluster of three, in which member `n` archives to `archives[n]`, and waits until it has written a key.
async fn three(folder: &Path, archives: [&str; 3]) -> Vec<Node> {
    let mut nodes = cluster(folder, 3);
    for (node, archive) in nodes.iter_mut().zip(archives) {
        node.flag("--archive", folder.join(archive).to_str().unwrap());
    }
    start_all(&mut nodes);
    let revision = put(&nodes[0], "").await;
    wait_for("archiving", &nodes[0], async || nodes.iter().any(|it| metric(it, "restorable_revision") >= revision))
        .await;
    nodes
}

async fn has_key(node: &Node) -> bool {
    node.kv().await.range(get("key")).await.unwrap().into_inner().count == 1
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_member_awaits_the_restore_of_a_cluster_that_its_archive_has_or_may_have() {
    let folder = tempfile::tempdir().unwrap();
    let (archive, away) = (folder.path().join("archive"), folder.path().join("away"));
    let mut node = started(&archive);
    wait_at_least(&node, "restorable_revision", put(&node, "").await).await;
    let saved = restore::save(&node).await;
    node.wipe();
    fs::rename(&archive, &away).unwrap();
    fs::write(&archive, "A file stands for an outage.").unwrap();
    node.start();
    node.wait_log("cannot be read");
    // A link replaces the file at once, because a missing directory is an empty archive.
    std::os::unix::fs::symlink(&away, folder.path().join("link")).unwrap();
    fs::rename(folder.path().join("link"), &archive).unwrap();
    // After a kill, only the mark in the data directory shows that the cluster was lost.
    node.wait_log("the store is empty");
    node.kill();
    node.start_and_wait();
    assert!(http_get(node.client_port, "/readyz").contains(AWAITED));
    assert_eq!(fs::read_dir(away.join("heads")).unwrap().count(), 1, "an empty cluster begins no timeline");
    let revision = restore::restore(&node, &saved).await;
    assert!(has_key(&node).await);
    wait_at_least(&node, "restorable_revision", revision).await;

    node.wipe();
    node.flag("--initial-cluster-token", "another");
    node.start_and_wait();
    assert!(!has_key(&node).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_members_wait_for_one_that_has_data() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = three(folder.path(), ["archive"; 3]).await;
    nodes[0].wipe();
    nodes[1..].iter_mut().for_each(Node::kill);
    nodes[0].start();
    nodes[0].wait_log("has this cluster's history");
    nodes[1..].iter_mut().for_each(Node::start);
    nodes.iter_mut().for_each(|node| node.wait_ready(2));
    assert!(has_key(&nodes[0]).await);

    nodes.iter_mut().for_each(Node::wipe);
    nodes.iter_mut().for_each(Node::start);
    nodes.iter().for_each(|node| node.wait_log("has this cluster's history"));
    nodes.iter_mut().for_each(|node| node.wait_ready(3));
    assert!(nodes.iter().all(|node| http_get(node.client_port, "/readyz").contains(AWAITED)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_member_of_a_grown_cluster_is_rebuilt() {
    let folder = tempfile::tempdir().unwrap();
    let mut first = started(&folder.path().join("archive"));
    wait_at_least(&first, "restorable_revision", put(&first, "").await).await;
    let mut others = [2, 3].map(|n| joiner(folder.path(), n));
    for node in &mut others {
        add(&first, node, false).await;
        node.start_and_wait();
        node.wait_counts();
    }
    first.wipe();
    first.start_and_wait();
    assert!(has_key(&first).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_report_an_archive_that_they_do_not_share() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = three(folder.path(), ["a", "b", "c"]).await;
    for follower in nodes.iter().filter(|node| metric(node, "is_writer") == 0) {
        wait_at_least(follower, "failing_seconds{task=\"lookup\"}", 1).await;
        follower.wait_log("cannot find the leader's uploads");
    }
}

#[test]
fn the_name_of_a_download_does_not_turn_the_archive_on() {
    let parse = |value: &str| {
        let env = [("ETCD_ARCHIVE".to_owned(), value.to_owned())].into();
        quorate_server::config::CommandLine::parse(&["--archive-interval=1ms".to_owned()], &env)
    };
    // The interval is checked only if there is an archive.
    assert!(parse("etcd-v3.5.21-linux-amd64.tar.gz").is_ok() && parse("/mnt/backup.tar.gz/").is_err());
}

#[test]
fn bad_flags_fail_before_the_data_directory_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let node = cluster(folder.path(), 1).remove(0);
    let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hidden")];
    let archive = format!("--archive=s3://bucket?endpoint=https://127.0.0.1:{}", node.client_port);
    for (flag, reason) in [
        (&*format!("{archive}&secret_key=hidden"), "must not contain credentials"),
        ("--archive-retention=7ns", "--archive-retention must be"),
        ("--archive-base-interval=0", "--archive-base-interval must be"),
        ("--archive-interval=99ms", "--archive-interval must be at least 100ms"),
        ("--archive-recipients=AGE-SECRET-KEY-1hidden", "this is a private key"),
        ("--initial-cluster-token=AGE-SECRET-KEY-1hidden", "contains a private key"),
        ("AGE-SECRET-KEY-1hidden", "is not a valid flag"),
        ("--archive-credentials-file=hidden/secret", "--archive-credentials-file <redacted>: "),
        (&*format!("--archive-ca-file=--archive-recipients={PUBLIC_KEY}"), "would not be encrypted"),
        ("--archive-credentials-file=/dev/null", "/dev/null: it is empty"),
        ("--archive-ca-file=/dev/null", "cannot use the archive"),
    ] {
        let (code, _, error) = run(&[node.flags(), vec![archive.clone(), flag.to_owned()]].concat(), &keys);
        assert!(code == 1 && error.contains(reason) && !error.contains("hidden"), "{flag}: {error}");
        assert!(!node.data_dir().exists());
    }
}

#[test]
fn only_the_flags_of_the_archive_accept_days() {
    for (flag, expected) in
        [("--archive-retention=1d12h", 0), ("--archive-retention=-1d", 2), ("--grpc-keepalive-interval=1d", 2)]
    {
        let (code, _, error) = run(&[flag.to_owned(), "--version".to_owned()], &[]);
        assert_eq!(code, expected, "{flag}: {error}");
    }
}

#[test]
fn a_key_in_a_variable_prevents_the_start_only_if_it_is_meant_for_the_archive() {
    for (name, is_valid) in [("ETCD_BACKUP_AGE_RECIPIENT", true), ("ETCD_ARCHIVE_RECIPIENT", false)] {
        let env = [(name.to_owned(), PUBLIC_KEY.to_owned())].into();
        let parsed = quorate_server::config::CommandLine::parse(&["--archive=/mnt/archive".to_owned()], &env);
        assert_eq!(parsed.is_ok(), is_valid, "{name}");
    }
}
