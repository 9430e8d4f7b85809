//! Connects the [`Watches`] state machine to clients' streams, members' streams and the clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_client::grpc::outcome;
use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_member::client::{Call, Kind, Outcome};
use quorate_member::proxy::cache::Change;
use quorate_member::proxy::watch::{ClientId, Config, Connect, Input, Output, Savings, UpstreamId, Watches, cost};
use quorate_member::service::watch::WatchReply;
use quorate_member::status::{self, Reason};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::metadata::MetadataValue;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::Proxy;
use super::forward::token;
use crate::grpc::messages;
use crate::task;
use crate::telemetry::metrics::refusals::count_refusal;

/// A client may have this many bytes of unread replies before its watchers are paused.
pub(super) const UNREAD_BYTES_MAX: u64 = 4 << 20;

/// Bytes that a client has read are reported in batches of this size, so that few replies need the lock.
const TAKEN_BYTES_MIN: u64 = 8 << 10;
const _: () =
    assert!(TAKEN_BYTES_MIN < UNREAD_BYTES_MAX / 32, "paused watchers must resume, also at their lower limit");

/// The state machine, and the streams that it knows.
pub(super) struct WatchDriver {
    streams: Mutex<Streams>,
    /// Notified when the state machine's deadline becomes earlier.
    earlier_deadline: Notify,
}

struct Streams {
    watches: Watches,
    clients: BTreeMap<ClientId, ClientStream>,
    upstreams: BTreeMap<UpstreamId, MemberStream>,
    last_client: u64,
}

struct ClientStream {
    /// The state machine limits how many replies wait here.
    replies: mpsc::UnboundedSender<Result<WatchReply, Status>>,
    may_read: Arc<Notify>,
    _reader: AbortOnDrop,
}

struct MemberStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    _reader: AbortOnDrop,
}

struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl WatchDriver {
    /// Creates a driver whose clients are paused early once they have `unread_bytes` of unread replies in total.
    pub(super) fn new(config: Config, unread_bytes: u64) -> Self {
        let watches = Watches::new(config, unread_bytes, Instant(0));
        let streams = Streams { watches, clients: BTreeMap::new(), upstreams: BTreeMap::new(), last_client: 0 };
        Self { streams: Mutex::new(streams), earlier_deadline: Notify::new() }
    }

    fn streams(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().expect("no holder panics")
    }

    pub(super) fn savings(&self) -> Savings {
        self.streams().watches.savings()
    }
}

pub(super) async fn serve(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let codec = ProstCodec::<WatchReply, pb::WatchRequest>::default();
    let mut grpc = messages(codec, proxy.send_bytes_max, request.headers());
    let open = tower::service_fn(|request| std::future::ready(Ok(tonic::Response::new(proxy.open_stream(request)))));
    grpc.streaming(open, proxy.charged(request)).await.into_response()
}

/// The receiving end of a client's replies. Dropping it closes the client's stream.
struct Replies {
    proxy: Arc<Proxy>,
    client: ClientId,
    receiver: mpsc::UnboundedReceiver<Result<WatchReply, Status>>,
    /// The cost of replies that were taken and not reported yet.
    taken: u64,
}

impl Stream for Replies {
    type Item = Result<WatchReply, Status>;

    fn poll_next(mut self: std::pin::Pin<&mut Self>, context: &mut std::task::Context<'_>) -> Poll<Option<Self::Item>> {
        let next = std::task::ready!(self.receiver.poll_recv(context));
        if let Some(Ok(reply)) = &next {
            self.taken += cost(reply);
            if self.taken >= TAKEN_BYTES_MIN {
                let taken = std::mem::take(&mut self.taken);
                self.proxy.step(Input::Taken(self.client, taken));
            }
        }
        Poll::Ready(next)
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        self.proxy.step(Input::Close(self.client));
    }
}

impl Proxy {
    /// Passes `input` to the state machine and performs its outputs. The lock is held throughout, which keeps the
    /// replies of each client in order.
    fn step(self: &Arc<Self>, input: Input) {
        let streams = &mut *self.watches.streams();
        match &input {
            Input::Close(client) => drop(streams.clients.remove(client)),
            Input::Ended(upstream, _) => drop(streams.upstreams.remove(upstream)),
            _ => {}
        }
        let (deadline, mut outputs) = (streams.watches.deadline(), Vec::new());
        streams.watches.step(self.now(), input, &mut outputs);
        if streams.watches.deadline() < deadline {
            self.watches.earlier_deadline.notify_one();
        }
        // Sending to a client fails only if its stream is being closed.
        for output in outputs {
            match output {
                Output::Reply(client, reply) => drop(streams.clients[&client].replies.send(Ok(reply))),
                Output::ReadRequest(client) => streams.clients[&client].may_read.notify_one(),
                Output::End(client, status) => {
                    drop(streams.clients.remove(&client).map(|stream| stream.replies.send(Err(status.into()))));
                }
                Output::Connect(upstream, connect) => {
                    let (requests, receiver) = mpsc::channel(4);
                    let reader = task::spawn(Arc::clone(self).read_responses(upstream, connect, receiver));
                    streams.upstreams.insert(upstream, MemberStream { requests, _reader: AbortOnDrop(reader) });
                }
                Output::RequestProgress(upstream) => {
                    let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                    // If the queue is full, the answers to the requests in it will do.
                    let _ = streams.upstreams[&upstream].requests.try_send(pb::WatchRequest { request_union });
                }
                Output::Refused(limit) => count_refusal(limit),
                Output::Disconnect(upstream) => drop(streams.upstreams.remove(&upstream)),
            }
        }
    }

