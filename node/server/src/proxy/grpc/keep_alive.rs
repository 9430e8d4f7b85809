//! Lease keep-alives.
//!
//! A client renews all of its leases on one stream, so the keep-alives that have arrived on it go to a member together.
//! A single keep-alive shares its request with the other clients that are waiting to renew the same lease.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_client::grpc::outcome;
use quorate_core::error::Error;
use quorate_member::client::{Kind, Outcome};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::Proxy;
use super::forward::onward;
use super::unary::{Caller, unary};
use super::upstream::Attempt;
use crate::grpc::messages;
use crate::task;

/// The most keep-alives of one client that are in flight.
const BATCH_MAX: usize = 4096;

/// This many replies may wait for a client, so that they can share a write to its connection.
const UNSENT_MAX: usize = 128;

type Answer = Result<pb::LeaseKeepAliveResponse, Status>;

/// A lease ID with the client's tokens and leader requirement. Only clients with equal keys share a request, because a
/// member may accept one client and reject another.
type Key = (i64, [Vec<u8>; 3]);

/// The clients waiting for the next request for their lease while an earlier request is in flight.
type Waiting = BTreeMap<Key, Vec<oneshot::Sender<Answer>>>;

#[derive(Default)]
pub(super) struct KeepAlives(Mutex<Waiting>);

pub(super) async fn serve(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let codec = ProstCodec::<pb::LeaseKeepAliveResponse, pb::LeaseKeepAliveRequest>::default();
    let mut grpc = messages(codec, MESSAGE_BYTES_MAX, request.headers());
    let open = tower::service_fn(|request: tonic::Request<Streaming<pb::LeaseKeepAliveRequest>>| {
        let (replies, stream) = mpsc::channel(UNSENT_MAX);
        let (metadata, _, requests) = request.into_parts();
        let proxy = Arc::clone(&proxy);
        task::spawn(async move {
            tokio::select! {
                end = proxy.serve_keep_alives(&metadata, requests, &replies) => if let Err(status) = end {
                    let _ = replies.send(Err(status)).await; // The client may have gone.
                },
                () = replies.closed() => {}
            }
        });
        async { Ok(tonic::Response::new(ReceiverStream::new(stream))) }
    });
    grpc.streaming(open, request).await.into_response()
}

impl Proxy {
    /// Answers a client's keep-alives in their order.
    async fn serve_keep_alives(
        self: &Arc<Self>,
        metadata: &MetadataMap,
        requests: Streaming<pb::LeaseKeepAliveRequest>,
        replies: &mpsc::Sender<Answer>,
    ) -> Result<(), Status> {
        let mut batches = requests.ready_chunks(BATCH_MAX);
        while let Some(batch) = batches.next().await {
            let ids = Vec::from_iter(batch.iter().map_while(|request| Some(request.as_ref().ok()?.id)));
            match ids[..] {
                [id] => send(replies, self.keep_alive(metadata, id).await?).await?,
                _ => self.keep_all_alive(metadata, &ids, replies).await?,
            }
            batch.into_iter().try_for_each(|request| request.map(drop))?;
        }
        Ok(())
    }

    /// Renews the leases `ids`. Each reply is passed on at once, because clients count the TTL from its arrival.
    async fn keep_all_alive(
        &self,
        metadata: &MetadataMap,
        mut ids: &[i64],
        replies: &mpsc::Sender<Answer>,
    ) -> Result<(), Status> {
        while !ids.is_empty() {
            let (first, mut rest) = self.ask_to_keep_alive(metadata, ids).await?;
            send(replies, first).await?;
            ids = &ids[1..];
            // If the stream fails, the next one begins with the unanswered lease, and reports an error that persists.
            while !ids.is_empty()
                && let Ok(Some(reply)) = rest.message().await
            {
                send(replies, reply).await?;
                ids = &ids[1..];
            }
        }
        Ok(())
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.keep_alives.0.lock().expect("no holder panics")
    }

