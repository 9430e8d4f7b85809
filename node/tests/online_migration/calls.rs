//! With `--learner-serves-all`, a canary serves every call through an etcd leader, and answers as etcd does.

use std::fmt::Debug;

use quorate_api::etcdserverpb::request_op::Request as Op;
use quorate_api::v3lockpb::lock_client::LockClient;
use quorate_api::v3lockpb::{LockRequest, UnlockRequest};
use quorate_api::{authpb, etcdserverpb as pb};
use quorate_member::service::Method;

use super::cluster::{
    Cluster, Program, SHORT_TIMEOUTS, Watch, add_user, authenticate, call, grant_role, keep_alive, local_keys, log_in,
    retry, wait_equal, write,
};
use crate::calls::{get, op, put};
use crate::offline_migration::Client;
use crate::process::{Node, wait_for};

/// A canary, and an etcd in another cluster that receives the same calls.
struct Pair<'a> {
    nodes: [&'a Node; 2],
    tokens: [String; 2],
}

impl Pair<'_> {
    /// Makes a call on both members, and checks that the replies are equal. Returns whether the call succeeded.
    async fn compare<M: Method<Reply: Debug> + Clone + Debug>(&self, message: M) -> bool {
        let mut replies = Vec::new();
        for (node, token) in self.nodes.iter().zip(&self.tokens) {
            let reply = call(node, token, message.clone()).await;
            replies.push(reply.map(without_ids).map_err(|status| (status.code(), status.message().to_owned())));
        }
        assert_eq!(replies[0], replies[1], "the replies of the canary and of etcd to {message:?}");
        replies[0].is_ok()
    }

    async fn succeeds<M: Method<Reply: Debug> + Clone + Debug>(&self, message: M) {
        assert!(self.compare(message.clone()).await, "{message:?} has failed");
    }

    async fn fails<M: Method<Reply: Debug> + Clone + Debug>(&self, message: M) {
        assert!(!self.compare(message.clone()).await, "{message:?} has succeeded");
    }

    async fn log_in(&mut self, name: &str) {
        self.tokens = [log_in(self.nodes[0], name).await, log_in(self.nodes[1], name).await];
    }
}

/// Formats a reply without the header fields that differ between two clusters.
fn without_ids(reply: impl Debug) -> String {
    let is_shared = |line: &&str| !["cluster_id:", "member_id:", "raft_term:"].iter().any(|it| line.starts_with(it));
    format!("{reply:#?}").lines().map(str::trim).filter(is_shared).collect()
}

fn delete(key: &'static str, range_end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true }
}

