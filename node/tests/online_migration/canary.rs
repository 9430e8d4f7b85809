//! A Quorate learner follows etcd, compares its state with etcd's, and never harms the cluster.

use std::fs;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::request_op::Request as Op;
use serde_json::json;
use tonic::Code;

use super::cluster::{
    Cluster, Program, SHORT_TIMEOUTS, add_user, call, get_json, hash, local_keys, members, metric, migration, retry,
    status, wait_equal, wait_migration, write,
};
use crate::calls::{get, op, put};
use crate::offline_migration::Client;
use crate::process::{Node, TIMEOUT, http_get, wait_for};

/// Writes history, a compaction, a lease and a user. Returns the last revision.
async fn fill(etcd: &Node) -> i64 {
    retry(etcd, "", pb::LeaseGrantRequest { id: 1, ttl: 9000 }).await;
    retry(etcd, "", pb::PutRequest { lease: 1, ..put("leased", "value") }).await;
    retry(etcd, "", add_user("u0")).await;
    for n in 0..30 {
        write(etcd, "", &format!("k{}", n % 7)).await;
    }
    retry(etcd, "", pb::DeleteRangeRequest { key: "k3".into(), ..Default::default() }).await;
    retry(etcd, "", pb::CompactionRequest { revision: 20, physical: true }).await;
    write(etcd, "", "last").await
}