    /// Wakes the state machine at each of its deadlines, for as long as the proxy runs.
    pub(super) async fn run_watch_timers(self: Arc<Self>) {
        loop {
            self.step(Input::Wake);
            let deadline = self.watches.streams().watches.deadline();
            let pause = deadline.since(self.now());
            let _ = tokio::time::timeout(pause, self.watches.earlier_deadline.notified()).await;
        }
    }

    fn open_stream(self: &Arc<Self>, request: tonic::Request<Streaming<pb::WatchRequest>>) -> Replies {
        let (metadata, extensions, requests) = request.into_parts();
        let ((replies, receiver), may_read) = (mpsc::unbounded_channel(), Arc::new(Notify::new()));
        let client = {
            let mut streams = self.watches.streams();
            streams.last_client += 1;
            let client = ClientId(streams.last_client);
            let reader = task::spawn(Arc::clone(self).read_requests(client, requests, Arc::clone(&may_read)));
            streams.clients.insert(client, ClientStream { replies, may_read, _reader: AbortOnDrop(reader) });
            client
        };
        let requires_leader = metadata.get("hasleader").is_some_and(|value| value.as_bytes() == b"true");
        let connection = self.resources.client(&extensions).clone();
        self.step(Input::Open { client, connection, token: token(&metadata), requires_leader });
        Replies { proxy: Arc::clone(self), client, receiver, taken: 0 }
    }

    async fn read_requests(
        self: Arc<Self>,
        client: ClientId,
        mut requests: Streaming<pb::WatchRequest>,
        may_read: Arc<Notify>,
    ) {
        loop {
            may_read.notified().await;
            match requests.message().await {
                Ok(Some(request)) => {
                    let newest = self.cache().newest();
                    self.step(Input::Request { client, request, newest });
                }
                // The client sends no more requests, but still reads.
                Ok(None) => return,
                Err(status) => {
                    drop(self.watches.streams().clients.get(&client).map(|stream| stream.replies.send(Err(status))));
                    return self.step(Input::Close(client));
                }
            }
        }
    }

    async fn read_responses(self: Arc<Self>, id: UpstreamId, connect: Connect, more: mpsc::Receiver<pb::WatchRequest>) {
        let read = async {
            let mut responses = self.watch_member(connect, more).await?;
            self.step(Input::Accepted(id));
            while let Some(response) = responses.message().await? {
                // The client lists its keys next, and must not get those from before a restore.
                if response.compact_revision > 0 {
                    self.cache().compacted(response.compact_revision);
                }
                self.step(Input::Response(id, response));
            }
            Ok(())
        };
        let status: Status = read.await.err().unwrap_or_else(|| Status::unavailable("the member closed the stream"));
        // The leader monitor has no token, so its access ends when authentication is enabled.
        if Reason::of(status.message()) == Reason::AccessEnded || outcome(&status) == Outcome::Paused {
            self.cache().changed(self.now(), &Change::Permissions, None);
        }
        self.step(Input::Ended(id, status::Status::new(status.code().into(), status.message())));
    }

    /// Opens a watch stream on a member. `more` has the requests that follow the first one.
    pub(super) async fn watch_member(
        &self,
        Connect { turn, token, requires_leader, create }: Connect,
        more: mpsc::Receiver<pb::WatchRequest>,
    ) -> Result<Streaming<pb::WatchResponse>, Status> {
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut request = tonic::Request::new(tokio_stream::once(create).chain(ReceiverStream::new(more)));
        if let Some(token) = token {
            let invalid = |_| Status::unauthenticated(Error::InvalidAuthToken.to_string());
            request.metadata_mut().insert("token", MetadataValue::try_from(token.as_bytes()).map_err(invalid)?);
        }
        if requires_leader {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        let member = self.upstream.attempt(Call::new(Kind::Stream, None), Some(turn)).await?;
        let mut client = WatchClient::new(member).max_decoding_message_size(self.recv_bytes_max);
        Ok(client.watch(request).await?.into_inner())
    }
}
