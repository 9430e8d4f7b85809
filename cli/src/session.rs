//! Sessions, and the queue of keys that implements locks and elections. (etcd: client/v3/concurrency)
//!
//! `lock`, `elect`, `lease keep-alive` and `put --keep-alive` all hold a [`Session`], and end once it is lost.
//!
//! The keys have the form that etcd's own clients use (`<name>/<lease in hex>`), so that all clients share the queues.

mod claim;
mod deadlines;
pub mod guard;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_api::mvccpb::KeyValue;
use quorate_api::mvccpb::event::EventType;
use quorate_client::renew_when_due;
use quorate_core::Instant;
use quorate_member::client::{Lease, backoff};
use tokio::sync::watch;
use tonic::Status;

pub(crate) use self::claim::Claim;
use self::claim::wait_for_event;
use self::deadlines::Deadlines;
use crate::client::{Client, may_pass};
use crate::failure::{Failure, Result};

/// A session repeats a failed call for this long, because a failover can take longer than the command timeout.
const FAILOVER_TIME: Duration = Duration::from_secs(10);

/// A lease kept alive in the background.
#[derive(Debug)]
pub struct Session {
    client: Arc<Client>,
    /// The lease.
    pub lease: i64,
    /// The granted TTL, in seconds.
    pub ttl: i64,
    /// Changes with each renewal, and closes when the lease has ended or may have expired.
    renewals: watch::Receiver<Renewal>,
}

/// A successful grant or renewal.
#[derive(Clone, Debug)]
pub(crate) struct Renewal {
    pub(crate) deadlines: Deadlines,
    pub(crate) response: LeaseKeepAliveResponse,
}

/// Why a holder must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Loss {
    #[error("its lease was not renewed in time")]
    NotRenewed,
    #[error("its lease has ended")]
    Ended,
    #[error("its key was deleted or replaced")]
    Key,
}

impl Session {
    /// Creates a lease of `ttl` seconds and keeps it alive.
    ///
    /// # Errors
    /// The lease could not be created.
    pub async fn open(client: Arc<Client>, ttl: i64) -> Result<Session> {
        let sent = quorate_client::now();
        let granted = client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
        Ok(Self::resume(
            client,
            sent,
            LeaseKeepAliveResponse { header: granted.header, id: granted.id, ttl: granted.ttl },
        ))
    }

    /// Keeps a lease alive after the `response` to a request that was `sent` at this time.
    pub(crate) fn resume(client: Arc<Client>, sent: Instant, response: LeaseKeepAliveResponse) -> Session {
        let LeaseKeepAliveResponse { id: lease, ttl, .. } = response;
        let mut schedule = Lease::new(sent, ttl);
        let (sender, renewals) = watch::channel(Renewal { deadlines: Deadlines::of(&schedule), response });
        let renewing_client = Arc::clone(&client);
        tokio::spawn(async move {
            let renew = || renewing_client.keep_alive_once(lease);
            let held = async {
                while let Some(response) = renew_when_due(&mut schedule, Duration::ZERO, renew).await {
                    sender.send_replace(Renewal { deadlines: Deadlines::of(&schedule), response });
                }
            };
            tokio::select! {
                () = held => {}
                () = sender.closed() => {}
            }
        });
        Session { client, lease, ttl, renewals }
    }

    /// Returns a receiver of the latest renewal and all later ones. It closes when the lease is lost.
    pub(crate) fn renewals(&self) -> watch::Receiver<Renewal> {
        let mut renewals = self.renewals.clone();
        renewals.mark_changed();
        renewals
    }

    /// Whether the last successful renewal is so old that the lease is about to expire, or already has.
    fn is_overdue(&self) -> bool {
        deadlines::now() >= self.renewals.borrow().deadlines.kill
    }

