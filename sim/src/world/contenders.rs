//! Clients of a lock or an election: requests, watches and pauses of contenders and observers. Once all faults have
//! ended, each contender must get its turn.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::{LeaseId, Ttl};
use quorate_jepsen::history::{Op, Response};

use super::World;
use super::event::{Event, queue};
use super::script::describe_answer;
use crate::env::member::{CallId, Subscription};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::{Answer, CallError};
use crate::plan::script;
use crate::plan::swarm::{Setup, Stream};
use crate::plan::wire;
use crate::plan::workload::client::{ClientRequest, Pending, lease_request};
use crate::plan::workload::contender::{Contender, LockEvent, Next, Outcome};
use crate::plan::workload::observer::Observer;
use crate::plan::workload::watch_connection::WatchConnection;
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// After healing, and the time that recovery takes, every waiting contender gets its turn within this time. One lease
/// after the other may have to expire first.
const TURN_TIME_MAX: Nanos = 60 * SECOND;

pub(super) fn draw(setup: &Setup) -> Vec<Contender> {
    let contest = setup.contest.iter();
    let all = contest.flat_map(|contest| (0..contest.contenders).map(|number| (*contest, number)));
    all.map(|(contest, n)| Contender::new(setup.stream(Stream::Contender, n), n, contest, n % setup.members)).collect()
}

pub(super) fn draw_observers(setup: &Setup) -> Vec<Observer> {
    let observers =
        if setup.contest.is_some_and(|contest| contest.is_election && contest.contenders > 0) { 2 } else { 0 };
    (0..observers).map(|n| Observer::new(setup.stream(Stream::Contender, 100 + n), n % setup.members)).collect()
}

/// A contender or an observer, by its number among those of its kind.
#[derive(Clone, Copy, Debug)]
pub(super) enum LockClient {
    Contender(usize),
    Observer(usize),
}

impl World {
    /// The link of a contender or observer. Observers come behind contenders.
    pub(super) fn link_of_lock_client(&self, lock_client: LockClient) -> usize {
        let first = self.link_of_operator(self.operators.len()) + self.admins.len();
        match lock_client {
            LockClient::Contender(number) => first + number,
            LockClient::Observer(number) => first + self.contenders.len() + number,
        }
    }

    /// The contender or observer on this link.
    pub(super) fn lock_client_of(&self, link: usize) -> Option<LockClient> {
        let number = link.checked_sub(self.link_of_lock_client(LockClient::Contender(0)))?;
        match number.checked_sub(self.contenders.len()) {
            None => Some(LockClient::Contender(number)),
            Some(number) => (number < self.observers.len()).then_some(LockClient::Observer(number)),
        }
    }

    /// The contender or observer that opened this stream.
    fn lock_client_on(&self, subscription: Subscription) -> Option<LockClient> {
        self.lock_client_of(self.link_of_watcher(subscription.client))
    }

    fn watch_of(&mut self, lock_client: LockClient) -> &mut Option<WatchConnection> {
        match lock_client {
            LockClient::Contender(number) => &mut self.contenders[number].watch,
            LockClient::Observer(number) => &mut self.observers[number].watch,
        }
    }

    pub(super) fn schedule_lock_clients(&mut self) {
        let contenders = (0..self.contenders.len()).map(LockClient::Contender);
        for lock_client in contenders.chain((0..self.observers.len()).map(LockClient::Observer)) {
            let link = self.link_of_lock_client(lock_client);
            let at = self.setup.clients_from + self.client_links[link].rng.below(2 * SECOND);
            self.set_timer(lock_client, at);
        }
    }

    /// The members that clients choose from.
    pub(super) fn members_to_ask(&self) -> Vec<usize> {
        if self.final_phase.has_begun() { self.recorded_members() } else { self.members() }
    }

    /// Sets the time of the next step. An earlier timer becomes void.
    fn set_timer(&mut self, lock_client: LockClient, at: Nanos) {
        let link = self.link_of_lock_client(lock_client);
        let timer = match lock_client {
            LockClient::Contender(number) => &mut self.contenders[number].timer,
            LockClient::Observer(number) => &mut self.observers[number].timer,
        };
        *timer += 1;
        let timer = *timer;
        self.events.push(at, queue::client(link, 2), Event::LockClientStep { link, timer });
    }

