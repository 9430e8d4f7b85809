//! Catches single requests and replies for a fault.
//!
//! A held request delays only its own call, as a slow proxy or a descheduled thread would. Workers that share one
//! connection can therefore overtake each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use super::{Connection, Relay};
use crate::chaos::hits::Counter;
use crate::chaos::lock;
use crate::chaos::request::{Intent, Request};
use crate::chaos::traffic::remember;

type Filter = Box<dyn Fn(&Request) -> bool + Send>;

/// The things that faults are waiting for. Dropping a receiver cancels its entry.
#[derive(Default)]
pub(super) struct Traps {
    requests: Vec<(Filter, Counter, mpsc::UnboundedSender<Held>)>,
    replies: Vec<(Filter, Counter, oneshot::Sender<LostReply>)>,
    commits: Vec<(Filter, oneshot::Sender<()>)>,
}

/// Holds the selected requests until it is dropped.
pub(in crate::chaos) struct Trap(mpsc::UnboundedReceiver<Held>);

/// A request that reaches its member when this value is dropped.
pub(in crate::chaos) struct Held {
    pub(in crate::chaos) request: Request,
    connection: Arc<Connection>,
    stream: u32,
    pub(in crate::chaos) arrived: Instant,
    holds: Arc<AtomicUsize>,
}

/// A write whose reply was dropped. Its connection stays silent, and closes when this value is dropped.
pub(in crate::chaos) struct LostReply {
    pub(in crate::chaos) request: Request,
    pub(in crate::chaos) member: usize,
    connection: Arc<Connection>,
}

impl Relay {
    /// Holds the selected requests, and counts them in `hits`.
    pub(in crate::chaos) fn hold(
        &self,
        hits: &Counter,
        is_selected: impl Fn(&Request) -> bool + Send + 'static,
    ) -> Trap {
        let (sender, receiver) = mpsc::unbounded_channel();
        lock(&self.traps).requests.push((Box::new(is_selected), Arc::clone(hits), sender));
        Trap(receiver)
    }

    /// Holds the next selected request, without counting it as hit.
    pub(in crate::chaos) async fn catch(&self, is_selected: impl Fn(&Request) -> bool + Send + 'static) -> Held {
        self.hold(&Counter::default(), is_selected).next().await
    }

    /// Drops the next reply to a selected write that has committed.
    pub(in crate::chaos) fn lose_reply(
        &self,
        hits: &Counter,
        is_selected: impl Fn(&Request) -> bool + Send + 'static,
    ) -> oneshot::Receiver<LostReply> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.traps).replies.push((Box::new(is_selected), Arc::clone(hits), sender));
        receiver
    }

    /// Reports the next selected write that commits.
    pub(in crate::chaos) fn next_commit(
        &self,
        is_selected: impl Fn(&Request) -> bool + Send + 'static,
    ) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.traps).commits.push((Box::new(is_selected), sender));
        receiver
    }

    /// Records `request`, and passes it to the traps that select it. Returns the number of traps that still hold it.
    pub(super) fn offer(&self, connection: &Arc<Connection>, stream: u32, mut request: Request) -> Arc<AtomicUsize> {
        self.traffic().refine(&mut request);
        self.traffic().record(&request, connection.member);
        if let Intent::Renew(Some(lease)) | Intent::Claim(_, lease) = request.intent
            && lease != 0
        {
            remember(&mut lock(&connection.leases), lease);
        }
        let (holds, mut traps) = (Arc::<AtomicUsize>::default(), lock(&self.traps));
        traps.requests.retain(|(_, _, sender)| !sender.is_closed());
        for (_, hits, sender) in traps.requests.iter().filter(|(is_selected, ..)| is_selected(&request)) {
            holds.fetch_add(1, Relaxed);
            let held = Held {
                request: request.clone(),
                connection: Arc::clone(connection),
                stream,
                arrived: Instant::now(),
                holds: Arc::clone(&holds),
            };
            held.hit(hits);
            let _ = sender.send(held);
        }
        holds
    }

    /// Reports that `request` has committed, and returns whether a trap drops its reply.
    pub(super) fn loses(&self, connection: &Arc<Connection>, mut request: Request) -> bool {
        self.traffic().refine(&mut request);
        let (mut tap, mut traps) = (lock(&connection.tap), lock(&self.traps));
        for (_, report) in traps.commits.extract_if(.., |(is_selected, it)| it.is_closed() || is_selected(&request)) {
            let _ = report.send(());
        }
        traps.replies.retain(|(_, _, report)| !report.is_closed());
        let Some(index) = traps.replies.iter().rposition(|(is_selected, ..)| is_selected(&request)) else {
            return false;
        };
        let (_, hits, report) = traps.replies.remove(index);
        // The tap already considers the write answered.
        lock(&hits).calls += 1;
        tap.hit(&hits, true);
        tap.forget_calls();
        report.send(LostReply { request, member: connection.member, connection: Arc::clone(connection) }).is_ok()
    }
}

impl Trap {
    pub(in crate::chaos) async fn next(&mut self) -> Held {
        self.0.recv().await.expect("the relay keeps the sender of an open trap")
    }
}

impl Held {
    /// Returns how much longer the request can be held, if it is still to succeed before its deadline.
    pub(in crate::chaos) fn time_left(&self) -> Duration {
        self.request.timeout.map_or(Duration::MAX, |timeout| (timeout / 10 * 9).saturating_sub(self.arrived.elapsed()))
    }

    pub(in crate::chaos) fn hit(&self, hits: &Counter) {
        lock(&self.connection.tap).hit_stream(self.stream, hits);
    }

    /// Returns the leases that this request's connection has renewed, or has used for a lock.
    pub(in crate::chaos) fn leases(&self) -> Vec<i64> {
        lock(&self.connection.leases).iter().copied().collect()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.holds.fetch_sub(1, Relaxed);
        self.connection.released.notify_one();
    }
}

impl Drop for LostReply {
    fn drop(&mut self) {
        self.connection.close.notify_one();
    }
}
