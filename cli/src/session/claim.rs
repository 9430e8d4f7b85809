//! A key that a session holds.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::etcdserverpb::{LeaseTimeToLiveRequest, WatchCreateRequest};
use quorate_api::mvccpb::{Event, KeyValue};
use quorate_member::client::backoff;
use tokio::sync::watch;
use tonic::{Code, Status};

use super::{Renewal, read};
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::go;
use crate::watcher::Watcher;

/// A key that was attached to `lease` at `revision`. The claim lasts until the key is deleted, or gets another lease or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) key: Bytes,
    pub(crate) lease: i64,
    pub(crate) revision: i64,
}

impl Claim {
    /// Whether the claim holds in this version of the key. The version in a deletion's event has no lease.
    pub(super) fn is_held_in(&self, kv: &KeyValue) -> bool {
        kv.lease == self.lease && kv.create_revision <= self.revision
    }

    /// Returns the cluster's current revision, or `None` if the claim is lost.
    pub(crate) async fn confirm(&self, client: &Client) -> std::result::Result<Option<i64>, Status> {
        let response = client.range(read(&self.key)).await?;
        let is_held = response.kvs.first().is_some_and(|kv| self.is_held_in(kv));
        Ok(is_held.then(|| response.header.map_or(0, |header| header.revision)))
    }

    /// Waits until the claim is lost. It outlasts failed calls, because only the lease limits an outage.
    pub(super) async fn lost(&self, client: &Arc<Client>, renewals: watch::Receiver<Renewal>) {
        let mut checked = self.revision;
        let mut failures = 0;
        loop {
            let is_loss = |event: &Event| event.kv.as_ref().is_none_or(|kv| !self.is_held_in(kv));
            if wait_for_event(client, self.key.clone(), checked + 1, is_loss).await == Ok(true) {
                return;
            }
            match self.confirm(client).await {
                Ok(Some(revision)) => checked = revision,
                Ok(None) => return,
                Err(status) if status.code() == Code::PermissionDenied => {
                    let key = go::quote(&self.key);
                    eprintln!("Warning: the user may not read {key}, so this command checks it only at each renewal.");
                    return self.detached(client, renewals).await;
                }
                Err(_) => {}
            }
            tokio::time::sleep(backoff(failures)).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Waits until the key has left the lease, and checks that after each renewal. This works for a user who may not read
    /// the key, because a server refuses to list the keys of a lease only while such a key is among them.
    async fn detached(&self, client: &Client, mut renewals: watch::Receiver<Renewal>) {
        while renewals.changed().await.is_ok() {
            let listed = client.lease_time_to_live(LeaseTimeToLiveRequest { id: self.lease, keys: true }).await;
            if listed.is_ok_and(|lease| !lease.keys.contains(&self.key)) {
                return;
            }
        }
        // The session reports the loss of the lease.
        pending().await
    }
}

/// Waits for an event of `key` at or after `revision` that `is_awaited`. Returns false if a compaction may have hidden it.
pub(super) async fn wait_for_event(
    client: &Arc<Client>,
    key: Bytes,
    revision: i64,
    is_awaited: impl Fn(&Event) -> bool,
) -> Result<bool> {
    let (watcher, mut responses) = Watcher::start_persistent(client.clone());
    watcher.create(WatchCreateRequest { key, start_revision: revision, ..Default::default() }).await;
    while let Some((_, response)) = responses.recv().await {
        if response.canceled {
            return match response.compact_revision {
                0 => Err(Failure::refused(response.cancel_reason)),
                _ => Ok(false),
            };
        }
        if response.events.iter().any(&is_awaited) {
            return Ok(true);
        }
    }
    Err(Status::unavailable("lost watcher waiting for delete").into())
}