    /// The link of the contender that would receive this event, and until when it is paused, if it is.
    pub(super) fn sleeping_until(&self, now: Nanos, event: &Event) -> Option<(usize, Nanos)> {
        let link = match event {
            Event::Answer { call, .. } | Event::RequestTimeout { call } => call.client,
            Event::LockClientStep { link, .. } | Event::RenewLease { link, .. } => *link,
            Event::WatchMessage { subscription, .. } | Event::WatchBroken { subscription } => {
                self.link_of_watcher(subscription.client)
            }
            _ => return None,
        };
        let Some(LockClient::Contender(number)) = self.lock_client_of(link) else { return None };
        let until = self.contenders[number].paused_until;
        (until > now).then_some((link, until))
    }

    /// Delays an event until its receiver is no longer paused.
    pub(super) fn postpone(&mut self, link: usize, until: Nanos, event: Event) {
        // Events keep the order in which they arrived.
        let last = &mut self.client_links[link].last_reply_at;
        *last = until.max(*last + 1);
        self.events.push(*last, queue::client(link, 1), event);
    }

    /// A contender or an observer takes its next step.
    pub(super) fn lock_client_step(&mut self, now: Nanos, link: usize, timer: u64) {
        let (is_last, members) = (self.final_phase.has_begun(), self.members_to_ask());
        let Some(lock_client) = self.lock_client_of(link) else { return };
        let next = match lock_client {
            LockClient::Contender(number) => {
                let contender = &mut self.contenders[number];
                if contender.timer != timer || contender.pending.is_some() {
                    return;
                }
                if contender.wants_to_switch() {
                    contender.switch_member(&members);
                }
                contender.next(now, is_last)
            }
            LockClient::Observer(number) => {
                let observer = &mut self.observers[number];
                if observer.timer != timer || observer.caller.pending.is_some() {
                    return;
                }
                let talks_to_removed_member = |watch: &WatchConnection| is_last && !members.contains(&watch.member);
                let must_reconnect = observer.watch.as_ref().is_some_and(talks_to_removed_member);
                if must_reconnect { Next::OpenWatch } else { observer.next(is_last) }
            }
        };
        match next {
            Next::Request(op) => self.lock_client_sends(now, lock_client, op),
            Next::OpenWatch => self.open_lock_watch(now, lock_client),
            Next::Wait(span) => self.set_timer(lock_client, now + span),
            Next::Pause(span) => {
                if let LockClient::Contender(number) = lock_client {
                    self.contenders[number].paused_until = now + span;
                    self.note_contender(now, number, || format!("is paused for {} ms", span / MILLI));
                }
                self.set_timer(lock_client, now + span);
            }
            Next::Done => {}
        }
        self.update_lock_state(now, lock_client);
    }

    fn note_contender(&mut self, now: Nanos, number: usize, what: impl FnOnce() -> String) {
        let client = self.link_of_lock_client(LockClient::Contender(number)) - self.clients.len();
        self.note(now, || TimelineEvent::Watch { client, text: format!("contender {number} {}", what()) });
    }

    /// Tells the checker if a contender has given up the lock, and closes a watch that is no longer needed.
    fn update_lock_state(&mut self, now: Nanos, lock_client: LockClient) {
        let LockClient::Contender(number) = lock_client else { return };
        if self.contenders[number].held_lock().is_none() {
            self.locks.observe_release(number);
        }
        if !self.contenders[number].is_waiting() {
            self.close_lock_watch(now, lock_client);
            self.contenders[number].watch = None;
        }
    }

    fn lock_client_sends(&mut self, now: Nanos, lock_client: LockClient, op: Op) {
        let client = self.link_of_lock_client(lock_client);
        self.totals.operations += 1;
        let request = self.invoke(now, client, op.clone());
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
        self.audit.observe_request(now, client, call, &request, None);
        self.send_and_note(now, CallId { client, call }, member, encoded, timeout);
    }

