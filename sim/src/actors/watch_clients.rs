//! Clients that each keep several watchers on one stream, and move the stream between members.

use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_jepsen::watch::Truth;

use super::Actor;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::Subscription;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::script::{ActionKind, ClientAction};
use crate::plan::swarm::Stream;
use crate::plan::workload::watcher::{WatchClient, Watcher, progress_request};
use crate::plan::workload::{Generator, Token};

/// The watch clients.
pub(crate) struct WatchClients {
    links: Range<usize>,
    pub(crate) clients: Vec<WatchClient>,
}

impl Actor for WatchClients {
    fn links(&self) -> Range<usize> {
        self.links.clone()
    }

    fn reseed(&mut self, sample: u64) {
        self.clients.iter_mut().for_each(|client| client.reseed(sample));
    }

    fn schedule(&mut self, env: &mut Env) {
        for client in 0..self.clients.len() {
            let link = env.link_of_watcher(client);
            let at = env.setup.clients_from + env.client_links[link].rng.below(2 * SECOND);
            env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
        }
    }

    /// Opens a stream, changes its watchers, asks for progress, or moves the stream to another member.
    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, _: u64) {
        let number = link - env.setup.clients;
        let begun = env.stage.is_final();
        let members = oracles.members_to_ask(env);
        let newest = oracles.history.newest_revision;
        let client = &mut self.clients[number];
        client.set_slow(!begun);
        if env.setup.script.is_some() && !begun {
            // The script drives this client until the final phase.
            let at = now + client.think_time();
            env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
            return;
        }
        let talks_to_removed_member = begun && !members.contains(&client.member);
        let lags = |member: &usize| {
            env.machines[*member].process.as_ref().is_some_and(|it| it.published().view.revision().0 + 3 < newest.0)
        };
        let lagging = members
            .iter()
            .copied()
            .find(lags)
            .filter(|_| !begun && !lags(&client.member) && client.wants_lagging_member());
        if client.connected && (talks_to_removed_member || lagging.is_some() || (!begun && client.wants_to_switch())) {
            self.close_watch_stream(env, now, number);
        }
        let client = &mut self.clients[number];
        if !client.connected {
            let member = lagging.unwrap_or_else(|| client.pick(&members));
            let new = client.draw_watchers(newest, if begun { 0 } else { 3 });
            self.open_watch_stream(env, now, number, member, new);
        } else if client.wants_progress() {
            self.request_progress(env, now, number);
        } else if !begun && client.wants_other_watchers() {
            if let Some(id) = client.draw_unwanted() {
                self.cancel_watcher(env, now, number, id);
                let oldest = oracles.history.compacted_revision.max(Revision(1));
                if let Some(([watcher, successor], id)) = self.clients[number].draw_short_lived(oldest, newest) {
                    self.add_watchers(env, now, number, vec![watcher]);
                    self.cancel_watcher(env, now, number, id);
                    self.add_watchers(env, now, number, vec![successor]);
                }
            }
            let new = self.clients[number].draw_watchers(newest, 3);
            self.add_watchers(env, now, number, new);
        }
        let at = now + self.clients[number].think_time() / if begun { 1 } else { env.setup.watcher_haste() };
        env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
    }

    fn stream_message(
        &mut self,
        env: &mut Env,
        _: &mut Oracles,
        now: Nanos,
        subscription: Subscription,
        bytes: Bytes,
        cost: u64,
    ) -> Verdict {
        if !self.is_current(subscription) {
            return Ok(());
        }
        env.trace
            .event(now, Kind::Client, subscription.client, cost, &bytes, || format!("{subscription:?} has a message"));
        self.clients[subscription.client].arrived(bytes, cost);
        self.schedule_watch_read(env, now, subscription);
        Ok(())
    }

    fn stream_broke(&mut self, env: &mut Env, now: Nanos, subscription: Subscription) {
        if self.is_current(subscription) {
            env.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
            self.clients[subscription.client].disconnected();
        }
    }

    fn changes_received(&self) -> usize {
        self.clients.iter().map(WatchClient::changes).sum()
    }

    fn oldest_awaited_revision(&self) -> Option<Revision> {
        self.watchers().filter(|watcher| !watcher.finished).filter_map(|watcher| watcher.next).min()
    }

    fn check_notifications(&mut self, env: &mut Env, _: &mut Oracles, truth: Truth<'_>) -> Verdict {
        for watcher in self.clients.iter_mut().flat_map(|client| &mut client.watchers) {
            env.totals.watch_events += crate::oracles::watch::check_notifications(watcher, truth)?;
        }
        Ok(())
    }

    fn check_progress(&self, env: &Env, oracles: &Oracles, now: Nanos, settled: Revision) -> Verdict {
        let members = oracles.probe_targets(env);
        for (number, client) in self.clients.iter().enumerate().filter(|(_, it)| members.contains(&it.member)) {
            if let Some(watcher) = client.watchers.iter().find(|watcher| watcher.lacks_progress(now, settled)) {
                let text = format!("client {number} has received no progress notification for {:?}", watcher.options);
                return Err(Oracle::Progress.suspicion(text));
            }
        }
        Ok(())
    }

    fn check_complete(&self, _: &mut Env, _: &mut Oracles, truth: Truth<'_>, last: Option<Revision>) -> Verdict {
        let Some(last) = last else { return Ok(()) };
        let mut live = self.watchers().filter(|watcher| watcher.is_live());
        live.try_for_each(|watcher| crate::oracles::watch::check_complete(watcher, truth, last))
    }
}

