//! A general-purpose gRPC connection, for requests that are too large for [the minimal client](crate::http2).

use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_cli::connection::{Channel, Pings};
use quorate_cli::failure::Failure;
use tonic::Status;

use crate::deadline::bounded;

/// A connection to a server. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Channel);

impl Connection {
    /// Connects to `host:port`.
    pub(crate) async fn open(endpoint: &str) -> Result<Self, Failure> {
        let url = format!("http://{endpoint}").parse().map_err(|e| Failure::bad_args(format!("{endpoint}: {e}")))?;
        let pings = Pings { interval: Duration::from_secs(30), timeout: Duration::from_secs(10) };
        let channel = Channel::connect(quorate_tls::Connector::plain(), url, pings);
        let channel = bounded(async { channel.await.map_err(std::io::Error::other) }).await;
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
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }
}
