//! Sessions, and the queue of keys that implements locks and elections. (etcd: client/v3/concurrency)
//!
//! The keys have the form that etcd's own clients use (`<name>/<lease in hex>`), so that all clients share the queues.

mod deadlines;
pub mod guard;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{
    Compare, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_api::mvccpb::KeyValue;
use quorate_api::mvccpb::event::EventType;
use quorate_client::renew_when_due;
use quorate_member::client::{Lease, backoff};
use tokio::sync::watch;
use tonic::Status;

use self::deadlines::Deadlines;
use crate::client::Client;
use crate::failure::{Failure, Result, status_text};
use crate::watcher::Watcher;

/// A lease kept alive in the background.
#[derive(Debug)]
pub struct Session {
    client: Arc<Client>,
    /// The lease.
    pub lease: i64,
    /// The granted TTL, in seconds.
    pub ttl: i64,
    /// Changes with each renewal, and closes when the lease has ended or may have expired.
    deadlines: watch::Receiver<Deadlines>,
}

impl Session {
    /// Creates a lease of `ttl` seconds and keeps it alive.
    ///
    /// # Errors
    /// The lease could not be created.
    pub async fn open(client: Arc<Client>, ttl: i64) -> Result<Session> {
        let asked = quorate_client::now();
        let granted = client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
        let (renewing_client, lease) = (Arc::clone(&client), granted.id);
        let mut schedule = Lease::new(asked, granted.ttl);
        let (sender, deadlines) = watch::channel(Deadlines::of(&schedule, granted.ttl));
        tokio::spawn(async move {
            let renew = || renewing_client.keep_alive_once(lease);
            let held = async {
                while let Some(renewed) = renew_when_due(&mut schedule, Duration::ZERO, renew).await {
                    sender.send_replace(Deadlines::of(&schedule, renewed.ttl));
                }
            };
            tokio::select! {
                () = held => {}
                () = sender.closed() => {}
            }
        });
        Ok(Session { client, lease, ttl: granted.ttl, deadlines })
    }

    /// Returns a receiver of the deadlines after each renewal. It closes when the lease is lost.
    pub(crate) fn deadlines(&self) -> watch::Receiver<Deadlines> {
        self.deadlines.clone()
    }

    /// Whether the last successful renewal is so old that the lease is about to expire, or already has.
    pub(crate) fn is_overdue(&self) -> bool {
        deadlines::now() >= self.deadlines.borrow().kill
    }

    /// Waits until the lease has ended, or is about to expire.
    pub async fn lost(&self) {
        let mut renewals = self.deadlines();
        loop {
            let deadline = renewals.borrow_and_update().kill;
            tokio::select! {
                biased;
                renewed = renewals.changed() => if renewed.is_err() { return },
                () = deadlines::sleep_until(deadline) => return,
            }
        }
    }

    /// Revokes the lease, which deletes every key attached to it. An overdue lease is left to expire, because a call to an
    /// unreachable cluster would delay the news of its loss.
    ///
    /// # Errors
    /// The server rejects a request, or no endpoint responds before the timeout.
    pub async fn close(self) -> Result<()> {
        if self.is_overdue() {
            return Ok(());
        }
        self.client.release(self.lease).await.map_err(Failure::from)
    }
}

/// An entry in the queue for a lock or an election. The oldest entry holds the lock, or leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueEntry {
    /// The entry's key.
    pub key: Bytes,
    /// The key's creation revision, which determines its position in the queue.
    pub revision: i64,
    prefix: Bytes,
    /// The end of the range of keys that begin with `prefix`.
    end: Bytes,
}