impl WatchClients {
    pub(super) fn new(env: &mut Env) -> Self {
        let links = env.add_client_links(env.setup.watchers);
        let setup = &env.setup;
        let client = |n| {
            let generator = Generator::new(setup.stream(Stream::Watch, n), n, setup.keys, setup.mix);
            WatchClient::new(generator, n % setup.members, n == 0)
        };
        Self { links, clients: (0..setup.watchers).map(client).collect() }
    }

    fn watchers(&self) -> impl Iterator<Item = &Watcher> {
        self.clients.iter().flat_map(|client| &client.watchers)
    }

    /// Opens a stream from client `number` to `member`, with its current watchers and the `new` ones.
    pub(crate) fn open_watch_stream(
        &mut self,
        env: &mut Env,
        now: Nanos,
        number: usize,
        member: usize,
        new: Vec<Watcher>,
    ) {
        if !env.stage.is_final() {
            env.record_action(now, number, || ActionKind::Watch { member, new: encode_creates(&new) });
        }
        env.recorder.note(now, || {
            let kind = ActionKind::Watch { member, new: encode_creates(&new) };
            let text = format!(
                "to {member}: {}",
                ClientAction { at: now, client: number, kind }.describe(),
                member = Name(member)
            );
            TimelineEvent::Watch { client: number, text }
        });
        let client = &mut self.clients[number];
        let requests = client.connect(member, new);
        let subscription = Subscription { client: number, connection: client.connection };
        let link = env.link_of_watcher(number);
        let token = borrowed_token(env, number);
        env.send_from_client(now, link, Event::Subscribe { member, subscription, token, requests });
    }

    /// Closes the client's stream, if it has one.
    pub(crate) fn close_watch_stream(&mut self, env: &mut Env, now: Nanos, number: usize) {
        let link = env.link_of_watcher(number);
        let client = &mut self.clients[number];
        if client.connected {
            let (member, subscription) =
                (client.member, Subscription { client: number, connection: client.connection });
            client.disconnected();
            env.send_from_client(now, link, Event::Unsubscribe { member, subscription });
        }
    }

    /// Asks for a progress notification on the client's stream, if it has one.
    pub(crate) fn request_progress(&self, env: &mut Env, now: Nanos, number: usize) {
        if self.clients[number].connected {
            self.send_watch_requests(env, now, number, ActionKind::Progress, vec![progress_request()]);
        }
    }

