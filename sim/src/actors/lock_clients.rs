//! Contenders compete for a lock or an election, and observers follow the election's leader. After the faults have
//! ended, each contender must get its turn.

use std::ops::Range;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::{LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Op, Response};
use quorate_jepsen::watch::Truth;

use super::Actor;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::{CallId, Subscription};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::call::{Answer, CallError};
use crate::plan::swarm::Stream;
use crate::plan::wire;
use crate::plan::workload::client::{ClientRequest, Pending, lease_request};
use crate::plan::workload::contender::{Contender, LockEvent, Next, Outcome};
use crate::plan::workload::observer::Observer;
use crate::plan::workload::watch_connection::{WatchConnection, is_refusal};

/// After healing and recovery, the next waiting contender gets its turn within this time. Several leases may have
/// to expire first, one after the other.
const TURN_TIME_MAX: Nanos = 60 * SECOND;

/// A contender or an observer, with its number among the clients of its kind.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LockClient {
    Contender(usize),
    Observer(usize),
}

/// The contenders and observers of a run.
pub(crate) struct LockClients {
    /// The links of the contenders, followed by those of the observers.
    links: Range<usize>,
    contenders: Vec<Contender>,
    observers: Vec<Observer>,
    /// When the last fault ended.
    healed_at: Nanos,
    /// How many contenders have had their last turn, and when that number last grew.
    last_served: (usize, Nanos),
}

impl Actor for LockClients {
    fn links(&self) -> Range<usize> {
        self.links.clone()
    }

    fn reseed(&mut self, sample: u64) {
        self.contenders.iter_mut().for_each(|contender| contender.reseed(sample));
        self.observers.iter_mut().for_each(|observer| observer.reseed(sample));
    }

    fn schedule(&mut self, env: &mut Env) {
        let contenders = (0..self.contenders.len()).map(LockClient::Contender);
        for lock_client in contenders.chain((0..self.observers.len()).map(LockClient::Observer)) {
            let link = self.link_of_lock_client(lock_client);
            let at = env.setup.clients_from + env.client_links[link].rng.below(2 * SECOND);
            self.set_timer(env, lock_client, at);
        }
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, timer: u64) {
        let (is_last, members) = (env.stage.is_final(), oracles.members_to_ask(env));
        let Some(lock_client) = self.lock_client_of(link) else { return };
        let talks_to_removed_member = |watch: &WatchConnection| is_last && !members.contains(&watch.member);
        let next = match lock_client {
            LockClient::Contender(number) => {
                let contender = &mut self.contenders[number];
                if contender.timer != timer || contender.pending.is_some() {
                    return;
                }
                if contender.wants_to_switch() {
                    contender.switch_member(&members);
                }
                match contender.next(now, is_last) {
                    Next::Wait(_)
                        if contender.watch.as_ref().is_some_and(|it| it.connected && talks_to_removed_member(it)) =>
                    {
                        Next::OpenWatch
                    }
                    next => next,
                }
            }
            LockClient::Observer(number) => {
                let observer = &mut self.observers[number];
                if observer.timer != timer || observer.caller.pending.is_some() {
                    return;
                }
                let must_reconnect = observer.watch.as_ref().is_some_and(talks_to_removed_member);
                if must_reconnect { Next::OpenWatch } else { observer.next(is_last) }
            }
        };
        match next {
            Next::Request(op) => self.lock_client_sends(env, oracles, now, lock_client, op),
            Next::OpenWatch => self.open_lock_watch(env, oracles, now, lock_client),
            Next::Wait(span) => self.set_timer(env, lock_client, now + span),
            Next::Pause(span) => {
                if let LockClient::Contender(number) = lock_client {
                    self.contenders[number].paused_until = now + span;
                    self.note_contender(env, now, number, || format!("is paused for {} ms", span / MILLI));
                }
                self.set_timer(env, lock_client, now + span);
            }
            Next::Done => {}
        }
        self.update_lock_state(env, oracles, now, lock_client);
    }

