//! The rows of the gRPC proxy.

use std::path::Path;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_cli::failure::Failure;
use quorate_launcher::{Process, free_address, programs};
use tonic::codegen::tokio_stream;

use super::{Meter, Sample};
use crate::connection::{Call, Connection};
use crate::cost::fixture::{self, key};
use crate::deadline::bounded;
use crate::requests;

/// The proxy has one cached key, watcher and lease per this many keys. With the default sizes, its cache is nearly full.
const KEYS_PER_ITEM: u32 = 50;
/// The number of keys that are written beside the cached ones.
const PUTS: u32 = 10_000;
const IDLE_TIME: Duration = Duration::from_secs(4);

/// Measures a proxy for `endpoint`. `member` is a direct connection to the same member.
pub(super) async fn measure(
    binary: &Path,
    endpoint: &str,
    member: &Connection,
    keys: u32,
    dir: &Path,
) -> Result<Vec<Sample>, Failure> {
    let (address, items) = (free_address().map_err(Failure::error)?, keys / KEYS_PER_ITEM);
    let mut process = Process::new("grpc-proxy", dir.join("proxy.log"));
    let words = ["grpc-proxy", "start", "--endpoints", endpoint, "--listen-addr", &address];
    let pid = process.start(programs::command(binary).args(words)).map_err(Failure::error)?;
    let listens = || tokio::net::TcpStream::connect(&address);
    process.wait_until_ready(Duration::from_secs(60), listens).await.map_err(Failure::error)?;
    let (proxy, mut samples) = (Connection::open(&address).await?, Vec::new());

    let read = |number| pb::RangeRequest { key: key("cached", number), serializable: true, ..Default::default() };
    fixture::run_all(&proxy, (0..items).map(|number| Call::new("KV/Range", read(number)))).await?;
    let meter = Meter::start(pid)?;
    fixture::put_all(&proxy, "beside", PUTS, 0).await?;
    samples.push(meter.sample("grpc-proxy: 100 txns beside N/50 cached keys", PUTS));

    let ids = 1..=i64::from(items);
    fixture::run_all(member, ids.clone().map(fixture::grant)).await?;
    let (meter, requests) = (Meter::start(pid)?, ids.map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut lease = LeaseClient::new(proxy.channel());
    let mut replies = bounded(lease.lease_keep_alive(tokio_stream::iter(requests))).await?.into_inner();
    while bounded(replies.message()).await?.is_some() {}
    samples.push(meter.sample("grpc-proxy: renew N/50 leases on one stream", items));

    let create = |number| requests::watch(pb::WatchCreateRequest { key: key("watched", number), ..Default::default() });
    let (meter, requests) = (Meter::start(pid)?, Vec::from_iter((0..items).map(create)));
    let mut watch = WatchClient::new(proxy.channel());
    let mut replies = bounded(watch.watch(tokio_stream::iter(requests))).await?.into_inner();
    for _ in 0..items {
        bounded(replies.message()).await?.ok_or_else(|| Failure::error("the proxy has ended a watch"))?;
    }
    samples.push(meter.sample("grpc-proxy: create N/50 watchers on one stream", items));

    // The last watchers are still connecting to the member.
    tokio::time::sleep(IDLE_TIME).await;
    let meter = Meter::start(pid)?;
    tokio::time::sleep(IDLE_TIME).await;
    samples.push(meter.sample("grpc-proxy: idle with N/50 watchers", 1));
    samples.into_iter().collect::<Option<_>>().ok_or_else(|| Failure::error("the proxy has exited"))
}
