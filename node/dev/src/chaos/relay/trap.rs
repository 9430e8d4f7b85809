//! Catches single requests and replies for a fault.
//!
//! A held request delays only its own call, as a slow proxy or a descheduled thread would. Workers that share one
//! connection can therefore overtake each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use tokio::sync::{mpsc, oneshot};

use super::{Connection, Relay};
use crate::chaos::hits::Counter;
use crate::chaos::request::{Intent, Request};
use crate::chaos::tap::Stage;
use crate::chaos::traffic::remember;
use crate::chaos::{lock, poll};

type Filter = Box<dyn Fn(&Request) -> bool + Send>;
type ReplyFilter = Box<dyn Fn(&Request, Stage) -> bool + Send>;

/// The things that faults are waiting for. Dropping a receiver cancels its entry.
#[derive(Default)]
pub(super) struct Traps {
    requests: Vec<(Filter, Counter, mpsc::UnboundedSender<Held>)>,
    /// Each of these takes the further attempts of a failed call, which no other trap sees.
    attempts: Vec<(Request, mpsc::UnboundedSender<Held>)>,
    /// Each of these takes one reply.
    replies: Vec<(ReplyFilter, oneshot::Sender<Held>)>,
    /// Receives all requests and replies, apart from renewals and the replies that a test has asked for.
    calls: Option<mpsc::UnboundedSender<Held>>,
    commits: Vec<(Filter, oneshot::Sender<()>)>,
}

/// Holds the selected requests until it is dropped.
pub(in crate::chaos) struct Trap(mpsc::UnboundedReceiver<Held>);

/// A request or a reply, which continues on its way when this value is dropped.
pub(in crate::chaos) struct Held {
    pub(in crate::chaos) request: Request,
    pub(in crate::chaos) stage: Stage,
    connection: Arc<Connection>,
    stream: u32,
    pub(in crate::chaos) arrived: Instant,
    holds: Arc<AtomicUsize>,
}

/// A connection that has lost a reply. It closes when this value is dropped.
pub(in crate::chaos) struct Silence(Arc<Connection>);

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

    /// Holds the further attempts that a client's library makes for the call `first`.
    pub(in crate::chaos) fn hold_attempts(&self, first: &Request) -> Trap {
        let (sender, receiver) = mpsc::unbounded_channel();
        lock(&self.traps).attempts.push((first.clone(), sender));
        Trap(receiver)
    }

    /// Holds the next selected reply or event.
    pub(in crate::chaos) fn catch_reply(
        &self,
        is_selected: impl Fn(&Request, Stage) -> bool + Send + 'static,
    ) -> oneshot::Receiver<Held> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.traps).replies.push((Box::new(is_selected), sender));
        receiver
    }

    /// Holds all requests and replies apart from renewals, so that the random faults can choose among them.
    pub(in crate::chaos) fn hold_calls(&self) -> Trap {
        let (sender, receiver) = mpsc::unbounded_channel();
        lock(&self.traps).calls = Some(sender);
        Trap(receiver)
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

    /// Passes a request or a reply to the traps that select it. Returns the number of traps that still hold it.
    pub(super) fn offer(
        &self,
        connection: &Arc<Connection>,
        stream: u32,
        mut request: Request,
        stage: Stage,
    ) -> Arc<AtomicUsize> {
        self.traffic().refine(&mut request);
        let holds = Arc::<AtomicUsize>::default();
        let hold = || {
            holds.fetch_add(1, Relaxed);
            Held {
                request: request.clone(),
                stage,
                connection: Arc::clone(connection),
                stream,
                arrived: Instant::now(),
                holds: Arc::clone(&holds),
            }
        };
        if stage == Stage::Sent && lock(&self.traps).take_attempt(&request, hold) {
            return holds;
        }
        match stage {
            Stage::Sent => self.record(connection, &request),
            Stage::Answered | Stage::Committed => self.traffic().record_reply(&request),
            Stage::Notified => {}
        }
        lock(&self.traps).spring(&request, stage, hold);
        holds
    }

    fn record(&self, connection: &Connection, request: &Request) {
        self.traffic().record(request, connection.member);
        if let Intent::Renew(Some(lease)) | Intent::Claim(_, lease) = request.intent
            && lease != 0
        {
            remember(&mut lock(&connection.leases), lease);
        }
    }
}

impl Traps {
    /// Returns whether `request` is another attempt of a failed call. That call's trap then receives the result of `hold`.
    fn take_attempt(&mut self, request: &Request, hold: impl Fn() -> Held) -> bool {
        self.attempts.retain(|(_, sender)| !sender.is_closed());
        self.attempts.iter().any(|(first, sender)| request.is_attempt_of(first) && sender.send(hold()).is_ok())
    }

