//! The streaming methods other than `Watch`: lease keep-alives, chunked ranges and snapshots.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::rows::Rows as _;
use quorate_core::store::Need;
use quorate_etcd::snapshot::stream::SnapshotStream;
use quorate_member::applier::Published;
use quorate_member::budget::{Builder, Built, Charge, Cost, Place, Progress, Ticket};
use quorate_member::lifecycle::StreamKind;
use quorate_member::rpc::Rpc;
use quorate_member::service::Access;
use quorate_member::service::call::Attempt;
use quorate_member::service::grant::Grant;
use quorate_member::service::kv::RangeStream;
use quorate_member::space;
use quorate_member::status::{Code, Status};
use quorate_storage::fjall::FjallSnapshot;
use quorate_storage::parallel::Readers;
use quorate_system::memory::Memory;
use quorate_system::{heap, priority};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::server::{ServerStreamingService, StreamingService};
use tonic_prost::ProstCodec;

use super::any_call::decode;
use super::format::{Encoded, Format};
use super::status::transport_error;
use super::{Caller, GaugeGuard, Server, exchange, messages, wants_leader};
use crate::listener::spawn_neighbour;
use crate::telemetry::metrics::MethodMetrics;
use crate::telemetry::metrics::refusals::count_refusal;
use crate::timeouts::limit_silence;

/// The number of replies buffered for a slow client before the server stops producing more.
const REPLIES_AHEAD: usize = 4;
/// A backup queues this many messages of 32 KiB, so that it renders the next piece of its file while one is being sent.
const SNAPSHOT_MESSAGES_AHEAD: usize = 64;
/// The backup of a store up to this size keeps the normal priority. It is too short to slow clients down, but on a busy machine
/// its threads would wait for seconds.
const SMALL_BACKUP_BYTES: u64 = 32 << 20;
/// The renewals of one stream overlap, because each waits for a quorum and a client renews all its leases on one stream.
const RENEWALS_PER_STREAM_MAX: usize = 128;
/// Bounds the memory of the overlapping renewals of all streams. Without a permit, a stream renews one lease at a time.
static OVERLAPS: Semaphore = Semaphore::const_new(2048);

/// The stream of replies to a client.
pub(super) type Replies<T> = ReceiverStream<Result<T, tonic::Status>>;
/// Sends replies to a client.
pub(super) type Sender<T> = mpsc::Sender<Result<T, tonic::Status>>;
/// The future of a handler that answers with a stream.
pub(super) type StreamFuture<T> =
    Pin<Box<dyn Future<Output = Result<tonic::Response<Replies<T>>, tonic::Status>> + Send>>;

pub(super) fn routes(router: Router, server: &Arc<Server>) -> Router {
    let keep_alive = Arc::clone(server);
    let range_stream = Arc::clone(server);
    let snapshot = Arc::clone(server);
    router
        .route(
            Rpc::LeaseKeepAlive.path(),
            post(move |request: Request| async move {
                let codec = ProstCodec::<pb::LeaseKeepAliveResponse, pb::LeaseKeepAliveRequest>::default();
                let mut grpc = messages(codec, keep_alive.message_bytes_max(), request.headers());
                grpc.streaming(KeepAlives(keep_alive), request).await.into_response()
            }),
        )
        .route(
            Rpc::RangeStream.path(),
            post(move |request: Request| async move {
                range_stream.open_range(request).await.unwrap_or_else(|status| tonic::Status::from(status).into_http())
            }),
        )
        .route(
            Rpc::Snapshot.path(),
            post(move |request: Request| async move {
                let codec = ProstCodec::<pb::SnapshotResponse, pb::SnapshotRequest>::default();
                let mut grpc = messages(codec, snapshot.message_bytes_max(), request.headers());
                grpc.server_streaming(Snapshots(snapshot), limit_silence(request)).await.into_response()
            }),
        )
}

struct KeepAlives(Arc<Server>);

