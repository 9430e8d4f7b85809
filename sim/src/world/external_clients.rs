//! Lets another program drive the simulation: it sends requests, opens watches, injects faults and advances the time.

use bytes::Bytes;
use quorate_core::Revision;
use quorate_core::request::KeyRange;
use quorate_jepsen::watch::Truth;

use super::event::{Event, queue};
use super::{ClientLink, World};
use crate::env::member::Subscription;
use crate::oracles::{self as check, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::schedule::Fault;
use crate::plan::script::RequestKind;
use crate::plan::swarm::Stream;
use crate::plan::workload::watch_connection::WatchConnection;
use crate::plan::workload::watcher::Notification;
use crate::time::{Nanos, SECOND};
use crate::trace::Kind;

/// The requests and watches of the program that embeds this simulation.
#[derive(Debug, Default)]
pub(super) struct ExternalClients {
    /// Answers that the program has not taken yet, each with its client.
    answers: Vec<(usize, Option<Answer>)>,
    /// Watches. Each has a link of its own, behind all others.
    watches: Vec<ExternalWatch>,
    /// Notifications that the program has not taken yet, each with its watch.
    notifications: Vec<(usize, Notification)>,
    /// How many notifications of changes there were.
    changes_received: usize,
}

/// A watch that is opened again on another member wherever it breaks.
#[derive(Debug)]
struct ExternalWatch {
    watch: WatchConnection,
    /// The program has closed the watch.
    is_closed: bool,
}

impl ExternalClients {
    pub(super) fn receive_answer(&mut self, client: usize, answer: Option<Answer>) {
        self.answers.push((client, answer));
    }

    /// The watches that are neither closed nor canceled.
    fn open(&self) -> impl Iterator<Item = &WatchConnection> {
        let open = self.watches.iter().filter(|it| !it.is_closed && !it.watch.watcher.finished);
        open.map(|it| &it.watch)
    }
}

impl World {
    /// Handles all events until the time `until`.
    ///
    /// # Errors
    /// The first promise that was broken.
    pub fn advance(&mut self, until: Nanos) -> Verdict {
        while self.events.next_at().is_some_and(|at| at <= until) && !self.final_phase.is_over() {
            let Some((now, event)) = self.events.pop() else { break };
            self.step(now, event)?;
        }
        Ok(())
    }

    /// Sends a request of `client` to `member` at `now`. The client must not have another request in flight.
    /// [`World::take_answers`] returns the answer.
    pub fn send_external_request(
        &mut self,
        now: Nanos,
        client: usize,
        member: usize,
        kind: RequestKind,
        timeout: Nanos,
    ) {
        self.external.get_or_insert_default();
        let request = self.invoke_request(now, client, kind);
        self.clients[client].caller.member = member;
        self.send_request(now, client, request, None, timeout);
    }

    /// The answers since the last call, each with its client. `None`: the request timed out.
    pub fn take_answers(&mut self) -> Vec<(usize, Option<Answer>)> {
        self.external.as_mut().map(|external| std::mem::take(&mut external.answers)).unwrap_or_default()
    }

    /// Watches `range` from revision `from` on (`None`: from now on): first on `member`, and on the next one whenever
    /// the stream breaks. [`World::take_notifications`] returns what is received. Returns the number of the watch.
    pub fn open_external_watch(&mut self, now: Nanos, member: usize, range: KeyRange, from: Option<Revision>) -> usize {
        let rng = self.setup.stream(Stream::Client, self.client_links.len());
        self.client_links.push(ClientLink { rng, last_request_at: 0, last_reply_at: 0 });
        let mut watch = WatchConnection::checked(range, Revision(1), 0);
        (watch.watcher.next, watch.member) = (from, member);
        let external = self.external.get_or_insert_default();
        external.watches.push(ExternalWatch { watch, is_closed: false });
        let number = external.watches.len() - 1;
        self.connect_external_watch(now, number);
        number
    }

    /// The notifications since the last call, each with the number of its watch.
    pub fn take_notifications(&mut self) -> Vec<(usize, Notification)> {
        self.external.as_mut().map(|external| std::mem::take(&mut external.notifications)).unwrap_or_default()
    }

    /// Closes watch `number`.
    pub fn close_external_watch(&mut self, now: Nanos, number: usize) {
        let link = self.link_of_external_watch(number);
        let client = link - self.clients.len();
        let Some(open) = self.external.as_mut().and_then(|external| external.watches.get_mut(number)) else {
            return;
        };
        open.is_closed = true;
        if let Some((member, connection)) = open.watch.stream() {
            open.watch.connected = false;
            let subscription = Subscription { client, connection };
            let at = self.request_arrival(now, link);
            self.events.push(at, queue::client(link, 0), Event::Unsubscribe { member, subscription });
        }
    }

    /// The links of external watches begin behind all that a run starts with.
    fn link_of_external_watch(&self, number: usize) -> usize {
        self.client_links.len() - self.external.as_ref().map_or(0, |external| external.watches.len()) + number
    }

    /// The external watch that has this stream.
    fn external_watch_on(&self, subscription: Subscription) -> Option<usize> {
        let external = self.external.as_ref()?;
        let number = self.link_of_watcher(subscription.client).checked_sub(self.link_of_external_watch(0))?;
        (number < external.watches.len()).then_some(number)
    }

    /// Opens a watch again, unless it is open, closed or canceled.
    pub(super) fn connect_external_watch(&mut self, now: Nanos, number: usize) {
        let link = self.link_of_external_watch(number);
        let client = link - self.clients.len();
        let Some(open) = self.external.as_mut().and_then(|external| external.watches.get_mut(number)) else {
            return;
        };
        let watch = &mut open.watch;
        if open.is_closed || watch.connected || watch.watcher.finished {
            return;
        }
        let (member, connection) = (watch.member, watch.connection + 1);
        let requests = vec![watch.connect(member, connection)];
        let subscription = Subscription { client, connection };
        let at = self.request_arrival(now, link);
        let subscribe = Event::Subscribe { member, subscription, token: None, requests };
        self.events.push(at, queue::client(link, 0), subscribe);
    }

    /// The connection of a watch stream broke. Returns whether the stream is an external watch's.
    pub(super) fn external_stream_broke(&mut self, now: Nanos, subscription: Subscription) -> bool {
        let Some(number) = self.external_watch_on(subscription) else { return false };
        let members = self.setup.members;
        let open = self.external.as_mut().and_then(|external| external.watches.get_mut(number));
        let watch = open.map(|it| &mut it.watch).filter(|watch| is_current_stream(watch, subscription));
        if let Some(watch) = watch {
            (watch.connected, watch.member) = (false, (watch.member + 1) % members);
            self.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
            let link = self.link_of_external_watch(number);
            let at = now + self.client_links[link].rng.below(SECOND / 5);
            self.events.push(at, queue::client(link, 2), Event::ReopenExternalWatch { watch: number });
        }
        true
    }

    /// A watch stream has a message. Returns whether the stream is an external watch's.
    pub(super) fn external_stream_message(
        &mut self,
        now: Nanos,
        subscription: Subscription,
        bytes: &Bytes,
        cost: u64,
    ) -> Result<bool, Violation> {
        let Some(number) = self.external_watch_on(subscription) else { return Ok(false) };
        let Some(external) = &mut self.external else { return Ok(false) };
        let watch = &mut external.watches[number].watch;
        if !is_current_stream(watch, subscription) {
            return Ok(true);
        }
        let member = watch.member;
        self.trace
            .event(now, Kind::Client, subscription.client, cost, bytes, || format!("{subscription:?} has a message"));
        let (header, received) = watch.receive(now, bytes.clone()).map_err(|text| Violation::new("watch", text))?;
        external.changes_received += received.iter().filter(|it| matches!(it, Notification::Events { .. })).count();
        external.notifications.extend(received.iter().map(|it| (number, it.clone())));
        self.acknowledge_watch_message(now, member, subscription, (header, cost), 0);
        self.record_notifications(now, &received);
        Ok(true)
    }

    /// How many notifications of changes external watches have received.
    pub(super) fn external_changes(&self) -> usize {
        self.external.as_ref().map_or(0, |external| external.changes_received)
    }

    /// The revisions from which external watches continue.
    pub(super) fn awaited_external_revisions(&self) -> impl Iterator<Item = Revision> {
        self.external.iter().flat_map(ExternalClients::open).filter_map(|watch| watch.watcher.next)
    }

    /// Compares what external watches were told so far with what happened.
    pub(super) fn check_external_watches(&mut self, truth: Truth<'_>) -> Verdict {
        for open in self.external.iter_mut().flat_map(|external| &mut external.watches) {
            self.totals.watch_events += check::watch::check_notifications(&mut open.watch.watcher, truth)?;
        }
        Ok(())
    }

    /// At the end of the run: every external watch is open and has received every change.
    pub(super) fn check_external_watches_complete(&self, truth: Truth<'_>) -> Verdict {
        let Some(last) = self.final_phase.last_read() else { return Ok(()) };
        self.external.iter().flat_map(ExternalClients::open).try_for_each(|watch| {
            if !watch.is_live() {
                return Err(Violation::new(
                    "watch",
                    format!("an external watch is not open at the end: {:?}", watch.watcher.options),
                ));
            }
            check::watch::check_complete(&watch.watcher, truth, last)
        })
    }

    /// Nothing has changed for a while: external watches must have received progress notifications.
    pub(super) fn check_external_progress(&self, now: Nanos) -> Verdict {
        let mut open = self.external.iter().flat_map(ExternalClients::open);
        match open.find(|watch| watch.connected && watch.watcher.lacks_progress(now, self.settled_revision())) {
            None => Ok(()),
            Some(watch) => {
                let text = format!(
                    "an external watch has received no progress notification for {:?}",
                    watch.watcher.options.range
                );
                Err(Violation::new("progress", text))
            }
        }
    }

    /// Injects a fault now.
    pub fn inject_fault(&mut self, now: Nanos, fault: Fault) {
        self.inject(now, fault);
    }

    /// The member that leads, if one does.
    #[must_use]
    pub fn current_leader(&self) -> Option<usize> {
        self.leader()
    }

    /// Ends all faults and demands progress of every member, before and after a power cut of all. Then checks the whole
    /// history.
    ///
    /// # Errors
    /// The first promise that was broken.
    pub fn end_run(&mut self, now: Nanos) -> Verdict {
        self.events.push(now, queue::NEMESIS, Event::FinalPhaseStep);
        while !self.final_phase.is_over() {
            let next = self.events.next_at().unwrap_or(now);
            self.advance(next + SECOND)?;
        }
        self.collect_totals();
        self.check_whole_run()
    }
}

/// Whether this is the current stream of the watch.
fn is_current_stream(watch: &WatchConnection, subscription: Subscription) -> bool {
    watch.stream().is_some_and(|(_, connection)| connection == subscription.connection)
}
