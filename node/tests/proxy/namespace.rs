//! The clients of a proxy with `--namespace` reach no key outside it.

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::v3electionpb::election_client::ElectionClient;
use quorate_api::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_api::v3lockpb::lock_client::LockClient;
use quorate_api::v3lockpb::{LockRequest, UnlockRequest};
use tonic::Code;

use super::Proxy;
use crate::auth::unary;
use crate::calls::{get, put};
use crate::process::{http_get, started};

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_elections_work_inside_the_namespace() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(directory.path(), 1, &[]);
    let proxy = Proxy::grpc(directory.path(), &nodes, &["--namespace", "n/"]);
    let (direct, proxied) = (nodes[0].channel().await, proxy.channel().await);
    let exists = async |key: &str| unary(direct.clone(), "", get(key)).await.unwrap().count == 1;
    unary(proxied.clone(), "", pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    unary(direct.clone(), "", put("e/outside", "secret")).await.unwrap();

    let mut locks = LockClient::new(proxied.clone());
    for name in ["job", ""] {
        let key = locks.lock(LockRequest { name: name.into(), lease: 7 }).await.unwrap().into_inner().key;
        assert_eq!(key, format!("{name}/7"));
        assert!(exists(&format!("n/{name}/7")).await);
        locks.unlock(UnlockRequest { key }).await.unwrap();
        assert!(!exists(&format!("n/{name}/7")).await);
    }

    let (mut elections, election) = (ElectionClient::new(proxied), LeaderRequest { name: "e".into() });
    assert_eq!(elections.leader(election.clone()).await.unwrap_err().message(), "election: no leader");
    let campaign = CampaignRequest { name: "e".into(), lease: 7, value: "first".into() };
    let leader = elections.campaign(campaign).await.unwrap().into_inner().leader;
    elections.proclaim(ProclaimRequest { leader: leader.clone(), value: "second".into() }).await.unwrap();
    let read = elections.leader(election.clone()).await.unwrap().into_inner().kv.unwrap();
    let observed = elections.observe(election).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!((&read.key[..], &read.value[..]), (&b"e/7"[..], &b"second"[..]));
    assert_eq!(observed.kv, Some(read));
    elections.resign(ResignRequest { leader }).await.unwrap();
    assert!(!exists("n/e/7").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_reach_outside_the_namespace_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = started(directory.path(), 1, &[]);
    let proxy = Proxy::grpc(directory.path(), &nodes, &["--namespace", "n/"]);
    let (direct, proxied) = (nodes[0].channel().await, proxy.channel().await);
    for (id, key) in [(1, "n/own"), (2, "outside")] {
        unary(direct.clone(), "", pb::LeaseGrantRequest { ttl: 600, id }).await.unwrap();
        unary(direct.clone(), "", pb::PutRequest { lease: id, ..put(key, "") }).await.unwrap();
    }
    let compact = pb::CompactionRequest { revision: 2, physical: false };
    let raise = pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    let refusals = [
        unary(proxied.clone(), "", pb::LeaseRevokeRequest { id: 2 }).await.unwrap_err(),
        unary(proxied.clone(), "", pb::LeaseLeasesRequest {}).await.unwrap_err(),
        unary(proxied.clone(), "", compact).await.unwrap_err(),
        unary(proxied.clone(), "", raise).await.unwrap_err(),
        unary(proxied.clone(), "", pb::AuthRoleAddRequest { name: "r".into() }).await.unwrap_err(),
        MaintenanceClient::new(proxied.clone()).snapshot(pb::SnapshotRequest {}).await.unwrap_err(),
    ];
    for refusal in refusals {
        assert!(refusal.code() == Code::PermissionDenied && refusal.message().contains("--namespace"), "{refusal}");
    }
    assert!(http_get(proxy.port, "/metrics").contains("only on --metrics-addr"));

    // Kubernetes and health checks need these calls.
    unary(proxied.clone(), "", pb::LeaseRevokeRequest { id: 1 }).await.unwrap();
    unary(proxied.clone(), "", pb::StatusRequest {}).await.unwrap();
    unary(proxied.clone(), "", pb::AlarmRequest::default()).await.unwrap();
    unary(proxied.clone(), "", put("compact_rev_key", "2")).await.unwrap();
    unary(proxied, "", compact).await.unwrap();
}
