//! The members of a serving etcd cluster are replaced one by one.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

use super::cluster::{
    Cluster, Program, Watch, call, enable_authentication, hash, keep_alive, local_keys, log_in, members, metric,
    migration, replace, retry, status, wait_equal, wait_migration, wait_switched, write,
};
use super::peer_port::assert_refuses_etcd;
use crate::auth::unary;
use crate::calls::{get, put};
use crate::process::{Node, TIMEOUT, free_port, wait_for};

/// Checks that all members have the same history up to `revision`.
async fn assert_same_history(nodes: &[Node], token: &str, revision: i64) {
    for node in &nodes[1..] {
        assert_eq!(hash(node, token, revision).await, hash(&nodes[0], token, revision).await, "{}", node.name);
    }
}

/// Checks that a Quorate member refuses every change of members before the switch, and names the etcd to ask instead.
async fn assert_member_changes_name(etcd: &Node, quorate: &Node, token: &str, id: u64) {
    let peer_ur_ls = vec![format!("http://127.0.0.1:{}", free_port())];
    for refusal in [
        call(quorate, token, pb::MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: true }).await.err(),
        call(quorate, token, pb::MemberUpdateRequest { id, peer_ur_ls }).await.err(),
        call(quorate, token, pb::MemberPromoteRequest { id }).await.err(),
        call(quorate, token, pb::MemberRemoveRequest { id }).await.err(),
    ] {
        let refusal = refusal.expect("a change of members has succeeded");
        assert!(refusal.message().contains(&format!("127.0.0.1:{}", etcd.client_port)), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn revisions_ids_leases_watches_and_tokens_carry_over() {
    let program = Program::configured();
    // With a shorter timeout, a busy machine could stall the last etcd long enough for an unplanned switch.
    let mut cluster = Cluster::start(&program, 3, &["--election-timeout=1000"]).await;
    let nodes = &mut cluster.nodes;
    let (members_before, before) = (members(&nodes[0], "").await, status(&nodes[0]).await.header.unwrap());
    retry(&nodes[2], "", pb::LeaseGrantRequest { id: 1, ttl: 600 }).await;
    retry(&nodes[2], "", pb::PutRequest { lease: 1, ..put("leased", "value") }).await;
    enable_authentication(&nodes[2]).await;

    replace(&mut nodes[0]);
    // A member forgets simple tokens when it restarts, so this token is issued after the first replacement.
    let token = &log_in(&nodes[2], "root").await;
    let mut watch = Watch::open(&nodes[0], token).await;
    write(&nodes[0], token, "one of three").await;
    replace(&mut nodes[1]);
    let revision = write(&nodes[0], token, "two of three").await;
    assert_eq!(keep_alive(&nodes[0], token, 1).await, 600);
    // The refusal names a member that ran etcd at the last periodic check.
    wait_migration("the replaced member still counts as etcd", &nodes[0], |page| {
        page["peers"].as_object().is_some_and(|peers| peers.values().any(|peer| peer["program"] == "quorate"))
    })
    .await;
    assert_member_changes_name(&nodes[2], &nodes[0], token, before.member_id).await;
    assert_eq!(wait_equal(&nodes[1], revision).await["phase"], "following");
    retry(&nodes[2], token, pb::LeaseGrantRequest { id: 2, ttl: 3 }).await;
    retry(&nodes[2], token, pb::PutRequest { lease: 2, ..put("expiring", "value") }).await;

    // The cluster serves before the last member is back.
    nodes[2].stop_etcd();
    write(&nodes[0], token, "after the switch").await;
    nodes[2].start_and_wait();
    for node in &*nodes {
        wait_switched(node).await;
        assert_eq!(metric(node, "following_etcd"), 0);
    }

    assert_eq!(members(&nodes[0], token).await, members_before);
    let after = retry(&nodes[0], token, get("any")).await.header.unwrap();
    assert_eq!((after.cluster_id, after.member_id), (before.cluster_id, before.member_id));
    assert!(after.raft_term > before.raft_term);
    assert_eq!(keep_alive(&nodes[0], token, 1).await, 600);
    assert_eq!(retry(&nodes[0], token, pb::LeaseTimeToLiveRequest { id: 1, keys: true }).await.keys, ["leased"]);
    let has_expired = async || retry(&nodes[0], token, get("expiring")).await.count == 0;
    wait_for("etcd's lease does not expire", &nodes[0], has_expired).await;

    let token = &log_in(&nodes[2], "root").await;
    let revision = write(&nodes[2], token, "last").await;
    let events = watch.events_until(revision).await;
    let revisions: Vec<i64> = events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
    assert_eq!(revisions, Vec::from_iter(2..=revision));
    assert_same_history(nodes, token, revision).await;

    // The members can change again.
    let add = pb::MemberAddRequest { peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())], is_learner: true };
    assert_eq!(retry(&nodes[0], token, add).await.members.len(), 4);
}

