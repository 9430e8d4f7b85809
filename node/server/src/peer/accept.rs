//! The accepting side of peer streams, which validates the hello and passes frames to the member. This module also
//! serves the plain HTTP endpoints of etcd's peer port.

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse as _;
use futures_util::stream::{BoxStream, StreamExt as _};
use quorate_api::quorate::peer::v1 as pb;
use quorate_api::quorate::peer::v1::peer_server::{Peer, PeerServer};
use quorate_core::NodeId;
use quorate_core::replica::io::Request::ReadIndex;
use quorate_member::peer::inquiry;
use quorate_member::peer::link::{Handshake, Kind, Side};
use quorate_member::peer::seat::ProcessId;
use quorate_member::service::cluster;
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};
use tower::ServiceExt as _;
use tracing::warn;

use super::outgoing::Outgoing;
use super::{Directory, HelloError, Lane, MESSAGE_BYTES_MAX, Refusal, announced_timeout, etcd, is_duplex, mark_duplex};
use crate::grpc::Server;
use crate::listener::fallback::{self, get};
use crate::listener::{ConnectionInfo, Pulse};
use crate::{http, inline};

/// Returns the routes of the peer port: peer streams, `/version` and `/members`.
pub fn router(server: &Arc<Server>, directory: &Arc<Directory>) -> Router {
    // The reference is weak because the member owns the directory.
    let receiver = Arc::downgrade(server);
    directory.deliver_to(Box::new(move |from, frames| {
        if let Some(server) = receiver.upgrade() {
            server.member.receive(from, frames);
        }
    }));
    let applier = Arc::downgrade(server);
    directory.follow_applied(Box::new(move || Some(applier.upgrade()?.member.published().applied)));
    let streams = Streams { server: Arc::clone(server), directory: Arc::clone(directory) };
    let service = PeerServer::new(streams)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
        .map_request(|request: axum::extract::Request| {
            let pulse = request.extensions().get::<Arc<Pulse>>().cloned().unwrap_or_default();
            request.map(|body| pulse.watch_body(Body::new(body)))
        });
    let (server, migration) = (Arc::clone(server), Arc::clone(&server.migration));
    Router::new()
        .route_service("/quorate.peer.v1.Peer/Exchange", service.clone())
        .route_service("/quorate.peer.v1.Peer/Snapshot", service.clone())
        .route_service("/quorate.peer.v1.Peer/Members", service)
        .route("/version", get(move || async move { http::version_for_peers(&migration) }))
        .route("/members", get(move |headers: HeaderMap| async move { members(&server, &headers).await }))
        .fallback(fallback::not_found)
}

/// Returns whether a member that follows etcd may report its records. A joining etcd gives up if the first answer is
/// outdated, but asks the next member after an error. A joining Quorate member asks all members.
async fn has_recent_records(server: &Server, headers: &HeaderMap) -> bool {
    if headers.contains_key(etcd::QUORATE) {
        return server.member.published().view.members().iter().next().is_some();
    }
    let read = tokio::time::timeout(server.settings.election_timeout, server.member.submit(ReadIndex));
    matches!(read.await, Ok(Ok(_)))
}

async fn members(server: &Server, headers: &HeaderMap) -> axum::response::Response {
    if server.migration.follows_etcd() && !has_recent_records(server, headers).await {
        return fallback::plain_text(StatusCode::SERVICE_UNAVAILABLE, "this member has not caught up with etcd\n");
    }
    let snapshot = server.snapshot();
    let members = cluster::members(&snapshot.state());
    let cluster = format!("{:x}", server.settings.responder.cluster.0);
    let headers = [(header::CONTENT_TYPE.as_str(), "application/json"), ("x-etcd-cluster-id", cluster.as_str())];
    (headers, quorate_etcd::peer::http::members(&members)).into_response()
}

struct Streams {
    server: Arc<Server>,
    directory: Arc<Directory>,
}

