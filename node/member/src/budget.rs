//! The memory budget of a member, and the fair admission of its clients' proposals.
//!
//! Memory is *charged* to a [`Client`], which is an account of one connection, before it is allocated. Dropping the
//! [`Charge`] releases it.
//!
//! A client that cannot be charged at once waits with a [`Ticket`]. Each kind of memory has its own
//! [`Lane`], so that small requests never queue behind large ones. `budget/pool.rs` has the rules of a lane.
//!
//! Small replies and proposals are counted with one atomic addition, and reach a lane only if many are outstanding.
//!
//! # Why waiting cannot deadlock
//!
//! A call that holds a charge for its request may wait for a proposal, and a [parked](Budget::park) call may wait for a
//! reply. A call that holds a charge for a proposal or a reply waits for no other charge. Such a charge ends when
//! consensus answers or the client reads, and [`Budget::tick`] evicts a client that does not read.
//!
//! This module reads no clock and does no I/O, so the server and the simulator both run it.
#![allow(clippy::mutable_key_type)] // A client is compared by its ID, which never changes.

mod backlog;
mod client;
mod pool;
mod reply;
mod turns;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_core::Instant;
use quorate_core::error::Error;

use self::backlog::Head;
pub use self::backlog::{Backlog, Backlogs};
pub use self::client::Client;
use self::pool::{Decision, Pool, TicketId};
pub use self::reply::{Builder, Built, Place, Progress, Unpaid};
pub use self::turns::{Cost, Turns};

/// The memory that an unread reply needs in addition to its bytes, for the state of its HTTP/2 stream.
const REPLY_OVERHEAD_BYTES: u64 = 512;
/// A proposal counts as at least this many bytes, which limits the number of small proposals.
const PROPOSAL_BYTES_MIN: u64 = 4 << 10;
/// A proposal of more than this many bytes uses [`Lane::LargeProposals`].
const SMALL_PROPOSAL_BYTES_MAX: u64 = 64 << 10;

/// Returns the part of `capacity` that is likely to become free although some streams are paused.
fn most_of(capacity: u64) -> u64 {
    capacity - capacity / 4
}

/// The sizes and timeouts of a [`Budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The budget for replies and watch events that are being built or have not been sent.
    pub reply_bytes: u64,
    /// The limit for large requests. It does not depend on `reply_bytes`, because the budget must not restrict writes.
    pub request_bytes: u64,
    /// The limit for proposals in flight. Small and large proposals each have this much.
    pub proposal_bytes: u64,
    /// A message of up to this many bytes is small.
    pub small_bytes: u64,
    /// A client's small replies bypass the budget while it has fewer than this many bytes of them unread.
    pub free_bytes: u64,
    /// A client is evicted when this many bytes of its replies have bypassed the budget and are unread.
    pub free_bytes_max: u64,
    /// The number of calls of one client that may wait in one lane.
    pub waiters_max: usize,
    /// A client is stalled if it reads almost nothing for this long.
    pub stall_timeout: Duration,
    /// A client that is sending a large request may pause for this much longer.
    pub request_grace: Duration,
    /// A call is refused if it keeps the other calls in its lane waiting for this long.
    pub block_timeout: Duration,
    /// A connection is evicted if its paused streams keep other streams waiting for this long.
    pub starve_timeout: Duration,
}

impl Limits {
    /// Returns the server's limits for a budget of `reply_bytes`.
    #[must_use]
    pub fn new(reply_bytes: u64) -> Self {
        Self {
            reply_bytes,
            request_bytes: 256 << 20,
            proposal_bytes: 6 << 20,
            small_bytes: 32 << 10,
            free_bytes: 512 << 10,
            free_bytes_max: 128 << 20,
            waiters_max: 1 << 16,
            stall_timeout: Duration::from_secs(3),
            request_grace: Duration::ZERO,
            block_timeout: Duration::from_secs(10),
            starve_timeout: Duration::from_secs(30),
        }
    }

