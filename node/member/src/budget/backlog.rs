//! Charges watch events to the budget before the watch hub queues them for a client.
//!
//! If an event does not fit, the hub queues nothing. The stream's watchers fall behind while the stream waits for its
//! share, and then catch up from the history.
//!
//! A stream charges one response at a time, its *head*, to the connection's account for streams. Only a head waits in a
//! lane. Further responses are charged to the connection's account for backlogs if that needs no wait, and otherwise wait
//! until the client has read the head. A paused stream therefore leaves memory for the other streams of its connection.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use quorate_core::StreamId;
use quorate_core::watch::{Response, Room};

use super::{Budget, Charge, Client, Lane, Ticket};

/// The charges of all watch streams of a member. Pass it to the watch hub.
#[derive(Debug)]
pub struct Backlogs {
    budget: Budget,
    streams: Mutex<BTreeMap<StreamId, Arc<Mutex<State>>>>,
}

/// The charges of one watch stream. Dropping it releases them.
#[derive(Debug)]
pub struct Backlog {
    all: Arc<Backlogs>,
    id: StreamId,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    client: Client,
    /// How many times larger than a response its encoding may be.
    expansion: u64,
    /// One charge for each response with events that the hub has queued, oldest first.
    charges: VecDeque<Charge>,
    share: Share,
    head: Arc<Head>,
}

/// Tracks whether a stream has an unread head. It has its own lock, because a charge may be dropped under any other.
#[derive(Debug, Default)]
pub(super) struct Head {
    is_unread: AtomicBool,
    /// Wakes the stream's task.
    waker: Mutex<Option<Waker>>,
}

impl Head {
    pub(super) fn release(&self) {
        self.is_unread.store(false, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        let waker = lock(&self.waker).take();
        waker.into_iter().for_each(Waker::wake);
    }
}

/// The memory for a response that did not fit.
#[derive(Debug, Default)]
enum Share {
    #[default]
    None,
    /// The client must read the head first.
    AfterHead,
    Awaited(Ticket),
    /// This charge is not exposed, because it waits for the hub and not for the client.
    Granted(Charge),
}

impl Backlogs {
    /// Creates the backlogs of a member with this `budget`.
    #[must_use]
    pub fn new(budget: Budget) -> Arc<Self> {
        Arc::new(Self { budget, streams: Mutex::default() })
    }

    /// Charges the events of stream `id` to `client`, at `expansion` times their size. Call this before the stream
    /// has a watcher. The events of other streams are not charged.
    #[must_use]
    pub fn open(self: &Arc<Self>, id: StreamId, client: &Client, expansion: u64) -> Backlog {
        let (charges, share, head) = Default::default();
        let state = State { client: client.streams(), expansion, charges, share, head };
        let state = Arc::new(Mutex::new(state));
        lock(&self.streams).insert(id, Arc::clone(&state));
        Backlog { all: Arc::clone(self), id, state }
    }
}

impl Room for Backlogs {
    fn reserve(&self, stream: StreamId, bytes: u64) -> bool {
        let Some(state) = lock(&self.streams).get(&stream).cloned() else { return true };
        lock(&state).reserve(&self.budget, bytes)
    }

    fn cancel(&self, stream: StreamId) {
        let Some(state) = lock(&self.streams).get(&stream).cloned() else { return };
        lock(&state).share = Share::None;
    }
}

impl State {
    fn reserve(&mut self, budget: &Budget, bytes: u64) -> bool {
        let limits = budget.current_limits();
        let lane = limits.reply_lane(bytes * self.expansion);
        // A revision is never split, so one that exceeds the budget is sent when it has the whole lane.
        let bytes = (bytes * self.expansion).min(limits.capacity(lane));
        let charge = match std::mem::take(&mut self.share) {
            Share::Awaited(ticket) => Err(Share::Awaited(ticket)),
            Share::Granted(charge) if charge.bytes() >= bytes => Ok(self.as_head(charge)),
            unusable => {
                drop(unusable);
                self.charge(budget, lane, bytes)
            }
        };
        match charge {
            Ok(mut charge) => {
                charge.expose(bytes);
                self.charges.push_back(charge);
                true
            }
            Err(share) => {
                self.share = share;
                self.head.wake();
                false
            }
        }
    }

    /// Charges `bytes`, or returns the wait for them.
    fn charge(&self, budget: &Budget, lane: Lane, bytes: u64) -> Result<Charge, Share> {
        let backlogs = self.client.backlogs();
        if bytes <= budget.limits().small_bytes && budget.has_free_bytes(&backlogs) {
            return Ok(budget.charge_free(&backlogs, bytes));
        }
        if self.head.is_unread.load(Ordering::SeqCst) {
            return budget.try_charge(&backlogs, lane, bytes).ok_or(Share::AfterHead);
        }
        if let Some(charge) = budget.try_charge(&self.client, lane, bytes) {
            return Ok(self.as_head(charge));
        }
        let Ok(ticket) = budget.queue(&self.client, lane, bytes) else {
            // A watcher cannot be refused, and retrying at once would spin.
            self.client.evict();
            return Err(Share::None);
        };
        Err(Share::Awaited(ticket))
    }

    fn as_head(&self, mut charge: Charge) -> Charge {
        self.head.is_unread.store(true, Ordering::SeqCst);
        charge.head = Some(Arc::clone(&self.head));
        charge
    }
}

impl Backlog {
    /// Returns the charge for the hub's next `response`. Call it for every response, in order, and keep the charge until
    /// the response has been sent.
    #[must_use]
    pub fn take(&self, response: &Response) -> Option<Charge> {
        if response.events.is_empty() { None } else { lock(&self.state).charges.pop_front() }
    }

    /// Returns whether the stream's wait for memory has ended. If so, send `Input::Taken` with 0 bytes to the hub, which
    /// then resumes the stream's watchers. Otherwise `waker` is woken when it is time to ask again.
    #[must_use]
    pub fn take_retry(&self, waker: Option<&Waker>) -> bool {
        let state = &mut *lock(&self.state);
        *lock(&state.head.waker) = waker.cloned();
        state.share = match &mut state.share {
            Share::AfterHead if !state.head.is_unread.load(Ordering::SeqCst) => Share::None,
            Share::Awaited(ticket) => match ticket.decision(waker) {
                Some(decision) => decision.map_or(Share::None, Share::Granted),
                None => return false,
            },
            Share::None | Share::AfterHead | Share::Granted(_) => return false,
        };
        true
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        lock(&self.all.streams).remove(&self.id);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}
