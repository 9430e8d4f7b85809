//! etcd's paths on the peer port of a member whose log was begun by etcd.
//!
//! An etcd exits if it gets 410 for a stream or 403 for a message. So no route answers 403, and only an etcd that the
//! switch has left behind gets 410.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::map_response;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, post};
use futures_util::stream;
use quorate_core::NodeId;
use quorate_etcd::adapter::io::Input;
use quorate_etcd::adapter::is_left_behind;
use quorate_etcd::peer::frames;
use quorate_etcd::peer::http::{self, header, path};
use quorate_member::service::CLUSTER_VERSION;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::client::hex;
use super::link::next_bytes;
use super::{QUORATE, Transport};
use crate::listener::fallback::{get, plain_text};
use crate::peer::{CLUSTER_MISMATCH, REMOVED};

/// The interval of keep-alives on a stream. etcd gives a stream up after 5 s of silence.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest lifetime of a stream for appends. See [`Transport::end_of_append_stream`].
const APPEND_STREAM_MIN: Duration = Duration::from_secs(3);
/// The uptime from which a new stream for appends no longer ends.
const APPEND_STREAMS_END_UNTIL: Duration = Duration::from_secs(120);

/// The status and the text with which a request is refused.
type Refusal = (StatusCode, &'static str);

const NOT_FOLLOWING: Refusal = (StatusCode::NOT_FOUND, "the cluster has switched to Quorate");

/// One of the two streams that an etcd dials.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stream {
    Messages,
    /// A stream for appends. It gets only keep-alives, but etcd counts a member without it as inactive.
    Appends,
}

impl Transport {
    /// Returns the routes, to be merged with [`crate::peer::router`].
    pub(crate) fn routes(self: &Arc<Self>) -> Router {
        let stream = |stream| {
            let it = Arc::clone(self);
            get(move |request: Request| async move { it.respond(it.open_stream(stream, &request)) })
        };
        let (messages, snapshots, probes) = (Arc::clone(self), Arc::clone(self), Arc::clone(self));
        let message = move |request: Request| async move { messages.respond(messages.posted(request).await) };
        let snapshot = move |request: Request| async move { snapshots.respond(snapshots.snapshot(request).await) };
        let refuse = |status, text| any(move || async move { refusal((status, text)) });
        Router::new()
            .route(&[path::MESSAGE_STREAM, "{id}"].concat(), stream(Stream::Messages))
            .route(&[path::APPEND_STREAM, "{id}"].concat(), stream(Stream::Appends))
            .route(path::PIPELINE, post(message))
            .route(path::SNAPSHOT, post(snapshot))
            .route(path::PROBING, get(move || async move { probes.respond(probes.probe()) }))
            // etcd asks only its leader for these. It would take 404 to mean that the lease or the member is gone.
            .route(path::KEEP_ALIVE, refuse(StatusCode::BAD_REQUEST, "not a primary lessor"))
            .route(path::TIME_TO_LIVE, refuse(StatusCode::INTERNAL_SERVER_ERROR, "not a primary lessor"))
            .route("/members/promote/{id}", refuse(StatusCode::INTERNAL_SERVER_ERROR, "etcdserver: not leader"))
            // This member does not track etcd's downgrades. After an error, etcd asks the next member.
            .route(path::DOWNGRADE, refuse(StatusCode::SERVICE_UNAVAILABLE, "ask an etcd member"))
            // `/members/hashkv` gets the fallback's 404, because a wrong hash would raise CORRUPT for the whole cluster.
            .route_layer(map_response(|mut response: Response| async {
                response.headers_mut().insert(QUORATE, HeaderValue::from_static("1"));
                response
            }))
    }

    /// Adds the headers that etcd expects below `/raft`. Without the version, it ignores the status.
    fn respond(&self, result: Result<Response, Refusal>) -> Response {
        let version = self.server.migration.cluster_version().map_or(CLUSTER_VERSION.to_owned(), |it| it.to_string());
        let cluster = format!("{:x}", self.directory.identity().cluster.0);
        ([(header::SERVER_VERSION, version), (header::CLUSTER_ID, cluster)], result.unwrap_or_else(refusal))
            .into_response()
    }

    /// Checks that a request comes from an etcd of this cluster, and that this member still follows etcd. Returns the
    /// sender. `after_switch` is the refusal after the switch.
    fn admit(&self, headers: &HeaderMap, after_switch: Refusal) -> Result<NodeId, Refusal> {
        if hex(headers, header::CLUSTER_ID) != Some(self.directory.identity().cluster.0) {
            return Err((StatusCode::PRECONDITION_FAILED, CLUSTER_MISMATCH));
        }
        if headers.contains_key(QUORATE) {
            return Err((StatusCode::PRECONDITION_FAILED, "both members run Quorate"));
        }
        if !self.server.migration.follows_etcd() {
            // A member with v2 data never follows etcd, but must not stop an etcd before the switch is committed.
            let has_switched = self.server.member.published().view.state_hash().has_started();
            return Err(if has_switched {
                after_switch
            } else {
                (StatusCode::SERVICE_UNAVAILABLE, "not following etcd")
            });
        }
        // An etcd tells a removed member so. This member may lag, or may have applied a change differently.
        let is_peer =
            |id: &NodeId| id.0 != 0 && *id != self.directory.identity().member && !self.directory.is_removed(*id);
        let from = hex(headers, header::SERVER_FROM).map(NodeId).filter(is_peer);
        let from = from.ok_or((StatusCode::NOT_FOUND, "error sender not found"))?;
        if let Some(urls) = headers.get(header::PEER_URLS).and_then(|urls| urls.to_str().ok()) {
            self.directory.announce(from, urls.split(',').map(str::to_owned).collect());
        }
        Ok(from)
    }

