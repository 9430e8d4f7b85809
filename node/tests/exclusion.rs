//! A running cluster detects a member whose applied state has diverged or is damaged, excludes its incarnation and
//! rebuilds it.

use std::fs;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::grpc::health::v1::health_client::HealthClient;
use quorate_api::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use quorate_api::v3electionpb::election_client::ElectionClient;
use quorate_api::v3electionpb::{LeaderRequest, LeaderResponse};
use quorate_core::rows::{RowWrite, Rows as _};
use quorate_core::{Blob, Generation, store};
use quorate_member::backend::{Backend as _, Backends as _};
use quorate_storage::fjall::{FjallBackends, Options};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::calls::watch_key;
use crate::hung_disk::HungDisk;
use crate::process::{Node, TIMEOUT, cluster, start_all, started, try_http_get, wait_for};

fn put(key: &str, value: impl Into<Vec<u8>>) -> pb::PutRequest {
    let value: Vec<u8> = value.into();
    pb::PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

async fn alarms(node: &Node) -> Vec<pb::AlarmMember> {
    let mut client = MaintenanceClient::new(node.channel().await);
    client.alarm(pb::AlarmRequest::default()).await.unwrap().into_inner().alarms
}

async fn hash(node: &Node) -> (u32, i64) {
    node.catch_up().await;
    let reply = node.hash_kv(0).await;
    (reply.hash, reply.hash_revision)
}

/// `diverged` is excluded, rebuilt and readmitted; then it has what the others have, and no alarm is on.
async fn is_replaced(nodes: &mut [Node], diverged: usize) {
    let excluded = async || nodes[diverged].log().contains("starting over as a recovering member");
    wait_for("it is not excluded", &nodes[diverged], excluded).await;
    comes_back(nodes, diverged).await;
}

/// The cluster excludes a member whose files are damaged. Or a compaction reads the damage first and ends the process;
/// then it is started again.
async fn is_excluded(diverged: &mut Node) {
    let until = Instant::now() + Duration::from_secs(60);
    while !diverged.log().contains("starting over as a recovering member") {
        assert!(Instant::now() < until, "it is not excluded:\n{}", diverged.log());
        if diverged.has_ended() {
            return diverged.start();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// `diverged` is rebuilt and readmitted; then it has what the others have, and no alarm is on.
async fn comes_back(nodes: &mut [Node], diverged: usize) {
    // The others serve meanwhile.
    nodes[(diverged + 1) % 3].kv().await.put(put("k", "meanwhile")).await.unwrap();
    wait_for("it does not come back", &nodes[diverged], async || {
        nodes[diverged].log().matches(r#""recovery-state":"Normal""#).count() >= 2
            && http_get_ok(nodes[diverged].client_port)
    })
    .await;
    wait_for("the alarm stays on", &nodes[diverged], async || alarms(&nodes[(diverged + 1) % 3]).await.is_empty())
        .await;
    nodes[diverged].kv().await.put(put("k", "again")).await.unwrap();
    let expected = hash(&nodes[(diverged + 1) % 3]).await;
    assert_eq!(hash(&nodes[diverged]).await, expected);
    assert_eq!(hash(&nodes[(diverged + 2) % 3]).await, expected);
    assert!(
        !nodes[(diverged + 1) % 3].log().contains("starting over")
            && !nodes[(diverged + 2) % 3].log().contains("starting over")
    );
}

fn http_get_ok(port: u16) -> bool {
    try_http_get(port, "/health").is_ok_and(|answer| answer.contains(r#""true""#))
}

fn generation(node: &Node) -> PathBuf {
    let mut folders: Vec<PathBuf> =
        fs::read_dir(node.data_dir().join("member/kv")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(folders.len(), 1, "{folders:?}");
    folders.remove(0)
}

/// Every value of `k` is something else.
fn spoil(node: &Node) {
    let folder = generation(node);
    let number = Generation(folder.file_name().unwrap().to_str().unwrap().parse().unwrap());
    let mut backends = FjallBackends::new(folder.parent().unwrap(), Options::default()).unwrap();
    let mut backend = backends.open(number, &store::applied_index).unwrap();
    let rows = backend.snapshot();
    let mut writes = Vec::new();
    rows.scan(b"\x20k\0", b"\x20l", &mut |key, _| {
        writes.push(RowWrite { key: Blob::copy(key), value: Some("spoilt".into()) });
        ControlFlow::Continue(())
    });
    assert!(!writes.is_empty(), "the value is not on disk yet");
    backend.commit(store::applied_index(&rows), &writes).unwrap();
    drop(rows);
    backend.defragment().unwrap()().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_state_diverges_is_excluded_and_rebuilt() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = cluster(folder.path(), 3);
    let majority_disk = HungDisk::new(folder.path(), "majority");
    nodes[..2].iter_mut().for_each(|node| majority_disk.attach(node));
    // Without syncs there is no election, so a busy machine must not cost the leader its office.
    nodes.iter_mut().for_each(|node| node.flag("--election-timeout", "2000"));
    nodes.iter_mut().for_each(|node| node.add_flags(&["--snapshot-count=1"]));
    start_all(&mut nodes);
    for n in 0..5 {
        nodes[0].kv().await.put(put("k", format!("v{n}"))).await.unwrap();
    }
    // Or it would apply the last puts again when it starts, over the spoilt values.
    nodes[2].flush().await;
    nodes[2].kill();
    spoil(&nodes[2]);
    nodes[2].start_and_wait();
    let spoilt = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let found = nodes[2].kv().await.range(spoilt).await.unwrap().into_inner();
    assert_eq!(&found.kvs[0].value[..], b"spoilt", "the test's own premise");
    let op = |key: &str| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put(key, "1"))) };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "k".into(),
            target: pb::compare::CompareTarget::Value.into(),
            target_union: Some(pb::compare::TargetUnion::Value("v4".into())),
            ..Default::default()
        }],
        success: vec![op("then")],
        failure: vec![op("else")],
    };
    let streams = Streams::open(&nodes[2]).await;
    let range = nodes[2].kv().await;
    let mut maintenance = MaintenanceClient::new(nodes[2].channel().await);
    // A paused leader would lose the transaction.
    let own = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner();
    if own.leader == own.header.unwrap().member_id {
        let target_id = nodes[0].status().await.header.unwrap().member_id;
        maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await.unwrap();
    }
    // It diverges when the others can still compare hashes, but cannot store the alarm that would exclude it.
    nodes[2].pause();
    assert!(nodes[0].kv().await.txn(txn).await.unwrap().into_inner().succeeded);
    nodes[1].catch_up().await;
    majority_disk.hang();
    nodes[2].resume();
    wait_for("it does not find out", &nodes[2], async || nodes[2].log().contains("no longer serves clients")).await;
    streams.all_end().await;
    let mut all = range.clone();
    let serializable = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    is_silent("Range", all.range(serializable.clone()).await);
    is_silent("RangeStream", all.range_stream(serializable).await);
    is_silent("Snapshot", maintenance.snapshot(pb::SnapshotRequest {}).await);
    is_silent("Health", HealthClient::new(nodes[2].channel().await).check(HealthCheckRequest::default()).await);
    is_silent("Watch", Streams::watch(&nodes[2]).await);
    let login = pb::AuthenticateRequest { name: "root".into(), password: "p".into() };
    is_silent("Authenticate", AuthClient::new(nodes[2].channel().await).authenticate(login).await);
    let errors = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().errors;
    assert!(errors.iter().any(|it| it.starts_with("serves no clients, because its state")), "{errors:?}");
    let page = |path| try_http_get(nodes[2].client_port, path).unwrap_or_default();
    assert!(page("/livez").ends_with("ok\n") && page("/readyz/serializable_read").contains("failed"));
    assert_eq!(page("/version"), "");
    majority_disk.recover();
    is_replaced(&mut nodes, 2).await;
    assert!(nodes[2].log().contains("this member's state has diverged, so it no longer serves clients"));
}

fn is_silent<T>(what: &str, result: Result<T, Status>) {
    let status = result.map(drop).expect_err(what);
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: server stopped"), "{what}");
}

/// One open stream of every kind, of a client that asks nothing any more.
struct Streams {
    watch: Streaming<pb::WatchResponse>,
    keep_alive: Streaming<pb::LeaseKeepAliveResponse>,
    health: Streaming<HealthCheckResponse>,
    observe: Streaming<LeaderResponse>,
    /// Client's sides that stay open.
    _open: [Box<dyn std::any::Any>; 2],
}

impl Streams {
    async fn open(node: &Node) -> Self {
        let (asks, requests) = mpsc::channel::<pb::LeaseKeepAliveRequest>(1);
        let mut leases = LeaseClient::new(node.channel().await);
        let keep_alive = leases.lease_keep_alive(ReceiverStream::new(requests)).await.unwrap().into_inner();
        let mut health = HealthClient::new(node.channel().await);
        let mut health = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
        assert!(health.message().await.unwrap().is_some());
        let mut elections = ElectionClient::new(node.channel().await);
        let observe = elections.observe(LeaderRequest { name: "nobody".into() }).await.unwrap().into_inner();
        let (watches, mut watch) = Self::watch(node).await.unwrap();
        assert!(watch.message().await.unwrap().unwrap().created);
        Self { watch, keep_alive, health, observe, _open: [Box::new(asks), Box::new(watches)] }
    }

    async fn watch(node: &Node) -> Result<(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>), Status> {
        let (sender, requests) = mpsc::channel(1);
        sender.send(watch_key("nothing")).await.unwrap();
        let watch = WatchClient::new(node.channel().await).watch(ReceiverStream::new(requests)).await?;
        Ok((sender, watch.into_inner()))
    }

    /// The member ends them by itself, all of them.
    async fn all_end(mut self) {
        async fn end<T>(what: &str, stream: &mut Streaming<T>) -> Status {
            let next = tokio::time::timeout(Duration::from_secs(5), stream.message()).await;
            next.unwrap_or_else(|_| panic!("{what} goes on")).map(drop).expect_err(what)
        }
        is_silent("Watch", Err::<(), _>(end("Watch", &mut self.watch).await));
        is_silent("LeaseKeepAlive", Err::<(), _>(end("LeaseKeepAlive", &mut self.keep_alive).await));
        is_silent("Health.Watch", Err::<(), _>(end("Health.Watch", &mut self.health).await));
        is_silent("Observe", Err::<(), _>(end("Observe", &mut self.observe).await));
    }
}

/// The largest file below `folder`. One that a compaction has removed meanwhile has no size.
fn largest(folder: &Path) -> (u64, PathBuf) {
    let mut found = (0, PathBuf::new());
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let next = if path.is_dir() { largest(&path) } else { (path.metadata().map_or(0, |file| file.len()), path) };
        found = found.max(next);
    }
    found
}

/// Puts a large value, and flips a bit of it on the disk of `damaged`.
async fn flip_a_bit(nodes: &[Node], damaged: usize) {
    let mut random = 1_u64;
    let mut byte = || {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        random.to_be_bytes()[0]
    };
    let value: Vec<u8> = (0..400_000).map(|_| byte()).collect();
    nodes[0].kv().await.put(put("k", value)).await.unwrap();
    nodes[damaged].flush().await;
    // The last four write buffers stay in memory, where a read would find the intact value.
    for _ in 0..4 {
        nodes[0].kv().await.put(put("later", "v")).await.unwrap();
        nodes[damaged].flush().await;
    }
    assert!(!nodes[damaged].log().contains("damaged"), "{}", nodes[damaged].log());
    let (size, path) = largest(&generation(&nodes[damaged]));
    assert!(size > 300_000, "{}: {size} bytes", path.display());
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut at = [0];
    file.read_exact_at(&mut at, size / 2).unwrap();
    file.write_all_at(&[at[0] ^ 1], size / 2).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bit_rot_on_disk_is_found_by_the_scrub() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &["--snapshot-count=1", "--corrupt-check-time=1s"]);
    flip_a_bit(&nodes, 1).await;
    is_excluded(&mut nodes[1]).await;
    comes_back(&mut nodes, 1).await;
}