impl QueueEntry {
    /// Joins the queue for `name` under `session`'s lease, or finds the entry that it already has. The key gets
    /// `value`.
    ///
    /// # Errors
    /// The server rejects a request, or no endpoint responds before the timeout.
    pub(crate) async fn join(client: &Client, session: &Session, name: &[u8], value: &[u8]) -> Result<QueueEntry> {
        let prefix = [name, b"/"].concat();
        let key = Bytes::from([&prefix, format!("{:x}", session.lease).as_bytes()].concat());
        let value = Bytes::copy_from_slice(value);
        let put = PutRequest { key: key.clone(), value: value.clone(), lease: session.lease, ..Default::default() };
        let response = client
            .txn(TxnRequest {
                compare: vec![absent(&key)],
                success: vec![op(Request::RequestPut(put.clone()))],
                failure: vec![op(Request::RequestRange(read(&key)))],
            })
            .await?;
        let mut revision = response.header.map_or(0, |h| h.revision);
        if let Some(Response::ResponseRange(found)) = response.responses.first().and_then(|r| r.response.clone()) {
            let kv = found.kvs.into_iter().next().unwrap_or_default();
            revision = kv.create_revision;
            if kv.value != value {
                client.put(put).await?;
            }
        }
        let end = Bytes::from([name, b"0"].concat());
        Ok(QueueEntry { key, revision, prefix: Bytes::from(prefix), end })
    }

    /// Waits until this entry is the oldest in the queue.
    ///
    /// # Errors
    /// The server rejects a request, or no endpoint responds before the timeout.
    pub(crate) async fn wait_until_oldest(&self, client: &Arc<Client>) -> Result<()> {
        loop {
            let queue = client
                .range(RangeRequest {
                    key: self.prefix.clone(),
                    range_end: self.end.clone(),
                    limit: 2,
                    sort_order: SortOrder::Descend.into(),
                    sort_target: SortTarget::Create.into(),
                    max_create_revision: self.revision,
                    ..Default::default()
                })
                .await?;
            let mut newest_first = queue.kvs.into_iter();
            // The lease may have been revoked during the wait. The entries behind this one then no longer wait for it.
            if newest_first.next().is_none_or(|own| own.key != self.key) {
                return Err(Failure::error("session expired"));
            }
            let Some(kv) = newest_first.next() else { return Ok(()) };
            wait_for_delete(client, kv.key, queue.header.map_or(0, |h| h.revision) + 1).await?;
        }
    }

    /// Returns the oldest entry of the queue, which holds the lock.
    pub(crate) async fn holder(&self, client: &Client) -> Result<Option<KeyValue>> {
        Ok(client.range(oldest(self.prefix.clone(), self.end.clone())).await?.kvs.pop())
    }

    /// Returns the cluster's current revision, or `None` if this entry no longer exists.
    pub(crate) async fn confirm(&self, client: &Client) -> std::result::Result<Option<i64>, Status> {
        let response = client.range(read(&self.key)).await?;
        let exists = response.kvs.first().is_some_and(|kv| kv.create_revision == self.revision);
        Ok(exists.then(|| response.header.map_or(0, |header| header.revision)))
    }

    /// Waits until this entry is deleted. It outlasts failed calls, because only the lease limits an outage.
    pub(crate) async fn deleted(&self, client: &Arc<Client>) {
        let (mut checked, mut failures) = (self.revision, 0);
        while wait_for_delete(client, self.key.clone(), checked + 1).await != Ok(true) {
            match self.confirm(client).await {
                Ok(Some(revision)) => checked = revision,
                Ok(None) => return,
                Err(_) => {}
            }
            tokio::time::sleep(backoff(failures)).await;
            failures = failures.saturating_add(1);
        }
    }
}

/// Waits until `key` is deleted at or after `revision`. Returns false if a compaction may have hidden the deletion.
async fn wait_for_delete(client: &Arc<Client>, key: Bytes, revision: i64) -> Result<bool> {
    let (watcher, mut responses) = Watcher::start_persistent(client.clone());
    watcher.create(WatchCreateRequest { key, start_revision: revision, ..Default::default() }).await;
    while let Some((_, response)) = responses.recv().await {
        if response.canceled {
            return match response.compact_revision {
                0 => Err(Failure::error(response.cancel_reason)),
                _ => Ok(false),
            };
        }
        if response.events.iter().any(|event| event.r#type() == EventType::Delete) {
            return Ok(true);
        }
    }
    Err(Failure::error(status_text(&Status::unavailable("lost watcher waiting for delete"))))
}

/// A linearizable read of `key`.
pub fn read(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
}

/// A read of the key that was created first among those from `key` up to `range_end`.
pub(crate) fn oldest(key: Bytes, range_end: Bytes) -> RangeRequest {
    RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

fn absent(key: &Bytes) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(0)),
    }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