    /// Sends the result of `hold` to each trap that selects `request` at this stage.
    fn spring(&mut self, request: &Request, stage: Stage, hold: impl Fn() -> Held) {
        self.requests.retain(|(_, _, sender)| !sender.is_closed());
        self.replies.retain(|(_, sender)| !sender.is_closed());
        self.commits.retain(|(_, sender)| !sender.is_closed());
        match stage {
            Stage::Sent => {
                for (_, hits, sender) in self.requests.iter().filter(|(is_selected, ..)| is_selected(request)) {
                    let held = hold();
                    held.hit(hits);
                    let _ = sender.send(held);
                }
            }
            Stage::Answered | Stage::Notified => {}
            Stage::Committed => {
                for (_, report) in self.commits.extract_if(.., |(is_selected, _)| is_selected(request)) {
                    let _ = report.send(());
                }
            }
        }
        if request.is_renewal() {
            return;
        }
        if let Some(index) =
            self.replies.iter().rposition(|(is_selected, _)| stage != Stage::Sent && is_selected(request, stage))
        {
            let _ = self.replies.remove(index).1.send(hold());
        } else if let Some(calls) = &self.calls {
            let _ = calls.send(hold());
        }
    }
}

impl Trap {
    pub(in crate::chaos) async fn next(&mut self) -> Held {
        self.0.recv().await.expect("the relay keeps the sender of an open trap")
    }
}

impl Held {
    pub(in crate::chaos) fn member(&self) -> usize {
        self.connection.member
    }

    pub(in crate::chaos) fn hit(&self, hits: &Counter) {
        match self.stage {
            Stage::Sent | Stage::Notified => lock(&self.connection.tap).hit_stream(self.stream, hits),
            // The tap forgets a call once it has seen the reply.
            Stage::Answered | Stage::Committed => lock(hits).calls += 1,
        }
    }

    /// Drops this reply, and counts the calls on its connection. The connection stays silent until the result is dropped.
    pub(in crate::chaos) fn lose(self, hits: &Counter) -> Silence {
        self.hit(hits);
        self.connection.is_silent.store(true, Relaxed);
        let mut tap = lock(&self.connection.tap);
        tap.hit(hits, true);
        tap.forget_calls();
        Silence(Arc::clone(&self.connection))
    }

    /// Returns whether a member that has lost its leader would fail this call now, and the relay can do the same.
    pub(in crate::chaos) fn can_fail(&self) -> bool {
        let needs_leader = match self.stage {
            Stage::Sent => self.request.needs_leader(),
            Stage::Notified => self.request.requires_leader,
            Stage::Answered | Stage::Committed => false,
        };
        needs_leader && lock(&self.connection.tap).can_fail(self.stream)
    }

    /// Ends this call with the error `message`. Returns whether its client was still waiting.
    pub(in crate::chaos) fn fail(self, message: &str) -> bool {
        self.connection.reply_released.notify_one();
        lock(&self.connection.tap).fail(self.stream, message)
    }

    /// Waits until this event's stream has more events, or has ended. Returns whether it has more.
    pub(in crate::chaos) async fn until_followed(&self) -> bool {
        let count = || lock(&self.connection.tap).notifications(self.stream);
        let before = count();
        poll(|| count() != before).await;
        count() > before
    }

    /// Releases this event in one response with the events behind it. HTTP/1, which has stream 0, keeps its responses.
    pub(in crate::chaos) fn batch(self) {
        if self.stream != 0 {
            lock(&self.connection.batched).push(self.stream);
        }
    }

    /// Waits until no other fault holds this call.
    pub(in crate::chaos) async fn until_unshared(&self) {
        poll(|| self.holds.load(Relaxed) == 1).await;
    }

    /// Waits until this is a reply that keeps the reply to another call waiting.
    pub(in crate::chaos) async fn until_in_the_way(&self) {
        let mut has_backlog = self.connection.has_backlog.subscribe();
        let _ = has_backlog.wait_for(|has_backlog| *has_backlog && self.stage != Stage::Sent).await;
    }

    /// Returns the leases that this request's connection has renewed, or has used for a lock.
    pub(in crate::chaos) fn leases(&self) -> Vec<i64> {
        lock(&self.connection.leases).iter().copied().collect()
    }
}

/// The call continues once all clones are dropped.
impl Clone for Held {
    fn clone(&self) -> Self {
        self.holds.fetch_add(1, Relaxed);
        Self {
            request: self.request.clone(),
            connection: Arc::clone(&self.connection),
            holds: Arc::clone(&self.holds),
            ..*self
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.holds.fetch_sub(1, Relaxed);
        match self.stage {
            Stage::Sent => self.connection.request_released.notify_one(),
            Stage::Answered | Stage::Committed | Stage::Notified => self.connection.reply_released.notify_one(),
        }
    }
}

impl Drop for Silence {
    fn drop(&mut self) {
        self.0.close.notify_one();
    }
}
