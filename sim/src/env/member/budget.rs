//! A member's memory budget, driven as `quorate_server::grpc` drives it.
//!
//! A client receives its reply at once, but the reply stays charged until the client has "read" it, which may be never.
//! A refused call is checked against the rules and then answered outside the budget, as if its client had paged or
//! retried. The other oracles therefore still see its result.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::rng::Rng;
use quorate_core::store::Allowance;
use quorate_core::watch::{Input, Response};
use quorate_core::{Instant, StreamId, Term};
use quorate_member::applier;
use quorate_member::budget::{
    Backlog, Backlogs, Budget, Builder, Built, Charge, Client, Lane, Limits, Place, Progress, Ticket, Unpaid,
};
use quorate_member::service::call::Attempt;
use quorate_member::service::{reply_too_large, write_reply_too_large};
use quorate_member::status::{Code, Status};

use super::{Process, Subscription};
use crate::devices::time::long_tail;
use crate::plan::call::AnyCall;
use crate::plan::swarm::budget::BudgetSetup;
use crate::plan::workload::Token;

/// The time between two ticks while memory is charged.
const TICK: Duration = Duration::from_millis(5);
/// A call must be served or refused within this many ticks.
const WAIT_TICKS_MAX: u64 = 4_000;
/// Building a reply needs this many times its size.
const COPIES: u64 = 2;

/// The budget of a process, and everything that is charged to it.
pub(super) struct SimBudget {
    setup: BudgetSetup,
    pub(super) budget: Budget,
    backlogs: Arc<Backlogs>,
    rng: Rng,
    /// The connection of each client that makes calls.
    connections: BTreeMap<usize, Client>,
    opened: u64,
    unread: Vec<Unread>,
    streams: BTreeMap<StreamId, StreamCharges>,
    /// Each waiting call holds a clone.
    waiting: Arc<()>,
    has_waited: bool,
    ticks: u64,
    last_tick: Instant,
    /// The first violation of the budget's rules.
    violation: Option<String>,
}

/// A reply that its client has not read yet.
struct Unread {
    client: Client,
    /// `None` if the client has stopped reading.
    read_at: Option<Instant>,
    charge: Charge,
}

struct StreamCharges {
    client: Client,
    backlog: Backlog,
    /// The size and the charge of each unread response.
    unread: VecDeque<(u64, Option<Charge>)>,
}

/// A call that waits for its share. It is resumed from time to time to see whether the wait has ended.
pub(super) struct Waiter {
    client: Client,
    ticket: Ticket,
    pending: Pending,
    since_tick: u64,
    _counted: Arc<()>,
}

enum Pending {
    Call(Box<dyn AnyCall>),
    /// A reply, and the applied term when it was built.
    Reply(Built<Bytes>, Term),
}

impl Waiter {
    /// Returns the applied term at which the reply was built, if it was built before the wait.
    pub(super) fn built_in(&self) -> Option<Term> {
        if let Pending::Reply(_, term) = self.pending { Some(term) } else { None }
    }
}

/// The result of an attempt to answer.
pub(super) enum Replied {
    Answer(Result<Bytes, Status>),
    Wait(Box<Waiter>),
}

impl SimBudget {
    fn connect(&mut self) -> Client {
        self.opened += 1;
        Client::new(self.opened)
    }

    /// Starts to charge the events of a new watch stream.
    pub(super) fn open_stream(&mut self, id: StreamId) {
        let client = self.connect();
        let backlog = self.backlogs.open(id, &client, 1);
        self.streams.insert(id, StreamCharges { client, backlog, unread: VecDeque::new() });
    }

    pub(super) fn close_stream(&mut self, id: StreamId) {
        self.streams.remove(&id);
    }

    /// The hub has queued `response` for a stream.
    pub(super) fn queued(&mut self, id: StreamId, response: &Response) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let charge = stream.backlog.take(response);
        let needed = response.bytes().min(self.budget.current_limits().capacity(Lane::LargeReplies));
        if !response.events.is_empty() && charge.as_ref().is_none_or(|charge| charge.bytes() < needed) {
            self.violation = Some(format!("queues {needed} bytes of events with the charge {charge:?}"));
        }
        stream.unread.push_back((response.bytes(), charge));
    }

    /// The client of a stream has read this many bytes of whole responses.
    pub(super) fn taken(&mut self, id: StreamId, mut bytes: u64) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        while bytes > 0 {
            bytes -= stream.unread.pop_front().expect("only queued responses are read").0;
        }
    }

    /// Returns when the next tick is due.
    pub(super) fn deadline(&self) -> Instant {
        let is_idle = Lane::ALL.into_iter().all(|lane| self.budget.usage(lane) == Default::default());
        if is_idle { Instant::FAR } else { self.last_tick + TICK }
    }

    /// Keeps the reply charged until its client has read it.
    fn send(&mut self, now: Instant, client: Client, built: Built<Bytes>) -> Replied {
        let Built { reply, mut charge, .. } = built;
        charge.expose(reply.len() as u64);
        let stalls = self.rng.chance(self.setup.unread_per_mille, 1_000);
        let read_at = (!stalls).then(|| Instant(now.0 + long_tail(&mut self.rng, self.setup.read_time)));
        self.unread.push(Unread { client, read_at, charge });
        Replied::Answer(Ok(reply))
    }
}

