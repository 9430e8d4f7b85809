//! Reads every change up to a given revision from a watch.
//!
//! A watch has no last revision, so a progress report tells us that no event is missing. Old versions of etcd send that
//! report before the events. There we watch all keys instead, because every revision then has an event.

use bytes::Bytes;
use quorate_api::etcdserverpb::{StatusRequest, WatchCreateRequest, WatchResponse};
use quorate_api::mvccpb::KeyValue;
use quorate_api::mvccpb::event::EventType;
use quorate_core::error::Error;
use quorate_member::client::backoff;
use quorate_member::status::{COMPACTED, Reason};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

use super::{History, is_denied};
use crate::client::ANSWER_TIMEOUT;
use crate::failure::{Failure, Result};
use crate::watcher::{Watcher, is_compacted};

/// A put or a deletion.
pub(crate) struct Change {
    pub(crate) key: Bytes,
    pub(crate) revision: i64,
    /// The key's previous state, if it was requested and has not been compacted.
    pub(crate) before: Option<KeyValue>,
    /// The key's new state, or `None` for a deletion.
    pub(crate) after: Option<KeyValue>,
}

/// The changes of a [`History`], in revision order.
pub(crate) struct Replay<'a> {
    history: &'a History,
    watcher: Watcher,
    responses: Receiver<(usize, WatchResponse)>,
    trusts_progress: bool,
    /// All changes up to this revision have been returned.
    position: i64,
}

impl<'a> Replay<'a> {
    /// Starts after the revision `position`. With `prev_kv`, each change has the key's previous state.
    pub(crate) async fn start(history: &'a History, position: i64, prev_kv: bool) -> Result<Self> {
        let trusts_progress = match history.client.status(StatusRequest {}).await {
            Ok(status) => has_ordered_progress(&status.version),
            // The old versions report their status to every user.
            Err(status) if is_denied(&status) => true,
            Err(status) => return Err(status.into()),
        };
        let (key, range_end) = match trusts_progress {
            true => history.keys.range(),
            false => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        };
        let (watcher, responses) = Watcher::start_persistent(history.client.clone());
        let start_revision = position + 1;
        watcher.create(WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() }).await;
        Ok(Self { history, watcher, responses, trusts_progress, position })
    }

    /// Returns the next changes, or `None` once all changes up to the existing revision `last` have been returned. The
    /// final changes may be newer than `last`.
    pub(crate) async fn until(&mut self, last: i64) -> Result<Option<Vec<Change>>> {
        if self.position >= last {
            return Ok(None);
        }
        let limit = self.history.client.config().command_timeout.unwrap_or_default().max(ANSWER_TIMEOUT);
        let Ok(changes) = timeout(limit, self.advance()).await else {
            let position = self.position;
            return Err(Failure::error(format!("timed out waiting for the changes after revision {position}")));
        };
        changes.map(Some)
    }

    /// Waits for a response that moves the position.
    async fn advance(&mut self) -> Result<Vec<Change>> {
        let mut requests = 0;
        loop {
            let Ok(received) = timeout(backoff(requests), self.responses.recv()).await else {
                // A server ignores the request while the watch is catching up.
                if self.trusts_progress {
                    self.watcher.progress().await;
                }
                requests += 1;
                continue;
            };
            let (_, response) = received.ok_or_else(|| Failure::error("the watch ended unexpectedly"))?;
            if response.canceled || response.compact_revision != 0 {
                return Err(self.cancellation(response));
            }
            if !response.events.is_empty() {
                return self.changes(response);
            }
            let reported = response.header.map_or(0, |header| header.revision);
            if self.trusts_progress && reported > self.position {
                self.position = reported;
                return Ok(Vec::new());
            }
        }
    }

    fn changes(&mut self, response: WatchResponse) -> Result<Vec<Change>> {
        let mut changes = Vec::new();
        for event in response.events {
            let (is_put, kv) = (event.r#type() == EventType::Put, event.kv.unwrap_or_default());
            // After a reconnect, the watcher may have resumed at the revision of a premature progress report.
            if !self.trusts_progress && kv.mod_revision > self.position + 1 {
                return Err(Failure::error(format!("the watch has skipped revision {}", self.position + 1)));
            }
            self.position = kv.mod_revision;
            if self.history.keys.contains(&kv.key) {
                let (key, revision) = (kv.key.clone(), kv.mod_revision);
                changes.push(Change { key, revision, before: event.prev_kv, after: is_put.then_some(kv) });
            }
        }
        Ok(changes)
    }

    fn cancellation(&self, response: WatchResponse) -> Failure {
        match response.cancel_reason {
            _ if is_compacted(&response) => Failure::refused(COMPACTED),
            reason if !self.trusts_progress && Reason::within(&reason) == Error::PermissionDenied => {
                Failure::error(format!(
                    "{}: before etcd 3.4.31 and 3.5.13, this command must be able to read all keys",
                    Error::PermissionDenied
                ))
            }
            reason => Failure::refused(reason),
        }
    }
}

/// Whether this version of etcd sends a progress report only after all earlier events.
fn has_ordered_progress(version: &str) -> bool {
    match version.split(['.', '-']).map_while(|part| part.parse().ok()).collect::<Vec<u32>>()[..] {
        [3, 4, patch, ..] => patch >= 31,
        [major, minor, patch, ..] => (major, minor, patch) >= (3, 5, 13),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_trusted_only_in_fixed_versions() {
        assert_eq!(["3.4.31", "3.5.13", "3.6.0-rc.1", crate::ETCD_VERSION].map(has_ordered_progress), [true; 4]);
        assert_eq!(["3.3.40", "3.4.30", "3.5.12", "unknown"].map(has_ordered_progress), [false; 4]);
    }
}
