//! Charges watch events to the budget before the watch hub queues them for a client.
//!
//! If an event does not fit, the hub queues nothing. The stream's watchers fall behind while the stream waits for its
//! share, and then catch up from the history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use quorate_core::StreamId;
use quorate_core::watch::{Response, Room};

use super::{Budget, Charge, Client, Ticket};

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
    /// Whether the hub must be told to try again.
    is_retry_due: bool,
    waker: Option<Waker>,
}

/// The memory for a response that did not fit.
#[derive(Debug, Default)]
enum Share {
    #[default]
    None,
    Awaited(Ticket),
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
    pub fn open(self: &Arc<Self>, id: StreamId, client: Client, expansion: u64) -> Backlog {
        let (charges, share) = Default::default();
        let state = State { client, expansion, charges, share, is_retry_due: false, waker: None };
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
}

impl State {
    fn reserve(&mut self, budget: &Budget, bytes: u64) -> bool {
        let limits = budget.limits();
        let lane = limits.reply_lane(bytes * self.expansion);
        // A revision is never split, so one that exceeds the budget is sent when it has the whole lane.
        let bytes = (bytes * self.expansion).min(limits.capacity(lane));
        let charge = match std::mem::take(&mut self.share) {
            Share::Awaited(ticket) => {
                self.share = Share::Awaited(ticket);
                return false;
            }
            Share::Granted(charge) if charge.bytes() >= bytes => Some(charge),
            too_small => {
                drop(too_small);
                match bytes <= limits.small_bytes && budget.has_free_bytes(&self.client) {
                    true => Some(budget.charge_free(&self.client, bytes)),
                    false => budget.try_charge(&self.client, lane, bytes),
                }
            }
        };
        if let Some(mut charge) = charge {
            charge.expose(bytes);
            self.charges.push_back(charge);
            return true;
        }
        match budget.queue(&self.client, lane, bytes) {
            Ok(ticket) => self.share = Share::Awaited(ticket),
            // A watcher cannot be refused, and retrying at once would spin.
            Err(_) => self.client.evict(),
        }
        self.waker.take().into_iter().for_each(Waker::wake);
        false
    }
}

impl Backlog {
    /// Returns the charge for the hub's next `response`. Call it for every response, in order, and keep the charge until
    /// the response has been sent.
    #[must_use]
    pub fn take(&self, response: &Response) -> Option<Charge> {
        let mut state = lock(&self.state);
        // The share may have been meant for the canceled watcher, and would then never be used.
        if response.canceled && !matches!(std::mem::take(&mut state.share), Share::None) {
            state.is_retry_due = true;
        }
        if response.events.is_empty() { None } else { state.charges.pop_front() }
    }

    /// Returns whether the stream's wait for memory has ended. If so, send `Input::Taken` with 0 bytes to the hub, which
    /// then resumes the stream's watchers. Otherwise `waker` is woken when it is time to ask again.
    #[must_use]
    pub fn take_retry(&self, waker: Option<&Waker>) -> bool {
        let mut state = lock(&self.state);
        state.waker = waker.cloned();
        if let Share::Awaited(ticket) = &mut state.share
            && let Some(decision) = ticket.decision(waker)
        {
            state.share = decision.map_or(Share::None, |mut charge| {
                charge.expose(charge.bytes());
                Share::Granted(charge)
            });
            state.is_retry_due = true;
        }
        std::mem::take(&mut state.is_retry_due)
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
