//! A gRPC proxy that is far from its member. With one round trip per request, these tests would need many minutes.

use quorate_launcher::relay::Relay;
use tokio::time::timeout;

use super::*;

const DEADLINE: Duration = Duration::from_secs(120);

/// Starts a proxy whose round trips to `node` take 100 ms.
fn distant_proxy(folder: &Path, node: &Node) -> (Proxy, Relay) {
    let (address, member) = (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", node.client_port));
    let relay = Relay::start(&address, &member, |_| Duration::from_millis(50)).unwrap();
    (Proxy::start_at(folder, "grpc-proxy", "started gRPC proxy", &[address], &[]), relay)
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_alives_overlap_and_are_answered_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let (proxy, _relay) = distant_proxy(folder.path(), &nodes[0]);
    let mut lease = LeaseClient::new(proxy.channel().await);
    for id in [1, 2] {
        lease.lease_grant(pb::LeaseGrantRequest { id, ttl: 1000 * id }).await.unwrap();
    }
    // The lease 3 does not exist.
    let ids = (0..5000).map(|number| 1 + number % 3);
    let requests = tokio_stream::iter(ids.clone().map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut replies = lease.lease_keep_alive(requests).await.unwrap().into_inner();
    let read_all = async {
        for id in ids {
            let reply = replies.message().await.unwrap().unwrap();
            assert_eq!((reply.id, reply.ttl), (id, if id == 3 { 0 } else { 1000 * id }));
        }
        assert_eq!(replies.message().await.unwrap(), None);
    };
    timeout(DEADLINE, read_all).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: creates many watchers"]
async fn creations_of_watchers_overlap_and_are_answered_in_order() {
    const WATCHERS: i64 = 2000;
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let (proxy, _relay) = distant_proxy(folder.path(), &nodes[0]);
    let create = |watch_id| request(RequestUnion::CreateRequest(pb::WatchCreateRequest { watch_id, ..watch("k", 0) }));
    let requests = tokio_stream::iter((1..=WATCHERS).map(create));
    let mut replies = WatchClient::new(proxy.channel().await).watch(requests).await.unwrap().into_inner();
    let read_all = async {
        for id in 1..=WATCHERS {
            let reply = replies.message().await.unwrap().unwrap();
            assert_eq!((reply.watch_id, reply.created, reply.canceled), (id, true, false));
        }
    };
    timeout(DEADLINE, read_all).await.unwrap();
}