type Messages = BoxStream<'static, Result<pb::Message, Status>>;
type Answer = Result<Response<Messages>, Status>;

#[tonic::async_trait]
impl Peer for Streams {
    type ExchangeStream = Messages;
    type SnapshotStream = Messages;

    async fn exchange(&self, request: Request<Streaming<pb::Message>>) -> Answer {
        self.accept(request, Kind::Urgent).await
    }

    async fn snapshot(&self, request: Request<Streaming<pb::Message>>) -> Answer {
        self.accept(request, Kind::Bulk).await
    }

    async fn members(&self, request: Request<pb::MembersRequest>) -> Result<Response<pb::MembersResponse>, Status> {
        // The asker would start over with a new incarnation, which cannot follow etcd.
        if self.server.migration.cluster_version().is_some() {
            return Err(Status::unavailable("this member follows etcd, which cannot rebuild a member"));
        }
        let (quorum_info, snapshot) = (self.server.member.quorum_info(), self.server.snapshot());
        let state = snapshot.state();
        let (cluster, asked) = (self.directory.identity().cluster, request.into_inner().incarnation);
        let answer = inquiry::answer(cluster, &quorum_info, state.status, state.view, asked);
        answer
            .map(|answer| super::join::with_store_bytes(answer, state.db_bytes_in_use()))
            .ok_or_else(|| Status::unavailable("this member does not know the cluster's membership yet"))
    }
}

impl Streams {
    async fn accept(&self, request: Request<Streaming<pb::Message>>, kind: Kind) -> Answer {
        let connection = request.extensions().get::<ConnectionInfo>();
        let (address, has_tls) =
            (connection.map(|it| it.address.to_string()), connection.is_some_and(|it| it.is_secure));
        let refuse = |refusal: Refusal| {
            self.directory.log_refusal(address.as_deref(), &refusal);
            Status::from(refusal)
        };
        let pulse = request.extensions().get::<Arc<Pulse>>().cloned();
        let handshake = Handshake {
            kind,
            side: Side::Accepted,
            is_duplex: is_duplex(request.metadata()).map_err(refuse)? && pulse.is_some(),
            has_tls,
            election_timeout: announced_timeout(request.metadata()),
        };
        let mut incoming = request.into_inner();
        let hello = self.directory.identity().check(super::in_time(incoming.message()).await?);
        if let Err(HelloError::Member { wanted, .. }) = &hello {
            // Start scripts, such as Bitnami's, wait for etcd's wording.
            let local_member_id = format!("{:x}", self.directory.identity().member.0);
            warn!(
                local_member_id,
                remote_peer_id_header = format!("{wanted:x}"),
                "ignored streaming request; ID mismatch"
            );
        }
        let hello = hello.map_err(Refusal::from).map_err(refuse)?;
        let received = self.directory.admit(&hello).map_err(refuse)?;
        let (from, process) = (NodeId(hello.member_id), ProcessId::of(&hello));
        let hello = self.directory.hello(from, None);
        let (lane, directory) = (Arc::<Lane>::default(), Arc::clone(&self.directory));
        let mut response = Response::new(Outgoing::open(&lane, hello).map(Ok).boxed());
        directory.announce_timeout(response.metadata_mut());
        let pulse = pulse.unwrap_or_default();
        let open = directory.open_stream(from, handshake, &lane, &pulse);
        self.server.member.peer_connected(from);
        if open.is_some() && handshake.is_duplex {
            mark_duplex(response.metadata_mut());
        }
        inline::spawn(async move {
            // Any error ends the stream; the peer dials again.
            while let Ok(Some(pb::Message { message: Some(message) })) = incoming.message().await {
                let pb::message::Message::Frames(pb::Frames { frames }) = message else { break };
                if directory.deliver((from, process), frames, &pulse, &received).is_err() {
                    break; // It dials again, and then learns why it is refused.
                }
            }
            lane.close();
            drop(open);
        });
        Ok(response)
    }
}
