//! Proxies ranges and writes. It adds the namespace prefix, and serves ranges from the cache if the request allows it.

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::uri::PathAndQuery;
use axum::response::Response;
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message as _;
use quorate_api::encoded::Encoded;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_member::budget::{Client, Cost};
use quorate_member::client::Kind;
use quorate_member::proxy::cache::{Change, Lookup};
use quorate_member::proxy::wide;
use quorate_member::rpc::Rpc;
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::StdError;
use tonic_prost::ProstCodec;

use super::Proxy;
use super::forward::{onward, token};
use super::share::Charging;
use super::unary::{Caller, Txn, unary};
use crate::grpc::{Format, messages};
use crate::timeouts::limit_silence;
use crate::workers::Workers;

/// A call that may change cached data. Dropping it updates the cache, so that also happens if the client cancels the call.
pub(super) struct PendingChange<'a> {
    proxy: &'a Proxy,
    change: Change,
    /// The revision of the reply, once there is one.
    revision: Option<i64>,
}

impl<'a> PendingChange<'a> {
    pub(super) fn new(proxy: &'a Proxy, change: Change) -> Self {
        Self { proxy, change, revision: None }
    }

    /// Ends the call, whose reply has this revision.
    pub(super) fn finish(mut self, revision: Option<i64>) {
        self.revision = revision;
    }
}

impl Drop for PendingChange<'_> {
    fn drop(&mut self) {
        let mut cache = self.proxy.cache();
        cache.changed(self.proxy.now(), &self.change, self.revision);
    }
}

impl Proxy {
    fn kv<M>(&self, member: M) -> KvClient<M>
    where
        M: GrpcService<tonic::body::Body, Error = Status>,
        M::ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
    {
        KvClient::new(member).max_decoding_message_size(self.recv_bytes_max).max_encoding_message_size(usize::MAX)
    }

    /// Sends `request` to a member with `send`, within the caller's share of the memory.
    async fn call<Q: Clone, R, F>(
        &self,
        Caller { metadata, share }: &Caller,
        kind: Kind,
        request: &Q,
        send: impl Fn(KvClient<Charging>, tonic::Request<Q>) -> F,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        let send =
            |member| send(self.kv(share.charging(member, self.recv_bytes_max)), onward(metadata, request.clone()));
        Ok(share.call(|| self.upstream.call(kind, send)).await?.into_inner())
    }

    pub(super) async fn range(&self, caller: Caller, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        let is_serializable = request.serializable;
        let lookup = self.cache().lookup(self.now(), token(&caller.metadata), request);
        let mut read = match lookup {
            Lookup::Hit(reply) => {
                self.metrics.cache_hits.inc();
                return Ok(reply);
            }
            Lookup::Miss(read) => read,
        };
        self.metrics.cache_misses.add(is_serializable.into());
        loop {
            let mut request = read.request().clone();
            self.namespace.enter_range_request(&mut request);
            let mut reply =
                self.call(&caller, Kind::Read, &request, |mut kv, it| async move { kv.range(it).await }).await?;
            self.namespace.leave_kvs(&mut reply.kvs);
            match self.cache().finish(read, &reply) {
                Some(again) => read = again,
                None => return Ok(reply),
            }
        }
    }

    pub(super) async fn put(&self, caller: Caller, mut request: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        let change = PendingChange::new(self, Change::of_put(&request));
        self.namespace.enter_put(&mut request);
        let mut reply = self.call(&caller, Kind::Write, &request, |mut kv, it| async move { kv.put(it).await }).await?;
        change.finish(reply.header.map(|header| header.revision));
        self.namespace.leave_kvs(&mut reply.prev_kv);
        Ok(reply)
    }

    async fn delete(
        &self,
        caller: Caller,
        mut request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let change = PendingChange::new(self, Change::of_delete(&request));
        self.namespace.enter_delete(&mut request);
        let mut reply =
            self.call(&caller, Kind::Write, &request, |mut kv, it| async move { kv.delete_range(it).await }).await?;
        change.finish(reply.header.map(|header| header.revision));
        self.namespace.leave_kvs(&mut reply.prev_kvs);
        Ok(reply)
    }