async fn alarms(etcd: &Node) -> Vec<pb::AlarmMember> {
    retry(etcd, "", pb::AlarmRequest::default()).await.alarms
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_canary_replays_the_log_and_leaves_no_trace() {
    let program = Program::configured();
    let check = program.once_experimental("corrupt-check-time=300ms");
    let cluster = Cluster::start(&program, 1, &[&SHORT_TIMEOUTS[..], &[&check]].concat()).await;
    let etcd = &cluster.nodes[0];
    fill(etcd).await;
    let (members_before, term_before) = (members(etcd, "").await, status(etcd).await.raft_term);
    let (mut canary, id) = cluster.add_canary(&[]).await;
    let revision = write(etcd, "", "later").await;

    // The page, the metrics and the log report the comparison.
    let expected = json!({
        "phase": "following",
        "member": format!("{id:x}"),
        "cluster_version": program.cluster_version(),
        "forbids_unplanned_switch": false,
        "comparison": {"result": "equal", "revision": revision, "detail": null},
        "halted": null,
        "peers": {format!("{:x}", members_before[0].id): {
            "program": "etcd",
            "version": program.version.to_string(),
            "client_urls": members_before[0].client_ur_ls,
        }},
    });
    wait_migration("a connection is missing", &canary, |page| page["peers"] == expected["peers"]).await;
    assert_eq!(wait_equal(&canary, revision).await, expected);
    let metrics = ["following_etcd", "state_matches", "compared_revision", "halted"].map(|name| metric(&canary, name));
    assert_eq!(metrics, [1, 1, revision, 0]);
    canary.wait_log("this member's state is equal to etcd's");
    assert!(!canary.log().contains("snapshot from etcd"), "{}", canary.log());

    // It serves what an etcd learner serves.
    assert!(status(&canary).await.is_learner);
    assert_eq!(retry(&canary, "", local_keys()).await.kvs, retry(etcd, "", local_keys()).await.kvs);
    for refusal in [
        call(&canary, "", put("key", "value")).await.unwrap_err(),
        call(&canary, "", get("last")).await.unwrap_err(),
        call(&canary, "", pb::LeaseGrantRequest { id: 2, ttl: 60 }).await.unwrap_err(),
    ] {
        assert_eq!(refusal.message(), "etcdserver: rpc not supported for learner");
    }
    let record = members(etcd, "").await.into_iter().find(|member| member.id == id).unwrap();
    assert_eq!((&record.name, record.client_ur_ls.len()), (&canary.name, 1));

    // etcd's corruption check raises no alarm. The second check from now on begins after the canary has caught up.
    let checks = || etcd.log().matches("finished peer corruption check").count();
    let enough = checks() + 2;
    wait_for("etcd does not check its peers", etcd, async || checks() >= enough).await;
    assert_eq!(alarms(etcd).await, []);

    // etcd raises the cluster version to the lowest `etcdserver` among its peers.
    let version = get_json(canary.peer_port, "/version").unwrap();
    assert_eq!([&version["etcdserver"], &version["etcdcluster"]], [&json!(program.cluster_version()); 2]);
    assert_eq!(version["follows_etcd"], true);

    let hash_before = hash(etcd, "", 0).await;
    retry(etcd, "", pb::MemberRemoveRequest { id }).await;
    canary.wait_end(TIMEOUT);
    assert!(canary.log().contains("removed from the cluster"), "{}", canary.log());
    assert_eq!(members(etcd, "").await, members_before);
    assert_eq!((hash(etcd, "", 0).await, status(etcd).await.raft_term), (hash_before, term_before));
    assert_eq!(get_json(etcd.client_port, "/version").unwrap()["etcdcluster"], program.cluster_version());
    assert_eq!(alarms(etcd).await, []);
    assert_eq!(write(etcd, "", "afterwards").await, revision + 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_canary_receives_a_snapshot_over_peer_tls() {
    let program = Program::configured();
    let catch_up = program.once_experimental("snapshot-catchup-entries=5");
    let cluster = Cluster::start_with_peer_tls(&program, 3, &["--snapshot-count=10", &catch_up]).await;
    let etcd = &cluster.nodes[0];
    let revision = fill(etcd).await;
    let (mut canary, _) = cluster.add_canary(&["--learner-serves-all"]).await;
    wait_equal(&canary, revision).await;
    canary.wait_log("installed the snapshot from etcd");

    // The log continues after the snapshot, and both survive a crash.
    write(&canary, "", "through the canary").await;
    canary.kill();
    let revision = write(etcd, "", "while it is down").await;
    canary.start_and_wait();
    let peers = wait_equal(&canary, revision).await["peers"].clone();
    assert_eq!(peers.as_object().unwrap().len(), 3, "{peers}");
    let state = async |node: &Node| Client::connect(node.client_port).await.state().await;
    assert_eq!(state(&canary).await, state(etcd).await);
    assert_eq!(members(&canary, "").await, members(etcd, "").await);
}

/// Checks that the canary serves no data and is not ready, and that etcd still accepts writes and has no alarm.
async fn assert_only_etcd_serves(etcd: &Node, canary: &Node) {
    let refusal = call(canary, "", local_keys()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
    assert!(call(canary, "", put("refused", "value")).await.is_err());
    let readiness = http_get(canary.client_port, "/readyz");
    assert!(readiness.starts_with("HTTP/1.1 503"), "{readiness}");
    write(etcd, "", "afterwards").await;
    assert_eq!(retry(etcd, "", get("refused")).await.count, 0);
    assert_eq!(alarms(etcd).await, []);
}

/// The test changes a value in etcd's database file, which has no checksums. etcd's log keeps the original value.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_canary_does_not_serve_while_its_state_differs() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 1, &SHORT_TIMEOUTS).await;
    let (mut canary, _) = cluster.add_canary(&["--learner-serves-all"]).await;
    let etcd = &mut cluster.nodes[0];
    let (original, changed) = ("the original value", "a different value!");
    wait_equal(&canary, retry(etcd, "", put("key", original)).await.header.unwrap().revision).await;
    etcd.stop_etcd();
    let path = etcd.data_dir().join("member/snap/db");
    let mut database = fs::read(&path).unwrap();
    // Most of the file is preallocated zeros, which a debug build would search for seconds.
    for page in database.chunks_mut(4096).filter(|page| **page != [0; 4096]) {
        if let Some(at) = page.windows(original.len()).position(|bytes| bytes == original.as_bytes()) {
            page[at..][..changed.len()].copy_from_slice(changed.as_bytes());
        }
    }
    fs::write(&path, database).unwrap();
    etcd.start_etcd(&program.path);
    assert_eq!(retry(etcd, "", get("key")).await.kvs[0].value, changed);
    write(etcd, "", "other").await; // The canary compares again only at a new revision.

    let page = wait_migration("no difference", &canary, |page| page["comparison"]["result"] == "different").await;
    let detail = page["comparison"]["detail"].as_str().unwrap();
    assert!(detail.contains("has hash"), "{detail}");
    canary.wait_log(detail);
    assert_eq!(metric(&canary, "state_matches"), 0);
    assert_only_etcd_serves(etcd, &canary).await;

    // Without etcd, no comparison can find the difference again.
    etcd.stop_etcd();
    canary.kill();
    canary.start();
    wait_migration("it has forgotten the difference", &canary, |page| page["comparison"]["result"] == "different")
        .await;
    etcd.start_etcd(&program.path);
    retry(etcd, "", get("key")).await;

    // It still follows the log, so it serves again once a compaction has removed the difference.
    let overwritten = write(etcd, "", "key").await;
    retry(etcd, "", pb::CompactionRequest { revision: overwritten, physical: true }).await;
    wait_equal(&canary, write(etcd, "", "other").await).await;
    assert_eq!(retry(&canary, "", get("key")).await.kvs[0].value, "value");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_canary_halts_at_an_entry_that_it_cannot_translate() {
    let program = Program::configured();
    let cluster = Cluster::start(&program, 1, &[&SHORT_TIMEOUTS[..], &["--max-txn-ops=1000"]].concat()).await;
    let etcd = &cluster.nodes[0];
    let (mut canary, id) = cluster.add_canary(&["--learner-serves-all"]).await;

    // The nested txns are in the branch that does not run, so that the reply stays shallow enough to decode.
    let success = vec![op(Op::RequestPut(put("key", "value")))];
    let nest = |inner, _| pb::TxnRequest { failure: vec![op(Op::RequestTxn(inner))], ..Default::default() };
    let deep = (0..quorate_core::blob::NESTING_MAX + 1).fold(pb::TxnRequest::default(), nest);
    assert!(retry(etcd, "", pb::TxnRequest { success, ..deep }).await.succeeded);

    let page = wait_migration("it has not halted", &canary, |page| page["halted"].is_string()).await;
    let reason = page["halted"].as_str().unwrap();
    assert!(reason.contains("a txn is nested more than"), "{reason}");
    canary.wait_log("a txn is nested more than");
    assert_eq!(metric(&canary, "halted"), 1);
    assert_only_etcd_serves(etcd, &canary).await;

    // A restart does not skip the entry.
    canary.kill();
    canary.start();
    wait_migration("it has not halted again", &canary, |page| page["halted"] == reason).await;
    assert_eq!(migration(&canary)["phase"], "following");
    retry(etcd, "", pb::MemberRemoveRequest { id }).await;
    canary.wait_end(TIMEOUT);
}
