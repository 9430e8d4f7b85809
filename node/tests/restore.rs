//! Tests the online restore with real members.

use std::fs;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::quorate::restore::v1::restore_client::RestoreClient;
use quorate_api::quorate::restore::v1::{
    BeginRestoreRequest, CommitRestoreRequest, PauseRestoreRequest, Phase, RestoreResponse, RestoreStatusRequest,
    StageRestoreRequest,
};
use quorate_api::v3electionpb::CampaignRequest;
use quorate_api::v3electionpb::election_client::ElectionClient;
use quorate_core::format::codec;
use quorate_core::restore::{AWAITED, PAUSED, Size};
use quorate_core::store::Backup;
use quorate_core::{LogIndex, Term};
use quorate_etcd::snapshot::EtcdFile;
use quorate_storage::snapshot_file::DiskFile;
use tonic::Code;

use crate::auth::unary;
use crate::calls::watch_key;
use crate::process::{Node, http_get, start_all, started, wait_for};

/// The size and the encoded chunks of a backup.
pub(crate) struct Saved {
    size: Size,
    chunks: Vec<bytes::Bytes>,
}

pub(crate) async fn save(node: &Node) -> Saved {
    node.catch_up().await;
    let mut client = MaintenanceClient::new(node.channel().await);
    let (mut stream, mut bytes) = (client.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner(), Vec::new());
    while let Some(piece) = stream.message().await.unwrap() {
        bytes.extend_from_slice(&piece.blob);
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let file = EtcdFile::open(DiskFile::open_checked(file.path()).unwrap()).unwrap();
    let backup = Backup::new(&file, &file.import(LogIndex(1), Term(1)).unwrap(), &file.v2().unwrap()).unwrap();
    let chunks = backup.chunks(&file, 200).map(|chunk| codec::encode(&chunk.unwrap()).0).collect();
    Saved { size: backup.size(), chunks }
}

async fn status(node: &Node, id: u64) -> RestoreResponse {
    RestoreClient::new(node.channel().await).restore_status(RestoreStatusRequest { id }).await.unwrap().into_inner()
}

/// Begins a restore, and waits for the members' decision.
async fn begin(node: &Node, id: u64, Size { bytes, index_bytes }: Size) -> Result<RestoreResponse, tonic::Status> {
    let mut client = RestoreClient::new(node.channel().await);
    let request = BeginRestoreRequest { id, bytes, index_bytes };
    let is_starting = |status: tonic::Status| status.code() == Code::Unavailable;
    wait_for("the restore begins", node, async || !client.begin_restore(request).await.is_err_and(is_starting)).await;
    client.begin_restore(request).await?;
    wait_for("the members decide", node, async || status(node, id).await.phase() != Phase::Checking).await;
    Ok(status(node, id).await)
}

async fn stage(node: &Node, id: u64, saved: &Saved) {
    assert_eq!(begin(node, id, saved.size).await.unwrap().phase(), Phase::Staging);
    let mut client = RestoreClient::new(node.channel().await);
    for (sequence, chunk) in (0..).zip(saved.chunks.clone()) {
        client.stage_restore(StageRestoreRequest { id, sequence, chunk }).await.unwrap();
    }
}

async fn pause(node: &Node, id: u64) -> RestoreResponse {
    RestoreClient::new(node.channel().await).pause_restore(PauseRestoreRequest { id }).await.unwrap().into_inner()
}

/// Opens a watch on a key that never changes.
async fn watch(channel: tonic::transport::Channel) -> tonic::Streaming<pb::WatchResponse> {
    let request = watch_key("unchanged");
    let mut watch = WatchClient::new(channel).watch(tokio_stream::iter([request])).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    watch
}

/// Pauses the cluster, commits a stage, and returns the new revision.
async fn commit(node: &Node, id: u64, saved: &Saved) -> i64 {
    pause(node, id).await;
    let request = CommitRestoreRequest { id, chunks: saved.chunks.len() as u64, revision: 0, replaces_users: false };
    let reply = RestoreClient::new(node.channel().await).commit_restore(request).await.unwrap().into_inner();
    assert_eq!(reply.phase(), Phase::Done, "{reply:?}");
    reply.revision
}

pub(crate) async fn restore(node: &Node, saved: &Saved) -> i64 {
    stage(node, 1, saved).await;
    commit(node, 1, saved).await
}

async fn all(node: &Node) -> Result<Vec<quorate_api::mvccpb::KeyValue>, tonic::Status> {
    let request = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    Ok(node.kv().await.range(request).await?.into_inner().kvs)
}

/// Returns a backup of a few keys, and those keys.
async fn filled(node: &Node) -> (Saved, Vec<quorate_api::mvccpb::KeyValue>) {
    for n in 0..10 {
        node.write(&format!("k{}", n % 7)).await.unwrap();
    }
    (save(node).await, all(node).await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_survives_kills_and_reaches_a_member_that_was_down() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    let (saved, keys) = filled(&nodes[0]).await;
    nodes[0].write("later").await.unwrap();
    stage(&nodes[1], 1, &saved).await;
    nodes.iter_mut().for_each(Node::kill);
    start_all(&mut nodes[..2]);
    assert_eq!(all(&nodes[0]).await.unwrap().len(), keys.len() + 1);

    let revision = commit(&nodes[0], 1, &saved).await;
    assert_eq!(revision, 14);

    nodes[0].kill();
    nodes[0].start();
    nodes[2].start();
    nodes[0].wait_ready(3);
    nodes[2].wait_ready(2);
    for node in &nodes {
        assert_eq!(all(node).await.unwrap(), keys);
    }
    nodes[2].write("after").await.unwrap();
    assert_eq!(commit(&nodes[2], 1, &saved).await, revision);
    assert_eq!(all(&nodes[0]).await.unwrap().len(), keys.len() + 1, "a repeated commit changes nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_carries_a_stage_to_a_member_that_has_lost_its_disk() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &["--snapshot-count=1", "--snapshot-catchup-entries=1"]);
    let (saved, keys) = filled(&nodes[0]).await;
    stage(&nodes[0], 1, &saved).await;
    nodes[2].wipe();
    for node in &nodes[..2] {
        node.flush().await;
        wait_for("a put succeeds", node, async || node.write("later").await.is_ok()).await;
    }
    nodes[2].start_and_wait();
    nodes[2].wait_log("snapshot");
    commit(&nodes[2], 1, &saved).await;
    assert_eq!(all(&nodes[2]).await.unwrap(), keys);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_exceeds_the_quota_the_disk_or_the_memory_is_refused() {
    const HUGE: u64 = 1 << 55;
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(&folder, 1, &[&format!("--quota-backend-bytes={}", 2 * HUGE)]);
    assert_eq!(begin(&nodes[0], 0, Size { bytes: 0, index_bytes: 0 }).await.unwrap_err().code(), Code::InvalidArgument);
    let refusal = begin(&nodes[0], 1, Size { bytes: 2 * HUGE, index_bytes: 0 }).await.unwrap_err();
    assert!(refusal.code() == Code::ResourceExhausted && refusal.message().contains("quota"), "{refusal}");
    for (id, bytes, index_bytes, text) in [(2, HUGE, 0, "free disk space"), (3, 0, HUGE, "of memory")] {
        let reply = begin(&nodes[0], id, Size { bytes, index_bytes }).await.unwrap();
        assert!(reply.phase() == Phase::Failed && reply.reason.contains(text), "{reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_members_await_a_restore_even_after_a_restart_without_the_flag() {
    let (lost, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (saved, keys) = filled(&started(&lost, 1, &[])[0]).await;
    let mut nodes = started(&folder, 3, &["--await-restore"]);
    let flags = nodes[0].flags().into_iter().filter(|flag| flag != "--await-restore").collect();
    nodes[0].kill();
    nodes[0].replace_flags(flags);
    nodes[0].start_and_wait();
    for node in &nodes {
        for refusal in [all(node).await.unwrap_err(), node.write("k").await.unwrap_err()] {
            assert!(refusal.code() == Code::Unavailable && refusal.message().starts_with(AWAITED), "{refusal}");
        }
        assert!(http_get(node.client_port, "/readyz").contains(AWAITED));
        assert!(http_get(node.client_port, "/livez").ends_with("ok\n"));
        assert!(status(node, 0).await.awaits_restore);
    }
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: true };
    assert!(unary(nodes[0].channel().await, "", add).await.unwrap_err().message().starts_with(AWAITED));
    restore(&nodes[0], &saved).await;
    nodes[1].kill();
    nodes[1].start_and_wait();
    for node in &nodes {
        wait_for("it is ready", node, async || http_get(node.client_port, "/health").contains("true")).await;
        assert_eq!(all(node).await.unwrap(), keys);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_candidate_does_not_win_when_a_restore_removes_its_key() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(&folder, 1, &[]);
    let saved = save(&nodes[0]).await;
    let mut client = ElectionClient::new(nodes[0].channel().await);
    let request = || CampaignRequest { name: "e".into(), ..Default::default() };
    client.campaign(request()).await.unwrap();
    let waiting = tokio::spawn(async move { client.campaign(request()).await });
    wait_for("it has queued", &nodes[0], async || all(&nodes[0]).await.unwrap().len() == 2).await;
    restore(&nodes[0], &saved).await;
    assert_eq!(waiting.await.unwrap().unwrap_err().message(), PAUSED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_ends_streams_refuses_calls_and_shows_in_probes_metrics_and_logs() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    let (saved, keys) = filled(&nodes[0]).await;
    assert!(!begin(&nodes[0], 2, saved.size).await.unwrap().has_sessions);
    // Only this member knows of the watch.
    let mut watch = watch(nodes[2].channel().await).await;
    stage(&nodes[0], 1, &saved).await;
    let reply = pause(&nodes[0], 1).await;
    assert_eq!((reply.phase(), reply.has_sessions), (Phase::Paused, true));

    let end = watch.message().await.unwrap_err();
    assert_eq!((end.code(), end.message()), (Code::Unavailable, PAUSED));
    let node = &nodes[2];
    for refusal in [all(node).await.unwrap_err(), node.write("k").await.unwrap_err()] {
        assert_eq!((refusal.code(), refusal.message()), (Code::Unavailable, PAUSED));
    }
    assert!(http_get(node.client_port, "/readyz").contains(PAUSED));
    assert!(http_get(node.client_port, "/livez").ends_with("ok\n"));
    assert!(http_get(node.client_port, "/metrics").contains("\nquorate_restore_paused 1\n"));

    commit(&nodes[0], 1, &saved).await;
    for node in &mut nodes {
        assert_eq!(all(node).await.unwrap(), keys, "no member refuses a call after the commit");
        node.wait_log("a restore has paused the cluster");
        node.wait_log("a restore has replaced all data");
        node.wait_log("another restore has begun");
    }
}