/// Regression: the scrub counted voters only once, and had a member excluded that the quorum needed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_damaged_member_is_not_excluded_while_another_is_down() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &["--snapshot-count=1", "--corrupt-check-time=1s"]);
    nodes[1].kill();
    flip_a_bit(&nodes, 2).await;
    // A compaction that met the damage would end the process: nothing is written meanwhile.
    let is_found = async || nodes[2].log().contains("the applied state on disk is damaged");
    wait_for("the damage is not found", &nodes[2], is_found).await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(!nodes[2].log().contains("starting over") && !nodes[2].has_ended(), "{}", nodes[2].log());
    assert!(alarms(&nodes[0]).await.is_empty());
    nodes[1].start_and_wait();
    // From now on a compaction may read the damage before the leader has excluded the member.
    is_excluded(&mut nodes[2]).await;
    comes_back(&mut nodes, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_ends_at_damaged_data_is_rebuilt_when_it_starts_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &["--snapshot-count=1", "--corrupt-check-time=24h"]);
    flip_a_bit(&nodes, 1).await;
    // What nobody has read yet is read from where it is stored.
    let request = pb::RangeRequest { key: "k".into(), serializable: true, ..pb::RangeRequest::default() };
    nodes[1].kv().await.range(request).await.unwrap_err();
    nodes[1].wait_end(TIMEOUT);
    assert!(!nodes[1].log().contains("this is a bug"), "{}", nodes[1].log());
    assert!(nodes[1].log().contains("the backend cannot be read"), "{}", nodes[1].log());
    nodes[1].start();
    comes_back(&mut nodes, 1).await;
    assert!(nodes[1].log().contains("is marked as damaged"), "{}", nodes[1].log());
}
