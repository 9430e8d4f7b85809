//! Watches of a simulated cluster.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::task::{Context, Poll};

use quorate_api::mvccpb;
use quorate_core::Revision;
use quorate_core::request::{KeyRange, KeyValue};

use super::{Client, Exchange, Shared, lock};
use crate::plan::wire;
use crate::plan::workload::watcher::Notification;

/// A change to a key. etcd calls this an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// True for a delete, and false for a put.
    pub deleted: bool,
    /// The key's new state. After a delete only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// The key's previous state, if the key existed and that state is not compacted.
    pub prev_kv: Option<KeyValue>,
}

/// The reason why a watch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The next changes are compacted, up to this revision. Read the range again, and watch from the revision of that
    /// read.
    Compacted(Revision),
    /// The cluster has stopped.
    Finished,
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compacted(revision) => write!(f, "history has been compacted up to revision {revision}"),
            Self::Finished => f.write_str("the cluster has stopped"),
        }
    }
}

impl std::error::Error for Ended {}

/// Delivers the changes to a key range, each exactly once and in revision order. If a connection breaks, the watch
/// continues on another member. Dropping it closes the watch.
#[derive(Debug)]
pub struct Watch {
    exchange: Shared,
    number: u64,
}

impl Client {
    /// Watches a range starting at revision `from`, or at the next revision if `from` is `None`. Returns once the
    /// watch is created.
    ///
    /// # Errors
    /// The cluster has stopped.
    pub async fn watch(&self, range: KeyRange, from: Option<Revision>) -> Result<Watch, Ended> {
        let number = lock(&self.exchange).open_watch(self.member(), range, from);
        let watch = Watch { exchange: self.exchange.clone(), number };
        match watch.notification().await {
            Some(_) => Ok(watch),
            None => Err(Ended::Finished),
        }
    }
}

impl Watch {
    /// Waits for the next changes. The result has all changes of one or more revisions.
    ///
    /// # Errors
    /// See [`Ended`].
    pub async fn next(&mut self) -> Result<Vec<Change>, Ended> {
        loop {
            match self.notification().await {
                Some(Notification::Events { events, .. }) => return Ok(events.into_iter().map(change).collect()),
                Some(Notification::Compacted(revision)) => return Err(Ended::Compacted(revision)),
                // It continues on another member, or there are no changes.
                Some(Notification::Created { .. } | Notification::Progress(_)) => {}
                None => return Err(Ended::Finished),
            }
        }
    }

    async fn notification(&self) -> Option<Notification> {
        poll_fn(|context| lock(&self.exchange).poll_notification(self.number, context)).await
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // The lock fails after a panic: then the simulation is over.
        if let Ok(mut exchange) = self.exchange.lock() {
            exchange.notifications.remove(&self.number);
            exchange.wakers.remove(&self.number);
            exchange.dropped_watches.push(self.number);
        }
    }
}

impl Exchange {
    fn open_watch(&mut self, member: usize, range: KeyRange, from: Option<Revision>) -> u64 {
        self.last_id += 1;
        self.notifications.insert(self.last_id, VecDeque::new());
        self.new_watches.push_back((self.last_id, member, range, from));
        self.last_id
    }

    fn poll_notification(&mut self, number: u64, context: &mut Context<'_>) -> Poll<Option<Notification>> {
        if let Some(notification) = self.notifications.get_mut(&number).and_then(VecDeque::pop_front) {
            return Poll::Ready(Some(notification));
        }
        if self.is_finished {
            return Poll::Ready(None);
        }
        self.wakers.insert(number, context.waker().clone());
        Poll::Pending
    }

    /// Queues a notification for its watch, unless that was dropped.
    pub(super) fn notify(&mut self, number: u64, notification: Notification) {
        let Some(waiting) = self.notifications.get_mut(&number) else { return };
        waiting.push_back(notification);
        if let Some(waker) = self.wakers.remove(&number) {
            waker.wake();
        }
    }
}

fn change(event: mvccpb::Event) -> Change {
    let kv = event.kv.expect("every event has a key");
    Change { deleted: event.r#type == 1, kv: wire::key_value(kv), prev_kv: event.prev_kv.map(wire::key_value) }
}
