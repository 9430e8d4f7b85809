//! Serves `/setup`: the facts about a member's flags and peer connections from which `quoratectl doctor` finds mistakes.
//! It needs no leader, and also works while the member is starting.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use quorate_core::NodeId;
use quorate_core::raft::Raft;
use quorate_member::url::Url;
use serde_json::{Value, json};

use crate::config::{ClusterState, MemberConfig, Tls};
use crate::grpc::Server;
use crate::listener::fallback::get;
use crate::peer::Directory;

/// Returns the route of the page.
pub(super) fn route(config: &MemberConfig, server: &Arc<Server>, directory: &Arc<Directory>) -> Router {
    let (config, server, directory) = (Arc::new(config.clone()), Arc::clone(server), Arc::clone(directory));
    let serve = move || async move {
        ([(header::CONTENT_TYPE, "application/json")], page(&config, &server, &directory).to_string())
    };
    Router::new().route("/setup", get(serve))
}

fn page(config: &MemberConfig, server: &Server, directory: &Directory) -> Value {
    let published = server.member.published();
    // With authentication, only users may learn names, URLs and paths.
    let is_open = !published.view.auth().is_enabled();
    let dials = directory.dials().into_iter().filter(|_| !server.migration.follows_etcd());
    let peers = dials.map(|(id, failure)| {
        let mut peer = json!({ "id": format!("{:x}", id.0), "name": is_open.then(|| server.names(&[id])) });
        peer["round_trip_ms"] = directory.round_trips(id).distance().into();
        if let Some(failure) = failure {
            peer["failure"] = failure.kind.name().into();
            if is_open {
                (peer["url"], peer["error"]) = (failure.url.to_string().into(), failure.reason.into());
            } else {
                peer["error"] = failure.public_reason.into();
            }
        }
        peer
    });
    let is_unused = |tls: &Tls, urls: &[&[Url]]| tls.files.cert.is_some() && !urls.concat().iter().any(Url::is_secure);
    let client_urls = [&config.listen_client_urls[..], &config.listen_client_http_urls, &config.listen_metrics_urls];
    let is_alone = published.view.members().iter().count() == 1;
    let is_other_cluster = config.state == ClusterState::New && config.cluster != server.settings.responder.cluster;
    let members = published.view.members();
    let member_urls = Vec::from_iter(members.iter().filter(|_| is_open).filter_map(|it| it.client_urls.first()));
    let loss = server.data_loss.borrow().clone();
    let label = |id: &NodeId| if is_open { server.names(&[*id]) } else { format!("{:x}", id.0) };
    json!({
        "client_urls": member_urls,
        "data_dir": std::path::absolute(&config.data_dir).ok().filter(|_| is_open).map(|it| it.display().to_string()),
        "unused_client_certificate": is_unused(&config.client_tls, &client_urls),
        "unused_peer_certificate": is_unused(&config.peer_tls, &[&config.listen_peer_urls, &directory.others()]),
        "ignores_initial_cluster": is_other_cluster && config.initial_cluster.len() > 1 && is_alone,
        "voters_without_data": Vec::from_iter(loss.voters.iter().map(label)),
        "is_displaced": directory.is_displaced(),
        "is_quorum_lost": loss.is_quorum_lost,
        "waits_after_restore": server.member.with_raft(Raft::waits_after_restore),
        "lacks_vote": !server.migration.follows_etcd() && !server.member.with_raft(Raft::is_settled_voter),
        "leader_priority": config.leader_priority,
        "peers": peers.collect::<Vec<_>>(),
    })
}
