//! Simulates the requests of one kube-apiserver: guarded writes, shared leases for events, and watch caches.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use quorate_cli::failure::Failure;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::objects::{Compaction, Kind};
use crate::http2::shared::{Requests, Responses, SharedConnection};
use crate::requests::{self, found, guarded};

/// Objects in one page of a list. (client-go's pager)
const PAGE: i64 = 500;
/// How many seconds events are kept. (kube-apiserver: event-ttl)
const EVENT_TTL: i64 = 3600;
/// For how many seconds, and for how many events, a lease is reused. (kube-apiserver: lease-reuse-duration-seconds)
const LEASE_REUSE: u32 = 60;
const LEASE_OBJECTS: u32 = 1000;
/// The least time between two requests for a bookmark, which a waiting consistent read causes. (kube-apiserver: progressRequestPeriod)
const BOOKMARK_INTERVAL: Duration = Duration::from_millis(100);

/// A write of one object that is guarded by its mod revision.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) kind: Kind,
    pub(crate) number: u32,
    /// The new value, or `None` to delete the object.
    pub(crate) value: Option<Bytes>,
    /// The expected mod revision, or 0 if the object must not exist.
    pub(crate) revision: i64,
}

impl Write {
    /// Returns the txn that kube-apiserver sends for this write. If the object has changed, an update or a deletion
    /// reads it.
    fn request(&self, lease: i64) -> TxnRequest {
        let key = self.kind.key(self.number);
        let write = match self.value.clone() {
            Some(value) => Request::RequestPut(PutRequest { key: key.clone(), value, lease, ..Default::default() }),
            None => Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() }),
        };
        let mut txn = guarded(key, CompareTarget::Mod, TargetUnion::ModRevision(self.revision), write);
        if self.revision == 0 {
            txn.failure.clear();
        }
        txn
    }
}

/// Watches one kind from `revision` on, as a watch cache does: with previous values and bookmarks, and requiring a leader.
async fn watch_kind(
    connection: &SharedConnection,
    kind: Kind,
    revision: i64,
) -> Result<(Requests, Responses<WatchResponse>), Status> {
    let (key, range_end) = kind.range();
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: revision,
        progress_notify: true,
        prev_kv: true,
        ..Default::default()
    };
    let (requests, mut responses) = connection.watch();
    requests.send(&requests::watch(create));
    match responses.message().await? {
        Some(response) if response.created && !response.canceled => Ok((requests, responses)),
        Some(response) => Err(Status::aborted(response.cancel_reason)),
        None => Err(Status::unavailable("the watch ended before it began")),
    }
}

/// The result of listing all objects of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listed {
    /// The number of objects in all pages.
    pub(crate) objects: i64,
    /// The number of objects that the first page announced.
    pub(crate) promised: i64,
}

/// One API server. It has a connection and a watch cache for each kind of objects.
#[derive(Debug)]
pub(crate) struct ApiServer {
    connections: Vec<SharedConnection>,
    caches: Vec<Cache>,
    event_lease: Mutex<EventLease>,
}

/// The progress of the watch for one kind.
#[derive(Debug)]
struct Cache {
    revision: watch::Sender<i64>,
    requests: Requests,
    /// The earliest time of the next request for a bookmark.
    next_request: Cell<Instant>,
}

/// The lease that new events get.
#[derive(Debug)]
struct EventLease {
    id: i64,
    granted: Instant,
    objects: u32,
}

impl ApiServer {
    /// Connects an API server to `endpoint`. Also returns the responses of its watches from `revision` on.
    pub(crate) async fn start(
        endpoint: &str,
        revision: i64,
    ) -> Result<(Self, Vec<(Kind, Responses<WatchResponse>)>), Failure> {
        let (mut connections, mut caches, mut streams) = (Vec::new(), Vec::new(), Vec::new());
        for kind in Kind::ALL {
            let connection = SharedConnection::open(endpoint).await?;
            let (requests, responses) = watch_kind(&connection, kind, revision).await?;
            connections.push(connection);
            streams.push((kind, responses));
            let next_request = Cell::new(Instant::now());
            caches.push(Cache { revision: watch::Sender::new(revision - 1), requests, next_request });
        }
        let event_lease = Mutex::new(EventLease { id: 0, granted: Instant::now(), objects: LEASE_OBJECTS });
        Ok((Self { connections, caches, event_lease }, streams))
    }

    fn connection(&self, kind: Kind) -> &SharedConnection {
        &self.connections[kind as usize]
    }

