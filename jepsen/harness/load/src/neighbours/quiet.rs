//! The quiet client, which puts a small key and renews a short lease.
//!
//! It has its own thread, runtime and connection, so that the neighbour's tasks cannot delay it.

use std::cell::Cell;
use std::time::Duration;

use quorate_api::etcdserverpb::{LeaseKeepAliveRequest, PutRequest};
use quorate_cli::failure::Failure;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout};

use crate::http2::shared::SharedConnection;

/// The pause between a response and the next put or keep-alive.
const PAUSE: Duration = Duration::from_millis(50);
/// The shortest TTL that etcd grants with the default election timeout, in seconds.
const TTL: i64 = 2;
/// A call fails after this time, which exceeds the servers' own request timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// What the quiet client has observed. The slowest calls include those that failed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observed {
    pub(super) slowest_put: Duration,
    pub(super) slowest_keep_alive: Duration,
    pub(super) lost_leases: u64,
    pub(super) failed_calls: u64,
}

/// The running client. Dropping it stops the client.
#[derive(Debug)]
pub(super) struct QuietClient {
    stop: oneshot::Sender<()>,
    observed: oneshot::Receiver<Result<Observed, Failure>>,
}

impl QuietClient {
    /// Starts the client, and waits until it has its lease. [`QuietClient::stop`] reports whether that failed.
    pub(super) async fn start(endpoint: &str) -> Result<Self, Failure> {
        let ((stop, stopped), (started, has_started)) = (oneshot::channel(), oneshot::channel());
        let (result, observed) = oneshot::channel();
        let endpoint = endpoint.to_owned();
        let thread = std::thread::Builder::new().name("quiet".into()).spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::error);
            let _ = result.send(runtime.and_then(|it| LocalSet::new().block_on(&it, run(&endpoint, started, stopped))));
        });
        thread.map_err(|error| Failure::error(format!("cannot start the quiet client: {error}")))?;
        let _ = has_started.await;
        Ok(Self { stop, observed })
    }

    /// Stops the client after one more put and keep-alive, which shows whether the lease has survived.
    pub(super) async fn stop(self) -> Result<Observed, Failure> {
        drop(self.stop);
        self.observed.await.map_err(|_| Failure::error("the quiet client has panicked"))?
    }
}

async fn run(
    endpoint: &str,
    started: oneshot::Sender<()>,
    stopped: oneshot::Receiver<()>,
) -> Result<Observed, Failure> {
    let connection = SharedConnection::open(endpoint).await?;
    let lease = timeout(CALL_TIMEOUT, connection.grant(TTL)).await;
    let lease = lease.map_err(|_| Failure::error(format!("{endpoint}: timed out waiting for a lease")))??;
    drop(started);
    let is_stopped = Cell::new(false);
    let stop = async {
        let _ = stopped.await;
        is_stopped.set(true);
    };
    let ((slowest_put, failed_puts), observed, ()) =
        tokio::join!(put(&connection, &is_stopped), renew(&connection, lease, &is_stopped), stop);
    Ok(Observed { slowest_put, failed_calls: observed.failed_calls + failed_puts, ..observed })
}

/// Returns the duration of the slowest put, and the number of failed puts.
async fn put(connection: &SharedConnection, is_stopped: &Cell<bool>) -> (Duration, u64) {
    let request = PutRequest { key: "quiet".into(), value: "value".into(), ..Default::default() };
    let (mut slowest, mut failed) = (Duration::ZERO, 0);
    loop {
        let (is_last, began) = (is_stopped.get(), Instant::now());
        failed += u64::from(!matches!(timeout(CALL_TIMEOUT, connection.put(&request)).await, Ok(Ok(_))));
        slowest = slowest.max(began.elapsed());
        if is_last {
            return (slowest, failed);
        }
        sleep(PAUSE).await;
    }
}

/// Renews a lease on one stream, as etcd's client does. Replaces the lease if it is lost, and the stream if it fails.
async fn renew(connection: &SharedConnection, lease: i64, is_stopped: &Cell<bool>) -> Observed {
    let (mut observed, mut lease) = (Observed::default(), Some(lease));
    let (mut requests, mut responses) = connection.keep_alive();
    loop {
        let (is_last, began) = (is_stopped.get(), Instant::now());
        if let Some(id) = lease {
            requests.send(&LeaseKeepAliveRequest { id });
            match timeout(CALL_TIMEOUT, responses.message()).await {
                Ok(Ok(Some(response))) if response.ttl > 0 => {}
                Ok(Ok(Some(_))) => {
                    observed.lost_leases += 1;
                    lease = None;
                }
                _ => {
                    observed.failed_calls += 1;
                    (requests, responses) = connection.keep_alive();
                }
            }
            observed.slowest_keep_alive = observed.slowest_keep_alive.max(began.elapsed());
        } else {
            lease = timeout(CALL_TIMEOUT, connection.grant(TTL)).await.ok().and_then(Result::ok);
            observed.failed_calls += u64::from(lease.is_none());
        }
        if is_last {
            return observed;
        }
        sleep(PAUSE).await;
    }
}