    fn pauses_when_quiet(&self) -> bool {
        true
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let Some(lock_client) = self.lock_client_of(call.client) else { return Ok(()) };
        let pending = match lock_client {
            LockClient::Contender(number) => self.contenders[number].finish_call(call.call),
            LockClient::Observer(number) => self.observers[number].caller.finish(call.call),
        };
        let Some(Pending { request, sent, .. }) = pending else { return Ok(()) };
        env.recorder.note_end(now, call, answer.as_ref());
        let members = oracles.members_to_ask(env);
        let failed = !matches!(answer, Some(Ok(_)));
        match (lock_client, &request) {
            (LockClient::Contender(number), ClientRequest::Op(id, op)) => {
                let outcome = known_outcome(op, answer.as_ref());
                if oracles.history.record_end(env, now, *id, op, answer)? {
                    contender_learns(env, oracles, now, call.client, &outcome, op, sent)?;
                }
                let is_last = env.stage.is_final();
                let contender = &mut self.contenders[number];
                let event = contender.handle_outcome(op, sent, outcome, is_last);
                let event = event.map_err(|text| Oracle::Lock.violation(text))?;
                self.check_lock_event(env, oracles, now, number, event)?;
                let contender = &mut self.contenders[number];
                if failed {
                    contender.switch_member(&members);
                }
                let at = if contender.is_waiting() { now } else { now + contender.think_time() };
                self.set_timer(env, lock_client, at);
            }
            (LockClient::Contender(number), _) => {
                self.lease_renewed(env, oracles, now, number, (&request, sent), answer)?;
                if failed {
                    self.contenders[number].switch_member(&members);
                }
            }
            (LockClient::Observer(number), ClientRequest::Op(id, op)) => {
                let outcome = known_outcome(op, answer.as_ref());
                oracles.history.record_end(env, now, *id, op, answer)?;
                let observer = &mut self.observers[number];
                if let Outcome::Answered(Response::Range(result)) = outcome {
                    observer.start_watching(result);
                }
                if failed {
                    observer.switch_member(&members);
                }
                let at = now + observer.think_time() / 10;
                self.set_timer(env, lock_client, at);
            }
            (LockClient::Observer(_), _) => {}
        }
        self.update_lock_state(env, oracles, now, lock_client);
        Ok(())
    }

    fn stream_message(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        subscription: Subscription,
        bytes: Bytes,
        cost: u64,
    ) -> Verdict {
        let Some(lock_client) = self.watching_client_on(env, subscription) else { return Ok(()) };
        env.trace
            .event(now, Kind::Client, subscription.client, cost, &bytes, || format!("{subscription:?} has a message"));
        if env.setup.policies.shares_logins && is_refusal(&bytes) {
            self.close_lock_watch(env, now, lock_client);
            self.set_timer_unless_waiting(env, lock_client, now + SECOND / 5);
            return Ok(());
        }
        let watch = self.watch_of(lock_client).as_mut().expect("it has a watch");
        let member = watch.member;
        let (header, received) = watch.receive(now, bytes).map_err(|text| Oracle::Watch.violation(text))?;
        oracles.history.acknowledge_watch_message(env, now, member, subscription, (header, cost), 0);
        oracles.history.record_notifications(now, &received);
        match lock_client {
            LockClient::Contender(number) => {
                if self.contenders[number].handle_notifications(&received) {
                    let at = now + self.contenders[number].think_time() / 4;
                    self.set_timer(env, lock_client, at);
                }
            }
            LockClient::Observer(number) => {
                self.observers[number].handle_notifications(received);
                if self.observers[number].watch.is_none() {
                    let at = now + self.observers[number].think_time() / 4;
                    self.set_timer(env, lock_client, at);
                }
            }
        }
        self.update_lock_state(env, oracles, now, lock_client);
        Ok(())
    }

    fn stream_broke(&mut self, env: &mut Env, now: Nanos, subscription: Subscription) {
        if let Some(lock_client) = self.watching_client_on(env, subscription) {
            self.watch_of(lock_client).as_mut().expect("it has a watch").connected = false;
            env.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
            let link = self.link_of_lock_client(lock_client);
            let at = now + env.client_links[link].rng.below(SECOND / 5);
            self.set_timer_unless_waiting(env, lock_client, at);
        }
    }

    fn check_notifications(&mut self, env: &mut Env, oracles: &mut Oracles, truth: Truth<'_>) -> Verdict {
        if env.setup.contest.is_some() { oracles.locks.check_history(truth.kv) } else { Ok(()) }
    }

    fn check_complete(
        &self,
        env: &mut Env,
        oracles: &mut Oracles,
        truth: Truth<'_>,
        last: Option<Revision>,
    ) -> Verdict {
        if env.setup.contest.is_none() {
            return Ok(());
        }

        let alive = |observer: &Observer| observer.watch.as_ref().is_some_and(WatchConnection::is_live);
        let observers = self.observers.iter();
        let seen = observers.map(|observer| (&observer.spans[..], last.filter(|_| alive(observer))));
        let verdict = oracles.locks.check_run(truth.kv, seen);
        env.totals.locks = oracles.locks.counters;
        verdict
    }
}

