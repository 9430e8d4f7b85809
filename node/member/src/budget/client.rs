//! The identity of one client connection.

use std::cmp;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// One connection, to which memory is charged. Clones are the same client. Clients are compared by their IDs.
#[derive(Clone, Debug)]
pub struct Client(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    id: u64,
    /// The size of the unread replies that have bypassed the budget.
    free_bytes: AtomicU64,
    /// The number of bytes that the connection has sent.
    sent_bytes: AtomicU64,
    eviction: Mutex<Eviction>,
}

#[derive(Debug, Default)]
struct Eviction {
    is_due: bool,
    waker: Option<Waker>,
}

impl Client {
    /// Creates a client. No other client of the same budget may have this `id`.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self(Arc::new(Shared { id, ..Shared::default() }))
    }

    /// Records that the connection has sent `bytes`, which shows that the client is reading.
    pub fn sent(&self, bytes: u64) {
        self.0.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns whether the connection must be closed, because the client holds memory and does not read.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        self.eviction().is_due
    }

    /// Is ready once the client [is evicted](Client::is_evicted).
    pub fn poll_evicted(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut eviction = self.eviction();
        if eviction.is_due {
            return Poll::Ready(());
        }
        if !eviction.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            eviction.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    pub(super) fn evict(&self) {
        let waker = std::mem::replace(&mut *self.eviction(), Eviction { is_due: true, waker: None }).waker;
        waker.into_iter().for_each(Waker::wake);
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.0.sent_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn free_bytes(&self) -> &AtomicU64 {
        &self.0.free_bytes
    }

    fn eviction(&self) -> MutexGuard<'_, Eviction> {
        self.0.eviction.lock().expect("no holder panics")
    }
}

impl PartialEq for Client {
    fn eq(&self, other: &Self) -> bool {
        self.0.id == other.0.id
    }
}

impl Eq for Client {}

impl PartialOrd for Client {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Client {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.0.id.cmp(&other.0.id)
    }
}
