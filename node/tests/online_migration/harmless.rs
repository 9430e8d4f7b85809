//! A Quorate member neither overloads nor stops an etcd, even if one of them was forced or restored.

use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::request_op::Request as Op;
use tokio::task::JoinSet;

use super::cluster::{
    Cluster, Program, SHORT_TIMEOUTS, any_metric, backup, replace, restore, retry, status, wait_equal, wait_migration,
    wait_quoratectl, wait_switched, write,
};
use crate::auth::unary;
use crate::calls::{get, op, put};
use crate::process::wait_for;

/// Writes this many hundred keys, and returns the last revision.
async fn fill(cluster: &Cluster, hundreds: usize) -> i64 {
    for batch in 0..hundreds {
        let success = (0..100).map(|n| op(Op::RequestPut(put(&format!("{batch}/{n}"), "value")))).collect();
        retry(&cluster.nodes[0], "", pb::TxnRequest { success, ..Default::default() }).await;
    }
    write(&cluster.nodes[0], "", "last").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn hashes_take_a_tiny_share_of_etcds_time() {
    let program = Program::configured();
    let cluster = Cluster::start(&program, 1, &SHORT_TIMEOUTS).await;
    let (etcd, revision) = (&cluster.nodes[0], fill(&cluster, 100).await);
    let began = Instant::now();
    let (canary, _) = cluster.add_canary(&[]).await;
    wait_equal(&canary, revision).await;
    let hashes = |part| any_metric(etcd, &format!("etcd_mvcc_hash_rev_duration_seconds_{part}"));
    let (count, mean) = (hashes("count"), Duration::from_secs_f64(hashes("sum") / hashes("count")));
    for _ in 0..40 {
        write(etcd, "", "key").await;
        assert!(hashes("count") == count || began.elapsed() > 2000 * mean, "a hash of {mean:?} was repeated");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// etcd reads a key's value to compare its version, but Quorate does not, so etcd applies these txns much more slowly.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn clients_of_a_canary_build_no_backlog_in_etcd() {
    const CLIENTS: u32 = 2;
    let program = Program::configured();
    let cluster = Cluster::start(&program, 1, &[]).await;
    let (canary, _) = cluster.add_canary(&["--learner-serves-all"]).await;
    retry(&canary, "", put("large", &"x".repeat(1 << 20))).await;
    let exists = pb::Compare {
        key: "large".into(),
        result: pb::compare::CompareResult::Greater.into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let success = vec![op(Op::RequestPut(put("key", "value")))];
    let txn = pb::TxnRequest { compare: vec![exists; 100], success, failure: Vec::new() };
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let (channel, txn) = (canary.channel().await, txn.clone());
        clients.spawn(async move {
            for _ in 0..12 {
                assert!(unary(channel.clone(), "", txn.clone()).await.unwrap().succeeded);
            }
        });
    }
    while !clients.is_empty() {
        let etcd = status(&cluster.nodes[0]).await;
        let backlog = etcd.raft_index.saturating_sub(etcd.raft_applied_index);
        assert!(backlog <= u64::from(3 * CLIENTS), "etcd has {backlog} entries to apply");
        clients.try_join_next().transpose().unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and a built quoratectl"]
async fn a_forced_canary_stops_no_member_and_keeps_no_etcd_from_joining() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let (mut canary, canary_id) = cluster.add_canary(&[]).await;
    let [quorate, follower, leader] = &mut cluster.nodes[..] else { unreachable!() };
    canary.kill();
    canary.add_flags(&["--force-new-cluster"]);
    canary.start_and_wait();
    write(&canary, "", "only on the copy").await;
    replace(quorate);
    quorate.wait_log("permanently removed");
    let output = wait_quoratectl(leader, &["migrate", "status"], r#""kind":"forced""#).await;
    assert!(output.contains(r#""stage":"mixed""#), "{output}");

    // A joining etcd asks the canary for its version.
    let id = super::cluster::id(follower).await;
    follower.wipe();
    retry(leader, "", pb::MemberRemoveRequest { id }).await;
    let added =
        retry(leader, "", pb::MemberAddRequest { peer_ur_ls: vec![follower.peer_url()], is_learner: false }).await;
    follower.joins(&added.members, added.member.unwrap().id);
    follower.start_etcd(&program.path);
    for node in &cluster.nodes {
        assert_eq!(retry(node, "", get("only on the copy")).await.count, 0);
    }

    assert!(output.contains("remove it from etcd's cluster"), "{output}");
    retry(&cluster.nodes[2], "", pb::MemberRemoveRequest { id: canary_id }).await;
    wait_quoratectl(&cluster.nodes[2], &["migrate", "status"], r#""safe":true"#).await;
}

/// The state of a Quorate member when the other members are restored.
#[derive(PartialEq)]
enum Forgotten {
    Switched,
    /// It is in the term of the restored cluster's first leader, so it cannot tell the two logs apart.
    InFirstTerm,
    InLaterTerm,
}

/// Restores etcd on two members, and forgets the Quorate member on the third.
async fn restore_beside_quorate(state: Forgotten) {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    write(&cluster.nodes[2], "", "in the backup").await;
    let backup = backup(&cluster.nodes[2]);
    let (forgotten, others) = cluster.nodes.split_first_mut().unwrap();
    let forgotten_id = super::cluster::id(forgotten).await;
    replace(forgotten);
    while state == Forgotten::InLaterTerm && status(forgotten).await.raft_term < 4 {
        others.iter_mut().for_each(crate::process::Node::kill);
        others.iter_mut().for_each(|node| node.start_etcd(&program.path));
        write(&others[0], "", "after the backup").await;
    }
    if state == Forgotten::Switched {
        others.iter_mut().for_each(replace);
        wait_switched(forgotten).await;
    }
    for _ in 0..50 {
        write(forgotten, "", "after the backup").await;
    }
    for node in &mut *others {
        node.kill();
        restore(node, &backup, &[]);
    }
    wait_for("it keeps its leader", forgotten, async || status(forgotten).await.leader == 0).await;
    others.iter_mut().for_each(|node| node.start_etcd(&program.path));
    if state == Forgotten::InLaterTerm {
        let is_halted = |page: &serde_json::Value| page["halted"].as_str().is_some_and(|it| it.contains("restored"));
        wait_migration("it follows another history", forgotten, is_halted).await;
    }
    for node in &*others {
        write(node, "", "after the restore").await;
        assert_eq!(retry(node, "", get("after the backup")).await.count, 0);
    }
    if state == Forgotten::InLaterTerm {
        forgotten.wait_log("remove this member, and add it again with an empty data directory");
        retry(&others[0], "", pb::MemberRemoveRequest { id: forgotten_id }).await;
        forgotten.wipe();
        crate::process::add(&others[0], forgotten, false).await;
        forgotten.start_and_wait();
        assert_eq!(retry(forgotten, "", get("after the restore")).await.count, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_forgotten_member_that_has_switched_does_not_stop_a_restored_etcd() {
    restore_beside_quorate(Forgotten::Switched).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_forgotten_follower_does_not_mix_its_history_into_a_restored_etcd() {
    restore_beside_quorate(Forgotten::InLaterTerm).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_forgotten_follower_in_the_same_term_does_not_stop_a_restored_etcd() {
    restore_beside_quorate(Forgotten::InFirstTerm).await;
}