impl LockClients {
    pub(super) fn new(env: &mut Env) -> Self {
        let setup = &env.setup;
        let (mut contenders, mut observers) = (Vec::new(), Vec::new());
        if let Some(contest) = setup.contest {
            let contender = |n| Contender::new(setup.stream(Stream::Contender, n), n, contest, n % setup.members);
            contenders.extend((0..contest.contenders).map(contender));
            if contest.is_election && contest.contenders > 0 {
                observers
                    .extend((0..2).map(|n| Observer::new(setup.stream(Stream::Contender, 100 + n), n % setup.members)));
            }
        }
        let links = env.add_client_links(contenders.len() + observers.len());
        Self { links, contenders, observers, healed_at: 0, last_served: (0, 0) }
    }

    /// Starts the time within which every contender must get its turn.
    pub(crate) fn observe_healing(&mut self, now: Nanos) {
        (self.healed_at, self.last_served) = (now, (0, now));
    }

    /// Whether every contender has had a turn since all faults ended.
    ///
    /// # Errors
    /// A contender has waited too long.
    pub(crate) fn all_contenders_served(
        &mut self,
        env: &Env,
        oracles: &Oracles,
        now: Nanos,
    ) -> Result<bool, Violation> {
        let done = self.contenders.iter().filter(|contender| contender.is_done()).count();
        if done > self.last_served.0 {
            self.last_served = (done, now);
        }
        let since = self.last_served.1;
        let late = self.contenders.iter().find(|contender| !contender.is_done());
        match late {
            None => Ok(true),
            // With small limits a watcher receives one revision at a time, so each contender learns of its turn late.
            Some(_) if now < oracles.deadline(env, since) + TURN_TIME_MAX => Ok(false),
            Some(late) => {
                let text = format!(
                    "a contender has had no turn within {} ms after healing:\n  {}",
                    (now - self.healed_at) / MILLI,
                    late.describe()
                );
                Err(Oracle::Lock.suspicion(text))
            }
        }
    }

    /// If `event` is for a paused contender, returns that contender's link and the end of its pause.
    pub(crate) fn sleeping_until(&self, env: &Env, now: Nanos, event: &Event) -> Option<(usize, Nanos)> {
        let link = match event {
            Event::Answer { call, .. } | Event::RequestTimeout { call } => call.client,
            Event::ClientStep { link, .. } | Event::RenewLease { link, .. } => *link,
            Event::WatchMessage { subscription, .. } | Event::WatchBroken { subscription } => {
                env.link_of_watcher(subscription.client)
            }
            _ => return None,
        };
        let Some(LockClient::Contender(number)) = self.lock_client_of(link) else { return None };
        let until = self.contenders[number].paused_until;
        (until > now).then_some((link, until))
    }

    /// Sends a keep-alive for a contender's lease, and schedules the next one.
    pub(crate) fn renew_lease(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        link: usize,
        lease: LeaseId,
    ) {
        let Some(LockClient::Contender(number)) = self.lock_client_of(link) else { return };
        let contender = &mut self.contenders[number];
        if !contender.renews_lease(lease) {
            return;
        }
        let pace = contender.renewal_interval();
        if contender.renewal.is_none() {
            let request = ClientRequest::KeepAlive(lease);
            let encoded = lease_request(&request).expect("not an operation");
            let pending = |call| Pending { call, request: request.clone(), sent: now };
            let (call, member) = (contender.start_call(pending, true), contender.member);
            let token = env.identity(now, link);
            oracles.audit.observe_request(now, link, call, &request, token.as_ref());
            env.send_and_note(now, CallId { client: link, call }, member, encoded, token, 2 * pace);
        }
        env.events.push(now + pace, queue::client(link, 2), Event::RenewLease { link, lease });
    }

    fn link_of_lock_client(&self, lock_client: LockClient) -> usize {
        let first = self.links.start;
        match lock_client {
            LockClient::Contender(number) => first + number,
            LockClient::Observer(number) => first + self.contenders.len() + number,
        }
    }