    /// Writes an object, and retries on conflicts. Returns its mod revision and the number of conflicts.
    pub(crate) async fn write(&self, mut write: Write) -> Result<(i64, u64), Status> {
        let lease = if write.kind == Kind::Event { self.event_lease().await? } else { 0 };
        let mut conflicts = 0;
        loop {
            let response = self.connection(write.kind).txn(&write.request(lease)).await?;
            if response.succeeded {
                return Ok((response.header.unwrap_or_default().revision, conflicts));
            }
            conflicts += 1;
            write.revision = match found(response) {
                Some(object) => object.mod_revision,
                None if write.revision == 0 => return Err(Status::already_exists("a new object already exists")),
                None => return Err(Status::not_found("an object is gone")),
            };
        }
    }

    /// Returns the lease for the next event.
    async fn event_lease(&self) -> Result<i64, Status> {
        let mut lease = self.event_lease.lock().await;
        if lease.objects == LEASE_OBJECTS || lease.granted.elapsed() > Duration::from_secs(LEASE_REUSE.into()) {
            let id = self.connection(Kind::Event).grant(EVENT_TTL + i64::from(LEASE_REUSE)).await?;
            *lease = EventLease { id, granted: Instant::now(), objects: 0 };
        }
        lease.objects += 1;
        Ok(lease.id)
    }

    /// Lists all objects of one kind page by page, at the revision of the first page.
    pub(crate) async fn list(&self, kind: Kind) -> Result<Listed, Status> {
        let (mut key, range_end) = kind.range();
        let (mut revision, mut listed) = (0, Listed::default());
        loop {
            let request =
                RangeRequest { key, range_end: range_end.clone(), limit: PAGE, revision, ..Default::default() };
            let response = match self.connection(kind).range(&request).await {
                // The revision was compacted during the list, so the client starts again. (HTTP: 410 Gone)
                Err(status) if revision > 0 && status.code() == Code::OutOfRange => {
                    (key, revision, listed) = (kind.range().0, 0, Listed::default());
                    continue;
                }
                response => response?,
            };
            let page = i64::try_from(response.kvs.len()).unwrap_or(i64::MAX);
            if revision == 0 {
                revision = response.header.unwrap_or_default().revision;
                listed.promised = response.count;
            }
            listed.objects += page;
            let Some(last) = response.kvs.last().filter(|_| page < response.count) else { return Ok(listed) };
            key = [&last.key[..], &[0]].concat().into();
        }
    }

    /// Performs a consistent read from the watch cache: fetches the store's revision, and waits until the cache has
    /// reached it.
    pub(crate) async fn read(&self, kind: Kind) -> Result<(), Status> {
        let request = RangeRequest { key: kind.place().into(), limit: 1, ..Default::default() };
        let revision = self.connection(kind).range(&request).await?.header.unwrap_or_default().revision;
        let cache = &self.caches[kind as usize];
        let mut cached = cache.revision.subscribe();
        while timeout_at(cache.next_request.get(), cached.wait_for(|cached| *cached >= revision)).await.is_err() {
            // Another waiting read may just have sent the request.
            if Instant::now() >= cache.next_request.get() {
                cache.next_request.set(Instant::now() + BOOKMARK_INTERVAL);
                let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                cache.requests.send(&WatchRequest { request_union: Some(request) });
            }
        }
        Ok(())
    }

    /// Compacts up to the revision that was the newest at the previous compaction, unless another API server does so.
    pub(crate) async fn compact(&self, Compaction { version, revision }: Compaction) -> Result<Compaction, Status> {
        let key = Bytes::from_static(b"compact_rev_key");
        let put = PutRequest { key: key.clone(), value: revision.to_string().into(), ..Default::default() };
        let request = guarded(key, CompareTarget::Version, TargetUnion::Version(version), Request::RequestPut(put));
        let response = self.connections[0].txn(&request).await?;
        let newest = response.header.unwrap_or_default().revision;
        if !response.succeeded {
            return Ok(Compaction { version: found(response).map_or(0, |key| key.version), revision: newest });
        }
        if revision > 0 {
            self.connections[0].compact(revision).await?;
        }
        Ok(Compaction { version: version + 1, revision: newest })
    }

    /// Records that the cache of `kind` is complete up to `revision`.
    pub(crate) fn cached(&self, kind: Kind, revision: i64) {
        self.caches[kind as usize].revision.send_replace(revision);
    }
}
