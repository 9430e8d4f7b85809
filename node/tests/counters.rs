//! After a forced start or an offline restore, no revision, v2 index or token of the lost cluster is valid again.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::quorate::quota::v1::SetQuotaRequest;
use quorate_storage::restore::{Restore, restore};
use tokio_stream::StreamExt as _;

use crate::auth::{secured, token, unary};
use crate::calls::{create_watch, get, put};
use crate::datadir::files::copy;
use crate::process::{Node, cluster, start_all};
use crate::snapshot::{plan, save};
use crate::v2::{keys, with_v2};

/// The positions that a client has reached.
#[derive(Clone, Copy, Debug)]
struct Seen {
    revision: i64,
    v2_index: u64,
}

async fn write(node: &Node) -> Seen {
    let revision = node.kv().await.put(put("k", "")).await.unwrap().into_inner().header.unwrap().revision;
    Seen { revision, v2_index: keys(node, "PUT /k", "value=1")["node"]["modifiedIndex"].as_u64().unwrap() }
}

/// Checks that the watches of both APIs fail if they resume after `seen`. Returns the positions after another write.
async fn assert_watches_fail(node: &Node, seen: Seen) -> Seen {
    let create = pb::WatchCreateRequest { key: "k".into(), start_revision: seen.revision + 1, ..Default::default() };
    let requests = tokio_stream::once(create_watch(create)).chain(tokio_stream::pending());
    let mut responses = WatchClient::new(node.channel().await).watch(requests).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    let now = write(node).await;
    assert!(now.revision > seen.revision + 1 && now.v2_index > seen.v2_index + 1, "{now:?} after {seen:?}");
    let response = responses.message().await.unwrap().unwrap();
    assert_eq!((response.canceled, response.compact_revision), (true, now.revision - 1));
    assert_eq!(keys(node, &format!("GET /k?wait=true&waitIndex={}", seen.v2_index + 1), "")["errorCode"], 401);
    now
}

fn restore_all(nodes: &mut [Node], file: &Path, bump: Option<u64>) {
    nodes.iter_mut().for_each(Node::kill);
    for node in nodes {
        fs::remove_dir_all(node.data_dir()).unwrap();
        restore(&Restore { bump, ..plan(node, file) }, &mut |_, _| ControlFlow::Continue(()), &mut |_| {}).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_member_keeps_its_counters_unless_it_is_forced_from_a_copy() {
    let folder = tempfile::tempdir().unwrap();
    let (mut node, old) = (with_v2(cluster(folder.path(), 1), &[]).remove(0), folder.path().join("old"));
    node.start_and_wait();
    write(&node).await;
    node.kill();
    copy(&node.data_dir(), &old);
    node.add_flags(&["--force-new-cluster"]);
    node.start_and_wait();
    let mut seen = write(&node).await;
    assert_eq!((seen.revision, seen.v2_index), (3, 5));

    let force_copy = |node: &mut Node| {
        node.wipe();
        copy(&old, &node.data_dir());
        node.start_and_wait();
    };
    for _ in 0..2 {
        force_copy(&mut node);
        seen = assert_watches_fail(&node, seen).await;
    }
    node.kill();
    node.start_and_wait();
    assert_eq!(write(&node).await.revision, seen.revision + 1, "a leftover flag has bumped again");

    node.add_flags(&["--force-new-cluster-bump-revision=1000"]);
    force_copy(&mut node);
    let chosen = write(&node).await;
    assert_eq!((chosen.revision, chosen.v2_index), (1003, 1005));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_are_restored_again_reuse_no_counter() {
    let folder = tempfile::tempdir().unwrap();
    let (mut nodes, file) = (with_v2(cluster(folder.path(), 2), &[]), folder.path().join("backup.db"));
    start_all(&mut nodes);
    let mut seen = write(&nodes[0]).await;
    // The second backup has a revision from the clock, and is restored twice.
    for starts in 2..=4 {
        if starts == 3 {
            // A prefix quota raises the feature level at which the restored store begins.
            let quota = SetQuotaRequest { prefix: "q".into(), each: false, limit_bytes: 1 };
            unary(nodes[0].channel().await, "", quota).await.unwrap();
        }
        if starts < 4 {
            save(&nodes[0], &file).await;
        }
        restore_all(&mut nodes, &file, None);
        start_all(&mut nodes);
        seen = assert_watches_fail(&nodes[starts % 2], seen).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_token_from_before_a_restore_ends_with_a_new_password() {
    let folder = tempfile::tempdir().unwrap();
    let (mut nodes, file, secret) =
        (cluster(folder.path(), 1), folder.path().join("backup.db"), folder.path().join("key"));
    fs::write(&secret, "of nobody else").unwrap();
    nodes[0]
        .add_flags(&["--bcrypt-cost=4", &format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display())]);
    nodes[0].start_and_wait();
    save(&nodes[0], &file).await;
    secured(&nodes).await;
    let old = token(&nodes[0], "root").await.unwrap();

    // Without a bump, the same steps lead to the token's auth revision again. Only the password's salt differs.
    restore_all(&mut nodes, &file, Some(0));
    nodes[0].start_and_wait();
    secured(&nodes).await;
    let (channel, new) = (nodes[0].channel().await, token(&nodes[0], "root").await.unwrap());
    let read = || get("k");
    unary(channel.clone(), &new, read()).await.unwrap();
    let refusal = unary(channel, &old, read()).await.unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: revision of auth store is old");

    // Only the auth revision can end a token of another issuer.
    restore_all(&mut nodes, &file, None);
    nodes[0].start_and_wait();
    let status = unary(nodes[0].channel().await, "", pb::AuthStatusRequest {}).await.unwrap();
    assert_eq!(status.auth_revision, 1_000_001);
}
