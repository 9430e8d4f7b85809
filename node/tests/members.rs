//! Tests membership changes on real members: growing under load, replacing failed members, learners, and rejected
//! changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_member::rpc::Rpc;
use quorate_member::service::Method as _;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::calls::{put, refusal};
use crate::process::{self, Node, add, joiner, started, started_alone, until_ok, wait_for};

async fn client(node: &Node) -> ClusterClient<Channel> {
    ClusterClient::new(node.channel().await)
}

async fn list(node: &Node) -> Vec<pb::Member> {
    let request = pb::MemberListRequest { linearizable: true };
    until_ok(node, async || client(node).await.member_list(request).await).await.into_inner().members
}

async fn id_of(name: &str, by: &Node) -> u64 {
    list(by).await.iter().find(|member| member.name == name).expect("a member").id
}

async fn remove(by: &Node, id: u64) -> Vec<pb::Member> {
    let request = pb::MemberRemoveRequest { id };
    until_ok(by, async || client(by).await.member_remove(request).await).await.into_inner().members
}

async fn keys(node: &Node) -> Vec<String> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), keys_only: true, ..Default::default() };
    let found = node.kv().await.range(all).await.unwrap().into_inner();
    found.kvs.into_iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
}

/// Puts one key after the other until told to stop; the keys that were acknowledged.
fn load(node: &Node) -> (Arc<AtomicBool>, tokio::task::JoinHandle<Vec<String>>) {
    let stop = Arc::new(AtomicBool::new(false));
    let (stopped, port) = (Arc::clone(&stop), node.client_port);
    let writer = tokio::spawn(async move {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
        let mut kv = KvClient::new(endpoint.connect_lazy());
        let mut acknowledged = Vec::new();
        for n in 0.. {
            if stopped.load(Ordering::Relaxed) {
                break;
            }
            let key = format!("load{n:06}");
            if kv.put(put(&key, "v")).await.is_ok() {
                acknowledged.push(key);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        acknowledged
    });
    (stop, writer)
}

fn assert_kept(acknowledged: &[String], found: &[String]) {
    let lost: Vec<&String> = acknowledged.iter().filter(|key| found.binary_search(key).is_err()).collect();
    assert!(lost.is_empty(), "{} of {} acknowledged keys are lost: {lost:?}", lost.len(), acknowledged.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs a cluster under load"]
async fn a_cluster_grows_to_five_and_shrinks_to_two_under_load_without_loss() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 1, &[]);
    let (stop, writer) = load(&nodes[0]);
    for n in 2..=5 {
        let mut node = joiner(folder.path(), n);
        let added = add(&nodes[n - 2], &mut node, false).await;
        assert_eq!(added.header.unwrap().revision, 0, "etcd leaves it out");
        let member = added.member.unwrap();
        assert_eq!((member.name.as_str(), &member.peer_ur_ls[..]), ("", &[node.peer_url()][..]));
        node.start_and_wait();
        nodes.push(node);
    }
    let all_have_names = async || list(&nodes[4]).await.iter().all(|member| !member.name.is_empty());
    wait_for("a member does not publish itself", &nodes[4], all_have_names).await;
    assert_eq!(list(&nodes[4]).await, list(&nodes[0]).await);
    // The last one is asked to go by itself, the first one leads or did.
    for gone in [4, 0, 2] {
        if gone == 0 {
            stop.store(true, Ordering::Relaxed); // Its client goes with it.
        }
        let by = if gone == 4 { 4 } else { 1 };
        let id = id_of(&format!("m{}", gone + 1), &nodes[by]).await;
        assert!(remove(&nodes[by], id).await.iter().all(|member| member.id != id));
        assert_eq!(nodes[gone].wait_end(Duration::from_secs(20)), Some(0), "{}", nodes[gone].log());
        assert!(nodes[gone].log().contains("data-dir used by this member must be removed"));
        nodes[gone].start();
        assert_eq!(nodes[gone].wait_end(Duration::from_secs(20)), Some(1), "a removed member stays away");
        assert!(nodes[gone].log().contains("server is stopping"), "{}", nodes[gone].log());
    }
    assert_eq!(list(&nodes[1]).await.len(), 2);
    nodes[3].eventually_write("last").await;
    let acknowledged = writer.await.unwrap();
    assert!(acknowledged.len() > 100, "only {} writes got through", acknowledged.len());
    assert_kept(&acknowledged, &keys(&nodes[3]).await);
    // Two are left: both are needed.
    nodes[1].kill();
    let alone = tokio::time::timeout(Duration::from_secs(2), nodes[3].write("alone")).await;
    assert!(alone.is_err() || alone.unwrap().is_err(), "one of two wrote alone");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts many processes"]
async fn a_dead_member_is_replaced_at_its_own_address_and_the_new_one_votes() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    nodes[0].write("before").await.unwrap();
    let dead = id_of("m3", &nodes[0]).await;
    nodes[2].wipe();
    assert_eq!(remove(&nodes[1], dead).await.len(), 2);
    let again = client(&nodes[1]).await.member_remove(pb::MemberRemoveRequest { id: dead }).await.unwrap_err();
    assert_eq!((again.code(), again.message()), (Code::NotFound, "etcdserver: member not found"));
    let mut next = nodes.pop().unwrap();
    let added = add(&nodes[0], &mut next, false).await;
    assert_ne!(added.member.unwrap().id, dead, "an ID is used once");
    next.start_and_wait();
    // It starts again from its own data, whatever it is told about the cluster's beginning.
    assert_eq!(next.terminate().0, Some(143));
    next.start_and_wait();
    // A member that reports ready votes, so another member can fail at once.
    nodes[0].kill();
    next.eventually_write("after").await;
    assert_eq!(keys(&next).await, ["after", "before"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_serves_few_calls_and_votes_once_it_is_promoted() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 2, &[]);
    nodes[0].write("k").await.unwrap();
    let text = |code, text: &str| (code, format!("etcdserver: {text}"));
    let mut learner = joiner(folder.path(), 3);
    // A member refuses additions for five seconds after its own start, so all requests go to the member that accepts this one.
    let added = add(&nodes[1], &mut learner, true).await;
    assert!(added.members.iter().any(|member| member.is_learner && member.peer_ur_ls == [learner.peer_url()]));
    let id = added.member.unwrap().id;
    let promote = pb::MemberPromoteRequest { id };
    let early = client(&nodes[1]).await.member_promote(promote).await;
    let not_ready = text(Code::FailedPrecondition, "can only promote a learner member which is in sync with leader");
    assert_eq!(refusal(early), not_ready);
    let mut more = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: true };
    let second = client(&nodes[1]).await.member_add(more.clone()).await;
    let too_many = text(Code::FailedPrecondition, "too many learner members in cluster");
    assert_eq!(refusal(second), too_many);
    more.peer_ur_ls = vec![nodes[0].peer_url()];
    let known = client(&nodes[1]).await.member_add(more.clone()).await;
    let exists = text(Code::FailedPrecondition, "Peer URLs already exists");
    assert_eq!(refusal(known), exists);
    more.peer_ur_ls = vec!["127.0.0.1:1".into()];
    let malformed = client(&nodes[1]).await.member_add(more).await;
    let invalid = text(Code::InvalidArgument, "given member URLs are invalid");
    assert_eq!(refusal(malformed), invalid);

    learner.start();
    let local = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let has_key = async || {
        let Some(channel) = learner.try_channel().await else { return false };
        KvClient::new(channel).range(local.clone()).await.is_ok_and(|found| found.get_ref().count == 1)
    };
    wait_for("the learner does not catch up", &learner, has_key).await;
    let linearizable = learner.kv().await.range(pb::RangeRequest { serializable: false, ..local }).await;
    let unsupported = text(Code::FailedPrecondition, "rpc not supported for learner");
    assert_eq!(refusal(linearizable), unsupported);
    assert_eq!(refusal(learner.write("x").await), unsupported);
    // It says so to everything else, and before anything else; but it lives, as far as its own probes go.
    let answered = [
        pb::StatusRequest::PATH,
        Rpc::Levels.path(),
        Rpc::ArchivePolicy.path(),
        Rpc::Sample.path(),
        Rpc::ListFlags.path(),
        "/etcdserverpb.Maintenance/Snapshot",
    ];
    for path in Rpc::ALL.iter().map(|rpc| rpc.path()).filter(|path| !path.starts_with("/grpc.reflection.")) {
        let answer = empty(&learner, path).await;
        if answered.contains(&path) {
            answer.expect(path);
        } else {
            assert_eq!(refusal(answer), unsupported, "{path}");
        }
    }
    assert!(process::http_get(learner.client_port, "/health").contains(r#""health":"true""#));
    let ready = process::http_get(learner.client_port, "/readyz?verbose");
    assert!(ready.contains("[-]non_learner failed: not supported for learner"), "{ready}");
    assert!(ready.contains("[+]linearizable_read ok"), "{ready}");

    let promoted = until_ok(&nodes[1], async || client(&nodes[1]).await.member_promote(promote).await).await;
    assert!(promoted.get_ref().members.iter().all(|member| !member.is_learner));
    let voting = client(&nodes[1]).await.member_promote(promote).await;
    let no_learner = text(Code::FailedPrecondition, "can only promote a learner member");
    assert_eq!(refusal(voting), no_learner);
    nodes[0].kill();
    learner.eventually_write("x").await;
}

/// Sends an empty message to `path` and takes the first answer, whatever it says.
async fn empty(node: &Node, path: &'static str) -> Result<(), Status> {
    let mut client = tonic::client::Grpc::new(node.channel().await);
    client.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let path = axum::http::uri::PathAndQuery::from_static(path);
    let mut answers = client.streaming(tonic::Request::new(tokio_stream::iter([()])), path, codec).await?.into_inner();
    let first = tokio::time::timeout(Duration::from_secs(5), answers.message()).await;
    first.expect("an answer comes").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_while_others_have_never_started() {
    let folder = tempfile::tempdir().unwrap();
    let first = started_alone(folder.path(), &["--max-learners=3", "--strict-reconfig-check=false"]);
    let mut added = [2, 3, 4].map(|number| joiner(folder.path(), number));
    for node in &mut added {
        add(&first, node, true).await;
    }
    added[2].add_flags(&["--max-learners=3"]);
    added[2].start_and_wait();
    assert_eq!(list(&first).await.iter().filter(|member| member.name.is_empty()).count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_not_added_cannot_join() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(&folder, 1, &[]);
    let mut stranger = joiner(folder.path(), 2);
    stranger.joins(&list(&nodes[0]).await, 0);
    stranger.start();
    assert_eq!(stranger.wait_end(Duration::from_secs(20)), Some(1));
    assert!(stranger.log().contains("no member has these peer URLs"), "{}", stranger.log());
    drop(nodes);
    stranger.start();
    assert_eq!(stranger.wait_end(Duration::from_secs(20)), Some(1));
    assert!(stranger.log().contains("cannot fetch cluster info from peer urls"), "{}", stranger.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_moves_is_found_at_its_new_address() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    let initial_cluster = &nodes[2].flag_value("--initial-cluster");
    let id = id_of("m3", &nodes[0]).await;
    nodes[2].kill();
    nodes[2].moves();
    let update = pb::MemberUpdateRequest { id, peer_ur_ls: vec![nodes[2].peer_url()] };
    let members = client(&nodes[0]).await.member_update(update).await.unwrap().into_inner().members;
    assert!(members.iter().any(|member| member.id == id && member.peer_ur_ls == [nodes[2].peer_url()]));
    nodes[0].write("k").await.unwrap();
    nodes[2].flag("--initial-cluster", initial_cluster);
    nodes[2].start_and_wait();
    nodes[0].kill();
    nodes[2].eventually_write("x").await;
}

/// Writes `k` before its disk is replaced, and `x` once it serves again.
async fn comes_back_with_another_disk(node: &mut Node) {
    node.write("k").await.unwrap();
    node.wipe();
    node.start_and_wait();
    node.eventually_write("x").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_new_disk_finds_those_that_have_moved_since_its_command_line_was_written() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 3, &[]);
    for moved in [1, 2] {
        let id = id_of(&nodes[moved].name, &nodes[0]).await;
        nodes[moved].kill();
        nodes[moved].moves();
        let update = pb::MemberUpdateRequest { id, peer_ur_ls: vec![nodes[moved].peer_url()] };
        client(&nodes[0]).await.member_update(update).await.unwrap();
        nodes[moved].start_and_wait();
    }
    comes_back_with_another_disk(&mut nodes[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: it rebuilds a member three times"]
async fn an_outdated_initial_cluster_rebuilds_a_member_but_not_a_removed_one() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 4, &[]);
    remove(&nodes[0], id_of("m4", &nodes[0]).await).await;
    nodes[3].kill();
    nodes[0].eventually_write("k").await;
    let members = list(&nodes[0]).await;
    let (first, own) = (format!("m1={}", nodes[0].peer_url()), format!("m3={}", nodes[2].peer_url()));
    // With `new`, the last list describes a cluster with another ID.
    let lists = [("existing", None), ("existing", Some(first.clone())), ("new", Some(format!("{first},{own}")))];
    for (state, initial_cluster) in lists {
        let node = &mut nodes[2];
        node.wipe();
        node.flag("--initial-cluster-state", state);
        initial_cluster.iter().for_each(|list| node.flag("--initial-cluster", list));
        node.start_and_wait();
        assert_eq!(list(node).await, members);
        assert_eq!(keys(node).await, ["k"]);
    }
    for (state, reason) in [("new", "permanently removed"), ("existing", "no member has these peer URLs")] {
        let removed = &mut nodes[3];
        std::fs::remove_dir_all(removed.data_dir()).unwrap();
        let earlier_log = removed.log().len();
        removed.flag("--initial-cluster-state", state);
        removed.start();
        removed.wait_end(Duration::from_secs(60));
        assert!(removed.log()[earlier_log..].contains(reason), "{}", removed.log());
    }
    assert_eq!(list(&nodes[0]).await, members);
}

/// Its flags tell it to bootstrap a cluster, and its followers send nothing as long as they take it for the leader.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: it waits for an election and a recovery"]
async fn a_leader_that_loses_its_disk_rejoins_instead_of_bootstrapping_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 1, &[]);
    for n in 2..=3 {
        let mut node = joiner(folder.path(), n);
        let id = add(&nodes[0], &mut node, true).await.member.unwrap().id;
        node.start_and_wait();
        nodes.push(node);
        // Once that is answered it votes.
        let promote = pb::MemberPromoteRequest { id };
        until_ok(&nodes[0], async || client(&nodes[0]).await.member_promote(promote).await).await;
    }
    comes_back_with_another_disk(&mut nodes[0]).await;
    assert_eq!(keys(&nodes[0]).await, ["k", "x"]);
    assert_eq!(list(&nodes[0]).await, list(&nodes[1]).await);
}
