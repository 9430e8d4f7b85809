//! A client that opens things on one member, and never closes them.

use std::any::Any;
use std::time::Duration;

use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::{LeaseGrantRequest, PutRequest, WatchCreateRequest, WatchRequest};
use quorate_cli::failure::Failure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use super::broken;
use super::store::CALL_TIMEOUT;
use crate::cluster::Cluster;
use crate::connection::{Call, Connection};
use crate::deadline::bounded;
use crate::requests;

/// A leak ends after this time, even if the member has the memory for more.
const LEAK_TIME_MAX: Duration = Duration::from_secs(60);
/// A slow leak of connections is never refused, because the member closes its earlier ones. These fill 256 MiB.
const CONNECTIONS_MAX: u64 = 6_000;
/// Leases take the memory of all members, so their leak stays far below the limit.
const LEASES: u64 = 200;

#[derive(Clone, Copy, Debug)]
enum Leak {
    Connections,
    Streams,
    Watchers,
    Leases,
}

fn watch(key_bytes: usize) -> WatchRequest {
    requests::watch(WatchCreateRequest { key: vec![b'~'; key_bytes].into(), ..Default::default() })
}

/// Runs each leak on `member`, and keeps it for a part of `duration`. An older connection and a new one must work meanwhile.
pub(super) async fn run(cluster: &Cluster, member: usize, duration: Duration) -> Result<(), Failure> {
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).map_err(broken)?;
    let (endpoint, put) =
        (cluster.endpoints().remove(member), PutRequest { key: "probe".into(), ..Default::default() });
    let bystander = Connection::open(&endpoint).await?;
    for leak in [Leak::Connections, Leak::Streams, Leak::Watchers, Leak::Leases] {
        let count_max = match leak {
            Leak::Connections => CONNECTIONS_MAX.min(files.unwrap_or(u64::MAX) / 2),
            Leak::Streams | Leak::Watchers => u64::MAX,
            Leak::Leases => LEASES,
        };
        let (began, mut count, mut open) = (Instant::now(), 0, Vec::new());
        let continues = || {
            count += 1;
            count < count_max && began.elapsed() < LEAK_TIME_MAX
        };
        let end = leak.run(&endpoint, &mut open, continues).await.err().and_then(|failure| failure.message);
        println!("         leaked {count} {leak:?}: {}", end.as_deref().unwrap_or("not refused"));
        sleep(duration / 4).await;
        bystander.run(&Call::new("KV/Put", put.clone())).await?;
        cluster.client(&[member], CALL_TIMEOUT)?.put(put.clone()).await?;
    }
    Ok(())
}

impl Leak {
    /// Adds to `open` until the member refuses that, or `continues` returns false.
    async fn run(
        self,
        endpoint: &str,
        open: &mut Vec<Box<dyn Any>>,
        mut continues: impl FnMut() -> bool,
    ) -> Result<(), Failure> {
        let (client, call) = (Connection::open(endpoint).await?, Call::new("Watch/Watch", watch(20)));
        let (creates, requests) = mpsc::channel(1);
        let mut replies =
            bounded(WatchClient::new(client.channel()).watch(ReceiverStream::new(requests))).await?.into_inner();
        let leak = async {
            while continues() {
                match self {
                    Self::Connections => open.push(Box::new(Connection::open(endpoint).await?.start(&call).await?)),
                    Self::Streams => open.push(Box::new(client.start(&call).await?)),
                    Self::Watchers => {
                        creates.send(watch(8_000)).await.map_err(|_| Status::unavailable("the stream has ended"))?;
                        if let Some(reply) = bounded(replies.message()).await?.filter(|reply| reply.canceled) {
                            return Err(Failure::error(reply.cancel_reason));
                        }
                    }
                    Self::Leases => {
                        _ = client.run(&Call::new("Lease/LeaseGrant", LeaseGrantRequest { ttl: 20, id: 0 })).await?
                    }
                }
            }
            Ok(())
        };
        let end = leak.await;
        open.push(Box::new((client, creates, replies)));
        end
    }
}