/// Clients that put new keys, one client per member. They never repeat a put.
struct Writers {
    tasks: JoinSet<Vec<String>>,
    acknowledged: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
}

impl Writers {
    fn start(nodes: &[Node], token: &str) -> Self {
        let mut writers = Self { tasks: JoinSet::new(), acknowledged: Arc::default(), is_over: Arc::default() };
        for node in nodes {
            let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", node.client_port)).unwrap();
            let endpoint = endpoint.timeout(Duration::from_secs(1));
            let (name, token) = (node.name.clone(), token.to_owned());
            let (acknowledged, is_over) = (writers.acknowledged.clone(), writers.is_over.clone());
            writers.tasks.spawn(async move {
                let (channel, mut keys) = (endpoint.connect_lazy(), Vec::new());
                for n in (0..u64::MAX).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let key = format!("{name}/{n}");
                    if unary(channel.clone(), &token, put(&key, "value")).await.is_ok() {
                        acknowledged.fetch_add(1, Ordering::Relaxed);
                        keys.push(key);
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                keys
            });
        }
        writers
    }

    /// Waits for more acknowledged puts. A failure shows the log of `node`.
    async fn wait_progress(&self, node: &Node) {
        let enough = self.acknowledged.load(Ordering::Relaxed) + 20;
        wait_for("no put succeeds", node, async || self.acknowledged.load(Ordering::Relaxed) >= enough).await;
    }

    /// Returns the keys of the acknowledged puts.
    async fn stop(self) -> Vec<String> {
        self.is_over.store(true, Ordering::Relaxed);
        self.tasks.join_all().await.concat()
    }
}

/// All calls use one JSON Web Token, which etcd issues before the migration.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn crashes_during_a_migration_lose_no_write_and_force_no_forbidden_switch() {
    let program = Program::configured();
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, "a secret that is long enough for HS256").unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", key.path().display());
    let mut cluster = Cluster::start(&program, 3, &[&jwt]).await;
    let nodes = &mut cluster.nodes;
    enable_authentication(&nodes[2]).await;
    let token = &log_in(&nodes[2], "root").await;
    let writers = Writers::start(nodes, token);

    for node in &mut nodes[..2] {
        node.add_flags(&["--forbid-unplanned-switch"]);
        // The first crash is that of etcd, and the second that of Quorate.
        for _ in 0..2 {
            writers.wait_progress(node).await;
            node.kill();
            node.start_and_wait();
        }
        assert_eq!(migration(node)["forbids_unplanned_switch"], true);
    }

    // Without the flag, the two Quorate members would elect a leader after three election timeouts.
    writers.wait_progress(&nodes[2]).await;
    nodes[2].kill();
    tokio::time::sleep(6 * Duration::from_millis(500)).await;
    nodes[2].start_etcd(&program.path);
    writers.wait_progress(&nodes[2]).await;
    for node in &nodes[..2] {
        assert_eq!(migration(node)["phase"], "following", "{}", node.log());
    }

    // The flag does not forbid the planned switch. On a busy machine, etcd may give up its handover.
    for attempt in 1.. {
        nodes[2].stop_etcd();
        if migration(&nodes[0])["phase"] == "switched" {
            break;
        }
        assert!(attempt < 3, "etcd's handover causes no switch:\n{}", nodes[0].log());
        nodes[2].start_etcd(&program.path);
        writers.wait_progress(&nodes[2]).await;
    }
    nodes[2].start_and_wait();
    writers.wait_progress(&nodes[2]).await;

    let acknowledged = writers.stop().await;
    let revision = write(&nodes[2], token, "last").await;
    assert_same_history(nodes, token, revision).await;
    let stored = retry(&nodes[2], token, local_keys()).await.kvs;
    let lost: Vec<_> = acknowledged.iter().filter(|key| stored.iter().all(|kv| kv.key != key.as_bytes())).collect();
    assert!(lost.is_empty(), "lost: {lost:?}");
    let repeated: Vec<_> = stored.iter().filter(|kv| kv.version > 1 && kv.key != "last").collect();
    assert!(repeated.is_empty(), "applied twice: {repeated:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn an_etcd_that_is_left_behind_exits() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let nodes = &mut cluster.nodes;
    let left_behind = status(&nodes[2]).await.header.unwrap();
    write(&nodes[2], "", "before").await;
    nodes[..2].iter_mut().for_each(replace);

    // The etcd leader stalls, and the Quorate majority switches without it.
    nodes[2].pause();
    wait_switched(&nodes[0]).await;
    write(&nodes[0], "", "after").await;
    nodes[2].resume();
    let stale = call(&nodes[2], "", get("after")).await;
    assert!(stale.is_err(), "etcd has confirmed a read: {stale:?}");
    nodes[2].wait_end(TIMEOUT);
    assert_refuses_etcd(&nodes[0], left_behind.member_id).await;

    // The members remember the switch.
    nodes[..2].iter_mut().for_each(Node::kill);
    nodes[0].start();
    nodes[1].start_and_wait();
    for node in &nodes[..2] {
        wait_switched(node).await;
        assert_refuses_etcd(node, left_behind.member_id).await;
    }
    nodes[2].start_etcd(&program.path);
    nodes[2].wait_end(TIMEOUT);

    // Its directory can still be converted.
    nodes[2].start_and_wait();
    assert_eq!(retry(&nodes[2], "", get("after")).await.count, 1);
    let revision = write(&nodes[2], "", "last").await;
    assert_same_history(nodes, "", revision).await;
}