    /// Returns the contender or observer on `link`.
    fn lock_client_of(&self, link: usize) -> Option<LockClient> {
        let number = link.checked_sub(self.link_of_lock_client(LockClient::Contender(0)))?;
        match number.checked_sub(self.contenders.len()) {
            None => Some(LockClient::Contender(number)),
            Some(number) => (number < self.observers.len()).then_some(LockClient::Observer(number)),
        }
    }

    /// Returns the contender or observer that opened `subscription`.
    fn lock_client_on(&self, env: &Env, subscription: Subscription) -> Option<LockClient> {
        self.lock_client_of(env.link_of_watcher(subscription.client))
    }

    fn watch_of(&mut self, lock_client: LockClient) -> &mut Option<WatchConnection> {
        match lock_client {
            LockClient::Contender(number) => &mut self.contenders[number].watch,
            LockClient::Observer(number) => &mut self.observers[number].watch,
        }
    }

    /// Sets the time of the client's next step, and cancels its previous timer.
    fn set_timer(&mut self, env: &mut Env, lock_client: LockClient, at: Nanos) {
        let link = self.link_of_lock_client(lock_client);
        let timer = match lock_client {
            LockClient::Contender(number) => &mut self.contenders[number].timer,
            LockClient::Observer(number) => &mut self.observers[number].timer,
        };
        *timer += 1;
        let timer = *timer;
        env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer });
    }

    /// Sets the client's timer, unless it is waiting for an answer.
    fn set_timer_unless_waiting(&mut self, env: &mut Env, lock_client: LockClient, at: Nanos) {
        let pending = match lock_client {
            LockClient::Contender(number) => &self.contenders[number].pending,
            LockClient::Observer(number) => &self.observers[number].caller.pending,
        };
        if pending.is_none() {
            self.set_timer(env, lock_client, at);
        }
    }

    fn note_contender(&self, env: &mut Env, now: Nanos, number: usize, what: impl FnOnce() -> String) {
        let client = self.link_of_lock_client(LockClient::Contender(number)) - env.setup.clients;
        env.recorder.note(now, || TimelineEvent::Watch { client, text: format!("contender {number} {}", what()) });
    }

    /// Notifies the oracle if a contender has released the lock, and closes a watch that is no longer needed.
    fn update_lock_state(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, lock_client: LockClient) {
        let LockClient::Contender(number) = lock_client else { return };
        if self.contenders[number].held_lock().is_none() {
            oracles.locks.observe_release(number);
        }
        if !self.contenders[number].is_waiting() {
            self.close_lock_watch(env, now, lock_client);
            self.contenders[number].watch = None;
        }
    }

    fn lock_client_sends(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, lock_client: LockClient, op: Op) {
        let client = self.link_of_lock_client(lock_client);
        env.workload_requests += 1;
        let request = oracles.invoke(now, client, op.clone());
        let (pending, encoded) = (|call| Pending { call, request: request.clone(), sent: now }, wire::encode(&op));
        let (call, member, timeout) = match lock_client {
            LockClient::Contender(number) => {
                let contender = &mut self.contenders[number];
                (contender.start_call(pending, false), contender.member, contender.request_timeout())
            }
            LockClient::Observer(number) => {
                let observer = &mut self.observers[number];
                (observer.caller.send(request.clone(), now), observer.caller.member, observer.request_timeout())
            }
        };
        let token = env.identity(now, client);
        oracles.audit.observe_request(now, client, call, &request, token.as_ref());
        env.send_and_note(now, CallId { client, call }, member, encoded, token, timeout);
    }

    /// Handles the answer to a contender's keep-alive.
    fn lease_renewed(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        number: usize,
        (request, sent): (&ClientRequest, Nanos),
        answer: Option<Answer>,
    ) -> Verdict {
        let (ClientRequest::KeepAlive(lease), Some(Ok(bytes))) = (request, answer) else { return Ok(()) };
        let reply: pb::LeaseKeepAliveResponse = wire::message(bytes);
        if reply.ttl > 0 {
            oracles.leases.check_ttl_reply(*lease, Ttl(reply.ttl), sent)?;
            env.totals.renewals += 1;
            self.contenders[number].lease_renewed(*lease, Ttl(reply.ttl), sent);
            return Ok(());
        }
        let event = self.contenders[number].lease_expired(*lease);
        let is_waiting = self.contenders[number].pending.is_none();
        self.check_lock_event(env, oracles, now, number, event)?;
        if is_waiting {
            let at = now + self.contenders[number].think_time();
            self.set_timer(env, LockClient::Contender(number), at);
        }
        Ok(())
    }

    /// Checks that a contender was right to acquire or to lose the lock.
    fn check_lock_event(
        &self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        number: usize,
        event: Option<LockEvent>,
    ) -> Verdict {
        match event {
            None => Ok(()),
            Some(LockEvent::Acquired { place, at }) => {
                let Some((lease, _)) = self.contenders[number].held_lock() else { return Ok(()) };
                env.trace.event(now, Kind::Client, number, place.0.cast_unsigned(), &[], || {
                    format!("contender {number} has its turn, at place {place}")
                });
                self.note_contender(env, now, number, || format!("has its turn by lease {lease}, at place {place}"));
                oracles.locks.check_acquired(number, (lease, place, at), &oracles.leases, now)
            }
            Some(LockEvent::Lost { lease, by }) => oracles.locks.check_lost(number, lease, by, &oracles.leases, now),
        }
    }

    /// Opens the client's watch on a random member.
    fn open_lock_watch(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, lock_client: LockClient) {
        let members = oracles.members_to_ask(env);
        self.close_lock_watch(env, now, lock_client);
        let opened = match lock_client {
            LockClient::Contender(number) => {
                let contender = &mut self.contenders[number];
                contender.switch_member(&members);
                contender.open_watch(contender.member).map(|opened| (contender.member, opened))
            }
            LockClient::Observer(number) => {
                let observer = &mut self.observers[number];
                observer.switch_member(&members);
                observer.open_watch(observer.caller.member).map(|opened| (observer.caller.member, opened))
            }
        };
        let Some((member, (connection, request))) = opened else { return };
        let link = self.link_of_lock_client(lock_client);
        let subscription = Subscription { client: link - env.setup.clients, connection };
        let subscribe =
            Event::Subscribe { member, subscription, token: env.identity(now, link), requests: vec![request] };
        env.send_from_client(now, link, subscribe);
        let pause = match lock_client {
            LockClient::Contender(number) => SECOND / 2 + self.contenders[number].think_time(),
            LockClient::Observer(number) => self.observers[number].think_time(),
        };
        self.set_timer(env, lock_client, now + pause);
    }

    /// Closes the watch, if it is open.
    fn close_lock_watch(&mut self, env: &mut Env, now: Nanos, lock_client: LockClient) {
        let link = self.link_of_lock_client(lock_client);
        let client = link - env.setup.clients;
        let Some(watch) = self.watch_of(lock_client).as_mut().filter(|watch| watch.connected) else { return };
        watch.connected = false;
        let (member, subscription) = (watch.member, Subscription { client, connection: watch.connection });
        env.send_from_client(now, link, Event::Unsubscribe { member, subscription });
    }

    /// Returns the contender or observer whose open stream is `subscription`.
    fn watching_client_on(&mut self, env: &Env, subscription: Subscription) -> Option<LockClient> {
        let lock_client = self.lock_client_on(env, subscription)?;
        let watch = self.watch_of(lock_client).as_ref()?;
        (watch.connected && watch.connection == subscription.connection).then_some(lock_client)
    }
}

