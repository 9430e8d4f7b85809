//! The neighbours. Their sizes are chosen so that etcd needs no more than a few GB of memory.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use prost::Message as _;
use quorate_api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, WatchCreateRequest,
};
use quorate_cli::failure::Failure;
use quorate_cli::progress::Progress;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{RECOVERY_TIMEOUT, http1};
use crate::comparison::grouped;
use crate::connection::Connection;
use crate::http2::{self, shared::SharedConnection};
use crate::kubernetes::objects::{Values, create_from};
use crate::requests;

/// The range of the neighbours' keys, and a request for that range in JSON, which encodes keys in base64.
pub(crate) const PREFIX: &str = "noisy/";
pub(crate) const PREFIX_END: &str = "noisy0";
const JSON_RANGE: &str = r#"{"key":"bm9pc3kv","range_end":"bm9pc3kw"}"#;
const RANGE_PATH: &str = "/etcdserverpb.KV/Range";

/// The number of connections of a neighbour that writes, and the number of clients that list.
const CONNECTIONS: usize = 8;
const LIST_KEYS: u32 = 10_000;
const LIST_VALUE_BYTES: usize = 2000;
const SMALL_CLIENTS: usize = 2000;
const SMALL_KEYS: u32 = 10_000;
const SMALL_BYTES: usize = 256;
const LARGE_CLIENTS: usize = 100;
const LARGE_BYTES: usize = 1_000_000;
/// The large puts stop early at this number, because etcd keeps thousands of log entries in memory.
const LARGE_PUTS_MAX: u32 = 1000;
const UNREAD_READS: usize = 1000;
/// The values that the unread watch receives, at most 10 MB per second and 1 GB in total.
const EVENT_BYTES: usize = 100_000;
const EVENT_INTERVAL: Duration = Duration::from_millis(10);
const EVENTS_MAX: u32 = 10_000;
/// How long a client waits after a failed call.
const BACKOFF: Duration = Duration::from_millis(10);
/// How long the measurement continues after the delete, because a stall causes elections and expiries only afterwards.
const AFTER_DELETE: Duration = Duration::from_secs(1);

/// A demanding client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Neighbour {
    /// 8 clients list 10,000 values of 2 kB
    Lists,
    /// 8 clients list 10,000 values of 2 kB through the JSON gateway
    JsonLists,
    /// 2,000 clients put 256 bytes
    SmallPuts,
    /// 100 clients put 1 MB
    LargePuts,
    /// One call deletes many keys
    Delete,
    /// A client never reads the responses to 1,000 reads of 1 MB, nor the events of a watch
    Unread,
}

/// What a neighbour has achieved.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Work {
    /// The amount of successful work, in the neighbour's [unit](Neighbour::unit).
    pub(crate) done: u64,
    pub(crate) failed_calls: u64,
    pub(crate) time: Duration,
}

impl Neighbour {
    pub(crate) fn title(self, delete_keys: u32) -> String {
        match self {
            Self::Lists => "lists of 20 MB".into(),
            Self::JsonLists => "lists of 20 MB as JSON".into(),
            Self::SmallPuts => "flood of small puts".into(),
            Self::LargePuts => "100 concurrent 1 MB puts".into(),
            Self::Delete => format!("delete of {} keys", grouped(delete_keys.into())),
            Self::Unread => "client that never reads".into(),
        }
    }

    /// Returns what [`Work::done`] counts.
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Lists | Self::JsonLists => "lists",
            Self::SmallPuts | Self::LargePuts => "puts",
            Self::Delete => "keys",
            Self::Unread => "events",
        }
    }

    /// Writes the keys that the neighbour needs.
    pub(crate) async fn prepare(self, endpoint: &str, delete_keys: u32) -> Result<(), Failure> {
        match self {
            Self::Lists | Self::JsonLists => fill(endpoint, LIST_KEYS, LIST_VALUE_BYTES).await,
            Self::SmallPuts | Self::LargePuts => Ok(()),
            Self::Delete => fill(endpoint, delete_keys, 16).await,
            Self::Unread => fill(endpoint, 1, LARGE_BYTES).await,
        }
    }

    /// Starts calls for `time`, and waits for their responses. Must run in a `LocalSet`.
    pub(crate) async fn run(self, endpoint: &str, time: Duration) -> Result<Work, Failure> {
        let run = async {
            match self {
                Self::Lists => lists(endpoint, time).await,
                Self::JsonLists => Ok(json_lists(endpoint, time).await),
                Self::SmallPuts => small_puts(endpoint, time).await,
                Self::LargePuts => large_puts(endpoint, time).await,
                Self::Delete => delete(endpoint).await,
                Self::Unread => unread(endpoint, time).await,
            }
        };
        let timed_out = |_| Failure::error(format!("{endpoint}: timed out waiting for the neighbour's responses"));
        timeout(time + RECOVERY_TIMEOUT, run).await.map_err(timed_out)?
    }
}

fn put(number: u32, value: Bytes) -> PutRequest {
    PutRequest { key: key(number), value, ..Default::default() }
}

fn key(number: u32) -> Bytes {
    format!("{PREFIX}{number:010}").into()
}

/// Writes keys in ascending order, which is the fastest order for etcd.
async fn fill(endpoint: &str, keys: u32, value_bytes: usize) -> Result<(), Failure> {
    /// `create_from` keeps two txns in flight for each clone of the connection.
    const CLONES: usize = 16;
    let (connections, mut values) = (vec![Connection::open(endpoint).await?; CLONES], Values::new(value_bytes));
    let object = |number| (key(number), values.take(value_bytes));
    create_from(&connections, 0..keys, object, &Progress::counting(0, "keys")).await.map(drop)
}

