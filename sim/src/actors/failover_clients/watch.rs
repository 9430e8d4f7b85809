//! The watch of one failover client, which moves to the endpoint that the policy selects.

use bytes::Bytes;
use quorate_api::mvccpb::event::EventType;
use quorate_core::request::KeyRange;
use quorate_core::{Instant, Revision};
use quorate_jepsen::watch::Truth;
use quorate_member::client::{Call, Kind, Outcome};

use super::Context;
use super::client::KEY;
use super::endpoints::{Attempt, Endpoints};
use crate::devices::time::Nanos;
use crate::devices::trace;
use crate::env::Env;
use crate::env::event::Event;
use crate::env::member::Subscription;
use crate::oracles::watch::check_notifications;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::workload::watch_connection::{WatchConnection, is_refusal};
use crate::plan::workload::watcher::{Notification, Watcher};

pub(super) struct Watch {
    connection: WatchConnection,
    /// The watchers that a compaction has canceled, until their notifications are checked.
    canceled: Vec<Watcher>,
    call: Call,
    /// When the next attempt may begin.
    due: Instant,
    attempt: Option<Attempt>,
    /// The latest step of a catch-up of watchers on a member that this watch was using.
    stepped_at: Nanos,
}

impl Watch {
    pub(super) fn new() -> Self {
        let connection = WatchConnection::checked(KeyRange::Key(KEY.into()), Revision(1), 0);
        Self {
            connection,
            canceled: Vec::new(),
            call: Call::new(Kind::Stream, None),
            due: Instant(0),
            attempt: None,
            stepped_at: 0,
        }
    }

    /// Returns the revision that the watch waits for.
    pub(super) fn next(&self) -> Revision {
        self.connection.watcher.next.expect("the watch has a start revision")
    }

    /// Checks that no event is overdue. Returns whether the watch of `client` has delivered all acknowledged writes.
    pub(super) fn check_delay(&mut self, oracles: &Oracles, now: Nanos, client: usize) -> Result<bool, Violation> {
        if let Some((member, _)) = self.connection.stream() {
            self.stepped_at = self.stepped_at.max(oracles.catch_ups.latest_step_of_watchers(member));
        }
        let has_delivered = oracles.failover.check_watch(client, now, self.next(), self.stepped_at);
        has_delivered.or_else(|late| oracles.suspicions.raise(late).map(|()| false))
    }

    /// Whether `subscription` is the open stream.
    pub(super) fn is_on(&self, subscription: Subscription) -> bool {
        self.connection.stream().is_some_and(|(_, connection)| connection == subscription.connection)
    }

    /// Opens or abandons the stream, if that is due.
    pub(super) fn step(&mut self, context: &mut Context<'_>, endpoints: &mut Endpoints) {
        let now = context.now;
        if let Some(attempt) = self.attempt {
            if endpoints.abandons(context, &self.call, attempt) {
                self.fail(context.env, now, endpoints);
            }
        } else if now >= self.due.0
            && let Some(attempt) = endpoints.begin_attempt(Instant(now), &self.call)
        {
            let (member, connection) = (endpoints.member(attempt.link), self.connection.connection + 1);
            let (env, link) = (&mut *context.env, endpoints.client);
            let requests = vec![self.connection.connect(member, connection)];
            let subscription = Subscription { client: link - env.setup.clients, connection };
            let token = env.identity(now, link);
            env.send_from_client(now, link, Event::Subscribe { member, subscription, token, requests });
            self.attempt = Some(attempt);
        }
    }

    /// Returns when [`Self::step`] has something to do.
    pub(super) fn deadline(&self, endpoints: &Endpoints) -> Instant {
        self.attempt.map_or(self.due, |attempt| endpoints.abandon_at(&self.call, attempt))
    }

    /// Gives up a stream that has broken or was abandoned.
    pub(super) fn fail(&mut self, env: &mut Env, now: Nanos, endpoints: &mut Endpoints) {
        self.close(env, now, endpoints, true);
        self.due = Instant(now) + self.call.failed(Outcome::Unknown).expect("a stream is always reopened");
    }

    pub(super) fn close(&mut self, env: &mut Env, now: Nanos, endpoints: &mut Endpoints, has_failed: bool) {
        let (Some(attempt), Some((member, connection))) = (self.attempt.take(), self.connection.stream()) else {
            return;
        };
        endpoints.end_attempt(Instant(now), attempt, has_failed);
        self.connection.connected = false;
        let link = endpoints.client;
        let subscription = Subscription { client: link - env.setup.clients, connection };
        env.send_from_client(now, link, Event::Unsubscribe { member, subscription });
    }

    /// Handles a message and its size for flow control.
    pub(super) fn receive(
        &mut self,
        &mut Context { ref mut env, ref mut oracles, now, .. }: &mut Context<'_>,
        endpoints: &mut Endpoints,
        subscription: Subscription,
        (bytes, cost): (Bytes, u64),
    ) -> Verdict {
        if !self.is_on(subscription) {
            return Ok(());
        }
        let text = || format!("{subscription:?} has a message");
        env.trace.event(now, trace::Kind::Client, subscription.client, cost, &bytes, text);
        self.check_delay(oracles, now, endpoints.number)?;
        if env.setup.policies.shares_logins && is_refusal(&bytes) {
            self.fail(env, now, endpoints);
            return Ok(());
        }
        let (header, received) = self.connection.receive(now, bytes).map_err(|text| Oracle::Watch.violation(text))?;
        oracles.history.acknowledge_watch_message(env, now, self.connection.member, subscription, (header, cost), 0);
        oracles.history.record_notifications(now, &received);
        for notification in received {
            match notification {
                Notification::Created { .. } => self.call = Call::new(Kind::Stream, None),
                Notification::Events { events, .. } => {
                    let puts = events.iter().filter(|event| event.r#type == EventType::Put as i32);
                    puts.flat_map(|event| &event.kv).try_for_each(|kv| oracles.failover.check_put(kv))?;
                }
                Notification::Compacted(at) => {
                    self.close(env, now, endpoints, false);
                    let new = WatchConnection::checked(KeyRange::Key(KEY.into()), at, self.connection.connection);
                    self.canceled.push(std::mem::replace(&mut self.connection, new).watcher);
                }
                Notification::Progress(_) => {}
            }
        }
        Ok(())
    }

    /// Compares the notifications since the last call with the history.
    pub(super) fn check_notifications(&mut self, env: &mut Env, truth: Truth<'_>) -> Verdict {
        for watcher in std::mem::take(&mut self.canceled).iter_mut().chain([&mut self.connection.watcher]) {
            env.totals.watch_events += check_notifications(watcher, truth)?;
        }
        Ok(())
    }
}