    /// Returns the server's limits for a budget of `reply_bytes` in a process with limited memory. `scale` returns the
    /// size in that process of a buffer that has the given size if memory is ample.
    #[must_use]
    pub fn scaled(reply_bytes: u64, scale: impl Fn(u64) -> u64) -> Self {
        let full = Self::new(reply_bytes);
        let request_bytes = (reply_bytes / 2).clamp(scale(full.request_bytes), full.request_bytes);
        Self { request_bytes, free_bytes_max: scale(full.free_bytes_max), ..full }
    }

    /// Returns the number of bytes that can be charged in `lane`.
    #[must_use]
    pub fn capacity(&self, lane: Lane) -> u64 {
        match lane {
            Lane::Requests => self.request_bytes,
            Lane::Proposals => self.proposal_bytes / 2,
            Lane::LargeProposals => self.proposal_bytes,
            Lane::Replies => self.reply_bytes / 8,
            Lane::LargeReplies => self.reply_bytes - self.reply_bytes / 8,
            Lane::Parked => self.request_bytes.max(self.reply_bytes / 2),
        }
    }

    /// Returns the size of the largest reply, if building it needs `copies` times its size.
    #[must_use]
    pub fn reply_bytes_max(&self, copies: u64) -> u64 {
        self.capacity(Lane::LargeReplies) / copies
    }

    /// Returns the lane for a reply that needs `bytes`.
    #[must_use]
    pub fn reply_lane(&self, bytes: u64) -> Lane {
        if bytes <= self.capacity(Lane::Replies) / 8 { Lane::Replies } else { Lane::LargeReplies }
    }
}

/// A kind of memory, with its own capacity and its own queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Large requests from their first byte until they are answered or parked.
    Requests,
    /// Small commands that consensus has not answered.
    Proposals,
    /// Large commands that consensus has not answered.
    LargeProposals,
    /// Replies that need at most a 64th of the budget.
    Replies,
    /// All other replies.
    LargeReplies,
    /// The memory that calls hold while they wait for a reply lane: replies of writes, and large requests of reads.
    Parked,
}

impl Lane {
    /// All lanes.
    pub const ALL: [Self; 6] =
        [Self::Requests, Self::Proposals, Self::LargeProposals, Self::Replies, Self::LargeReplies, Self::Parked];
}

/// The state of a lane, for metrics and checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The bytes that are charged.
    pub bytes: u64,
    /// The number of calls and watch streams that are waiting.
    pub waiting: usize,
}

/// A call cannot wait for its share, because too many are waiting or it has blocked its lane for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused;

impl From<Refused> for crate::status::Status {
    fn from(Refused: Refused) -> Self {
        Error::TooManyRequests.into()
    }
}

/// The memory budget of one member. Clones are the same budget.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    limits: Limits,
    /// The current values of the limits that [`Budget::resize`] changes.
    reply_bytes: AtomicU64,
    request_bytes: AtomicU64,
    free_bytes_max: AtomicU64,
    /// The size of the proposals in flight that have bypassed their lane.
    free_proposal_bytes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    pools: [Pool; Lane::ALL.len()],
    tickets: BTreeMap<TicketId, TicketState>,
    last_ticket: TicketId,
    /// Decisions of the pools that are not yet recorded in `tickets`.
    decisions: Vec<(TicketId, Decision)>,
}

quorate_core::at_rest! {
    State {
        temporary: tickets, decisions;
        parts: pools;
        lasting: last_ticket;
    }
}

#[derive(Debug)]
enum TicketState {
    Waiting(Option<Waker>),
    Decided(Decision),
}

impl quorate_core::rest::Rest for Budget {
    fn leftovers(&self, found: &mut quorate_core::rest::Leftovers) {
        self.0.state.lock().expect("no holder panics").leftovers(found);
    }
}

