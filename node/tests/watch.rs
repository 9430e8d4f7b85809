//! The boundaries of a real member's watch responses.

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use tonic::Streaming;

use crate::calls::create_watch;
use crate::process::{Node, started_alone};

async fn watch(node: &Node, start_revision: i64) -> Streaming<pb::WatchResponse> {
    let create = pb::WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
    let requests = tokio_stream::once(create_watch(create));
    let mut responses = WatchClient::new(node.channel().await).watch(requests).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    responses
}

/// Returns the revision in the next response's header, and the revisions of its events.
async fn next(responses: &mut Streaming<pb::WatchResponse>) -> (i64, Vec<i64>) {
    let response = tokio::time::timeout(Duration::from_secs(60), responses.message()).await.unwrap().unwrap().unwrap();
    (response.header.unwrap().revision, response.events.into_iter().map(|it| it.kv.unwrap().mod_revision).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_synced_watcher_gets_single_revisions_and_a_late_one_gets_batches() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(folder.path(), &[]);
    let (mut synced, kv) = (watch(&node, 0).await, node.kv().await);
    let mut writers = tokio::task::JoinSet::new();
    for mut kv in vec![kv; 50] {
        writers.spawn(async move {
            for _ in 0..22 {
                kv.put(pb::PutRequest { key: "k".into(), value: vec![0; 2_000].into(), ..Default::default() })
                    .await
                    .unwrap();
            }
        });
    }
    for revision in 2..=1_101 {
        assert_eq!(next(&mut synced).await, (revision, vec![revision]));
    }
    writers.join_all().await;
    let mut late = watch(&node, 2).await;
    assert_eq!(next(&mut late).await, (1_101, Vec::from_iter(2..=1_001)));
    assert_eq!(next(&mut late).await, (1_101, Vec::from_iter(1_002..=1_101)));
}
