//! Checks that the members still form one cluster, and that their peer URLs accept connections.

use std::time::Duration;

use quorate_api::etcdserverpb::MemberListRequest;
use quorate_tls::Connector;
use tokio::task::JoinSet;
use tower_service::Service as _;

use crate::cause::Cause;
use crate::client::Client;
use crate::doctor::Cluster;
use crate::migration::Member;

/// Marks each Quorate member as unusable that lists no other member, although an etcd lists it. It would otherwise pass for
/// the leader of a cluster that has switched.
pub(super) async fn mark_forced(client: &Client, cluster: &mut Cluster) {
    if cluster.answers().all(|answer| answer.quorate.is_some()) {
        return;
    }
    for member in &mut cluster.members {
        if let Ok(answer) = &member.answer
            && answer.quorate.is_some()
            && answer.status.leader == member.id
            && let Ok(list) =
                client.at(&answer.endpoint).silent().member_list(MemberListRequest { linearizable: false }).await
            && list.members.len() == 1
        {
            member.answer = Err(Cause {
                kind: "forced",
                problem: "runs as a cluster of its own, after --force-new-cluster".to_owned(),
                advice: "remove it from etcd's cluster".to_owned(),
            });
        }
    }
}

/// Returns the members at whose peer URLs this machine cannot open a TCP connection. Tests nothing once a member runs
/// Quorate, because that member reports its real connections.
pub(super) async fn closed_urls(members: &[Member], timeout: Duration) -> Vec<u64> {
    if members.iter().any(Member::runs_quorate) {
        return Vec::new();
    }
    let mut dials = JoinSet::new();
    for Member { id, peer_urls, .. } in members.iter().cloned() {
        for url in peer_urls {
            dials.spawn(async move { (!is_closed(&url, timeout).await).then_some(id) });
        }
    }
    let open = dials.join_all().await;
    members.iter().map(|member| member.id).filter(|id| !open.contains(&Some(*id))).collect()
}

/// Returns whether `url` has a TCP address that accepts no connection. TLS would need a peer's certificate.
async fn is_closed(url: &str, timeout: Duration) -> bool {
    let Some(("http" | "https", address)) = url.split_once("://") else { return false };
    let Ok(uri) = format!("http://{address}").parse::<hyper::Uri>() else { return false };
    !matches!(tokio::time::timeout(timeout, Connector::plain().call(uri)).await, Ok(Ok(_)))
}
