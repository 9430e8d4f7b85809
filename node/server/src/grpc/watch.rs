//! The `Watch` method. Each stream runs a loop that relays messages between the client and the watch hub.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::response::IntoResponse as _;
use axum::routing::post;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::rows::Rows;
use quorate_core::store::Need;
use quorate_member::service::Access;
use quorate_member::service::watch::{self, Encoder, REPLIES_AHEAD, Stream, WatchReply};
use quorate_member::status::{Code, Status};
use tonic::Streaming;
use tonic::server::StreamingService;
use tonic_prost::ProstCodec;

use super::status::transport_error;
use super::stream::{Replies, Sender, StreamFuture};
use super::{Caller, GaugeGuard, Server, messages, wants_leader};
use crate::telemetry::metrics::{MethodMetrics, Metrics, observe};

pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

pub(super) fn route<S: Rows + Send + Sync + 'static>(router: Router, server: &Arc<Server<S>>) -> Router {
    let server = Arc::clone(server);
    let serve = move |request: Request| async move {
        let codec = ProstCodec::<WatchReply, pb::WatchRequest>::default();
        let mut grpc = messages(codec, server.message_bytes_max(), request.headers());
        grpc.streaming(Watches(server), request).await.into_response()
    };
    router.route(WATCH, post(serve))
}

struct Watches<S>(Arc<Server<S>>);

impl<S: Rows + Send + Sync + 'static> StreamingService<pb::WatchRequest> for Watches<S> {
    type Response = WatchReply;
    type ResponseStream = Replies<WatchReply>;
    type Future = StreamFuture<WatchReply>;

    fn call(&mut self, request: tonic::Request<Streaming<pb::WatchRequest>>) -> Self::Future {
        let server = Arc::clone(&self.0);
        Box::pin(async move {
            let metrics = server.metrics.method(WATCH);
            let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
            Ok(server.run_stream(wanted, REPLIES_AHEAD, |server, sender| async move {
                let _open = GaugeGuard::new(&server.metrics.watch_streams);
                Err(server.watch(&caller, request.into_inner(), &sender, &metrics).await)
            }))
        })
    }
}

impl<S: Rows + Send + Sync + 'static> Server<S> {
    /// Returns the error for a create request that the caller is not authorized to make. As in etcd, a watcher is
    /// authorized only when it is created.
    async fn refusal(&self, caller: &Caller, request: &pb::WatchRequest) -> Option<Status> {
        let keys = watch::keys(request)?;
        self.authorize(caller, Access::State(Need::Read(&keys))).await.err()
    }

    /// Moves messages between the connection, a [`Stream`] and the hub, until the client leaves or the member stops.
    async fn watch(
        &self,
        caller: &Caller,
        mut requests: Streaming<pb::WatchRequest>,
        replies: &Sender<WatchReply>,
        metrics: &MethodMetrics,
    ) -> Status {
        let mut hub = self.member.watch();
        let mut stream = Stream::new(hub.id);
        let mut encoder = Encoder::new(self.settings.responder, self.settings.limits.message_bytes_max());
        let mut delivery = Delivery { metrics: &self.metrics, began: None, events: 0 };
        let mut has_more_requests = true;
        loop {
            let reads_request = has_more_requests && stream.accepts_requests(hub.backlog());
            tokio::select! {
                request = requests.message(), if reads_request => match request {
                    Ok(Some(request)) => {
                        metrics.received(request.encoded_len());
                        let refusal = self.refusal(caller, &request).await;
                        if let Some(input) = stream.request(request, refusal.as_ref()) {
                            hub.send(input);
                        }
                    }
                    // The client sends no more requests, but still reads.
                    Ok(None) => has_more_requests = false,
                    Err(end) => {
                        let gone = || Status::new(Code::Cancelled, "etcdserver: watch canceled");
                        return transport_error(&end).unwrap_or_else(gone);
                    }
                },
                response = hub.next(), if !stream.has_replies() => {
                    let Some(first) = response else { return Error::Stopped.into() };
                    let responses = std::iter::once(first).chain(std::iter::from_fn(|| hub.try_next()));
                    let responses = responses.inspect(|response| delivery.add(response.events.len()));
                    stream.fill(&mut encoder, self.member.status().raft.term, responses);
                    encoder.end_batch();
                }
                permit = replies.reserve(), if stream.has_replies() => {
                    let Ok(permit) = permit else {
                        return Status::new(Code::Cancelled, "etcdserver: watch canceled");
                    };
                    let (reply, taken) = stream.next_reply().expect("a reply is waiting");
                    metrics.sent(reply.encoded_len());
                    permit.send(Ok(reply));
                    hub.taken(taken);
                    if !stream.has_replies() {
                        delivery.finish();
                    }
                }
                () = replies.closed() => return Status::new(Code::Cancelled, "etcdserver: watch canceled"),
            }
        }
    }
}

/// Measures how long responses wait for the client's connection.
struct Delivery<'a> {
    metrics: &'a Metrics,
    /// When the oldest pending response was queued.
    began: Option<Instant>,
    /// The number of events in the pending responses.
    events: u32,
}

impl Delivery<'_> {
    fn add(&mut self, events: usize) {
        self.began.get_or_insert_with(Instant::now);
        self.events += u32::try_from(events).unwrap_or(u32::MAX);
        self.metrics.events.inc_by(events as u64);
        self.metrics.pending_events.add(events as i64);
    }

    /// Records that all pending responses have been sent.
    fn finish(&mut self) {
        let (Some(began), events) = (self.began.take(), std::mem::take(&mut self.events)) else { return };
        self.metrics.pending_events.sub(events.into());
        let took = began.elapsed();
        match events {
            0 => observe(&self.metrics.watch_control, took),
            events => {
                observe(&self.metrics.watch_send, took);
                observe(&self.metrics.watch_send_per_event, took / events);
            }
        }
    }
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        self.metrics.pending_events.sub(self.events.into());
    }
}