/// Returns the limits of a budget of `bytes`, and the commands between two flushes that suit them.
fn tiny_limits(bytes: u64) -> (Limits, u64) {
    // The process has so little memory that its limit for requests equals the budget.
    let ample = Limits::new(bytes);
    let scale = |full_bytes: u64| full_bytes * bytes / ample.request_bytes;
    let mut limits = Limits::scaled(bytes, scale);
    // A call that the budget refuses is answered outside it, which must not get its client evicted.
    (limits.small_bytes, limits.free_bytes, limits.free_bytes_max) = (200, 1_000, ample.free_bytes_max);
    (limits.stall_timeout, limits.block_timeout) = (Duration::from_millis(100), Duration::from_millis(400));
    (limits, scale(applier::FLUSH_BYTES))
}

impl Process {
    /// Halves the budget if the process has lost memory, and restores it otherwise.
    pub(super) fn resize_budget(&mut self, has_shrunk: bool) {
        let Some(budget) = &self.budget else { return };
        let (limits, flush_bytes) = tiny_limits(budget.setup.bytes / if has_shrunk { 2 } else { 1 });
        budget.budget.resize(&limits);
        self.sizer.tiny_budget = Some((limits, flush_bytes));
    }

    /// Gives the process a memory budget. Call this before it serves a client.
    #[must_use]
    pub(crate) fn with_budget(mut self, setup: BudgetSetup) -> Self {
        let (limits, flush_bytes) = tiny_limits(setup.bytes);
        let budget = Budget::new(limits);
        let backlogs = Backlogs::new(budget.clone());
        self.sizer.tiny_budget = Some((limits, flush_bytes));
        self.applier.resize(&self.sizer.sizes());
        self.applier = self.applier.limiting_watches(backlogs.clone());
        self.budget = Some(Box::new(SimBudget {
            setup,
            budget,
            backlogs,
            rng: self.secrets.split(0xB0D6),
            connections: BTreeMap::new(),
            opened: 0,
            unread: Vec::new(),
            streams: BTreeMap::new(),
            waiting: Arc::default(),
            has_waited: false,
            ticks: 0,
            last_tick: Instant(0),
            violation: None,
        }));
        self
    }

    /// Whether a call has had to wait for its share of the budget.
    pub(crate) fn has_waited_for_budget(&self) -> bool {
        self.budget.as_ref().is_some_and(|budget| budget.has_waited)
    }

    /// Builds the reply of a call from `client`, within the budget if there is one.
    pub(super) fn reply(
        &mut self,
        now: Instant,
        client: usize,
        token: Option<&Token>,
        call: Box<dyn AnyCall>,
    ) -> Replied {
        let Some(budget) = &mut self.budget else { return self.reply_outside_budget(now, token, call) };
        if budget.connections.get(&client).is_none_or(Client::is_evicted) {
            let connection = budget.connect();
            budget.connections.insert(client, connection);
        }
        let connection = budget.connections[&client].clone();
        self.build(now, connection, token, call, None)
    }

    /// Continues with a call if its wait has ended.
    pub(super) fn resume_waiter(&mut self, now: Instant, token: Option<&Token>, mut waiter: Box<Waiter>) -> Replied {
        let budget = self.budget.as_mut().expect("calls wait only for a budget");
        budget.has_waited = true;
        let Some(decision) = waiter.ticket.decision(None) else {
            if budget.ticks - waiter.since_tick > WAIT_TICKS_MAX {
                budget.violation = Some(format!("has let a call wait for {WAIT_TICKS_MAX} ticks"));
            }
            return Replied::Wait(waiter);
        };
        let Waiter { client, pending, since_tick, .. } = *waiter;
        if decision.is_err() && budget.ticks == since_tick {
            budget.violation = Some("refuses a call that has not waited".to_owned());
        }
        match (pending, decision) {
            (Pending::Call(call), Ok(charge)) => self.build(now, client, token, call, Some(charge)),
            (Pending::Call(call), Err(_)) => self.reply_outside_budget(now, token, call),
            (Pending::Reply(built, _), Ok(charge)) => budget.send(now, client, Built { charge, ..built }),
            (Pending::Reply(built, _), Err(_)) => Replied::Answer(Ok(built.reply)),
        }
    }

    fn reply_outside_budget(&self, now: Instant, token: Option<&Token>, call: Box<dyn AnyCall>) -> Replied {
        Replied::Answer(call.reply(&self.server_state(), &|| self.author(token, now)))
    }

