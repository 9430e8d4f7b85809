//! The client that only watches. It sends nothing after its create request, and moves only if its stream ends.

use bytes::Bytes;
use quorate_core::Revision;
use quorate_core::request::KeyRange;
use quorate_jepsen::watch::Truth;

use super::{KEY, draw_member, may_stay};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::Event;
use crate::env::member::Subscription;
use crate::oracles::watch::check_notifications;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::workload::watch_connection::{WatchConnection, is_refusal};
use crate::plan::workload::watcher::{Notification, Watcher};

pub(super) struct QuietWatcher {
    link: usize,
    watch: WatchConnection,
    /// The watchers that a compaction has canceled, until their notifications are checked.
    canceled: Vec<Watcher>,
    /// The store's revision when the holder finished. The client waits for a progress notification that covers it.
    goal: Option<Revision>,
    /// The start revision of the current watch.
    start: Option<Revision>,
    is_done: bool,
}

impl QuietWatcher {
    pub(super) fn new(link: usize) -> Self {
        let watch = WatchConnection::checked(KeyRange::Key(KEY.into()), Revision(1), 0);
        Self { link, watch, canceled: Vec::new(), goal: None, start: None, is_done: false }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    pub(super) fn awaited_revision(&self) -> Option<Revision> {
        self.watch.watcher.next.filter(|_| !self.is_done)
    }

    /// Returns when the client's member last read past events for its watchers.
    pub(super) fn latest_catch_up(&self, oracles: &Oracles) -> Nanos {
        oracles.catch_ups.latest_step_of_watchers(self.watch.member)
    }

    /// Describes what the client still waits for.
    pub(super) fn complaint(&self) -> String {
        let (member, goal) = (Name(self.watch.member), self.goal.unwrap_or_default());
        format!("{member} is idle, but sends a watcher no progress notification for revision {goal}")
    }

    pub(super) fn step(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, is_holder_done: bool) {
        if is_holder_done {
            let goal = *self.goal.get_or_insert(oracles.history.recorded_revision);
            // As in etcd, a watch gets no progress notification before its start. The client has seen all earlier events.
            self.is_done |= self.start.is_some_and(|start| start > goal);
        }
        if self.is_done || !may_stay(env, oracles, self.watch.member) {
            self.close(env, now);
        }
        if !self.is_done
            && !self.watch.connected
            && let Some(member) = draw_member(env, oracles, self.link)
        {
            self.start = self.watch.watcher.next;
            let requests = vec![self.watch.connect(member, self.watch.connection + 1)];
            let (subscription, token) = (self.subscription(env), env.identity(now, self.link));
            env.send_from_client(now, self.link, Event::Subscribe { member, subscription, token, requests });
        }
    }

    pub(super) fn observe_break(&mut self, subscription: Subscription) {
        self.watch.connected &= self.watch.connection != subscription.connection;
    }

    /// Handles a message and its size for flow control.
    pub(super) fn receive(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        subscription: Subscription,
        (bytes, cost): (Bytes, u64),
    ) -> Verdict {
        if !self.watch.connected || subscription != self.subscription(env) {
            return Ok(());
        }
        env.trace.event(now, Kind::Client, self.link, cost, &bytes, || format!("{subscription:?} has a message"));
        if env.setup.policies.shares_logins && is_refusal(&bytes) {
            self.close(env, now);
            return Ok(());
        }
        let (header, received) = self.watch.receive(now, bytes).map_err(|text| Oracle::Watch.violation(text))?;
        oracles.history.acknowledge_watch_message(env, now, self.watch.member, subscription, (header, cost), 0);
        oracles.history.record_notifications(now, &received);
        for notification in received {
            match notification {
                Notification::Progress(revision) => self.is_done |= self.goal.is_some_and(|goal| revision >= goal),
                Notification::Compacted(at) => {
                    self.close(env, now);
                    let new = WatchConnection::checked(KeyRange::Key(KEY.into()), at, self.watch.connection);
                    self.canceled.push(std::mem::replace(&mut self.watch, new).watcher);
                }
                Notification::Created { .. } | Notification::Events { .. } => {}
            }
        }
        Ok(())
    }

    /// Compares the notifications since the last call with the history.
    pub(super) fn check_notifications(&mut self, env: &mut Env, truth: Truth<'_>) -> Verdict {
        for watcher in std::mem::take(&mut self.canceled).iter_mut().chain([&mut self.watch.watcher]) {
            env.totals.watch_events += check_notifications(watcher, truth)?;
        }
        Ok(())
    }

    fn subscription(&self, env: &Env) -> Subscription {
        Subscription { client: self.link - env.setup.clients, connection: self.watch.connection }
    }

    fn close(&mut self, env: &mut Env, now: Nanos) {
        if std::mem::take(&mut self.watch.connected) {
            let subscription = self.subscription(env);
            env.send_from_client(now, self.link, Event::Unsubscribe { member: self.watch.member, subscription });
        }
    }
}
