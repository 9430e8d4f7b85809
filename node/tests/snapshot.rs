//! Tests snapshot files end to end: saving them from a running member, restoring a cluster, and exchanging them with
//! etcd.
//!
//! `QUORATE_ETCD` names the directory with `etcd`, `etcdctl` and `etcdutl` 3.5.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_core::store::Imported;
use quorate_etcd::initial_cluster::InitialCluster;
use quorate_etcd::snapshot::status;
use quorate_storage::restore::{Restore, RestoreError, restore};
use quorate_storage::snapshot_file::DiskFile;
use sha2::{Digest as _, Sha256};

use crate::calls::{create_watch, get};
use crate::etcd::{Etcd, etcdctl, tool};
use crate::process::{Node, READY, cluster, start_all, started, until_ok};

async fn put(node: &Node, key: &str, value: &[u8], lease: i64) -> i64 {
    let (key, value) = (key.to_owned().into(), value.to_vec().into());
    let reply = node.kv().await.put(pb::PutRequest { key, value, lease, ..Default::default() }).await;
    reply.unwrap().into_inner().header.unwrap().revision
}

/// Nobody interrupts the restore.
pub(crate) fn go_on(_: u64, _: u64) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

/// History worth keeping: 60 keys of several versions, one deleted, one large, one leased; compacted in the middle.
async fn fill(node: &Node) {
    let mut lease = LeaseClient::new(node.channel().await);
    lease.lease_grant(pb::LeaseGrantRequest { id: 77, ttl: 5000 }).await.unwrap();
    for n in 0..200_u8 {
        put(node, &format!("k{:02}", n % 60), &[n], if n % 60 == 5 { 77 } else { 0 }).await;
    }
    put(node, "large", &vec![b'x'; 1_000_000], 0).await;
    let delete = pb::DeleteRangeRequest { key: "k07".into(), ..Default::default() };
    node.kv().await.delete_range(delete).await.unwrap();
    let compact = pb::CompactionRequest { revision: 150, physical: false };
    node.kv().await.compact(compact).await.unwrap();
}

/// All keys as of each revision since the compaction.
async fn history(node: &Node) -> Vec<Vec<quorate_api::mvccpb::KeyValue>> {
    let mut all = Vec::new();
    for revision in 150..=203 {
        let range = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..Default::default() };
        all.push(node.kv().await.max_decoding_message_size(1 << 30).range(range).await.unwrap().into_inner().kvs);
    }
    all
}

/// Takes a snapshot, checking what goes with it.
pub(crate) async fn save(node: &Node, path: &Path) {
    let mut client = MaintenanceClient::new(node.channel().await);
    let mut stream = client.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let (mut file, mut messages) = (Vec::new(), Vec::new());
    while let Some(message) = stream.message().await.unwrap() {
        assert!(message.header.is_none() && message.version == "3.7.0" && message.blob.len() <= 32 << 10);
        file.extend_from_slice(&message.blob);
        messages.push((message.remaining_bytes, file.len() as u64));
    }
    let (body, checksum) = file.split_at(file.len() - 32);
    assert!(messages.iter().all(|(left, sent)| *left == (body.len() as u64).saturating_sub(*sent)), "{messages:?}");
    assert_eq!(messages.last().map(|(left, _)| *left), Some(0));
    assert_eq!(checksum, Sha256::digest(body).as_slice());
    fs::write(path, file).unwrap();
}

pub(crate) fn plan(node: &Node, file: &Path) -> Restore {
    plan_with_token(node, file, "etcd-cluster")
}

fn plan_with_token(node: &Node, file: &Path, token: &str) -> Restore {
    let [members, urls] = ["--initial-cluster", "--initial-advertise-peer-urls"].map(|name| node.flag_value(name));
    let initial_cluster = InitialCluster::parse(&node.name, &members, token, &urls).unwrap();
    Restore {
        file: file.to_owned(),
        data_dir: node.data_dir(),
        wal_dir: None,
        skip_hash_check: false,
        skip_log: false,
        bump: Some(0),
        initial_cluster,
    }
}