/// Quorate does not dial etcd's stream for appends, so etcd keeps that of the replaced member until a write to it fails.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn etcd_counts_a_member_as_active_after_its_predecessors_stream_has_failed() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    replace(&mut cluster.nodes[0]);
    let (quorate, etcd) = (&cluster.nodes[0], &cluster.nodes[2]);
    write(quorate, "", "after the replacement").await;
    let (own, etcds) = (status(quorate).await.header.unwrap(), status(etcd).await.header.unwrap());

    let mut stream = TcpStream::connect(("127.0.0.1", etcd.peer_port)).unwrap();
    let request = format!(
        "GET /raft/stream/msgapp/{0:x} HTTP/1.1\r\nHost: etcd\r\nX-Server-From: {0:x}\r\nX-Raft-To: {1:x}\r\n\
         X-Etcd-Cluster-ID: {2:x}\r\nX-Server-Version: {3}\r\nX-Min-Cluster-Version: 3.0.0\r\n\r\n",
        own.member_id, etcds.member_id, own.cluster_id, program.version
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line).unwrap();
    assert_eq!(&status_line, b"HTTP/1.1 200");
    let failures = || etcd.log().matches(&format!("{:x} on stream MsgApp v2 (write tcp", own.member_id)).count();
    let before = failures();
    drop(stream);
    wait_for("etcd does not notice the closed stream", etcd, async || failures() > before).await;

    let peer = format!(r#""peer-id":"{:x}""#, own.member_id);
    let is_change = |line: &&str| line.contains("peer became") && line.contains(&peer);
    let is_active = async || etcd.log().lines().rfind(is_change).is_some_and(|line| line.contains("became active"));
    wait_for("the member stays inactive", etcd, is_active).await;
}