    fn open_stream(self: &Arc<Self>, stream: Stream, request: &Request) -> Result<Response, Refusal> {
        let is_for_this_member = hex(request.headers(), header::RAFT_TO) == Some(self.directory.identity().member.0);
        let sender = hex(request.headers(), header::SERVER_FROM).map(NodeId).filter(|_| is_for_this_member);
        let must_exit = sender.is_some_and(|etcd| is_left_behind(etcd, &self.server.member.status().raft));
        let to = self.admit(request.headers(), if must_exit { (StatusCode::GONE, REMOVED) } else { NOT_FOLLOWING })?;
        if request.uri().path().rsplit('/').next() != Some(&format!("{:x}", to.0)) {
            return Err((StatusCode::NOT_FOUND, "invalid from"));
        }
        if !is_for_this_member {
            return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch"));
        }
        if self.server.migration.cluster_version().is_none() {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "the cluster's version is not known yet"));
        }
        let queue = (stream == Stream::Messages).then(|| self.link(to).stream.open());
        let end = self.end_of_append_stream().filter(|_| stream == Stream::Appends);
        let body = stream::unfold((Arc::clone(self), queue), move |(transport, mut queue)| async move {
            let keep_alive = if stream == Stream::Messages { frames::KEEP_ALIVE } else { frames::APPEND_KEEP_ALIVE };
            let queued = async {
                let Some((batches, waiting_bytes)) = &mut queue else { return std::future::pending().await };
                let frame = batches.recv().await?.pop()?; // The queue ends if the peer has dialled again.
                waiting_bytes.fetch_sub(frame.len(), Ordering::Relaxed);
                Some(frame)
            };
            let bytes = tokio::select! {
                biased;
                () = transport.server.migration.wait_for(|status| status.is_switched) => None,
                frame = queued => frame,
                () = tokio::time::sleep(KEEP_ALIVE_INTERVAL) => {
                    end.is_none_or(|end| Instant::now() < end).then_some(keep_alive)
                }
            };
            Some((Ok::<_, Infallible>(bytes?), (transport, queue)))
        });
        Ok(Body::from_stream(body).into_response())
    }

    /// Returns the time at which a new stream for appends should end, so that etcd dials it again.
    ///
    /// An etcd may still hold the stream for appends that this member's predecessor dialled. When a write to it fails,
    /// that etcd marks this member as inactive until the next stream opens. It would then refuse changes of members,
    /// and would not hand its leadership over. The lifetime doubles, because the failure can take a while to show.
    fn end_of_append_stream(&self) -> Option<Instant> {
        let uptime = self.started.elapsed();
        (uptime < APPEND_STREAMS_END_UNTIL).then(|| Instant::now() + uptime.max(APPEND_STREAM_MIN))
    }

    /// Handles a message that etcd has posted because this member has no stream from it.
    async fn posted(&self, request: Request) -> Result<Response, Refusal> {
        const MALFORMED: Refusal = (StatusCode::BAD_REQUEST, "error reading raft message");
        let from = self.admit(request.headers(), NOT_FOLLOWING)?;
        let (mut body, mut bytes) = (request.into_body(), Vec::new());
        if body.size_hint().lower() > frames::MESSAGE_BYTES_MAX as u64 {
            return Err(MALFORMED);
        }
        while let Some(more) = next_bytes(&mut body).await.map_err(|_| MALFORMED)? {
            if bytes.len() + more.len() > frames::MESSAGE_BYTES_MAX {
                return Err(MALFORMED);
            }
            bytes.extend_from_slice(&more);
        }
        let (metrics, label) = (&self.server.metrics, [format!("{:x}", from.0)]);
        metrics.peer_received_bytes.with_label_values(&label).inc_by(bytes.len() as u64);
        let message = frames::decode_message(bytes.into()).map_err(|_| {
            metrics.peer_received_failures.with_label_values(&label).inc();
            MALFORMED
        })?;
        if message.from == from.0 {
            self.server.member.receive_from_etcd([Input::Message(message)]);
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    /// Handles `POST /raft/snapshot`.
    async fn snapshot(&self, request: Request) -> Result<Response, Refusal> {
        let from = self.admit(request.headers(), NOT_FOLLOWING)?;
        Ok(match self.receive_snapshot(from, request.into_body()).await {
            Ok(()) => StatusCode::NO_CONTENT.into_response(),
            Err(reason) => plain_text(StatusCode::INTERNAL_SERVER_ERROR, format!("{reason}\n")),
        })
    }

    /// Handles the request with which etcd measures round trips and the difference of the clocks.
    fn probe(&self) -> Result<Response, Refusal> {
        if !self.server.migration.follows_etcd() {
            return Err(NOT_FOLLOWING);
        }
        let now = OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default();
        Ok(([(CONTENT_TYPE, http::JSON)], format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n")).into_response())
    }
}

fn refusal((status, text): Refusal) -> Response {
    plain_text(status, format!("{text}\n"))
}
