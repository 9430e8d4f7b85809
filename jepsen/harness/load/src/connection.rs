//! A general-purpose gRPC connection, for calls that do not suit [the minimal client](crate::http2).

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_api::encoded::Encoded;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_cli::connection::{Channel, Pings};
use quorate_cli::failure::Failure;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status, Streaming};

use crate::deadline::bounded;

/// A method and its only request. The request is encoded, so that calls of every method fit in one table.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    path: String,
    request: Bytes,
}

impl Call {
    /// `method` is a service and a method, such as `KV/Range`.
    pub(crate) fn new(method: &str, request: impl Message) -> Self {
        let package = match method.split('/').next() {
            Some("Lock") => "v3lockpb",
            Some("Election") => "v3electionpb",
            _ => "etcdserverpb",
        };
        Self { path: format!("/{package}.{method}"), request: request.encode_to_vec().into() }
    }
}

/// A connection to a server. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl Connection {
    /// Connects to `host:port`.
    pub(crate) async fn open(endpoint: &str) -> Result<Self, Failure> {
        let url = format!("http://{endpoint}").parse().map_err(|e| Failure::bad_args(format!("{endpoint}: {e}")))?;
        let pings = Pings { interval: Duration::from_secs(30), timeout: Duration::from_secs(30) };
        let channel = Channel::connect(quorate_tls::Connector::plain(), url, pings);
        let channel = bounded(async { channel.await.map_err(std::io::Error::other) }).await;
        let channel = channel.map_err(|error| Failure::bad_connection(format!("{endpoint}: {error}")))?;
        Ok(Self { channel, token: None })
    }

    /// Opens `count` connections to the `endpoints` in turn, and at least one to each.
    pub(crate) async fn open_all(endpoints: &[impl AsRef<str>], count: usize) -> Result<Vec<Self>, Failure> {
        let mut connections = Vec::new();
        for endpoint in endpoints.iter().cycle().take(count.max(endpoints.len())) {
            connections.push(Self::open(endpoint.as_ref()).await?);
        }
        Ok(connections)
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a clone that sends `token` with its calls.
    pub(crate) fn with_token(&self, token: &str) -> Self {
        Self { channel: self.channel.clone(), token: token.parse().ok() }
    }

    /// Makes a call and returns the size of its responses. Of a stream that never ends, reads only the first response.
    pub(crate) async fn run(&self, call: &Call) -> Result<usize, Status> {
        let is_endless = call.path.ends_with("/Watch") || call.path.ends_with("/Observe");
        let (mut responses, mut bytes) = (self.start(call).await?, 0);
        while let Some(response) = bounded(responses.message()).await? {
            bytes += response.len();
            if is_endless {
                break;
            }
        }
        Ok(bytes)
    }

    /// Makes a unary call and decodes its response.
    pub(crate) async fn ask<R: Message + Default>(&self, call: &Call) -> Result<R, Status> {
        let (mut responses, mut last) = (self.start(call).await?, Bytes::new());
        while let Some(response) = bounded(responses.message()).await? {
            last = response;
        }
        R::decode(last).map_err(|error| Status::internal(error.to_string()))
    }

    /// Starts a call, which stays open until its responses are dropped.
    pub(crate) async fn start(&self, call: &Call) -> Result<Streaming<Bytes>, Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut request = Request::new(call.request.clone());
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let path = call.path.parse().expect("the name of a method is a valid path");
        Ok(bounded(grpc.server_streaming(request, path, Encoded)).await?.into_inner())
    }

    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        Ok(bounded(self.kv().txn(request)).await?.into_inner())
    }

    pub(crate) async fn put(&self, request: PutRequest) -> Result<(), Status> {
        bounded(self.kv().put(request)).await.map(drop)
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        Ok(bounded(self.kv().range(request)).await?.into_inner())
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

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }
}
