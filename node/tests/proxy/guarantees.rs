//! The gRPC proxy's guarantees on real connections. The simulator checks its state machines in depth.

use quorate_api::v3lockpb::LockRequest;
use quorate_api::v3lockpb::lock_client::LockClient;

use super::*;
use crate::calls::requiring_leader;

/// Opens a stream that requires a leader, as etcdctl and Kubernetes do, with a watcher for each of `keys`.
async fn watch_with_leader(proxy: &Proxy, keys: &[&str]) -> Watch {
    let (requests, stream) = mpsc::channel(8);
    let open = requiring_leader(ReceiverStream::new(stream));
    let replies = WatchClient::new(proxy.channel().await).watch(open).await.unwrap().into_inner();
    let mut watcher = Watch { requests, replies };
    for key in keys {
        watcher.send(RequestUnion::CreateRequest(watch(key, 0))).await;
        assert!(watcher.next().await.created);
    }
    watcher
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_stream_survives_restarts_and_a_member_that_hangs_but_ends_without_a_quorum() {
    // Each key has an upstream of its own, so every member serves one of them at first.
    const KEYS: [&str; 3] = ["a", "b", "c"];
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let mut watcher = watch_with_leader(&proxy, &KEYS).await;
    let mut write_and_receive = async |node: &Node, value: &str| {
        // The comparison makes it safe to repeat the write.
        let mut kv = node.kv().await;
        let revision = loop {
            if let Ok(reply) = kv.range(get("a")).await {
                break reply.into_inner().header.unwrap().revision;
            }
        };
        let is_unchanged = pb::Compare {
            key: "a".into(),
            result: pb::compare::CompareResult::Less as i32,
            target: pb::compare::CompareTarget::Mod as i32,
            target_union: Some(pb::compare::TargetUnion::ModRevision(revision + 1)),
            ..Default::default()
        };
        let op = |key| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put(key, value))) };
        let txn = pb::TxnRequest { compare: vec![is_unchanged], success: KEYS.map(op).into(), failure: vec![] };
        while kv.txn(txn.clone()).await.is_err() {}
        assert_eq!(watcher.events(3).await, vec![(revision + 1, EventType::Put, value.to_owned()); 3]);
    };
    nodes[0].pause();
    write_and_receive(&nodes[1], "hanging").await;
    nodes[0].resume();
    for node in &mut nodes {
        node.terminate();
        node.start_and_wait();
        write_and_receive(node, "restarted").await;
    }
    nodes[..2].iter_mut().for_each(Node::kill);
    let end = tokio::time::timeout(Duration::from_secs(60), watcher.replies.message()).await.unwrap().unwrap_err();
    assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: no leader"));
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_is_reported_without_a_write_and_watch_ids_are_not_reused() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let mut watcher = Watch::open(proxy.channel().await, watch("k", 0)).await;
    watcher.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = watcher.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 1));
    watcher.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    watcher.send(RequestUnion::CreateRequest(watch("k", 0))).await;
    assert!(watcher.next().await.canceled);
    assert_eq!(watcher.next().await.watch_id, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_read_delays_nobody_and_loses_nothing() {
    const WRITES: usize = 24;
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let open = async || {
        let (requests, stream) = mpsc::channel(1);
        requests.send(request(RequestUnion::CreateRequest(watch("k", 2)))).await.unwrap();
        let mut client = WatchClient::new(proxy.channel().await).max_decoding_message_size(usize::MAX);
        Watch { requests, replies: client.watch(ReceiverStream::new(stream)).await.unwrap().into_inner() }
    };
    let (mut slow, mut fast, mut kv) = (open().await, open().await, nodes[0].kv().await);
    let mut written = Vec::new();
    for _ in 0..WRITES {
        kv.put(put("k", &"v".repeat(500_000))).await.unwrap();
        written.extend(fast.events(1).await);
    }
    assert!(written.iter().map(|(revision, ..)| *revision).eq((2..).take(WRITES)));
    assert!(slow.events(WRITES).await == written);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_serves_neither_compacted_revisions_nor_keys_that_other_services_have_changed() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let channel = proxy.channel().await;
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel.clone()));
    let locks = pb::RangeRequest { range_end: "lock0".into(), ..serializable("lock/") };
    assert_eq!(kv.range(locks.clone()).await.unwrap().into_inner().count, 0);
    let lease = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
    LockClient::new(channel).lock(LockRequest { name: "lock".into(), lease }).await.unwrap();
    assert_eq!(kv.range(locks.clone()).await.unwrap().into_inner().count, 1);
    leases.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.unwrap();
    assert_eq!(kv.range(locks.clone()).await.unwrap().into_inner().count, 0);
    assert_eq!(leases.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.unwrap_err().code(), Code::NotFound);

    let past = pb::RangeRequest { revision: 2, serializable: false, ..locks };
    assert_eq!(kv.range(past.clone()).await.unwrap().into_inner().count, 1);
    nodes[0].kv().await.compact(pb::CompactionRequest { revision: 3, physical: false }).await.unwrap();
    let refusal = kv.range(pb::RangeRequest { serializable: true, ..past }).await.unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: mvcc: required revision has been compacted");
}
