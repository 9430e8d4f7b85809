//! The watches of a program that embeds the simulation through [`crate::Cluster`].

use std::ops::Range;

use bytes::Bytes;
use quorate_core::Revision;
use quorate_core::request::KeyRange;
use quorate_jepsen::watch::Truth;

use super::Actor;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::Subscription;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::workload::watch_connection::WatchConnection;
use crate::plan::workload::watcher::Notification;

/// The embedding program's watches. Each gets a new link when it is opened, so their links come last.
#[derive(Debug, Default)]
pub(crate) struct ExternalWatches {
    watches: Vec<ExternalWatch>,
    /// The notifications that the program has not taken yet, each with the number of its watch.
    pub(crate) notifications: Vec<(usize, Notification)>,
    changes_received: usize,
}

/// A watch that is reopened on the next member whenever its stream breaks.
#[derive(Debug)]
struct ExternalWatch {
    link: usize,
    watch: WatchConnection,
    /// The program has closed the watch.
    is_closed: bool,
}

impl Actor for ExternalWatches {
    fn links(&self) -> Range<usize> {
        self.watches.first().map_or(0..0, |first| first.link..first.link + self.watches.len())
    }

    /// Reopens a watch whose stream broke.
    fn step(&mut self, env: &mut Env, _: &mut Oracles, now: Nanos, link: usize, _: u64) {
        self.connect(env, now, link - self.links().start);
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
        let number = env.link_of_watcher(subscription.client) - self.links().start;
        let watch = &mut self.watches[number].watch;
        if !is_current_stream(watch, subscription) {
            return Ok(());
        }
        let member = watch.member;
        env.trace
            .event(now, Kind::Client, subscription.client, cost, &bytes, || format!("{subscription:?} has a message"));
        let (header, received) = watch.receive(now, bytes).map_err(|text| Oracle::Watch.violation(text))?;
        self.changes_received += received.iter().filter(|it| matches!(it, Notification::Events { .. })).count();
        self.notifications.extend(received.iter().map(|it| (number, it.clone())));
        oracles.history.acknowledge_watch_message(env, now, member, subscription, (header, cost), 0);
        oracles.history.record_notifications(now, &received);
        Ok(())
    }

    fn stream_broke(&mut self, env: &mut Env, now: Nanos, subscription: Subscription) {
        let (link, members) = (env.link_of_watcher(subscription.client), env.setup.members);
        let number = link - self.links().start;
        let watch = &mut self.watches[number].watch;
        if is_current_stream(watch, subscription) {
            (watch.connected, watch.member) = (false, (watch.member + 1) % members);
            env.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
            let at = now + env.client_links[link].rng.below(SECOND / 5);
            env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
        }
    }

    fn changes_received(&self) -> usize {
        self.changes_received
    }

    fn oldest_awaited_revision(&self) -> Option<Revision> {
        self.open().filter_map(|watch| watch.watcher.next).min()
    }

    fn check_notifications(&mut self, env: &mut Env, _: &mut Oracles, truth: Truth<'_>) -> Verdict {
        for open in &mut self.watches {
            env.totals.watch_events += crate::oracles::watch::check_notifications(&mut open.watch.watcher, truth)?;
        }
        Ok(())
    }

    fn check_progress(&self, _: &Env, _: &Oracles, now: Nanos, settled: Revision) -> Verdict {
        match self.open().find(|watch| watch.connected && watch.watcher.lacks_progress(now, settled)) {
            None => Ok(()),
            Some(watch) => {
                let text = format!(
                    "an external watch has received no progress notification for {:?}",
                    watch.watcher.options.range
                );
                Err(Oracle::Progress.suspicion(text))
            }
        }
    }

    fn check_complete(&self, _: &mut Env, _: &mut Oracles, truth: Truth<'_>, last: Option<Revision>) -> Verdict {
        let Some(last) = last else { return Ok(()) };
        self.open().try_for_each(|watch| {
            if !watch.is_live() {
                return Err(Oracle::Watch
                    .suspicion(format!("an external watch is not open at the end: {:?}", watch.watcher.options)));
            }
            crate::oracles::watch::check_complete(&watch.watcher, truth, last)
        })
    }
}

impl ExternalWatches {
    /// Opens a watch of `range` on `member`, from revision `from` or from now. Returns the number of the watch.
    pub(crate) fn add(
        &mut self,
        env: &mut Env,
        now: Nanos,
        member: usize,
        range: KeyRange,
        from: Option<Revision>,
    ) -> usize {
        let link = env.add_client_links(1).start;
        let mut watch = WatchConnection::checked(range, Revision(1), 0);
        (watch.watcher.next, watch.member) = (from, member);
        self.watches.push(ExternalWatch { link, watch, is_closed: false });
        let number = self.watches.len() - 1;
        self.connect(env, now, number);
        number
    }

    /// Closes watch `number`.
    pub(crate) fn close(&mut self, env: &mut Env, now: Nanos, number: usize) {
        let Some(open) = self.watches.get_mut(number) else { return };
        let (link, client) = (open.link, open.link - env.setup.clients);
        open.is_closed = true;
        if let Some((member, connection)) = open.watch.stream() {
            open.watch.connected = false;
            let subscription = Subscription { client, connection };
            env.send_from_client(now, link, Event::Unsubscribe { member, subscription });
        }
    }

    /// Opens the stream of watch `number`, unless it is open, closed or canceled.
    fn connect(&mut self, env: &mut Env, now: Nanos, number: usize) {
        let Some(open) = self.watches.get_mut(number) else { return };
        let (link, client) = (open.link, open.link - env.setup.clients);
        let watch = &mut open.watch;
        if open.is_closed || watch.connected || watch.watcher.finished {
            return;
        }
        let (member, connection) = (watch.member, watch.connection + 1);
        let requests = vec![watch.connect(member, connection)];
        let subscription = Subscription { client, connection };
        let subscribe = Event::Subscribe { member, subscription, token: None, requests };
        env.send_from_client(now, link, subscribe);
    }

    /// Returns the watches that are neither closed nor canceled.
    fn open(&self) -> impl Iterator<Item = &WatchConnection> {
        let open = self.watches.iter().filter(|it| !it.is_closed && !it.watch.watcher.finished);
        open.map(|it| &it.watch)
    }
}

/// Whether `subscription` is the open stream of `watch`.
fn is_current_stream(watch: &WatchConnection, subscription: Subscription) -> bool {
    watch.stream().is_some_and(|(_, connection)| connection == subscription.connection)
}