/// Passes a contender's successful grant or revocation to the lease oracle, and starts renewing a new lease.
fn contender_learns(
    env: &mut Env,
    oracles: &mut Oracles,
    now: Nanos,
    link: usize,
    outcome: &Outcome,
    op: &Op,
    sent: Nanos,
) -> Verdict {
    match (op, outcome) {
        (_, Outcome::Answered(Response::LeaseGrant(lease, _))) => {
            oracles.leases.check_ttl_reply(lease.id, lease.ttl, sent)?;
            env.events.push(now + MILLI, queue::client(link, 2), Event::RenewLease { link, lease: lease.id });
        }
        (Op::LeaseRevoke(lease), _) => oracles.leases.observe_revocation(*lease, now),
        _ => {}
    }
    Ok(())
}

/// Returns what a client can conclude from an answer, or from a timeout if `answer` is `None`.
pub(crate) fn known_outcome(op: &Op, answer: Option<&Answer>) -> Outcome {
    match answer {
        Some(Ok(bytes)) => Outcome::Answered(wire::decode(op, bytes.clone())),
        Some(Err(CallError::Refused)) => Outcome::NotReceived,
        Some(Err(CallError::Status(status))) => wire::error(status).map_or(Outcome::Unknown, Outcome::Refused),
        Some(Err(CallError::Broken)) | None => Outcome::Unknown,
    }
}
