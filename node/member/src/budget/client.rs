//! The identity of one client connection.

use std::cmp;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// One account of a connection, to which memory is charged. Clones are the same client.
///
/// An application may pause a stream while it waits for another call on the same connection. A connection therefore has
/// separate accounts for unary calls and for streams. They have their own shares, but are evicted together.
#[derive(Clone, Debug)]
pub struct Client(Arc<Shared>, Kind);

/// The accounts of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Requests, proposals and unary replies.
    Calls,
    /// The next messages of each stream. One stream holds only a few, so a paused stream leaves room for the others.
    Streams,
    /// Further responses of watch streams. They never wait in a lane.
    Backlogs,
}

#[derive(Debug, Default)]
struct Shared {
    id: u64,
    /// The size of the unread replies that have bypassed the budget, for each [`Kind`].
    free_bytes: [AtomicU64; 3],
    /// The number of bytes that the connection has sent.
    sent_bytes: AtomicU64,
    /// The number of bytes that the connection has received.
    received_bytes: AtomicU64,
    /// The number of [`Delay`] guards.
    delays: AtomicU64,
    eviction: Mutex<Eviction>,
}

/// The guard that [`Client::delay`] returns.
struct Delay<'a>(&'a AtomicU64);

impl Drop for Delay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
struct Eviction {
    is_due: bool,
    waker: Option<Waker>,
}

impl Client {
    /// Creates a connection, and returns its account for unary calls. No other connection of the same budget may have this `id`.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self(Arc::new(Shared { id, ..Shared::default() }), Kind::Calls)
    }

    /// Returns the same connection's account for the messages of streams.
    #[must_use]
    pub fn streams(&self) -> Self {
        Self(Arc::clone(&self.0), Kind::Streams)
    }

    /// Records that the connection has received `bytes`, which shows that the client is sending its requests.
    pub fn received(&self, bytes: u64) {
        self.0.received_bytes.fetch_add(bytes, Ordering::Relaxed);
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

    /// Records that the server has yet to encode data that is charged as unread. The client does not count as stalled
    /// until the result is dropped.
    #[must_use]
    pub fn delay(&self) -> impl Send + '_ {
        self.0.delays.fetch_add(1, Ordering::Relaxed);
        Delay(&self.0.delays)
    }

    pub(super) fn is_delayed(&self) -> bool {
        self.0.delays.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    pub(crate) fn evict(&self) {
        let waker = std::mem::replace(&mut *self.eviction(), Eviction { is_due: true, waker: None }).waker;
        waker.into_iter().for_each(Waker::wake);
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.0.sent_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn transferred_bytes(&self) -> u64 {
        self.sent_bytes() + self.0.received_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn backlogs(&self) -> Self {
        Self(Arc::clone(&self.0), Kind::Backlogs)
    }

    pub(super) fn kind(&self) -> Kind {
        self.1
    }

    pub(super) fn free_bytes(&self) -> &AtomicU64 {
        &self.0.free_bytes[self.1 as usize]
    }

    fn eviction(&self) -> MutexGuard<'_, Eviction> {
        self.0.eviction.lock().expect("no holder panics")
    }
}

impl PartialEq for Client {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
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
        (self.0.id, self.1).cmp(&(other.0.id, other.1))
    }
}
