//! The streaming methods other than `Watch`: lease keep-alives, chunked ranges and snapshots.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::IntoResponse as _;
use axum::routing::post;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::rows::Rows;
use quorate_core::store::Need;
use quorate_etcd::snapshot::stream::SnapshotStream;
use quorate_member::lifecycle::StreamKind;
use quorate_member::service::kv::RangeStream;
use quorate_member::service::{Access, Method as _};
use quorate_member::status::{Code, Status};
use quorate_system::priority;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::server::{ServerStreamingService, StreamingService};
use tonic_prost::ProstCodec;

use super::status::transport_error;
use super::{Caller, GaugeGuard, Server, messages, wants_leader};
use crate::listener::{leave_connection, spawn_neighbour};
use crate::telemetry::metrics::MethodMetrics;

pub(super) const KEEP_ALIVE: &str = pb::LeaseKeepAliveRequest::PATH;
pub(super) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

pub(super) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// The number of replies buffered for a slow client before the server stops producing more.
const REPLIES_AHEAD: usize = 4;

/// The stream of replies to a client.
pub(super) type Replies<T> = ReceiverStream<Result<T, tonic::Status>>;
/// Sends replies to a client.
pub(super) type Sender<T> = mpsc::Sender<Result<T, tonic::Status>>;
/// The future of a handler that answers with a stream.
pub(super) type StreamFuture<T> =
    Pin<Box<dyn Future<Output = Result<tonic::Response<Replies<T>>, tonic::Status>> + Send>>;

pub(super) fn routes<S: Rows + Send + Sync + 'static>(router: Router, server: &Arc<Server<S>>) -> Router {
    let keep_alive = Arc::clone(server);
    let range_stream = Arc::clone(server);
    let snapshot = Arc::clone(server);
    router
        .route(
            KEEP_ALIVE,
            post(move |request: Request| async move {
                let codec = ProstCodec::<pb::LeaseKeepAliveResponse, pb::LeaseKeepAliveRequest>::default();
                let mut grpc = messages(codec, keep_alive.message_bytes_max(), request.headers());
                grpc.streaming(KeepAlives(keep_alive), request).await.into_response()
            }),
        )
        .route(
            RANGE_STREAM,
            post(move |request: Request| async move {
                let codec = ProstCodec::<pb::RangeStreamResponse, pb::RangeRequest>::default();
                let mut grpc = messages(codec, range_stream.message_bytes_max(), request.headers());
                grpc.server_streaming(Ranges(range_stream), request).await.into_response()
            }),
        )
        .route(
            SNAPSHOT,
            post(move |request: Request| async move {
                let codec = ProstCodec::<pb::SnapshotResponse, pb::SnapshotRequest>::default();
                let mut grpc = messages(codec, snapshot.message_bytes_max(), request.headers());
                grpc.server_streaming(Snapshots(snapshot), request).await.into_response()
            }),
        )
}

struct KeepAlives<S>(Arc<Server<S>>);

impl<S: Rows + Send + Sync + 'static> StreamingService<pb::LeaseKeepAliveRequest> for KeepAlives<S> {
    type Response = pb::LeaseKeepAliveResponse;
    type ResponseStream = Replies<pb::LeaseKeepAliveResponse>;
    type Future = StreamFuture<pb::LeaseKeepAliveResponse>;

    fn call(&mut self, request: tonic::Request<Streaming<pb::LeaseKeepAliveRequest>>) -> Self::Future {
        let server = Arc::clone(&self.0);
        Box::pin(async move {
            let metrics = server.metrics.method(KEEP_ALIVE);
            let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
            Ok(server.run_stream_of(StreamKind::Finite, wanted, REPLIES_AHEAD, |server, sender| async move {
                server.keep_alive(&caller, request.into_inner(), &sender, &metrics).await
            }))
        })
    }
}

struct Ranges<S>(Arc<Server<S>>);

impl<S: Rows + Send + Sync + 'static> ServerStreamingService<pb::RangeRequest> for Ranges<S> {
    type Response = pb::RangeStreamResponse;
    type ResponseStream = Replies<pb::RangeStreamResponse>;
    type Future = StreamFuture<pb::RangeStreamResponse>;

    fn call(&mut self, request: tonic::Request<pb::RangeRequest>) -> Self::Future {
        let server = Arc::clone(&self.0);
        Box::pin(async move {
            let metrics = server.metrics.method(RANGE_STREAM);
            let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
            let (consensus_request, range) = RangeStream::start(request.into_inner(), &server.settings)?;
            if let Some(request) = consensus_request {
                server.request(request).await?;
            }
            server.authorize(&caller, range.access()).await?;
            Ok(server.run_stream_of(StreamKind::Finite, wanted, REPLIES_AHEAD, |server, sender| async move {
                server.range_stream(&caller, range, &sender, &metrics).await
            }))
        })
    }
}

struct Snapshots<S>(Arc<Server<S>>);