/// Lets each client make one call after another, until `time` has passed or `calls_max` calls have succeeded. `call`
/// takes the client and a sequence number, and returns whether it succeeded.
async fn repeat<C: 'static>(
    clients: impl Iterator<Item = C>,
    time: Duration,
    calls_max: u32,
    call: impl AsyncFn(&C, u32) -> bool + 'static,
) -> Work {
    let (began, shared) = (Instant::now(), Rc::new((call, Cell::new(0), Cell::new(0))));
    let mut tasks = JoinSet::new();
    for client in clients {
        let shared = Rc::clone(&shared);
        tasks.spawn_local(async move {
            let (call, started, failed) = &*shared;
            while began.elapsed() < time && started.get() - failed.get() < calls_max {
                if !call(&client, started.replace(started.get() + 1)).await {
                    failed.update(|failed| failed + 1);
                    sleep(BACKOFF).await;
                }
            }
        });
    }
    tasks.join_all().await;
    let (started, failed) = (shared.1.get(), shared.2.get());
    Work { done: (started - failed).into(), failed_calls: failed.into(), time: began.elapsed() }
}

async fn shared_connections(endpoint: &str) -> Result<Vec<SharedConnection>, Failure> {
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(SharedConnection::open(endpoint).await?);
    }
    Ok(connections)
}

/// Returns whether a response is large enough to contain the whole list. Decoding it would take CPU time from the servers.
fn is_whole_list(bytes: u64) -> bool {
    bytes > u64::from(LIST_KEYS) * LIST_VALUE_BYTES as u64
}

async fn lists(endpoint: &str, time: Duration) -> Result<Work, Failure> {
    let list = async |connection: &SharedConnection, _| {
        let request = RangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), ..Default::default() };
        connection.call(RANGE_PATH, &request).await.is_ok_and(|response| is_whole_list(response.len() as u64))
    };
    Ok(repeat(shared_connections(endpoint).await?.into_iter(), time, u32::MAX, list).await)
}

async fn json_lists(endpoint: &str, time: Duration) -> Work {
    let list = async |endpoint: &String, _| {
        http1::request(endpoint, "POST /v3/kv/range", JSON_RANGE, &mut tokio::io::sink()).await.is_ok_and(is_whole_list)
    };
    repeat(std::iter::repeat_n(endpoint.to_owned(), CONNECTIONS), time, u32::MAX, list).await
}

async fn small_puts(endpoint: &str, time: Duration) -> Result<Work, Failure> {
    let clients = shared_connections(endpoint).await?.into_iter().cycle().take(SMALL_CLIENTS);
    let value = Values::new(SMALL_BYTES).take(SMALL_BYTES);
    let call = async move |connection: &SharedConnection, number| {
        connection.put(&put(number % SMALL_KEYS, value.clone())).await.is_ok()
    };
    Ok(repeat(clients, time, u32::MAX, call).await)
}

async fn large_puts(endpoint: &str, time: Duration) -> Result<Work, Failure> {
    let clients = Connection::open_all(&[endpoint], CONNECTIONS).await?.into_iter().cycle().take(LARGE_CLIENTS);
    let value = Values::new(LARGE_BYTES).take(LARGE_BYTES);
    let call = async move |connection: &Connection, number| connection.put(put(number, value.clone())).await.is_ok();
    Ok(repeat(clients, time, LARGE_PUTS_MAX, call).await)
}

async fn delete(endpoint: &str) -> Result<Work, Failure> {
    let connection = SharedConnection::open(endpoint).await?;
    let request = DeleteRangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), prev_kv: false };
    let began = Instant::now();
    let response = connection.call("/etcdserverpb.KV/DeleteRange", &request).await;
    let time = began.elapsed();
    sleep(AFTER_DELETE).await;
    let deleted = response.ok().and_then(|response| DeleteRangeResponse::decode(response).ok()).map(|it| it.deleted);
    Ok(Work { done: deleted.map_or(0, i64::unsigned_abs), failed_calls: deleted.is_none().into(), time })
}

/// Starts a watch and the reads, each on a connection that it never reads from. Then writes events for the watch.
async fn unread(endpoint: &str, time: Duration) -> Result<Work, Failure> {
    let (read, watched) = (0, 1);
    let writer = Connection::open(endpoint).await?;
    let stall = async {
        let mut watch = http2::Connection::open(endpoint).await?;
        let create = WatchCreateRequest { key: key(watched), ..Default::default() };
        watch.open_stream(0, "/etcdserverpb.Watch/Watch", &requests::watch(create));
        watch.receive(&mut Vec::new()).await?;
        let mut reads = http2::Connection::open(endpoint).await?;
        for number in 0..UNREAD_READS {
            reads.call(number, RANGE_PATH, &RangeRequest { key: key(read), ..Default::default() });
        }
        reads.flush().await?;
        Ok::<_, io::Error>((watch, reads))
    };
    let _stalled = stall.await.map_err(|error| Failure::bad_connection(format!("{endpoint}: {error}")))?;
    let value = Values::new(EVENT_BYTES).take(EVENT_BYTES);
    let call = async move |connection: &Connection, _| {
        tokio::join!(connection.put(put(watched, value.clone())), sleep(EVENT_INTERVAL)).0.is_ok()
    };
    Ok(repeat(std::iter::once(writer), time, EVENTS_MAX, call).await)
}