impl Budget {
    /// Creates a budget of which nothing is charged.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let pools = Lane::ALL.map(|lane| Pool::new(lane, limits.capacity(lane)));
        let state = State { pools, tickets: BTreeMap::new(), last_ticket: 0, decisions: Vec::new() };
        Self(Arc::new(Shared {
            limits,
            reply_bytes: limits.reply_bytes.into(),
            request_bytes: limits.request_bytes.into(),
            free_bytes_max: limits.free_bytes_max.into(),
            free_proposal_bytes: AtomicU64::new(0),
            state: Mutex::new(state),
        }))
    }

    /// Returns the limits with which the budget was created.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.0.limits
    }

    /// Returns the limits after the latest [`Budget::resize`].
    #[must_use]
    pub fn current_limits(&self) -> Limits {
        Limits {
            reply_bytes: self.0.reply_bytes.load(Ordering::Relaxed),
            request_bytes: self.0.request_bytes.load(Ordering::Relaxed),
            free_bytes_max: self.0.free_bytes_max.load(Ordering::Relaxed),
            ..self.0.limits
        }
    }

    /// Adopts those of `limits` that depend on the member's memory. Existing charges stay, even if they no longer fit.
    pub fn resize(&self, limits: &Limits) {
        self.with(|state| {
            self.0.reply_bytes.store(limits.reply_bytes, Ordering::Relaxed);
            self.0.request_bytes.store(limits.request_bytes, Ordering::Relaxed);
            self.0.free_bytes_max.store(limits.free_bytes_max, Ordering::Relaxed);
            for lane in Lane::ALL {
                state.pools[lane as usize].resize(self.current_limits().capacity(lane), &mut state.decisions);
            }
        });
    }

    /// Returns the state of `lane`.
    #[must_use]
    pub fn usage(&self, lane: Lane) -> Usage {
        self.with(|state| state.pools[lane as usize].usage())
    }

    /// Charges `bytes` if that needs no wait. A charge is never larger than its lane.
    #[must_use]
    pub fn try_charge(&self, client: &Client, lane: Lane, bytes: u64) -> Option<Charge> {
        let bytes = bytes.min(self.current_limits().capacity(lane));
        let is_granted = self.with(|state| state.pools[lane as usize].try_charge(client, bytes));
        is_granted.then(|| self.granted(client, lane, bytes))
    }

    /// Joins the queue of `lane`. The ticket may be granted at once. A charge is never larger than its lane.
    ///
    /// # Errors
    /// Too many calls of this client are waiting in the lane.
    pub fn queue(&self, client: &Client, lane: Lane, bytes: u64) -> Result<Ticket, Refused> {
        // The unread data of a waiting request occupies the flow-control window of its connection. If several were
        // waiting, they could fill the window, and the requests that they wait for could never arrive.
        let waiters_max = if lane == Lane::Requests { 1 } else { self.limits().waiters_max };
        let bytes = bytes.min(self.current_limits().capacity(lane));
        let id = self.with(|state| {
            let pool = &mut state.pools[lane as usize];
            if pool.waiters(client) >= waiters_max {
                return Err(Refused);
            }
            state.last_ticket += 1;
            state.tickets.insert(state.last_ticket, TicketState::Waiting(None));
            pool.enqueue(client, state.last_ticket, bytes, &mut state.decisions);
            Ok(state.last_ticket)
        })?;
        Ok(Ticket { budget: self.clone(), client: client.clone(), lane, bytes, id: Some(id) })
    }

    /// Moves the charge for a read's request out of [`Lane::Requests`] before the read waits for its client or for a reply
    /// lane. Otherwise a full budget could cause writes to be refused.
    ///
    /// # Errors
    /// Waiting calls hold too much memory.
    pub fn park(&self, client: &Client, request: Charge) -> Result<Charge, Refused> {
        match request.source {
            Source::Lane { lane: Lane::Requests, .. } => {
                self.try_charge(client, Lane::Parked, request.bytes).ok_or(Refused)
            }
            _ => Ok(request),
        }
    }

    /// Returns whether the next small reply for `client` bypasses the budget.
    #[must_use]
    pub fn has_free_bytes(&self, client: &Client) -> bool {
        client.free_bytes().load(Ordering::Relaxed) < self.limits().free_bytes
    }

    /// Counts a small reply outside the budget. Evicts a client that has left too many of them unread.
    #[must_use]
    pub fn charge_free(&self, client: &Client, bytes: u64) -> Charge {
        let bytes = bytes + REPLY_OVERHEAD_BYTES;
        if client.free_bytes().fetch_add(bytes, Ordering::Relaxed) > self.current_limits().free_bytes_max {
            client.evict();
        }
        Charge { source: Source::FreeReply(client.clone()), bytes, head: None }
    }

    /// Admits a command of `bytes` to consensus. Hold the charge until consensus has answered.
    ///
    /// # Errors
    /// Too many proposals of this client are waiting.
    pub fn admit_proposal(&self, client: &Client, bytes: u64) -> Result<Admission, Refused> {
        if bytes > SMALL_PROPOSAL_BYTES_MAX {
            return self.queue(client, Lane::LargeProposals, bytes).map(Admission::Queued);
        }
        let bytes = bytes.max(PROPOSAL_BYTES_MIN);
        let before = self.0.free_proposal_bytes.fetch_add(bytes, Ordering::Relaxed);
        let charge = Charge { source: Source::FreeProposal(self.clone()), bytes, head: None };
        if before + bytes <= self.limits().proposal_bytes / 2 {
            return Ok(Admission::Immediate(charge));
        }
        self.queue(client, Lane::Proposals, bytes).map(Admission::Queued)
    }

    /// Evicts stalled clients whose memory other calls are waiting for, and refuses a call that has blocked its lane for
    /// too long. Call this several times per [`Limits::stall_timeout`].
    pub fn tick(&self, now: Instant) {
        let limits = self.limits();
        let evicted: Vec<Client> = self.with(|State { pools, decisions, .. }| {
            let stalled: Vec<_> = pools.iter_mut().flat_map(|pool| pool.stalled(now, limits)).collect();
            let mut evicted = Vec::new();
            for lane in [Lane::Requests, Lane::Replies, Lane::LargeReplies] {
                let mut idle = pools[lane as usize].paused(now, limits.starve_timeout);
                idle.extend(stalled.iter().cloned());
                evicted.extend(pools[lane as usize].victims(&idle));
                evicted.extend(pools[lane as usize].starved(now, limits.starve_timeout));
                pools[lane as usize].expire(now, limits.block_timeout, decisions);
            }
            evicted
        });
        evicted.iter().for_each(Client::evict);
    }

    fn granted(&self, client: &Client, lane: Lane, bytes: u64) -> Charge {
        let source = Source::Lane { budget: self.clone(), client: client.clone(), lane, is_exposed: false };
        Charge { source, bytes, head: None }
    }

    /// Returns whether a change of the state has panicked. Destructors then leave the state alone, because a second panic would
    /// abort the process and hide the first.
    fn has_panicked(&self) -> bool {
        self.0.state.is_poisoned()
    }

    /// Changes the state, and then wakes the holders of the tickets that were decided.
    fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut guard = self.0.state.lock().expect("no holder panics");
        let state = &mut *guard;
        let result = change(state);
        let mut wakers = Vec::new();
        for (id, decision) in state.decisions.drain(..) {
            if let Some(TicketState::Waiting(waker)) = state.tickets.insert(id, TicketState::Decided(decision)) {
                wakers.extend(waker);
            }
        }
        drop(guard);
        wakers.into_iter().for_each(Waker::wake);
        result
    }
}