    pub(super) async fn keep_alive(self: &Arc<Self>, metadata: &MetadataMap, id: i64) -> Answer {
        let credentials = ["token", "authorization", "hasleader"].map(|name| metadata.get(name));
        let credentials = credentials.map(|value| value.map_or(Vec::new(), |value| value.as_bytes().to_vec()));
        let key = (id, credentials);
        let (sender, answer) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting();
            let is_first = !waiting.contains_key(&key);
            waiting.entry(key.clone()).or_default().push(sender);
            is_first
        };
        if is_first {
            // Use a separate task, because other clients need the answer even if this client disconnects.
            let (proxy, metadata) = (Arc::clone(self), metadata.clone());
            task::spawn(async move { proxy.keep_alive_for_all(&metadata, key).await });
        }
        answer.await.map_err(|_| Status::unavailable(Error::Stopped.to_string()))?
    }

    /// Sends keep-alives while clients are waiting. Each client gets the answer to a request sent after its own
    /// arrived.
    async fn keep_alive_for_all(&self, metadata: &MetadataMap, key: Key) {
        loop {
            let clients = {
                let mut waiting = self.waiting();
                match waiting.get_mut(&key) {
                    Some(clients) if !clients.is_empty() => std::mem::take(clients),
                    _ => return drop(waiting.remove(&key)),
                }
            };
            let answer = self.ask_to_keep_alive(metadata, &[key.0]).await.map(|(reply, _)| reply);
            for client in clients {
                let _ = client.send(answer.clone()); // It may have gone.
            }
        }
    }

    /// Sends keep-alives for `ids` on a new stream. Returns the first reply, and the stream with the others.
    async fn ask_to_keep_alive(
        &self,
        metadata: &MetadataMap,
        ids: &[i64],
    ) -> Result<(pb::LeaseKeepAliveResponse, Streaming<pb::LeaseKeepAliveResponse>), Status> {
        let ask = |member| async move {
            let requests = Vec::from_iter(ids.iter().map(|&id| pb::LeaseKeepAliveRequest { id }));
            // `tokio_stream::iter` would yield after every few requests, and so split them into many small frames.
            let request = onward(metadata, futures_util::stream::iter(requests));
            let mut replies = self.lease(member).lease_keep_alive(request).await?.into_inner();
            let first = replies.message().await?.ok_or_else(|| Status::unavailable("the member closed the stream"))?;
            Ok((first, replies))
        };
        // A renewal is usually repeated, but the pause of a restore must end the client's stream.
        let ask_unless_paused = |member| async move {
            match ask(member).await {
                Err(status) if outcome(&status) != Outcome::Paused => Err(status),
                result => Ok(result),
            }
        };
        self.upstream.call(Kind::Renewal, ask_unless_paused).await?
    }

    pub(super) fn lease(&self, member: Attempt) -> LeaseClient<Attempt> {
        LeaseClient::new(member).max_decoding_message_size(self.recv_bytes_max)
    }
}

async fn send(replies: &mpsc::Sender<Answer>, reply: pb::LeaseKeepAliveResponse) -> Result<(), Status> {
    replies.send(Ok(reply)).await.map_err(|_| Status::cancelled("the client has closed the stream"))
}

/// Serves `LeaseTimeToLive`, translating the lease's keys into the proxy's namespace.
pub(super) async fn time_to_live(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let answer = |proxy: Arc<Proxy>, Caller { metadata, .. }, message: pb::LeaseTimeToLiveRequest| async move {
        let send = |member| async { proxy.lease(member).lease_time_to_live(onward(&metadata, message)).await };
        let mut reply = proxy.upstream.call(Kind::Read, send).await?.into_inner();
        proxy.namespace.leave_keys(&mut reply.keys);
        Ok::<_, Status>(reply)
    };
    unary(proxy, request, MESSAGE_BYTES_MAX, answer).await
}

/// A size limit that no valid lease request reaches.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
