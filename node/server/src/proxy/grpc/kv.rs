//! Proxies ranges and writes. It adds the namespace prefix, and serves ranges from the cache if the request allows it.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_member::client::Kind;
use quorate_member::proxy::cache::{Change, Lookup};
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic_prost::ProstCodec;

use super::forward::{onward, token};
use super::upstream::Attempt;
use super::{Proxy, offload};
use crate::grpc::messages;
use crate::timeouts::limit_silence;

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
    fn kv(&self, member: Attempt) -> KvClient<Attempt> {
        KvClient::new(member).max_decoding_message_size(self.recv_bytes_max).max_encoding_message_size(usize::MAX)
    }

    /// Reads from a member.
    async fn read(&self, metadata: &MetadataMap, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        let send = |member| async { self.kv(member).range(onward(metadata, request.clone())).await };
        Ok(self.upstream.call(Kind::Read, send).await?.into_inner())
    }

    pub(super) async fn range(
        &self,
        metadata: MetadataMap,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let is_serializable = request.serializable;
        let lookup = self.cache().lookup(self.now(), token(&metadata), request);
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
            let mut reply = self.read(&metadata, &request).await?;
            self.namespace.leave_kvs(&mut reply.kvs);
            match self.cache().finish(read, &reply) {
                Some(again) => read = again,
                None => return Ok(reply),
            }
        }
    }

    pub(super) async fn put(
        &self,
        metadata: MetadataMap,
        mut request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        let change = PendingChange::new(self, Change::of_put(&request));
        self.namespace.enter_put(&mut request);
        let send = |member| async { self.kv(member).put(onward(&metadata, request.clone())).await };
        let mut reply = self.upstream.call(Kind::Write, send).await?.into_inner();
        change.finish(reply.header.map(|header| header.revision));
        self.namespace.leave_kvs(&mut reply.prev_kv);
        Ok(reply)
    }

    async fn delete(
        &self,
        metadata: MetadataMap,
        mut request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let change = PendingChange::new(self, Change::of_delete(&request));
        self.namespace.enter_delete(&mut request);
        let send = |member| async { self.kv(member).delete_range(onward(&metadata, request.clone())).await };
        let mut reply = self.upstream.call(Kind::Write, send).await?.into_inner();
        change.finish(reply.header.map(|header| header.revision));
        self.namespace.leave_kvs(&mut reply.prev_kvs);
        Ok(reply)
    }

    async fn txn(&self, metadata: MetadataMap, mut request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        let change = PendingChange::new(self, Change::of_txn(&request));
        self.namespace.enter_txn(&mut request);
        let send = |member| async { self.kv(member).txn(onward(&metadata, request.clone())).await };
        let mut reply = self.upstream.call(Kind::Write, send).await?.into_inner();
        change.finish(reply.header.map(|header| header.revision));
        self.namespace.leave_txn(&mut reply);
        Ok(reply)
    }
}

/// Handlers of the service's unary methods.
macro_rules! handlers {
    ($($name:ident: $request:ty => $method:ident;)*) => {
        $(pub(super) async fn $name(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
            let workers = proxy.workers.clone();
            offload::unary(&workers, request, proxy.send_bytes_max, |metadata, message: $request| async move {
                proxy.$method(metadata, message).await
            })
            .await
        })*
    };
}

handlers! {
    range: pb::RangeRequest => range;
    put: pb::PutRequest => put;
    delete_range: pb::DeleteRangeRequest => delete;
    txn: pb::TxnRequest => txn;
}

/// Serves `RangeStream`, which is never cached. etcd's proxy rejects this call.
pub(super) async fn range_stream(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let codec = ProstCodec::<pb::RangeStreamResponse, pb::RangeRequest>::default();
    let mut grpc = messages(codec, proxy.send_bytes_max, request.headers());
    let open = tower::service_fn(|request: tonic::Request<pb::RangeRequest>| {
        let proxy = Arc::clone(&proxy);
        async move {
            let (metadata, _, mut range) = request.into_parts();
            proxy.namespace.enter_range_request(&mut range);
            let send = |member| async { proxy.kv(member).range_stream(onward(&metadata, range.clone())).await };
            let chunks = proxy.upstream.call(Kind::Stream, send).await?.into_inner();
            let leave = move |chunk: Result<pb::RangeStreamResponse, Status>| {
                chunk.map(|mut chunk| {
                    let kvs = chunk.range_response.iter_mut().flat_map(|range| &mut range.kvs);
                    proxy.namespace.leave_kvs(kvs);
                    chunk
                })
            };
            Ok(tonic::Response::new(chunks.map(leave)))
        }
    });
    let client = offload::client(&request);
    let response = grpc.server_streaming(open, limit_silence(request)).await;
    response.map(|body| offload::body(proxy.workers.clone(), client, axum::body::Body::new(body)))
}
