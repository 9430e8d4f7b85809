//! The links between clients and members, which delay requests, answers and watch messages.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::rng::Rng;
use quorate_member::rpc::Rpc;

use super::Env;
use super::event::{Event, queue};
use super::member::{CallId, Subscription};
use super::timeline::TimelineEvent;
use crate::devices::time::{MILLI, Nanos, long_tail};
use crate::devices::trace::Kind;
use crate::plan::call::Answer;
use crate::plan::script;
use crate::plan::swarm::Stream;
use crate::plan::workload::Token;
use crate::plan::workload::credentials::{Credentials, ROOT_CERTIFICATE};

/// The time for which a client keeps a borrowed token.
const IDENTITY_SPAN: Nanos = 700 * MILLI;

/// The link between a client and the members. Messages keep their order in each direction.
#[derive(Clone, Debug)]
pub(crate) struct ClientLink {
    pub(crate) rng: Rng,
    /// Whether the client is in the place that a what-if scenario gives it. Any other client is near all members.
    pub(crate) is_placed: bool,
    last_request_at: Nanos,
    last_reply_at: Nanos,
}

impl ClientLink {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { rng, is_placed: false, last_request_at: 0, last_reply_at: 0 }
    }
}

impl Env {
    /// Adds `count` links and returns their numbers.
    pub(crate) fn add_client_links(&mut self, count: usize) -> Range<usize> {
        let links = self.client_links.len()..self.client_links.len() + count;
        self.client_links.extend(links.clone().map(|link| ClientLink::new(self.setup.stream(Stream::Client, link))));
        links
    }

    /// Returns the link of the probe, which sends the requests of the final phase.
    pub(crate) fn link_of_probe(&self) -> usize {
        self.setup.clients + self.setup.watchers
    }

    /// Returns the link of the client in a [`Subscription`]. Those clients are numbered from the first watch client.
    pub(crate) fn link_of_watcher(&self, client: usize) -> usize {
        self.setup.clients + client
    }

    /// Draws the arrival time of a message that a member sends on `link` now. Returns the link and that time.
    pub(crate) fn reply_arrival(&mut self, now: Nanos, link: usize) -> (usize, Nanos) {
        let latency = self.setup.latencies.client;
        let state = &mut self.client_links[link];
        state.last_reply_at = (now + latency / 2 + long_tail(&mut state.rng, latency)).max(state.last_reply_at + 1);
        (link, state.last_reply_at)
    }

    /// Draws the arrival time of a message that the client on `link` sends now.
    pub(crate) fn request_arrival(&mut self, now: Nanos, link: usize) -> Nanos {
        let latency = self.setup.latencies.client;
        let state = &mut self.client_links[link];
        state.last_request_at = (now + latency / 2 + long_tail(&mut state.rng, latency)).max(state.last_request_at + 1);
        state.last_request_at
    }

    /// Sends a message from the client on `link`. `event` is its arrival.
    pub(crate) fn send_from_client(&mut self, now: Nanos, link: usize, event: Event) {
        // A request takes the whole round trip, because the sender of an answer is not known when the answer is sent.
        let distance = event.receiver().map_or(0, |member| self.client_round_trip(link, member));
        let at = self.request_arrival(now, link) + distance;
        self.events.push(at, queue::client(link, 0), event);
    }

    /// Returns the time that the distance between the client on `link` and `member` adds to a round trip.
    pub(crate) fn client_round_trip(&self, link: usize, member: usize) -> Nanos {
        let what_if = self.setup.what_if.as_ref().filter(|_| self.client_links[link].is_placed);
        what_if.map_or(0, |what_if| what_if.client_round_trip(member))
    }

    /// Delays an event for the client on `link` until that client's pause ends.
    pub(crate) fn postpone(&mut self, link: usize, until: Nanos, event: Event) {
        // Events keep the order in which they arrived.
        let last = &mut self.client_links[link].last_reply_at;
        *last = until.max(*last + 1);
        self.events.push(*last, queue::client(link, 1), event);
    }

    /// Sends a request to `member`, and schedules its timeout.
    pub(crate) fn send_call(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        (rpc, bytes): (Rpc, Bytes),
        token: Option<Token>,
        timeout: Nanos,
    ) {
        self.totals.operations += 1;
        self.send_from_client(now, call.client, Event::Request { member, call, rpc, token, bytes });
        self.events.push(now + timeout, queue::client(call.client, 3), Event::RequestTimeout { call });
    }

    /// Returns the identity of the clients that never log in, such as controllers. In a run with users, they have the root
    /// user's certificate.
    pub(crate) fn certificate(&self) -> Option<Token> {
        self.setup.policies.auth.then(|| ROOT_CERTIFICATE.into())
    }

    /// Returns the identity that a contender, an administrator, a failover client or a quiet client has at the moment.
    ///
    /// If the run shares logins, such a client spends half of the time of the faults with the token of one key client after
    /// another. Otherwise it has the [certificate](Self::certificate), so it can always finish its work.
    pub(crate) fn identity(&self, now: Nanos, link: usize) -> Option<Token> {
        let turn = (link + (now / IDENTITY_SPAN) as usize).checked_rem(2 * self.credentials.len());
        let lender = turn.and_then(|turn| self.credentials.get(turn));
        let lender = lender.filter(|_| self.setup.policies.shares_logins && !self.stage.is_final());
        lender.and_then(Credentials::token).cloned().or_else(|| self.certificate())
    }

    /// Sends a request, and adds it to the trace and the timeline.
    pub(crate) fn send_and_note(
        &mut self,
        now: Nanos,
        call: CallId,
        member: usize,
        encoded: (Rpc, Bytes),
        token: Option<Token>,
        timeout: Nanos,
    ) {
        let CallId { client, call: number } = call;
        let text = if self.trace.has_log() { script::describe(encoded.0, &encoded.1) } else { String::new() };
        self.trace.event(now, Kind::Client, client, encoded.0 as u64, &encoded.1, || text);
        self.recorder.note(now, || {
            let text = script::describe(encoded.0, &encoded.1);
            TimelineEvent::RequestSent { client, call: number, member, text }
        });
        self.send_call(now, member, call, encoded, token, timeout);
    }

    /// Sends `answer` to the client of `call`.
    pub(crate) fn send_answer(&mut self, now: Nanos, call: CallId, answer: Answer) {
        self.recorder.note_answer(now, call, &answer);
        let (link, at) = self.reply_arrival(now, call.client);
        self.events.push(at, queue::client(link, 1), Event::Answer { call, answer });
    }

    /// Notifies a client that its watch stream has ended.
    pub(crate) fn break_stream(&mut self, now: Nanos, subscription: Subscription) {
        let (link, at) = self.reply_arrival(now, self.link_of_watcher(subscription.client));
        self.events.push(at, queue::client(link, 1), Event::WatchBroken { subscription });
    }
}