    async fn txn(&self, caller: Caller, request: Txn) -> Result<pb::TxnResponse, Status> {
        let change = if let Txn::Decoded(request) = &request { Change::of_txn(request) } else { Change::AnyKey };
        let change = PendingChange::new(self, change);
        let mut reply = match request {
            Txn::Decoded(mut request) => {
                self.namespace.enter_txn(&mut request);
                self.call(&caller, Kind::Write, &request, |mut kv, it| async move { kv.txn(it).await }).await?
            }
            Txn::Wide(request) => self.wide_txn(&caller, request).await?,
        };
        change.finish(reply.header.map(|header| header.revision));
        self.namespace.leave_txn(&mut reply);
        Ok(reply)
    }

    /// Sends a transaction that stays encoded.
    async fn wide_txn(&self, Caller { metadata, share }: &Caller, request: Bytes) -> Result<pb::TxnResponse, Status> {
        let request = wide::enter(&self.namespace, request, self.send_bytes_max)?;
        let send = |member| {
            let mut grpc =
                Grpc::new(share.charging(member, self.recv_bytes_max)).max_decoding_message_size(self.recv_bytes_max);
            let request = onward(metadata, request.clone());
            async move {
                grpc.ready().await?;
                grpc.unary(request, PathAndQuery::from_static(Rpc::Txn.path()), Encoded).await
            }
        };
        let reply = share.call(|| self.upstream.call(Kind::Write, send)).await?.into_inner();
        pb::TxnResponse::decode(reply).map_err(|error| Status::internal(error.to_string()))
    }
}

/// Handlers of the service's unary methods.
macro_rules! handlers {
    ($($name:ident: $request:ty => $method:ident;)*) => {
        $(pub(super) async fn $name(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
            let bytes_max = proxy.send_bytes_max;
            unary(proxy, request, bytes_max, |proxy, caller, message: $request| async move {
                proxy.$method(caller, message).await
            })
            .await
        })*
    };
}

handlers! {
    range: pb::RangeRequest => range;
    put: pb::PutRequest => put;
    delete_range: pb::DeleteRangeRequest => delete;
    txn: Txn => txn;
}

/// A `RangeStream` call is charged as a reply of this size, because the proxy holds one chunk at a time. A chunk of
/// large values is larger.
const CHUNK_BYTES: usize = 2 << 20;

/// Serves `RangeStream`, which is never cached. etcd's proxy rejects this call.
pub(super) async fn range_stream(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let codec = ProstCodec::<pb::RangeStreamResponse, pb::RangeRequest>::default();
    let mut grpc = messages(codec, proxy.send_bytes_max, request.headers());
    let client = proxy.resources.client(request.extensions()).clone();
    let share = proxy.share(&client.streams(), &Format::of(request.headers(), request.extensions()), true, None);
    let open = tower::service_fn(|request: tonic::Request<pb::RangeRequest>| {
        let (proxy, share) = (Arc::clone(&proxy), share.clone());
        async move {
            let mut charge = share.reserve(CHUNK_BYTES).await?;
            let (metadata, _, mut range) = request.into_parts();
            proxy.namespace.enter_range_request(&mut range);
            let send = |member| async { proxy.kv(member).range_stream(onward(&metadata, range.clone())).await };
            let chunks = proxy.upstream.call(Kind::Stream, send).await?.into_inner();
            charge.expose(charge.bytes());
            let leave = move |chunk: Result<pb::RangeStreamResponse, Status>| {
                let _charge = &charge;
                chunk.map(|mut chunk| {
                    let kvs = chunk.range_response.iter_mut().flat_map(|range| &mut range.kvs);
                    proxy.namespace.leave_kvs(kvs);
                    chunk
                })
            };
            Ok(tonic::Response::new(chunks.map(leave)))
        }
    });
    let response = grpc.server_streaming(open, proxy.charged(limit_silence(request))).await;
    response.map(|body| polled_on(proxy.resources.workers.clone(), client, Body::new(body)))
}

/// Returns a body that polls `frames` on the pool, because tonic encodes a message when its body is polled.
fn polled_on(workers: Workers, client: Client, frames: Body) -> Body {
    // A failed call has its status in the headers. Such a response must stay without a body.
    if frames.is_end_stream() {
        return frames;
    }
    Body::new(StreamBody::new(futures_util::stream::unfold(frames, move |mut frames| {
        let (workers, client) = (workers.clone(), client.clone());
        let next = Box::pin(async move { Some((frames.frame().await?, frames)) });
        async move {
            // The client is not stalled while it waits for the next frame.
            let _delay = client.delay();
            workers.drive(&client, Cost::Long, next).await
        }
    })))
}