pub(crate) fn restored(nodes: &[Node], file: &Path) -> Imported {
    let done: Vec<Imported> =
        nodes.iter().map(|node| restore(&plan(node, file), &mut go_on, &mut |_| {}).unwrap()).collect();
    assert!(done.iter().all(|other| *other == done[0]), "the same state everywhere, its hash included: {done:?}");
    done[0]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_restored_from_a_members_snapshot() {
    let (before, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let nodes = started(before.path(), 1, &[]);
    fill(&nodes[0]).await;
    let (expected, file) = (history(&nodes[0]).await, folder.path().join("backup.db"));
    save(&nodes[0], &file).await;

    let mut nodes = cluster(folder.path(), 3);
    let done = restored(&nodes, &file);
    assert_eq!((done.revision.0, done.floor.0, done.keys, done.detached), (203, 150, 60, 0));
    start_all(&mut nodes);
    for node in &nodes {
        assert_eq!(history(node).await, expected);
        let mut lease = LeaseClient::new(node.channel().await);
        let left = lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 77, keys: true }).await.unwrap();
        let left = left.into_inner();
        assert!(left.granted_ttl == 5000 && left.ttl > 4900 && left.keys == ["k05"], "{left:?}");
        let old = pb::RangeRequest { key: "k01".into(), revision: 149, ..Default::default() };
        let error = node.kv().await.range(old).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: mvcc: required revision has been compacted");
    }
    assert_eq!(put(&nodes[1], "after", b"1", 0).await, 204);

    // It is a cluster like any other: a member may crash, and may lose its disk.
    nodes[0].kill();
    nodes[0].start_and_wait();
    nodes[1].wipe();
    nodes[1].start_and_wait();
    assert_eq!(history(&nodes[1]).await, expected);

    // A single member that goes back to the backup stays out: what it holds is not the others' past.
    nodes[2].wipe();
    restore(&plan(&nodes[2], &file), &mut go_on, &mut |_| {}).unwrap();
    nodes[2].start();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(nodes[2].log().matches(READY).count(), 1, "{}", nodes[2].log());
    assert_eq!(put(&nodes[1], "after", b"2", 0).await, 205);
    nodes[2].wipe();
    nodes[2].start_and_wait();
    assert_eq!(put(&nodes[2], "after", b"3", 0).await, 206);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_begins_with_a_majority_and_the_last_member_joins() {
    let (before, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let nodes = started(before.path(), 1, &[]);
    put(&nodes[0], "old", b"1", 0).await;
    let file = folder.path().join("backup.db");
    save(&nodes[0], &file).await;

    let mut nodes = cluster(folder.path(), 3);
    restored(&nodes, &file);
    start_all(&mut nodes[..2]);
    let revision = put(&nodes[0], "new", b"2", 0).await;
    nodes[2].start_and_wait();
    assert_eq!(put(&nodes[2], "new", b"3", 0).await, revision + 1);
    nodes[2].wait_counts(); // Another one can be missed then.
    nodes[0].kill();
    assert_eq!(put(&nodes[2], "new", b"4", 0).await, revision + 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_members_do_not_need_the_token_of_the_restore() {
    let (before, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let nodes = started(before.path(), 1, &[]);
    let file = folder.path().join("backup.db");
    save(&nodes[0], &file).await;

    let mut nodes = cluster(folder.path(), 3);
    let plans: Vec<Restore> = nodes.iter().map(|node| plan_with_token(node, &file, "other")).collect();
    for plan in &plans {
        restore(plan, &mut go_on, &mut |_| {}).unwrap();
    }
    let expected: Vec<u64> = plans[0].initial_cluster.members.iter().map(|member| member.id.0).collect();
    for _ in 0..2 {
        start_all(&mut nodes);
        for node in &nodes {
            let mut client = pb::cluster_client::ClusterClient::new(node.channel().await);
            let list = client.member_list(pb::MemberListRequest::default()).await.unwrap().into_inner();
            assert_eq!(list.members.iter().map(|member| member.id).collect::<Vec<_>>(), expected);
        }
        nodes.iter_mut().for_each(Node::kill);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn a_restored_member_recovers_from_members_that_joined_later() {
    let (before, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let nodes = started(before.path(), 1, &[]);
    let file = folder.path().join("backup.db");
    save(&nodes[0], &file).await;

    let mut nodes = cluster(folder.path(), 3);
    let entries: Vec<String> = nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())).collect();
    nodes[0].flag("--initial-cluster", &entries[0]);
    restored(&nodes[..1], &file);
    start_all(&mut nodes[..1]);
    for size in 2..=3 {
        let mut client = pb::cluster_client::ClusterClient::new(nodes[0].channel().await);
        let add = pb::MemberAddRequest { peer_ur_ls: vec![nodes[size - 1].peer_url()], is_learner: false };
        // The leader refuses until its connections to the other members are old enough.
        until_ok(&nodes[0], async || client.member_add(add.clone()).await).await;
        nodes[size - 1].flag("--initial-cluster", &entries[..size].join(","));
        nodes[size - 1].flag("--initial-cluster-state", "existing");
        start_all(&mut nodes[size - 1..size]);
        nodes[size - 1].wait_counts();
    }
    let revision = put(&nodes[0], "k", b"1", 0).await;

    nodes[0].kill();
    fs::remove_dir_all(nodes[0].data_dir().join("member/wal")).unwrap();
    nodes[0].flag("--initial-cluster", &entries.join(","));
    nodes[0].flag("--initial-cluster-state", "existing");
    start_all(&mut nodes[..1]);
    assert_eq!(put(&nodes[0], "k", b"2", 0).await, revision + 1);
}

/// The operator restores the others, and forgets the data directory of this one.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_data_from_before_a_restore_stays_out() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    put(&nodes[0], "k", b"saved", 0).await;
    let file = folder.path().join("backup.db");
    save(&nodes[0], &file).await;
    for _ in 0..50 {
        put(&nodes[0], "k", b"lost", 0).await;
    }
    nodes.iter_mut().for_each(Node::kill);
    nodes[..2].iter().for_each(|node| fs::remove_dir_all(node.data_dir()).unwrap());
    restored(&nodes[..2], &file);
    start_all(&mut nodes[..2]);
    let revision = put(&nodes[0], "new", b"1", 0).await;

    nodes[2].start();
    assert_eq!(nodes[2].wait_end(Duration::from_secs(60)), Some(1), "{}", nodes[2].log());
    assert_eq!(nodes[2].log().matches(READY).count(), 1, "{}", nodes[2].log());
    let told = "may hold the only copy of later writes. To join the other members, move it aside";
    assert!(nodes[2].log().contains(told), "{}", nodes[2].log());
    assert_eq!(put(&nodes[1], "new", b"2", 0).await, revision + 1);

    fs::remove_dir_all(nodes[2].data_dir()).unwrap();
    nodes[2].start_and_wait();
    assert_eq!(nodes[2].kv().await.range(get("k")).await.unwrap().into_inner().kvs[0].value, "saved");
    assert_eq!(put(&nodes[2], "new", b"3", 0).await, revision + 2);
}

/// Clients watch from the revision in a header, which is the floor right after such a restore, where no change was
/// made.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_may_start_at_the_revision_that_a_restore_has_bumped() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 1, &[]);
    put(&nodes[0], "a", b"1", 0).await;
    let file = folder.path().join("backup.db");
    save(&nodes[0], &file).await;
    nodes[0].wipe();
    let done = restore(&Restore { bump: Some(1000), ..plan(&nodes[0], &file) }, &mut go_on, &mut |_| {}).unwrap();
    assert_eq!((done.revision.0, done.floor.0), (1002, 1002));
    nodes[0].start_and_wait();
    let mut client = WatchClient::new(nodes[0].channel().await);
    let create = pb::WatchCreateRequest { key: "a".into(), start_revision: 1002, ..Default::default() };
    let asked = tokio_stream::StreamExt::chain(tokio_stream::once(create_watch(create)), tokio_stream::pending());
    let mut responses = client.watch(asked).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    assert_eq!(put(&nodes[0], "a", b"2", 0).await, 1003);
    let event = responses.message().await.unwrap().unwrap().events.remove(0).kv.unwrap();
    assert_eq!((event.mod_revision, event.version, &event.value[..]), (1003, 2, &b"2"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_cannot_be_trusted_leaves_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 1, &[]);
    put(&nodes[0], "a", b"1", 0).await;
    let file = folder.path().join("backup.db");
    save(&nodes[0], &file).await;
    let whole = fs::read(&file).unwrap();
    let occupied = restore(&plan(&nodes[0], &file), &mut go_on, &mut |_| {}).unwrap_err();
    assert!(matches!(&occupied, RestoreError::Occupied(path) if *path == nodes[0].data_dir()), "{occupied}");
    nodes[0].wipe();
    let before = fs::read_dir(folder.path()).unwrap().count();

    let refused = |bytes: &[u8], skip_hash_check| {
        fs::write(&file, bytes).unwrap();
        let error = restore(&Restore { skip_hash_check, ..plan(&nodes[0], &file) }, &mut go_on, &mut |_| {})
            .unwrap_err()
            .to_string();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), before, "something is left after: {error}");
        error
    };
    assert_eq!(refused(&whole[..whole.len() - 32], false), "snapshot missing hash but --skip-hash-check=false");
    let mut altered = whole.clone();
    altered[9000] ^= 1;
    assert!(refused(&altered, false).starts_with("expected sha256 ["));
    assert!(refused(&whole[..8192], true).starts_with("the file is truncated: 8192 of at least "));
    assert!(refused(&whole[..100], true).starts_with("the file is truncated: 100 of at least "));
    assert!(refused(&[0; 9000], true).starts_with("invalid database: "));
    // Without its checksum it is as good as it ever was, and a damaged page is found by itself.
    let mut damaged = whole[..whole.len() - 32].to_vec();
    let leaf = (3..damaged.len() / 4096).find(|page| damaged[page * 4096 + 8] == 2).unwrap();
    damaged[leaf * 4096 + 11] = 0xff;
    assert!(refused(&damaged, true).starts_with(&format!("page {leaf} is damaged: ")));
    fs::write(&file, &whole[..whole.len() - 32]).unwrap();
    // A shell completes the names of folders with a slash.
    let data_dir = nodes[0].data_dir().join("");
    let done = restore(&Restore { skip_hash_check: true, data_dir, ..plan(&nodes[0], &file) }, &mut go_on, &mut |_| {})
        .unwrap();
    assert_eq!(done.revision.0, 2);
    assert!(nodes[0].data_dir().join("member").is_dir());
}

/// What must be the same before and after a migration.
const QUESTIONS: [&str; 11] = [
    "get k --prefix -w fields",
    "get k --prefix -w fields --rev=40",
    "get k --prefix -w fields --rev=20",
    "get k --prefix -w fields --rev=19",
    "lease list",
    "alarm list",
    "endpoint hashkv",
    "user list",
    "user get u",
    "role list",
    "role get r",
];

fn answers(port: u16) -> Vec<String> {
    let personal = ["ClusterID", "MemberID", "RaftTerm"];
    let answer = |question: &&str| {
        let (ok, text) = etcdctl(port, question);
        let lines = text.lines().filter(|line| !personal.iter().any(|name| line.contains(name)));
        let text = lines.collect::<Vec<_>>().join("\n").replace(&port.to_string(), "port");
        format!("{question}: {ok} {text}")
    };
    QUESTIONS.iter().map(answer).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd 3.5"]
async fn a_cluster_migrates_from_etcd_and_back() {
    let folder = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(&folder.path().join("theirs.etcd"));
    let run = |line: &str| assert!(etcdctl(etcd.port, line).0, "{line}");
    let (_, lease) = etcdctl(etcd.port, "lease grant 5000");
    let lease = lease.split(' ').nth(1).unwrap().to_owned();
    for n in 0..40 {
        run(&format!("put k{} v{n}", n % 15));
    }
    run("del k3");
    run(&format!("put k4 leased --lease={lease}"));
    run("compaction 20");
    for line in [
        "user add root:secret",
        "user add u:password",
        "user add certified --no-password",
        "role add r",
        "role grant-permission r readwrite k l",
        "role grant-permission r read x --prefix",
        "user grant-role u r",
    ] {
        run(line);
    }
    let expected = answers(etcd.port);
    assert!(expected[0].matches("\"Key\" :").count() == 14 && expected[3].contains("false"), "{expected:?}");
    let from = folder.path().join("theirs.db");
    run(&format!("snapshot save {}", from.display()));
    let running =
        restore(&plan(&cluster(folder.path(), 1)[0], &folder.path().join("theirs.etcd")), &mut go_on, &mut |_| {})
            .unwrap_err();
    assert!(
        running.to_string().ends_with("is in use: stop etcd first, or take a snapshot with `etcdctl snapshot save`"),
        "{running}"
    );
    etcd.stop();

    // From a snapshot, and from the data directory of the stopped etcd.
    let mut nodes = cluster(folder.path(), 3);
    let done = restored(&nodes, &from);
    assert_eq!((done.revision.0, done.floor.0, done.detached), (43, 20, 0));
    for node in &nodes {
        fs::remove_dir_all(node.data_dir()).unwrap();
    }
    assert_eq!(restored(&nodes, &folder.path().join("theirs.etcd")), done);
    start_all(&mut nodes);
    for node in &nodes {
        assert_eq!(answers(node.client_port), expected);
    }
    let port = nodes[1].client_port;
    assert!(etcdctl(port, "put k16 ours").0);
    let ours = folder.path().join("ours.db").display().to_string();
    assert!(etcdctl(port, &format!("snapshot save {ours}")).0);

    // And back.
    let (ok, text) = tool("etcdutl", &["snapshot", "status", &ours, "-w", "json"]);
    let own = status(DiskFile::open(ours.as_ref()).unwrap()).unwrap();
    let shape = format!("{{\"hash\":{},\"revision\":{},", own.hash, own.revision);
    assert!(ok && text.starts_with(&shape) && text.contains(&format!("\"totalSize\":{}}}", own.bytes)), "{text}");
    let back = folder.path().join("back.etcd");
    let words = ["snapshot", "restore", &ours, "--data-dir", &back.display().to_string()];
    assert!(tool("etcdutl", &words).0);
    let expected = answers(port);
    let etcd = Etcd::start(&back);
    assert_eq!(answers(etcd.port), expected);
    assert!(etcdctl(etcd.port, "put k17 theirs").0 && etcdctl(etcd.port, "del k --prefix").1.starts_with("16"));
    assert!(etcdctl(etcd.port, "compaction 45").0 && etcdctl(etcd.port, "defrag").0);

    // Passwords and permissions hold in both.
    for port in [port, etcd.port] {
        assert!(etcdctl(port, "auth enable").0);
        assert!(etcdctl(port, "put k1 mine --user u:password").0 && etcdctl(port, "get xy --user u:password").0);
        assert!(!etcdctl(port, "put k1 mine --user u:wrong").0 && !etcdctl(port, "put x mine --user u:password").0);
        assert!(etcdctl(port, "put x mine --user root:secret").0);
    }
}
