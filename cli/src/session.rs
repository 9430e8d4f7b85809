//! Sessions, and the queue of keys that implements locks and elections. (etcd: client/v3/concurrency)
//!
//! The keys have the form that etcd's own clients use (`<name>/<lease in hex>`), so that all clients share the queues.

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
use quorate_api::mvccpb::event::EventType;
use quorate_client::renew_when_due;
use quorate_member::client::Lease;
use tokio::sync::watch;

use crate::client::Client;
use crate::failure::{Failure, Result, status_text};
use crate::watcher::Watcher;

/// A lease kept alive in the background.
#[derive(Debug)]
pub struct Session {
    client: Arc<Client>,
    /// The lease.
    pub lease: i64,
    lost: watch::Receiver<bool>,
}

impl Session {
    /// Creates a lease of `ttl` seconds and keeps it alive.
    ///
    /// # Errors
    /// The lease could not be created.
    pub async fn open(client: Arc<Client>, ttl: i64) -> Result<Session> {
        let asked = quorate_client::now();
        let granted = client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
        let (sender, lost) = watch::channel(false);
        let (renewing_client, lease) = (Arc::clone(&client), granted.id);
        let mut schedule = Lease::new(asked, granted.ttl);
        tokio::spawn(async move {
            let renew = || renewing_client.keep_alive_once(lease);
            let held = async { while renew_when_due(&mut schedule, Duration::ZERO, renew).await.is_some() {} };
            tokio::select! {
                // The lease has expired or may have expired, so another client may hold the lock.
                () = held => drop(sender.send(true)),
                () = sender.closed() => {}
            }
        });
        Ok(Session { client, lease, lost })
    }

    /// Waits until the lease is lost.
    pub async fn lost(&self) {
        let mut lost = self.lost.clone();
        let _ = lost.wait_for(|lost| *lost).await;
    }

    /// Revokes the lease, which deletes every key attached to it.
    ///
    /// # Errors
    /// The server rejects a request, or no endpoint responds before the timeout.
    pub async fn close(self) -> Result<()> {
        self.client.release(self.lease).await.map_err(Failure::from)
    }
}

/// An entry in the queue for a lock or an election. The oldest entry holds the lock, or leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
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
    pub async fn join(client: &Client, session: &Session, name: &[u8], value: &[u8]) -> Result<QueueEntry> {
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
    pub async fn wait_until_oldest(&self, client: &Arc<Client>) -> Result<()> {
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
}

/// Waits until `key` is deleted at or after `revision`.
async fn wait_for_delete(client: &Arc<Client>, key: Bytes, revision: i64) -> Result<()> {
    let (watcher, mut responses) = Watcher::start_persistent(client.clone());
    watcher.create(WatchCreateRequest { key, start_revision: revision, ..Default::default() }).await;
    while let Some((_, response)) = responses.recv().await {
        if response.canceled {
            return match response.compact_revision {
                0 => Err(Failure::error(response.cancel_reason)),
                // The history was compacted, so a deletion may have been missed. The caller reads the queue again.
                _ => Ok(()),
            };
        }
        if response.events.iter().any(|event| event.r#type() == EventType::Delete) {
            return Ok(());
        }
    }
    Err(Failure::error(status_text(&tonic::Status::unavailable("lost watcher waiting for delete"))))
}

/// A linearizable read of `key`.
pub fn read(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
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