    /// Waits until the lease has ended or is about to expire, or until `claim` is lost.
    pub(crate) async fn lost(&self, claim: Option<&Claim>) -> Loss {
        let key_lost = async {
            match claim {
                Some(claim) => claim.lost(&self.client, self.renewals.clone()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            loss = self.lease_lost() => loss,
            () = key_lost => Loss::Key,
        }
    }

    async fn lease_lost(&self) -> Loss {
        let mut renewals = self.renewals();
        loop {
            let deadline = renewals.borrow_and_update().deadlines.kill;
            tokio::select! {
                biased;
                renewed = renewals.changed() => if renewed.is_err() {
                    return if self.is_overdue() { Loss::NotRenewed } else { Loss::Ended };
                },
                () = deadlines::sleep_until(deadline) => return Loss::NotRenewed,
            }
        }
    }

    /// Makes a call that is safe to repeat, and repeats it during a failover.
    pub(crate) async fn across_failover<T, F>(&self, call: impl Fn() -> F) -> std::result::Result<T, Status>
    where
        F: Future<Output = std::result::Result<T, Status>>,
    {
        let limit = deadlines::now() + FAILOVER_TIME;
        let mut failures = 0;
        loop {
            match call().await {
                Err(status) if may_pass(&status) && deadlines::now() < limit && !self.is_overdue() => {}
                result => return result,
            }
            tokio::time::sleep(backoff(failures)).await;
            failures += 1;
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
        Ok(self.across_failover(|| self.client.release(self.lease)).await?)
    }
}

/// An entry in the queue for a lock or an election. The oldest entry holds the lock, or leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueEntry {
    /// The entry's key. Its revision is that of the key's creation, which determines the position in the queue.
    pub claim: Claim,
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
    pub(crate) async fn join(session: &Session, name: &[u8], value: &[u8]) -> Result<QueueEntry> {
        let client = &session.client;
        let prefix = [name, b"/"].concat();
        let key = Bytes::from([&prefix, format!("{:x}", session.lease).as_bytes()].concat());
        let value = Bytes::copy_from_slice(value);
        let put = PutRequest { key: key.clone(), value: value.clone(), lease: session.lease, ..Default::default() };
        let txn = TxnRequest {
            compare: vec![absent(&key)],
            success: vec![op(Request::RequestPut(put.clone()))],
            failure: vec![op(Request::RequestRange(read(&key)))],
        };
        let response = session.across_failover(|| client.txn(txn.clone())).await?;
        let mut revision = response.header.map_or(0, |h| h.revision);
        if let Some(Response::ResponseRange(found)) = response.responses.first().and_then(|r| r.response.clone()) {
            let kv = found.kvs.into_iter().next().unwrap_or_default();
            revision = kv.create_revision;
            if kv.value != value {
                client.put(put).await?;
            }
        }
        let end = Bytes::from([name, b"0"].concat());
        Ok(QueueEntry { claim: Claim { key, lease: session.lease, revision }, prefix: Bytes::from(prefix), end })
    }

    /// Waits until this entry is the oldest in the queue.
    ///
    /// # Errors
    /// The server rejects a request, or no endpoint responds before the timeout.
    pub(crate) async fn wait_until_oldest(&self, session: &Session) -> Result<()> {
        let client = &session.client;
        let request = RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            limit: 2,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision: self.claim.revision,
            ..Default::default()
        };
        loop {
            let queue = session.across_failover(|| client.range(request.clone())).await?;
            let mut newest_first = queue.kvs.into_iter();
            // The lease may have been revoked during the wait. The entries behind this one then no longer wait for it.
            if newest_first.next().is_none_or(|own| own.key != self.claim.key || !self.claim.is_held_in(&own)) {
                return Err(Failure::error("session expired"));
            }
            let Some(kv) = newest_first.next() else { return Ok(()) };
            let next_revision = queue.header.map_or(0, |header| header.revision) + 1;
            wait_for_event(client, kv.key, next_revision, |event| event.r#type() == EventType::Delete).await?;
        }
    }

    /// Returns the oldest entry of the queue, which holds the lock.
    pub(crate) async fn holder(&self, client: &Client) -> Result<Option<KeyValue>> {
        Ok(client.range(oldest(self.prefix.clone(), self.end.clone())).await?.kvs.pop())
    }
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
