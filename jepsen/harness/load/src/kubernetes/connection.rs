//! A connection to a server. kube-apiserver has one for each kind of object.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use quorate_cli::connection::{Channel, Pings};
use quorate_cli::failure::Failure;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

/// A connection to a server. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Channel);

impl Connection {
    /// Connects to `host:port`.
    pub(crate) async fn open(endpoint: &str) -> Result<Self, Failure> {
        let url = format!("http://{endpoint}").parse().map_err(|e| Failure::bad_args(format!("{endpoint}: {e}")))?;
        let pings = Pings { interval: Duration::from_secs(30), timeout: Duration::from_secs(10) };
        let channel = Channel::open(quorate_tls::Connector::plain(), url, pings).await;
        channel.map(Self).map_err(|error| Failure::bad_connection(format!("{endpoint}: {error}")))
    }

    /// Opens several connections to the same server.
    pub(crate) async fn open_all(endpoint: &str, count: usize) -> Result<Vec<Self>, Failure> {
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(Self::open(endpoint).await?);
        }
        Ok(connections)
    }

    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        Ok(self.kv().txn(request).await?.into_inner())
    }

    pub(crate) async fn put(&self, request: PutRequest) -> Result<(), Status> {
        self.kv().put(request).await.map(drop)
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        Ok(self.kv().range(request).await?.into_inner())
    }

    pub(crate) async fn compact(&self, revision: i64) -> Result<(), Status> {
        self.kv().compact(CompactionRequest { revision, physical: false }).await.map(drop)
    }

    /// Returns the current revision.
    pub(crate) async fn revision(&self) -> Result<i64, Status> {
        let request = RangeRequest { key: "/registry".into(), limit: 1, ..Default::default() };
        Ok(self.range(request).await?.header.unwrap_or_default().revision)
    }

    /// Returns the number of keys.
    pub(crate) async fn count_keys(&self) -> Result<i64, Status> {
        let all = Bytes::from_static(&[0]);
        let request = RangeRequest { key: all.clone(), range_end: all, count_only: true, ..Default::default() };
        Ok(self.range(request).await?.count)
    }

    /// Grants a lease of `ttl` seconds.
    pub(crate) async fn grant(&self, ttl: i64) -> Result<i64, Status> {
        let request = LeaseGrantRequest { ttl, id: 0 };
        Ok(LeaseClient::new(self.0.clone()).lease_grant(request).await?.into_inner().id)
    }

    /// Watches a range from `revision` on, as a watch cache does: with previous values and bookmarks, and requiring a
    /// leader. Also returns a handle for requesting bookmarks.
    pub(crate) async fn watch(
        &self,
        (key, range_end): (Bytes, Bytes),
        revision: i64,
    ) -> Result<(Streaming<WatchResponse>, Bookmarks), Status> {
        let (requests, receiver) = mpsc::channel(8);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: revision,
            progress_notify: true,
            prev_kv: true,
            ..Default::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.try_send(create).expect("the queue is empty");
        let mut request = Request::new(ReceiverStream::new(receiver));
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut client = WatchClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(request).await?.into_inner();
        match responses.message().await? {
            Some(response) if response.created && !response.canceled => Ok((responses, Bookmarks(requests))),
            Some(response) => Err(Status::aborted(response.cancel_reason)),
            None => Err(Status::unavailable("the watch ended before it began")),
        }
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }
}

/// Requests a progress notification for the watch.
#[derive(Clone, Debug)]
pub(crate) struct Bookmarks(mpsc::Sender<WatchRequest>);

impl Bookmarks {
    pub(crate) fn request(&self) {
        // If the queue is full, the answers to the earlier requests are enough.
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let _ = self.0.try_send(WatchRequest { request_union: Some(request) });
    }
}