impl StreamingService<pb::LeaseKeepAliveRequest> for KeepAlives {
    type Response = pb::LeaseKeepAliveResponse;
    type ResponseStream = Replies<pb::LeaseKeepAliveResponse>;
    type Future = StreamFuture<pb::LeaseKeepAliveResponse>;

    fn call(&mut self, request: tonic::Request<Streaming<pb::LeaseKeepAliveRequest>>) -> Self::Future {
        let server = Arc::clone(&self.0);
        Box::pin(async move {
            let metrics = server.metrics.method(Rpc::LeaseKeepAlive.path());
            let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
            Ok(server.run_stream_of(StreamKind::Finite, wanted, REPLIES_AHEAD, |server, sender| async move {
                server.keep_alive(&caller, request.into_inner(), &sender, &metrics).await
            }))
        })
    }
}

struct Snapshots(Arc<Server>);

impl ServerStreamingService<pb::SnapshotRequest> for Snapshots {
    type Response = pb::SnapshotResponse;
    type ResponseStream = Replies<pb::SnapshotResponse>;
    type Future = StreamFuture<pb::SnapshotResponse>;

    fn call(&mut self, request: tonic::Request<pb::SnapshotRequest>) -> Self::Future {
        let server = Arc::clone(&self.0);
        Box::pin(async move {
            let metrics = server.metrics.method(Rpc::Snapshot.path());
            let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
            let mut allowed = server.authorize(&caller, Access::State(Need::Root)).await;
            if allowed.is_ok() {
                allowed = server.authorize_v2_backup(&caller, &server.member.published().view).await;
            }
            server.record_check(Rpc::Snapshot, &caller, None, allowed.as_ref().err());
            allowed?;
            Ok(server.run_stream_of(StreamKind::Finite, wanted, REPLIES_AHEAD, |server, sender| async move {
                server.send_snapshot(&caller, &sender, &metrics).await
            }))
        })
    }
}