    fn build(
        &mut self,
        now: Instant,
        client: Client,
        token: Option<&Token>,
        call: Box<dyn AnyCall>,
        charge: Option<Charge>,
    ) -> Replied {
        let budget = self.budget.as_ref().expect("the caller has checked").budget.clone();
        let builder = Builder { budget: &budget, client: &client, copies: COPIES };
        let (state, author) = (self.server_state(), || self.author(token, now));
        // The call and its reply stay here, so that they are still available after a refusal.
        let (mut call, mut reply) = (Some(call), None);
        let mut attempt = |(), allowance: &mut Allowance| {
            Ok(match call.take().expect("the last attempt was short").try_reply(&state, &author, allowance)? {
                Attempt::Built(built) => Attempt::Built(reply.insert(built).clone()),
                Attempt::Short(shortfall, short) => {
                    call = Some(short);
                    Attempt::Short(shortfall, ())
                }
            })
        };
        let place = if charge.is_some() { Place::Blocking } else { Place::Inline };
        let progress = match builder.build(place, charge, (), &mut attempt) {
            Ok(Progress::WouldBlock(())) => builder.build(Place::Blocking, None, (), &mut attempt),
            progress => progress,
        };
        let (ticket, pending) = match progress {
            Ok(Progress::Built(built)) => {
                return self.budget.as_mut().expect("it was there above").send(now, client, built);
            }
            Ok(Progress::Unpaid(Unpaid { built, ticket })) => {
                (ticket, Pending::Reply(built, self.published.view.term()))
            }
            Ok(Progress::Wait((), ticket)) => (ticket, Pending::Call(call.expect("the attempt was short"))),
            Ok(Progress::WouldBlock(())) => unreachable!("this thread may block"),
            Err(status) => {
                let is_read_refusal = status.code == Code::ResourceExhausted && status != write_reply_too_large();
                return match (call, reply) {
                    (Some(call), _) if is_read_refusal => self.check_too_large(now, token, call),
                    (None, Some(reply)) => Replied::Answer(Ok(reply)),
                    _ => Replied::Answer(Err(status)),
                };
            }
        };
        let budget = self.budget.as_ref().expect("it was there above");
        let (since_tick, _counted) = (budget.ticks, Arc::clone(&budget.waiting));
        Replied::Wait(Box::new(Waiter { client, ticket, pending, since_tick, _counted }))
    }

    /// Checks that a read that was refused as too large cannot be built within the whole budget, and answers it.
    fn check_too_large(&mut self, now: Instant, token: Option<&Token>, call: Box<dyn AnyCall>) -> Replied {
        let bytes_max =
            self.budget.as_ref().expect("it refused the call").budget.current_limits().reply_bytes_max(COPIES);
        let attempt = call.try_reply(&self.server_state(), &|| self.author(token, now), &mut Allowance::new(bytes_max));
        match attempt {
            Ok(Attempt::Short(_, call)) => self.reply_outside_budget(now, token, call),
            Ok(Attempt::Built(reply)) => {
                let refusal = reply_too_large(reply.len() as u64, bytes_max);
                self.budget.as_mut().expect("it refused the call").violation = Some(format!("wrongly says: {refusal}"));
                Replied::Answer(Ok(reply))
            }
            Err(status) => Replied::Answer(Err(status)),
        }
    }

    /// Lets clients read their replies, runs the budget's timeouts, and resumes watch streams. Clients that have stopped
    /// reading resume unless `may_stall`. Returns the watch streams that were closed by an eviction.
    pub(crate) fn tick_budget(&mut self, now: Instant, may_stall: bool) -> Vec<Subscription> {
        let Some(budget) = &mut self.budget else { return Vec::new() };
        if now >= budget.last_tick + TICK {
            (budget.ticks, budget.last_tick) = (budget.ticks + 1, now);
            budget.budget.tick(now);
        }
        budget.unread.retain(|it| !it.client.is_evicted() && it.read_at.map_or(may_stall, |at| now < at));
        let mut evicted = Vec::new();
        for (&id, stream) in &budget.streams {
            if stream.client.is_evicted() {
                evicted.push(self.streams[&id]);
            } else if stream.backlog.take_retry(None) {
                self.applier_inputs.push_back(applier::Input::Watch(Input::Taken(id, 0)));
            }
        }
        evicted.iter().for_each(|subscription| self.unsubscribe(*subscription));
        evicted
    }

    /// Returns how the process has broken the rules of its budget, if it has.
    #[must_use]
    pub(crate) fn budget_violation(&self) -> Option<String> {
        let budget = self.budget.as_ref()?;
        let charged: u64 = [Lane::Replies, Lane::LargeReplies].map(|lane| budget.budget.usage(lane).bytes).iter().sum();
        if charged > budget.setup.bytes {
            return Some(format!("has charged {charged} bytes to a budget of {}", budget.setup.bytes));
        }
        // A watcher that is behind may hold a share that it has not used yet, and so may a hub that is lent.
        let is_waiting =
            Arc::strong_count(&budget.waiting) > 1 || self.applier.hub().is_none_or(|hub| hub.counts().lagging > 0);
        let of_streams = budget.streams.values().flat_map(|stream| &stream.unread).filter_map(|(_, it)| it.as_ref());
        let unread: u64 = budget.unread.iter().map(|it| &it.charge).chain(of_streams).map(Charge::bytes).sum();
        let charged = charged + budget.budget.usage(Lane::Parked).bytes;
        if !is_waiting && charged > unread {
            return Some(format!("has charged {charged} bytes, but only {unread} are unread"));
        }
        budget.violation.clone()
    }
}