impl<S: Rows + Send + Sync + 'static> ServerStreamingService<pb::SnapshotRequest> for Snapshots<S> {
    type Response = pb::SnapshotResponse;
    type ResponseStream = Replies<pb::SnapshotResponse>;
    type Future = StreamFuture<pb::SnapshotResponse>;

    fn call(&mut self, request: tonic::Request<pb::SnapshotRequest>) -> Self::Future {
        let server = Arc::clone(&self.0);
        Box::pin(async move {
            let metrics = server.metrics.method(SNAPSHOT);
            let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
            server.authorize(&caller, Access::State(Need::Root)).await?;
            Ok(server.run_stream_of(StreamKind::Finite, wanted, REPLIES_AHEAD, |server, sender| async move {
                server.send_snapshot(&caller, &sender, &metrics).await
            }))
        })
    }
}

impl<S: Rows + Send + Sync + 'static> Server<S> {
    /// Opens a stream that is closed when the member stops. The future that `serve` returns sends the replies. It runs
    /// in the connection's task until it finishes or the stream is [interrupted](Server::interrupted). In both cases,
    /// an error is sent as the last item. Up to `ahead` replies are buffered for the client.
    ///
    /// Replies that `serve` sends before it returns the future are delivered even if the stream is interrupted at once.
    pub(super) fn run_stream<T, F>(
        self: Arc<Self>,
        wants_leader: bool,
        ahead: usize,
        serve: impl FnOnce(Arc<Self>, Sender<T>) -> F,
    ) -> tonic::Response<Replies<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        self.run_stream_of(StreamKind::Endless, wants_leader, ahead, serve)
    }

    /// Opens a stream as [`Server::run_stream`] does. `kind` says whether a stopping member waits for it.
    fn run_stream_of<T, F>(
        self: Arc<Self>,
        kind: StreamKind,
        wants_leader: bool,
        ahead: usize,
        serve: impl FnOnce(Arc<Self>, Sender<T>) -> F,
    ) -> tonic::Response<Replies<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let (sender, replies) = mpsc::channel(ahead);
        let served = serve(Arc::clone(&self), sender.clone());
        spawn_neighbour(Box::pin(async move {
            let end = tokio::select! {
                biased;
                why = self.interrupted(kind, wants_leader) => Err(why.into()),
                end = served => end,
            };
            if let Err(status) = end {
                let _ = sender.send(Err(status.into())).await; // The client may have gone.
            }
        }));
        tonic::Response::new(ReceiverStream::new(replies))
    }

    /// Streams this member's state as a snapshot file.
    async fn send_snapshot(
        &self,
        caller: &Caller,
        replies: &Sender<pb::SnapshotResponse>,
        metrics: &MethodMetrics,
    ) -> Result<(), Status> {
        let _open = GaugeGuard::new(&self.metrics.open_reads);
        let _timer = self.metrics.backend_snapshot.start_timer();
        let snapshot = self.snapshot();
        let author = self.author(caller, &snapshot)?;
        let super::StateSnapshot { status, published, .. } = snapshot;
        let (sender, mut messages) = mpsc::channel(REPLIES_AHEAD);
        let read = move || {
            priority::give_way_to_clients();
            // Sending fails once the stream has ended.
            let _ = match SnapshotStream::new(&author, published, &status) {
                Ok(mut stream) => {
                    std::iter::from_fn(|| stream.next_message()).try_for_each(|it| sender.blocking_send(Ok(it)))
                }
                Err(error) => sender.blocking_send(Err(error)),
            };
        };
        let thread = std::thread::Builder::new().name("quorate-backup".to_owned()).spawn(read);
        thread.map_err(|error| Status::new(Code::ResourceExhausted, error.to_string()))?;
        while let Some(reply) = messages.recv().await.transpose()? {
            metrics.sent(reply.encoded_len());
            if replies.send(Ok(reply)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Answers keep-alives in order until the client ends the stream. A stopping member ends it between two requests.
    async fn keep_alive(
        &self,
        caller: &Caller,
        mut requests: Streaming<pb::LeaseKeepAliveRequest>,
        replies: &Sender<pb::LeaseKeepAliveResponse>,
        metrics: &MethodMetrics,
    ) -> Result<(), Status> {
        let mut stopping = pin!(self.interrupted(StreamKind::Endless, false));
        loop {
            let request = tokio::select! {
                biased;
                request = requests.message() => request,
                why = &mut stopping => return Err(why.into()),
            };
            let request = match request {
                Ok(Some(request)) => request,
                Ok(None) => return Ok(()),
                Err(end) => return transport_error(&end).map_or(Ok(()), Err),
            };
            metrics.received(request.encoded_len());
            let reply = self.call(caller, request).await?;
            if reply.ttl > 0 {
                self.metrics.leases_renewed.inc();
            }
            metrics.sent(reply.encoded_len());
            if replies.send(Ok(reply)).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn range_stream(
        &self,
        caller: &Caller,
        mut range: RangeStream,
        replies: &Sender<pb::RangeStreamResponse>,
        metrics: &MethodMetrics,
    ) -> Result<(), Status> {
        leave_connection().await;
        let mut snapshot = self.snapshot();
        let author = self.author(caller, &snapshot)?;
        loop {
            let next = tokio::task::block_in_place(|| range.next(&author, &snapshot.state()))?;
            let Some(reply) = next else { return Ok(()) };
            metrics.sent(reply.encoded_len());
            if replies.send(Ok(reply)).await.is_err() {
                return Ok(());
            }
            snapshot = self.snapshot();
        }
    }
}