/// The result of [`Budget::admit_proposal`].
#[derive(Debug)]
pub enum Admission {
    /// Few proposals are in flight, so this one need not wait.
    Immediate(Charge),
    /// The proposal waits for its client's turn.
    Queued(Ticket),
}

/// Memory that is charged to a client until this value is dropped.
#[derive(Debug)]
pub struct Charge {
    source: Source,
    bytes: u64,
    /// Is notified when the charge ends.
    head: Option<Arc<Head>>,
}

#[derive(Debug)]
enum Source {
    FreeReply(Client),
    FreeProposal(Budget),
    Lane { budget: Budget, client: Client, lane: Lane, is_exposed: bool },
}

impl Charge {
    /// Returns the number of bytes that are charged.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reduces the charge to at most `bytes`, and records that only the client can end it, by reading a reply or by
    /// sending the rest of a request. A client that holds such an *exposed* charge can be evicted.
    pub fn expose(&mut self, bytes: u64) {
        self.update(bytes, true);
    }

    /// Records that the charge no longer waits for the client.
    pub fn conceal(&mut self) {
        self.update(self.bytes, false);
    }

    fn update(&mut self, bytes: u64, exposes: bool) {
        let Source::Lane { budget, client, lane, is_exposed } = &mut self.source else { return };
        let released = self.bytes.saturating_sub(bytes);
        self.bytes -= released;
        let was_exposed = std::mem::replace(is_exposed, exposes);
        budget.with(|state| {
            let pool = &mut state.pools[*lane as usize];
            if was_exposed != exposes {
                pool.set_exposed(client, exposes);
            }
            pool.release(client, released, &mut state.decisions);
        });
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        match &self.source {
            Source::FreeReply(client) => drop(client.free_bytes().fetch_sub(self.bytes, Ordering::Relaxed)),
            Source::FreeProposal(budget) => drop(budget.0.free_proposal_bytes.fetch_sub(self.bytes, Ordering::Relaxed)),
            Source::Lane { budget, .. } if budget.has_panicked() => {}
            Source::Lane { .. } => self.update(0, false),
        }
        self.head.iter().for_each(|head| head.release());
    }
}