    pub(super) fn send_and_note(
        &mut self,
        now: Nanos,
        call: CallId,
        member: usize,
        encoded: (crate::plan::call::Rpc, Bytes),
        timeout: Nanos,
    ) {
        let CallId { client, call: number } = call;
        let text = if self.trace.has_log() { script::describe(encoded.0, &encoded.1) } else { String::new() };
        self.trace.event(now, Kind::Client, client, encoded.0 as u64, &encoded.1, || text);
        self.note(now, || {
            let text = script::describe(encoded.0, &encoded.1);
            TimelineEvent::RequestSent { client, call: number, member, text }
        });
        self.send_call(now, member, call, encoded, None, timeout);
    }

    /// A contender renews its lease.
    pub(super) fn renew_lease(&mut self, now: Nanos, link: usize, lease: LeaseId) {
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
            self.audit.observe_request(now, link, call, &request, None);
            self.send_and_note(now, CallId { client: link, call }, member, encoded, 2 * pace);
        }
        self.events.push(now + pace, queue::client(link, 2), Event::RenewLease { link, lease });
    }

    /// A request was answered, or timed out (`None`).
    pub(super) fn lock_client_answered(&mut self, now: Nanos, call: CallId, answer: Option<Answer>) -> Verdict {
        let Some(lock_client) = self.lock_client_of(call.client) else { return Ok(()) };
        let pending = match lock_client {
            LockClient::Contender(number) => self.contenders[number].finish_call(call.call),
            LockClient::Observer(number) => self.observers[number].caller.finish(call.call),
        };
        let Some(Pending { request, sent, .. }) = pending else { return Ok(()) };
        self.note(now, || {
            let text = answer.as_ref().map_or("gives up".into(), describe_answer);
            TimelineEvent::RequestEnded { client: call.client, call: call.call, text }
        });
        let members = self.members_to_ask();
        let failed = !matches!(answer, Some(Ok(_)));
        match (lock_client, &request) {
            (LockClient::Contender(number), ClientRequest::Op(id, op)) => {
                let outcome = known_outcome(op, answer.as_ref());
                if self.record_end(now, *id, op, answer)? {
                    self.contender_learns(now, call.client, &outcome, op, sent)?;
                }
                let is_last = self.final_phase.has_begun();
                let contender = &mut self.contenders[number];
                let event = contender.handle_outcome(op, sent, outcome, is_last);
                let event = event.map_err(|text| Violation::new("lock", text))?;
                self.check_lock_event(now, number, event)?;
                let contender = &mut self.contenders[number];
                if failed {
                    contender.switch_member(&members);
                }
                let at = if contender.is_waiting() { now } else { now + contender.think_time() };
                self.set_timer(lock_client, at);
            }
            (LockClient::Contender(number), _) => {
                self.lease_renewed(now, number, &request, sent, answer)?;
                if failed {
                    self.contenders[number].switch_member(&members);
                }
            }
            (LockClient::Observer(number), ClientRequest::Op(id, op)) => {
                let outcome = known_outcome(op, answer.as_ref());
                self.record_end(now, *id, op, answer)?;
                let observer = &mut self.observers[number];
                if let Outcome::Answered(Response::Range(result)) = outcome {
                    observer.start_watching(result);
                }
                if failed {
                    observer.switch_member(&members);
                }
                let at = now + observer.think_time() / 10;
                self.set_timer(lock_client, at);
            }
            (LockClient::Observer(_), _) => {}
        }
        self.update_lock_state(now, lock_client);
        Ok(())
    }

    /// Passes what a contender learned about leases to the checker.
    fn contender_learns(&mut self, now: Nanos, link: usize, outcome: &Outcome, op: &Op, sent: Nanos) -> Verdict {
        match (op, outcome) {
            (_, Outcome::Answered(Response::LeaseGrant(lease, _))) => {
                self.leases.check_ttl_reply(lease.id, lease.ttl, sent)?;
                self.events.push(now + MILLI, queue::client(link, 2), Event::RenewLease { link, lease: lease.id });
            }
            (Op::LeaseRevoke(lease), _) => self.leases.observe_revocation(*lease, now),
            _ => {}
        }
        Ok(())
    }

    fn lease_renewed(
        &mut self,
        now: Nanos,
        number: usize,
        request: &ClientRequest,
        sent: Nanos,
        answer: Option<Answer>,
    ) -> Verdict {
        let (ClientRequest::KeepAlive(lease), Some(Ok(bytes))) = (request, answer) else { return Ok(()) };
        let reply: pb::LeaseKeepAliveResponse = wire::message(bytes);
        if reply.ttl > 0 {
            self.leases.check_ttl_reply(*lease, Ttl(reply.ttl), sent)?;
            self.totals.renewals += 1;
            self.contenders[number].lease_renewed(*lease, Ttl(reply.ttl), sent);
            return Ok(());
        }
        let event = self.contenders[number].lease_expired(*lease);
        let is_waiting = self.contenders[number].pending.is_none();
        self.check_lock_event(now, number, event)?;
        if is_waiting {
            let at = now + self.contenders[number].think_time();
            self.set_timer(LockClient::Contender(number), at);
        }
        Ok(())
    }

    fn check_lock_event(&mut self, now: Nanos, number: usize, event: Option<LockEvent>) -> Verdict {
        match event {
            None => Ok(()),
            Some(LockEvent::Acquired { place, at }) => {
                let Some((lease, _)) = self.contenders[number].held_lock() else { return Ok(()) };
                self.trace.event(now, Kind::Client, number, place.0.cast_unsigned(), &[], || {
                    format!("contender {number} has its turn, at place {place}")
                });
                self.note_contender(now, number, || format!("has its turn by lease {lease}, at place {place}"));
                self.locks.check_acquired(number, (lease, place, at), &self.leases, now)
            }
            Some(LockEvent::Lost { lease, by }) => self.locks.check_lost(number, lease, by, &self.leases, now),
        }
    }

    /// Opens a watch, on any member.
    fn open_lock_watch(&mut self, now: Nanos, lock_client: LockClient) {
        let members = self.members_to_ask();
        self.close_lock_watch(now, lock_client);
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
        let subscription = Subscription { client: link - self.clients.len(), connection };
        let at = self.request_arrival(now, link);
        let subscribe = Event::Subscribe { member, subscription, token: None, requests: vec![request] };
        self.events.push(at, queue::client(link, 0), subscribe);
        let pause = match lock_client {
            LockClient::Contender(number) => SECOND / 2 + self.contenders[number].think_time(),
            LockClient::Observer(number) => self.observers[number].think_time(),
        };
        self.set_timer(lock_client, now + pause);
    }

    /// Closes the watch, if it is open.
    fn close_lock_watch(&mut self, now: Nanos, lock_client: LockClient) {
        let link = self.link_of_lock_client(lock_client);
        let client = link - self.clients.len();
        let Some(watch) = self.watch_of(lock_client).as_mut().filter(|watch| watch.connected) else { return };
        watch.connected = false;
        let (member, subscription) = (watch.member, Subscription { client, connection: watch.connection });
        let at = self.request_arrival(now, link);
        self.events.push(at, queue::client(link, 0), Event::Unsubscribe { member, subscription });
    }

    /// The contender or observer that opened this stream, if it is its current one.
    fn watching_client_on(&mut self, subscription: Subscription) -> Option<LockClient> {
        let lock_client = self.lock_client_on(subscription)?;
        let watch = self.watch_of(lock_client).as_ref()?;
        (watch.connected && watch.connection == subscription.connection).then_some(lock_client)
    }

    /// The connection of a watch stream broke. Returns whether the stream is a contender's or an observer's.
    pub(super) fn lock_stream_broke(&mut self, now: Nanos, subscription: Subscription) -> bool {
        if let Some(lock_client) = self.watching_client_on(subscription) {
            self.watch_of(lock_client).as_mut().expect("it has a watch").connected = false;
            self.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
            let link = self.link_of_lock_client(lock_client);
            let at = now + self.client_links[link].rng.below(SECOND / 5);
            self.set_timer_unless_waiting(lock_client, at);
        }
        self.lock_client_on(subscription).is_some()
    }

    fn set_timer_unless_waiting(&mut self, lock_client: LockClient, at: Nanos) {
        let pending = match lock_client {
            LockClient::Contender(number) => &self.contenders[number].pending,
            LockClient::Observer(number) => &self.observers[number].caller.pending,
        };
        if pending.is_none() {
            self.set_timer(lock_client, at);
        }
    }

    /// A watch stream has a message. Returns whether the stream is a contender's or an observer's.
    pub(super) fn lock_stream_message(
        &mut self,
        now: Nanos,
        subscription: Subscription,
        bytes: &Bytes,
        cost: u64,
    ) -> Result<bool, Violation> {
        let Some(lock_client) = self.watching_client_on(subscription) else {
            return Ok(self.lock_client_on(subscription).is_some());
        };
        self.trace
            .event(now, Kind::Client, subscription.client, cost, bytes, || format!("{subscription:?} has a message"));
        let watch = self.watch_of(lock_client).as_mut().expect("it has a watch");
        let member = watch.member;
        let (header, received) = watch.receive(now, bytes.clone()).map_err(|text| Violation::new("watch", text))?;
        self.acknowledge_watch_message(now, member, subscription, (header, cost), 0);
        self.record_notifications(now, &received);
        match lock_client {
            LockClient::Contender(number) => {
                if self.contenders[number].handle_notifications(&received) {
                    let at = now + self.contenders[number].think_time() / 4;
                    self.set_timer(lock_client, at);
                }
            }
            LockClient::Observer(number) => {
                self.observers[number].handle_notifications(received);
                if self.observers[number].watch.is_none() {
                    let at = now + self.observers[number].think_time() / 4;
                    self.set_timer(lock_client, at);
                }
            }
        }
        self.update_lock_state(now, lock_client);
        Ok(true)
    }

    /// Whether every contender has had a turn since all faults ended.
    ///
    /// # Errors
    /// A contender has waited too long.
    pub(super) fn all_contenders_served(&mut self, now: Nanos) -> Result<bool, Violation> {
        let done = self.contenders.iter().filter(|contender| contender.is_done()).count();
        let since = self.final_phase.note_served(now, done);
        let late = self.contenders.iter().find(|contender| !contender.is_done());
        match late {
            None => Ok(true),
            // With small limits a watcher receives one revision at a time. Then each waiting contender learns late that
            // it is its turn.
            Some(_) if now < since + self.recovery_time_max() + TURN_TIME_MAX => Ok(false),
            Some(late) => {
                let text = format!(
                    "a contender has had no turn within {} ms after healing:\n  {}",
                    (now - self.final_phase.healed_at()) / MILLI,
                    late.describe()
                );
                Err(Violation::new("lock", text))
            }
        }
    }

    /// Checks locks and elections over the whole run.
    pub(super) fn check_lock_history(&mut self, kv: &quorate_jepsen::model::Kv) -> Verdict {
        if self.setup.contest.is_none() {
            return Ok(());
        }
        let last = self.final_phase.last_read();
        let alive = |observer: &Observer| observer.watch.as_ref().is_some_and(WatchConnection::is_live);
        let observers = self.observers.iter();
        let seen = observers.map(|observer| (&observer.spans[..], last.filter(|_| alive(observer))));
        let verdict = self.locks.check_run(kv, seen);
        self.totals.locks = self.locks.counters;
        verdict
    }
}

/// What a client may conclude from an answer.
pub(super) fn known_outcome(op: &Op, answer: Option<&Answer>) -> Outcome {
    match answer {
        Some(Ok(bytes)) => Outcome::Answered(wire::decode(op, bytes.clone())),
        Some(Err(CallError::Refused)) => Outcome::NotReceived,
        Some(Err(CallError::Status(status))) => wire::error(status).map_or(Outcome::Unknown, Outcome::Refused),
        Some(Err(CallError::Broken)) | None => Outcome::Unknown,
    }
}
