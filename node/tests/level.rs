//! The feature level of a real member, in its log and in its state, and what happens to a member whose version is too
//! old.

use std::time::Duration;

use quorate_api::quorate::peer::v1::peer_client::PeerClient;
use quorate_api::quorate::upgrade::v1::{FinalizeRequest, LevelsRequest};
use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{BASELINE, Entry, FEATURE_LEVEL, Payload, Record, Recovered};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::{BootId, FeatureLevel, watch};
use quorate_member::applier::io::Effects;
use quorate_member::applier::{Applier, Config, Input, Slices};
use quorate_member::backend::Backend as _;
use quorate_member::wal::{self, Wal};
use quorate_storage::datadir::DataDir;
use quorate_storage::fjall::{FjallBackends, Options};

use crate::auth::{secured, token, unary};
use crate::process::{Node, cluster, eventually, started_alone, unpack, wait_for};

/// Returns the cluster's feature level, after `node` has applied all committed entries.
pub(crate) async fn active_level(node: &Node) -> u32 {
    node.catch_up().await;
    unary(node.channel().await, "", LevelsRequest {}).await.unwrap().active
}

/// Waits until the cluster of `node` has risen to the baseline.
pub(crate) async fn wait_for_baseline(node: &Node) {
    wait_for("the feature level has not risen", node, async || active_level(node).await >= BASELINE.0).await;
}

/// Asks `node` to raise the cluster to this build's level.
pub(crate) async fn finalize(node: &Node, token: &str) -> Result<(), tonic::Code> {
    let answer = unary(node.channel().await, token, FinalizeRequest { level: FEATURE_LEVEL.0 }).await;
    answer.map(drop).map_err(|status| status.code())
}

/// Starts a member with `--force-new-cluster` on a directory of the first release, which has level 1.
fn forced_from_level_1(folder: &tempfile::TempDir, flags: &[&str]) -> Node {
    unpack("released/format-1-92f2cb0/one-clean.tar.xz", folder.path());
    let mut node = cluster(folder.path(), 1).remove(0);
    node.flag("--data-dir", folder.path().join("m1").to_str().unwrap());
    node.add_flags(&[&["--force-new-cluster"], flags].concat());
    node.start_and_wait();
    node
}

fn stopped(folder: &tempfile::TempDir) -> Node {
    let mut node = started_alone(folder.path(), &[]);
    node.terminate();
    node
}

fn levels_raised(recovered: &Recovered) -> Vec<FeatureLevel> {
    let level = |entry: &Entry| {
        let Payload::Command(command) = &entry.payload else { return None };
        match codec::decode(command.0.clone()) {
            Ok(Proposal { operation: Operation::V3(Command::RaiseFeatureLevel(level)), .. }) => Some(level),
            _ => None,
        }
    };
    recovered.entries.iter().filter_map(level).collect()
}

/// The entry by which a leader of another build raises the level beyond this one, as the next one of this log.
fn raised_beyond(recovered: &Recovered) -> Entry {
    let last = recovered.entries.last().expect("a member that served has entries");
    let origin = Origin { member: recovered.identity.member, boot_id: BootId(1), sequence: 1 };
    let command = Command::RaiseFeatureLevel(FeatureLevel(99));
    let proposal = Proposal::new(origin.into(), command, Author::Member);
    Entry { term: last.term, index: last.index.next(), payload: Payload::Command(codec::encode(&proposal)) }
}

/// It ends by itself, says why, and leaves everything that a newer version needs.
fn assert_refuses(node: &mut Node) {
    let before = node.log().len();
    node.start();
    assert_eq!(node.wait_end(Duration::from_secs(30)), Some(1));
    let text = format!(
        "the cluster's feature level is 99, and this version supports levels up to {FEATURE_LEVEL}: start this member \
         with a version that supports 99"
    );
    let log = node.log();
    assert!(log[before..].contains(&text), "{log}");
    assert!(!log[before..].contains("moved aside") && !log[before..].contains("this is a bug"), "{log}");
}

#[test]
fn a_single_member_raises_the_feature_level_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = stopped(&folder);
    node.start_and_wait();
    node.terminate();
    let (_, recovered) =
        Wal::open(DataDir::open(&node.data_dir()).unwrap().wal().unwrap(), wal::Options::default()).unwrap();
    assert_eq!(levels_raised(&recovered), [FEATURE_LEVEL]);
}

#[test]
fn a_member_that_is_too_old_for_its_log_stops_and_one_too_old_for_its_state_does_not_start() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = stopped(&folder);
    let data_dir = DataDir::open(&node.data_dir()).unwrap();
    let (mut log, recovered) = Wal::open(data_dir.wal().unwrap(), wal::Options::default()).unwrap();
    let raise = raised_beyond(&recovered);
    log.append(&[Record::Entry(raise.clone())]).unwrap();
    log.sync().unwrap();
    drop((log, data_dir));
    assert_refuses(&mut node);
    assert_refuses(&mut node);

    let data_dir = DataDir::open(&node.data_dir()).unwrap();
    let (log, recovered) = Wal::open(data_dir.wal().unwrap(), wal::Options::default()).unwrap();
    assert_eq!(levels_raised(&recovered), [FEATURE_LEVEL, FeatureLevel(99)]);
    let config = Config {
        member: recovered.identity.member,
        watch: watch::Config {
            progress_interval: Duration::from_secs(600),
            stream_bytes_max: 1 << 20,
            ring_bytes_max: 1 << 20,
            history_bytes_max: 1 << 20,
            seed: 1,
        },
        flush_entries: 1,
        session_ttl: Duration::from_secs(300),
        sessions_since: raise.index,
        slices: Slices::default(),
        feature_level_max: FeatureLevel(99),
    };
    let backends = FjallBackends::new(&data_dir.kv(), Options::of(config.member)).unwrap();
    let mut newer = Applier::open(config, backends, recovered.generation).unwrap();
    let entries = recovered.entries.iter().filter(|entry| newer.applied() < entry.index && entry.index <= raise.index);
    let entries = entries.cloned().collect();
    newer.run_turn(quorate_core::Instant(1), &mut [Input::Apply(entries)].into(), &mut Effects::default()).unwrap();
    eventually("the raise is durable", || newer.backend().durable() >= raise.index);
    drop((newer, log, data_dir));
    assert_refuses(&mut node);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_the_first_release_rises_to_the_baseline_by_itself() {
    let folder = tempfile::tempdir().unwrap();
    let node = forced_from_level_1(&folder, &["--enable-v2"]);
    wait_for_baseline(&node).await;
    assert_eq!(active_level(&node).await, BASELINE.0);
    assert_eq!(crate::v2::keys(&node, "PUT /k", "value=v")["node"]["value"], "v");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_expects_the_keep_alives_of_an_unsupported_release_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(folder.path(), &[]);
    let mut request = tonic::Request::new(tokio_stream::empty());
    request.metadata_mut().insert("quorate-duplex", "1".parse().unwrap());
    let refusal = PeerClient::connect(node.peer_url()).await.unwrap().exchange(request).await.unwrap_err();
    assert!(refusal.message().contains("all members must run 0.5.0 or later"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_root_may_finalize_an_upgrade() {
    let folder = tempfile::tempdir().unwrap();
    let node = started_alone(folder.path(), &[]);
    secured(std::slice::from_ref(&node)).await;
    assert_eq!(finalize(&node, &token(&node, "writer").await.unwrap()).await, Err(tonic::Code::PermissionDenied));
    finalize(&node, &token(&node, "root").await.unwrap()).await.unwrap();
}