async fn write_keys(pair: &Pair<'_>) {
    for key in ["a", "b", "c", "a"] {
        pair.succeeds(pb::PutRequest { prev_kv: true, ..put(key, key) }).await;
    }
    pair.succeeds(pb::PutRequest { ignore_value: true, ..put("b", "") }).await;
    pair.fails(pb::PutRequest { ignore_value: true, ..put("missing", "") }).await;
    pair.succeeds(delete("b", "d")).await;
    pair.succeeds(delete("missing", "")).await;
    pair.succeeds(pb::RangeRequest { revision: 4, serializable: false, ..local_keys() }).await;

    let is_missing = pb::Compare {
        key: "t".into(),
        target: pb::compare::CompareTarget::Create.into(),
        target_union: Some(pb::compare::TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let inner = pb::TxnRequest { success: vec![op(Op::RequestPut(put("nested", "1")))], ..Default::default() };
    let success = [Op::RequestPut(put("t", "1")), Op::RequestRange(local_keys()), Op::RequestTxn(inner)];
    let failure = [Op::RequestRange(get("t")), Op::RequestDeleteRange(delete("nested", ""))];
    let txn =
        pb::TxnRequest { compare: vec![is_missing], success: success.map(op).into(), failure: failure.map(op).into() };
    pair.succeeds(txn.clone()).await;
    pair.succeeds(txn).await;
}

async fn use_leases(pair: &Pair<'_>) {
    pair.succeeds(pb::LeaseGrantRequest { id: 1, ttl: 9000 }).await;
    pair.fails(pb::LeaseGrantRequest { id: 1, ttl: 9000 }).await;
    pair.succeeds(pb::LeaseGrantRequest { id: 2, ttl: 9000 }).await;
    pair.succeeds(pb::PutRequest { lease: 1, ..put("kept", "1") }).await;
    pair.succeeds(pb::PutRequest { ignore_lease: true, ..put("kept", "2") }).await;
    pair.succeeds(pb::PutRequest { lease: 2, ..put("revoked", "1") }).await;
    pair.fails(pb::PutRequest { lease: 9, ..put("no lease", "1") }).await;
    for node in pair.nodes {
        let mut locks = LockClient::new(node.channel().await);
        let key = locks.lock(LockRequest { name: "lock".into(), lease: 1 }).await.unwrap().into_inner().key;
        assert_eq!(key, "lock/1");
        locks.unlock(UnlockRequest { key }).await.unwrap();
    }
    pair.succeeds(pb::LeaseRevokeRequest { id: 2 }).await;
    pair.fails(pb::LeaseRevokeRequest { id: 2 }).await;
    pair.succeeds(pb::LeaseLeasesRequest {}).await;
    pair.succeeds(pb::LeaseTimeToLiveRequest { id: 2, keys: true }).await;
    let canary = pair.nodes[0];
    assert_eq!([keep_alive(canary, "", 1).await, keep_alive(canary, "", 2).await], [9000, 0]);
    let left = retry(canary, "", pb::LeaseTimeToLiveRequest { id: 1, keys: true }).await;
    assert!((8900..=9000).contains(&left.ttl) && left.granted_ttl == 9000 && left.keys == ["kept"], "{left:?}");
}

/// `etcd` is a member of the canary's cluster.
async fn compact_and_clear_an_alarm(pair: &Pair<'_>, etcd: &Node) {
    pair.succeeds(pb::CompactionRequest { revision: 5, physical: true }).await;
    pair.fails(pb::CompactionRequest { revision: 5, physical: false }).await;
    pair.fails(pb::CompactionRequest { revision: 1000, physical: false }).await;
    let alarm = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    // A canary must not be able to stop the writes of the cluster.
    let raise = alarm(pb::alarm_request::AlarmAction::Activate);
    let refusal = call(pair.nodes[0], "", raise).await.unwrap_err();
    assert!(refusal.message().contains("send it to an etcd member"), "{refusal}");
    for node in [etcd, pair.nodes[1]] {
        retry(node, "", raise).await;
    }
    pair.fails(put("no space", "1")).await;
    pair.succeeds(alarm(pb::alarm_request::AlarmAction::Deactivate)).await;
    pair.succeeds(put("space", "1")).await;
}

/// Leaves authentication enabled, with the user `u0`, who may write only the key `a`.
async fn change_users_and_roles(pair: &mut Pair<'_>) {
    let permit = |key: &'static str| pb::AuthRoleGrantPermissionRequest {
        name: "r0".into(),
        perm: Some(authpb::Permission { perm_type: 2, key: key.into(), ..Default::default() }),
    };
    pair.fails(pb::AuthEnableRequest {}).await;
    for name in ["root", "u0", "u1"] {
        pair.succeeds(add_user(name)).await;
    }
    pair.fails(add_user("u0")).await;
    pair.succeeds(grant_role("root", "root")).await;
    pair.succeeds(pb::AuthEnableRequest {}).await;
    pair.fails(put("a", "anonymous")).await;
    pair.log_in("root").await;
    for role in ["r0", "r1"] {
        pair.succeeds(pb::AuthRoleAddRequest { name: role.into() }).await;
        pair.succeeds(grant_role("u0", role)).await;
    }
    pair.fails(grant_role("u0", "missing")).await;
    pair.succeeds(permit("a")).await;
    pair.succeeds(permit("b")).await;
    let revoke = pb::AuthRoleRevokePermissionRequest { role: "r0".into(), key: "b".into(), ..Default::default() };
    pair.succeeds(revoke).await;
    pair.succeeds(pb::AuthUserRevokeRoleRequest { name: "u0".into(), role: "r1".into() }).await;
    pair.succeeds(pb::AuthRoleDeleteRequest { role: "r1".into() }).await;
    let change = pb::AuthUserChangePasswordRequest { name: "u1".into(), password: "new".into(), ..Default::default() };
    pair.succeeds(change).await;
    let canary = pair.nodes[0];
    assert!(authenticate(canary, "u1", "secret").await.is_err() && authenticate(canary, "u1", "new").await.is_ok());
    pair.succeeds(pb::AuthUserDeleteRequest { name: "u1".into() }).await;
    pair.succeeds(pb::AuthStatusRequest {}).await;
    pair.log_in("u0").await;
    pair.succeeds(put("a", "permitted")).await;
    pair.fails(put("b", "denied")).await;
    pair.fails(add_user("u2")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn a_canary_that_serves_all_calls_answers_as_etcd_does() {
    let program = Program::configured();
    let start = || Cluster::start(&program, 1, &SHORT_TIMEOUTS);
    let (cluster, reference) = tokio::join!(start(), start());
    let (canary, _) = cluster.add_canary(&["--learner-serves-all"]).await;
    let (etcd, reference) = (&cluster.nodes[0], &reference.nodes[0]);
    let mut pair = Pair { nodes: [&canary, reference], tokens: Default::default() };

    let mut watches = [Watch::open(&canary, "").await, Watch::open(reference, "").await];
    write_keys(&pair).await;
    use_leases(&pair).await;
    let revision = retry(reference, "", get("a")).await.header.unwrap().revision;
    assert_eq!(watches[0].events_until(revision).await, watches[1].events_until(revision).await);
    compact_and_clear_an_alarm(&pair, etcd).await;
    change_users_and_roles(&mut pair).await;

    // The canary's own etcd has applied the same changes.
    let state = async |node: &Node| Client::connect(node.client_port).await.state().await;
    let expected = state(reference).await;
    assert_eq!(state(etcd).await, expected);
    assert_eq!(state(&canary).await, expected);

    // Each side accepts the tokens of the other.
    for (issuer, other) in [(etcd, &canary), (&canary, etcd)] {
        let token = log_in(issuer, "u0").await;
        if other.name == etcd.name {
            // etcd rejects a token until it has applied that login. It applies a later login after it.
            log_in(etcd, "u0").await;
        }
        call(other, &token, put("a", "value")).await.unwrap();
        let denied = call(other, &token, put("b", "value")).await.unwrap_err();
        assert_eq!(denied.message(), "etcdserver: permission denied");
    }
    pair.log_in("root").await;
    call(&canary, &pair.tokens[0], pb::AuthDisableRequest {}).await.unwrap();

    // etcd expires a lease that was granted through the canary. The minimum TTL is one second.
    wait_for("no key was attached in time", &canary, async || {
        let lease = retry(&canary, "", pb::LeaseGrantRequest { id: 0, ttl: 1 }).await.id;
        call(&canary, "", pb::PutRequest { lease, ..put("expiring", "value") }).await.is_ok()
    })
    .await;
    wait_for("the lease does not expire", &canary, async || retry(&canary, "", get("expiring")).await.count == 0).await;
    wait_equal(&canary, write(etcd, "", "last").await).await;
}