impl Server {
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
                count_refusal(status.limit);
                let _ = sender.send(Err(status.into())).await; // The client may have gone.
            }
        }));
        tonic::Response::new(ReceiverStream::new(replies))
    }

    /// Checks the request of a `RangeStream` call, and starts to send its chunks.
    async fn open_range(self: Arc<Self>, request: Request) -> Result<Response, Status> {
        let format = Format::of(request.headers(), request.extensions());
        let (request, charge) = match exchange::receive(request, self.message_bytes_max(), Some(&self.resources)).await
        {
            Ok(received) => received,
            Err(response) => return Ok(*response),
        };
        let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
        let (consensus_request, range) = RangeStream::begin(decode(request.into_inner())?, &self.settings)?;
        if let Some(request) = consensus_request {
            self.request(request).await?;
        } else if range.tries_read_index(&self.member.published().view) {
            self.try_read_index().await;
        }
        self.authorize_read(Rpc::RangeStream, &caller, range.keys()).await?;
        let charge =
            charge.map(|charge| self.resources.budget.park(&self.client(&caller).streams(), charge)).transpose()?;
        let chunks = self.run_stream_of(StreamKind::Finite, wanted, 1, |server, sender| {
            let format = format.clone();
            async move {
                let _charge = charge;
                tokio::select! {
                    end = server.range_stream(&caller, range, &format, &sender) => end,
                    () = sender.closed() => Ok(()),
                }
            }
        });
        Ok(format.stream_response(chunks.into_inner().into_inner()))
    }

    /// Streams this member's state as a snapshot file.
    async fn send_snapshot(
        &self,
        caller: &Caller,
        replies: &Sender<pb::SnapshotResponse>,
        metrics: &MethodMetrics,
    ) -> Result<(), Status> {
        // That covers the lag after an early commit. A member that lags more gives its own state, as in etcd.
        let _ = tokio::time::timeout(self.settings.election_timeout / 2, self.try_read_index()).await;
        let _open = GaugeGuard::new(&self.metrics.open_reads);
        let _timer = self.metrics.backend_snapshot.start_timer();
        let snapshot = self.snapshot();
        let author = self.author(caller, &snapshot)?;
        let mut grant = Grant::default();
        grant.check(&snapshot.published.view, || Ok(author.clone()), [Need::Root])?;
        let super::StateSnapshot { status, published, .. } = snapshot;
        self.authorize_v2_backup(caller, &published.view).await?;
        let pinned = Arc::clone(&published);
        let (sender, mut messages) = mpsc::channel(Memory::of_process().scale(SNAPSHOT_MESSAGES_AHEAD));
        let (budget, client) = (self.resources.budget.clone(), self.client(caller).streams());
        let is_large = published.view.logical_bytes() > SMALL_BACKUP_BYTES;
        let give_way: fn() = if is_large { priority::give_way_to_clients } else { || () };
        let read = move || {
            give_way();
            // The readers inherit this thread's priority and lower it again, because there are several of them.
            let readers = Readers::new(give_way);
            // Sending fails once the stream has ended.
            let _ = match SnapshotStream::new(&author, published, &status) {
                Ok(mut stream) => std::iter::from_fn(|| stream.next_message_within(&budget, &client, &readers))
                    .try_for_each(|it| sender.blocking_send(Ok(it))),
                Err(error) => sender.blocking_send(Err(error)),
            };
            drop(sender);
            heap::collect_all();
        };
        let thread = std::thread::Builder::new().name("quorate-backup".to_owned()).spawn(read);
        thread.map_err(|error| Status::new(Code::ResourceExhausted, error.to_string()))?;
        let identity = self.identity(caller);
        let send = async {
            while let Some(reply) = self.member.disk_timeout().wait("the read", messages.recv()).await?.transpose()? {
                metrics.sent(reply.encoded_len());
                self.activity.samples.count_sent(&identity, [(&[][..], reply.blob.len())]);
                if replies.send(Ok(reply)).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            why = self.revoked(caller, &mut grant, &[Need::Root]) => Err(why.into()),
            end = send => end,
            why = self.backup_canceled(&pinned) => Err(why),
        }
    }

    /// Returns once the backup of `state` keeps too much disk space in use, even if its client reads nothing.
    async fn backup_canceled(&self, state: &Published<FjallSnapshot>) -> Status {
        let (rows, began) = (&state.rows, Instant::now());
        let limit = space::BackupLimit::new(rows, &state.view);
        loop {
            tokio::time::sleep(space::CHECK_INTERVAL).await;
            if let Err(why) = limit.check(rows, &self.member.published().view, began.elapsed()) {
                if why.code != Code::ResourceExhausted {
                    return why;
                }
                tracing::warn!(
                    bytes = rows.kept_bytes(),
                    "canceled a backup because it kept too much old data on disk"
                );
                return why;
            }
        }
    }

    /// Answers keep-alives in order until the client ends the stream. A stopping member first answers those it has read.
    async fn keep_alive(
        &self,
        caller: &Caller,
        mut requests: Streaming<pb::LeaseKeepAliveRequest>,
        replies: &Sender<pb::LeaseKeepAliveResponse>,
        metrics: &MethodMetrics,
    ) -> Result<(), Status> {
        let mut stopping = pin!(self.interrupted(StreamKind::Endless, false));
        let renew = move |request: pb::LeaseKeepAliveRequest| {
            Box::pin(async move { self.call(caller, request).await.map(|reply| (reply, Instant::now())) })
        };
        let (mut renewals, mut end) = (FuturesOrdered::new(), None);
        let mut unanswered = VecDeque::<(pb::LeaseKeepAliveRequest, _)>::new();
        loop {
            let permit =
                (1..RENEWALS_PER_STREAM_MAX).contains(&renewals.len()).then(|| OVERLAPS.try_acquire().ok()).flatten();
            tokio::select! {
                biased;
                Some(reply) = renewals.next() => {
                    let (reply, renewed): (pb::LeaseKeepAliveResponse, Instant) = reply?;
                    // Clients count the TTL from the reply, so it must not age behind a slower one.
                    if reply.ttl > 0 && renewed.elapsed() > self.settings.election_timeout / 2 {
                        renewals = FuturesOrdered::new();
                        for (request, _) in &unanswered {
                            renewals.push_back(renew(*request));
                        }
                        continue;
                    }
                    unanswered.pop_front();
                    if reply.ttl > 0 {
                        self.metrics.leases_renewed.inc();
                    }
                    metrics.sent(reply.encoded_len());
                    if replies.send(Ok(reply)).await.is_err() {
                        return Ok(());
                    }
                }
                request = requests.message(), if end.is_none() && (renewals.is_empty() || permit.is_some()) => match request {
                    Ok(Some(request)) => {
                        metrics.received(request.encoded_len());
                        renewals.push_back(renew(request));
                        unanswered.push_back((request, permit));
                    }
                    Ok(None) => end = Some(Ok(())),
                    Err(status) => end = Some(transport_error(&status).map_or(Ok(()), Err)),
                },
                why = &mut stopping, if end.is_none() => end = Some(Err(why.into())),
                else => return end.unwrap_or(Ok(())),
            }
        }
    }

    async fn range_stream(
        &self,
        caller: &Caller,
        mut range: RangeStream,
        format: &Format,
        frames: &Sender<Bytes>,
    ) -> Result<(), Status> {
        let metrics = self.metrics.method(Rpc::RangeStream.path());
        let author = self.author(caller, &self.snapshot())?;
        let mut ticket: Option<Ticket> = None;
        let key = range.keys().start().clone();
        // Waiting for the client first keeps a slow client from holding a share that it cannot use.
        while let Ok(slot) = frames.reserve().await {
            let charge = OptionFuture::from(ticket.take()).await.transpose()?;
            let (author, format) = (author.clone(), format.clone());
            let read = move |server: &Self, caller: &Caller| server.read_chunk(caller, &author, range, &format, charge);
            self.member.loaded().await;
            range = match self.offload_for(caller, &key, Cost::Long, read).await?? {
                Chunk::Read(range, Encoded { frame, length }) => {
                    metrics.sent(length);
                    if self.activity.samples.is_counting() {
                        self.activity.samples.count_sent(&self.identity(caller), [(&range.keys().start()[..], length)]);
                    }
                    slot.send(Ok(frame));
                    range
                }
                Chunk::Wait(range, share) => {
                    ticket = Some(share);
                    range
                }
                Chunk::End => break,
            };
        }
        Ok(())
    }

    /// Reads and encodes the next chunk of `range`. This may wait for the disk.
    fn read_chunk(
        &self,
        caller: &Caller,
        author: &Author,
        range: RangeStream,
        format: &Format,
        charge: Option<Charge>,
    ) -> Result<Chunk, Status> {
        let snapshot = self.snapshot();
        // A chunk shrinks to this size, so that one stream does not need the whole budget.
        let chunk_bytes_max = self.resources.budget.current_limits().reply_bytes_max(format.copies()) / 4;
        let builder =
            Builder { client: &self.client(caller).streams(), copies: format.copies(), ..self.builder(caller, format) };
        let progress = builder.build(Place::Blocking, charge, range, |mut range, allowance| {
            *allowance = allowance.clone().up_to(chunk_bytes_max);
            Ok(match range.try_next(author, &snapshot.state(), allowance)? {
                Ok(reply) => Attempt::Built(reply.map(|reply| (range, reply))),
                Err(shortfall) => Attempt::Short(shortfall, range),
            })
        })?;
        Ok(match progress {
            Progress::Built(Built { reply: Some((range, reply)), charge, .. }) => {
                Chunk::Read(range, format.encode(Box::new(reply), charge)?)
            }
            Progress::Built(Built { reply: None, .. }) => Chunk::End,
            Progress::Wait(range, ticket) => Chunk::Wait(range, ticket),
            Progress::Unpaid(_) | Progress::WouldBlock(_) => unreachable!("a read on this thread fits its allowance"),
        })
    }
}

/// The result of [`Server::read_chunk`].
enum Chunk {
    Read(RangeStream, Encoded),
    /// The chunk must wait for its share.
    Wait(RangeStream, Ticket),
    End,
}