/// A place in the queue of a lane. Dropping it leaves the queue.
#[derive(Debug)]
pub struct Ticket {
    budget: Budget,
    client: Client,
    lane: Lane,
    bytes: u64,
    /// `None` once the decision has been taken out.
    id: Option<TicketId>,
}

impl Ticket {
    /// Returns the decision if there is one. Otherwise `waker` is woken when there is.
    ///
    /// # Panics
    /// If it has returned the decision before.
    pub fn decision(&mut self, waker: Option<&Waker>) -> Option<Result<Charge, Refused>> {
        let id = self.id.expect("a ticket is decided once");
        let decision =
            self.budget.with(|state| match state.tickets.get_mut(&id).expect("it has not been dropped") {
                TicketState::Waiting(registered) => {
                    if let Some(waker) = waker {
                        *registered = Some(waker.clone());
                    }
                    None
                }
                &mut TicketState::Decided(decision) => state.tickets.remove(&id).and(Some(decision)),
            })?;
        self.id = None;
        Some(match decision {
            Decision::Granted => Ok(self.budget.granted(&self.client, self.lane, self.bytes)),
            Decision::Refused => Err(Refused),
        })
    }
}

impl Future for Ticket {
    type Output = Result<Charge, Refused>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.decision(Some(context.waker())).map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let Some(id) = self.id.filter(|_| !self.budget.has_panicked()) else { return };
        self.budget.with(|state| {
            let pool = &mut state.pools[self.lane as usize];
            match state.tickets.remove(&id) {
                Some(TicketState::Waiting(_)) => pool.cancel(&self.client, id, &mut state.decisions),
                Some(TicketState::Decided(Decision::Granted)) => {
                    pool.release(&self.client, self.bytes, &mut state.decisions);
                }
                Some(TicketState::Decided(Decision::Refused)) | None => {}
            }
        });
    }
}

#[cfg(test)]
mod tests;