    /// Cancels watcher `id` on the client's stream, if it has one.
    pub(crate) fn cancel_watcher(&mut self, env: &mut Env, now: Nanos, number: usize, id: i64) {
        if self.clients[number].connected {
            let request = self.clients[number].cancel(id);
            self.send_watch_requests(env, now, number, ActionKind::CancelWatch { id }, vec![request]);
        }
    }

    /// Creates more watchers on the client's stream, if it has one.
    pub(crate) fn add_watchers(&mut self, env: &mut Env, now: Nanos, number: usize, new: Vec<Watcher>) {
        if self.clients[number].connected && !new.is_empty() {
            let action = ActionKind::WatchMore { new: encode_creates(&new) };
            let requests = self.clients[number].add(new);
            self.send_watch_requests(env, now, number, action, requests);
        }
    }

    /// Sends requests on the open stream of a watch client.
    fn send_watch_requests(
        &self,
        env: &mut Env,
        now: Nanos,
        number: usize,
        kind: ActionKind,
        requests: Vec<pb::WatchRequest>,
    ) {
        let link = env.link_of_watcher(number);
        let client = &self.clients[number];
        let (member, subscription) = (client.member, Subscription { client: number, connection: client.connection });
        if !env.stage.is_final() {
            env.record_action(now, number, || kind.clone());
            env.recorder.note(now, || TimelineEvent::Watch {
                client: number,
                text: ClientAction { at: now, client: number, kind }.describe(),
            });
        }
        for request in requests {
            let request = Box::new(request);
            env.send_from_client(now, link, Event::WatchRequest { member, subscription, request });
        }
    }

    /// Whether `subscription` is its client's open stream.
    fn is_current(&self, subscription: Subscription) -> bool {
        let client = &self.clients[subscription.client];
        client.connected && client.connection == subscription.connection
    }

    fn schedule_watch_read(&mut self, env: &mut Env, now: Nanos, subscription: Subscription) {
        let link = env.link_of_watcher(subscription.client);
        let client = &mut self.clients[subscription.client];
        if client.has_unread() && !client.reading {
            client.reading = true;
            let at = now + client.read_delay();
            env.events.push(at, queue::client(link, 2), Event::WatchRead { subscription });
        }
    }

    /// Processes the next message, which the client has finished reading.
    pub(crate) fn watch_read(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        subscription: Subscription,
    ) -> Verdict {
        if !self.is_current(subscription) {
            return Ok(());
        }
        let client = &mut self.clients[subscription.client];
        client.reading = false;
        let (header, cost) = client.read(now).map_err(|text| Oracle::Watch.violation(text))?;
        if std::mem::take(&mut client.refused) {
            // The client opens the stream again with all of its watchers, possibly with a newer token.
            let (member, link) = (client.member, env.link_of_watcher(subscription.client));
            self.clients[subscription.client].disconnected();
            env.send_from_client(now, link, Event::Unsubscribe { member, subscription });
            return Ok(());
        }
        let member = self.clients[subscription.client].member;
        oracles.history.acknowledge_watch_message(env, now, member, subscription, (header, cost), 0);
        let events = self.clients[subscription.client].take_events();
        oracles.history.record_events(now, events);
        self.schedule_watch_read(env, now, subscription);
        Ok(())
    }
}

/// Returns the token for watch client `number`, which belongs to a client of keys. The first watch client gets the
/// root user's token if there are enough clients.
fn borrowed_token(env: &Env, number: usize) -> Option<Token> {
    let owner = if number == 0 { 5 } else { number };
    env.credentials.get(owner % env.credentials.len().max(1))?.token().cloned()
}

/// Encodes the requests that create these watchers.
pub(crate) fn encode_creates(new: &[Watcher]) -> Vec<Bytes> {
    new.iter().map(|watcher| watcher.create().encode_to_vec().into()).collect()
}
