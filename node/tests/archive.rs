//! Tests `--archive` on real processes, with a directory as the storage.

use std::fs;
use std::path::Path;

use quorate_api::etcdserverpb as pb;
use quorate_archive::{Access, Download};
use quorate_member::archive::{Source as _, read_timelines};

use crate::auth::{secured, token, with};
use crate::process::{Node, cluster, http_get, run, wait_for};

const PUBLIC_KEY: &str = "age1w3yumte47nv0vhgwrtuxm4gcj5qttpq5z7axl92mwrrky2prfg7q7ju6r6";

fn started(archive: &Path) -> Node {
    let mut node = cluster(archive.parent().unwrap(), 1).remove(0);
    node.add_flags(&["--bcrypt-cost=4", "--archive", archive.to_str().unwrap()]);
    node.start_and_wait();
    node
}

fn metric(node: &Node, name: &str) -> i64 {
    let (page, start) = (http_get(node.client_port, "/metrics"), format!("quorate_archive_{name} "));
    page.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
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
    fs::write(&archive, "Unlike permissions, a file in the way also stops root.").unwrap();
    let node = started(&archive);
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
