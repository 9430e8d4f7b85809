//! The proxy's watch streams: clients that watch the same keys with the same token share one watch on a member.
//!
//! The proxy opens three kinds of streams to members, which are called *upstreams*:
//! - a *feed* carries the events of one key range for any number of watchers (`feed.rs`);
//! - a *probe* asks whether a client may create a watcher, and for the current revision (`creation.rs`);
//! - the *leader monitor* finds out whether the cluster has a leader (`leader.rs`).
//!
//! The simulator checks these invariants:
//! - A watcher gets every event that it wants once, in order and in whole revisions, whichever members serve it.
//! - A progress notification follows all events up to its revision, and precedes all later events (`progress.rs`).
//! - Creations are answered in the order of their requests, and only a member can allow one.
//! - A watcher gets only events that a member has sent for the client's own token.
//! - The failure of a member ends no client's stream, unless the client's token is no longer accepted.
//! - The pause of a restore ends all streams.

mod client;
mod creation;
mod feed;
mod leader;
mod progress;
mod timers;

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;
use quorate_core::error::Error;

use self::client::Client;
use self::creation::ProbeId;
use self::feed::{Feed, FeedId, Range};
use self::leader::LeaderMonitor;
use self::timers::{Timer, Timers};
use super::Token;
use super::namespace::Namespace;
use crate::budget;
use crate::memory::Holdings;
use crate::service::watch::WatchReply;
use crate::status::{Code, Limit, Status, is_go_string};

/// The watch ID of replies that concern a whole stream.
const WHOLE_STREAM: i64 = -1;

/// No event has this revision. A watcher that starts there only shows how a member answers its creation.
pub const NEVER: i64 = i64::MAX - 2;

/// A client's stream to the proxy. The driver gives each new stream a higher number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u64);

/// A stream from the proxy to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UpstreamId(pub u64);

/// A watcher: its client's stream, and its watch ID on that stream.
type WatcherId = (ClientId, i64);

/// The settings of [`Watches`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The prefix of all keys.
    pub namespace: Namespace,
    /// Replies of this many bytes are split for watchers that accept fragments.
    pub fragment_bytes: u64,
    /// A client with this many bytes of unread replies gets no more events until it has read half of them. The limit is
    /// lower while the proxy is short of memory.
    pub unread_bytes_max: u64,
    /// Decides whether there is memory for a new watcher.
    pub holdings: Holdings,
}

/// Everything that can happen to [`Watches`]. Inputs about a stream that has ended are ignored.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// A client opened a stream.
    Open {
        /// The new stream.
        client: ClientId,
        /// The connection to which the stream's watchers are attributed.
        connection: budget::Client,
        /// The client's token.
        token: Option<Token>,
        /// The stream is to end when the cluster has no leader. (etcd: metadata `hasleader`)
        requires_leader: bool,
    },
    /// A client's next request. Each one follows an [`Output::ReadRequest`].
    Request {
        /// The client's stream.
        client: ClientId,
        /// The request.
        request: pb::WatchRequest,
        /// The highest revision in a reply of the proxy's KV service so far.
        newest: i64,
    },
    /// A client has read replies whose [`cost`] adds up to this.
    Taken(ClientId, u64),
    /// A client closed its stream.
    Close(ClientId),
    /// A member accepted an upstream, by sending its response headers.
    Accepted(UpstreamId),
    /// A member sent a response.
    Response(UpstreamId, pb::WatchResponse),
    /// An upstream ended, or could not be opened. A broken connection has the code [`Code::Unavailable`].
    Ended(UpstreamId, Status),
    /// The time has reached [`Watches::deadline`].
    Wake,
}

/// Everything that [`Watches`] asks of its driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send this reply, in order with the others of its stream.
    Reply(ClientId, WatchReply),
    /// Pass in one more request of this client, when it has sent one.
    ReadRequest(ClientId),
    /// End the client's stream with this status, after the replies so far.
    End(ClientId, Status),
    /// Open a stream to a member.
    Connect(UpstreamId, Connect),
    /// Send a progress request on this upstream.
    RequestProgress(UpstreamId),
    /// Close this upstream.
    Disconnect(UpstreamId),
    /// Count a watcher that this limit has refused. Its client also gets a reply.
    Refused(Limit),
}

/// How to open an upstream.
#[derive(Clone, Debug, PartialEq)]
pub struct Connect {
    /// Selects the member: take this number modulo the number of reachable members. Each retry has the next number,
    /// so retries reach every member, whatever else the proxy sends in between.
    pub turn: u64,
    /// The token to send.
    pub token: Option<Token>,
    /// The member is to end the stream when it has no leader.
    pub requires_leader: bool,
    /// The first request on the stream.
    pub create: pb::WatchCreateRequest,
}

/// The purpose of an upstream.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Feed(FeedId),
    Probe(ProbeId),
    LeaderMonitor,
}

/// How much work sharing saves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Savings {
    /// Watchers that are on a feed now, minus the number of feeds.
    pub watchers: u64,
    /// Responses that members did not have to send so far.
    pub responses: u64,
}

/// About how much memory `reply` takes. [`Config::unread_bytes_max`] limits the sum of this.
#[must_use]
pub fn cost(reply: &WatchReply) -> u64 {
    (128 + reply.events.iter().map(|event| 32 + event.len()).sum::<usize>()) as u64
}

/// All watch streams of one proxy.
#[derive(Debug)]
pub struct Watches {
    config: Config,
    now: Instant,
    out: Vec<Output>,
    timers: Timers,
    clients: BTreeMap<ClientId, Client>,
    feeds: BTreeMap<FeedId, Feed>,
    feeds_by_range: BTreeMap<Range, BTreeSet<FeedId>>,
    upstreams: BTreeMap<UpstreamId, Purpose>,
    leader: LeaderMonitor,
    /// The header with the highest revision that a member has sent.
    newest: pb::ResponseHeader,
    last_feed: u64,
    last_upstream: u64,
    last_probe: u64,
    /// The number of watchers that are on a feed.
    attached: u64,
    responses_saved: u64,
    /// The total cost of all unread replies.
    unread: u64,
    /// Memory is short while `unread` is at least this much.
    unread_max: u64,
}

impl Watches {
    /// A proxy without clients. It lowers each client's limit to a sixteenth while all clients together have `unread_max`
    /// bytes of unread replies.
    #[must_use]
    pub fn new(config: Config, unread_max: u64, now: Instant) -> Self {
        let mut timers = Timers::default();
        timers.set(Timer::LeaderMonitor, now);
        Self {
            config,
            now,
            out: Vec::new(),
            timers,
            clients: BTreeMap::new(),
            feeds: BTreeMap::new(),
            feeds_by_range: BTreeMap::new(),
            upstreams: BTreeMap::new(),
            leader: LeaderMonitor::default(),
            newest: pb::ResponseHeader::default(),
            last_feed: 0,
            last_upstream: 0,
            last_probe: 0,
            attached: 0,
            responses_saved: 0,
            unread: 0,
            unread_max,
        }
    }

    /// Takes one input at time `now`, and appends the outputs to `out`.
    ///
    /// # Panics
    /// If the driver passes a request that was not asked for, or takes more bytes than were sent.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.now = now;
        match input {
            Input::Open { client, connection, token, requires_leader } => {
                self.open_client(client, connection, token, requires_leader)
            }
            Input::Request { client, request, newest } => self.request(client, request, newest),
            Input::Taken(client, bytes) => self.taken(client, bytes),
            Input::Close(client) => self.remove_client(client),
            Input::Accepted(upstream) => self.monitor_accepted(upstream),
            Input::Response(upstream, response) => self.response(upstream, response),
            Input::Ended(upstream, status) => self.ended(upstream, status),
            Input::Wake => self.wake(),
        }
        out.append(&mut self.out);
    }

    /// When [`Input::Wake`] is due.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.timers.deadline()
    }

    /// How much work sharing saves.
    #[must_use]
    pub fn savings(&self) -> Savings {
        Savings { watchers: self.attached - self.feeds.len() as u64, responses: self.responses_saved }
    }

    fn response(&mut self, upstream: UpstreamId, response: pb::WatchResponse) {
        let Some(&purpose) = self.upstreams.get(&upstream) else { return };
        if let Some(header) = response.header.filter(|header| header.revision >= self.newest.revision) {
            self.newest = header;
        }
        match purpose {
            Purpose::Feed(feed) => self.feed_response(feed, response),
            Purpose::Probe(probe) => self.probe_answered(probe, response),
            Purpose::LeaderMonitor => {}
        }
    }

    fn ended(&mut self, upstream: UpstreamId, status: Status) {
        match self.upstreams.remove(&upstream) {
            // Some clients ignore a canceled watcher, but all of them notice the end of their stream.
            Some(purpose) if status == Error::PausedForRestore.into() => {
                for client in Vec::from_iter(self.clients.keys().copied()) {
                    self.end_client(client, status.clone());
                }
                if matches!(purpose, Purpose::LeaderMonitor) {
                    self.monitor_paused();
                }
            }
            Some(Purpose::Feed(feed)) => self.feed_ended(feed, status),
            Some(Purpose::Probe(probe)) => self.probe_ended(probe, status),
            Some(Purpose::LeaderMonitor) => self.monitor_failed(Some(&status)),
            None => {}
        }
    }

    fn wake(&mut self) {
        while let Some(timer) = self.timers.pop_due(self.now) {
            match timer {
                Timer::Feed(feed) => self.feed_timer(feed),
                Timer::Probe(probe) => self.probe(probe),
                Timer::Progress(client) => self.progress_timer(client),
                Timer::Resume(client) => self.resume_watchers(client),
                Timer::LeaderMonitor => self.monitor_timer(),
            }
        }
    }

    fn connect(&mut self, purpose: Purpose, connect: Connect) -> UpstreamId {
        self.last_upstream += 1;
        let upstream = UpstreamId(self.last_upstream);
        self.upstreams.insert(upstream, purpose);
        self.out.push(Output::Connect(upstream, connect));
        upstream
    }

    /// Closes `upstream`, unless it has ended already.
    fn disconnect(&mut self, upstream: Option<UpstreamId>) {
        if let Some(upstream) = upstream.filter(|upstream| self.upstreams.remove(upstream).is_some()) {
            self.out.push(Output::Disconnect(upstream));
        }
    }

    /// Asserts that watchers, feeds, upstreams and timers refer to each other correctly, in O(n).
    ///
    /// # Panics
    /// If they do not.
    pub fn check_deep(&self) {
        let mut attached = 0;
        for (&id, client) in &self.clients {
            for (&watch_id, watcher) in &client.watchers {
                let Some(feed) = watcher.feed else {
                    let will_resume = client.is_full || self.timers.is_set(Timer::Resume(id));
                    assert!(will_resume, "watcher {watch_id} of {id:?} is paused, but its client has room");
                    continue;
                };
                attached += 1;
                let feed = &self.feeds[&feed];
                assert!(feed.watchers.contains(&(id, watch_id)), "{feed:?} lacks watcher {watch_id} of {id:?}");
                assert!(feed.next <= watcher.complete + 1, "{feed:?} is ahead of {watcher:?}");
            }
            for (&number, creation) in &client.creations {
                assert_eq!(creation.answer.is_none(), self.timers.is_set(Timer::Probe((id, number))), "{client:?}");
            }
            assert!(client.postponed.is_none() || !client.creations.is_empty(), "{client:?}");
            assert_eq!(client.round.is_some(), self.timers.is_set(Timer::Progress(id)), "{client:?}");
        }
        for (&id, feed) in &self.feeds {
            assert!(!feed.watchers.is_empty() && self.timers.is_set(Timer::Feed(id)), "{feed:?}");
        }
        assert_eq!(attached, self.attached);
        assert_eq!(attached, self.feeds.values().map(|feed| feed.watchers.len() as u64).sum::<u64>());
        assert_eq!(self.feeds.len(), self.feeds_by_range.values().map(BTreeSet::len).sum::<usize>());
        let probes: usize = self.clients.values().map(|client| client.creations.len()).sum();
        assert!(self.upstreams.len() <= self.feeds.len() + probes + 1, "{:?}", self.upstreams);
    }
}

/// Whether a stream ended because of the request itself, so that every member would end it in the same way.
fn is_permanent(status: &Status) -> bool {
    use Code::{InvalidArgument, OutOfRange, PermissionDenied, ResourceExhausted, Unauthenticated, Unimplemented};
    matches!(
        status.code,
        InvalidArgument | OutOfRange | PermissionDenied | ResourceExhausted | Unauthenticated | Unimplemented
    )
}

/// Whether a member refused a watcher only because it could not reach the leader to check the client's permissions.
fn is_undecided(response: &pb::WatchResponse) -> bool {
    response.canceled && is_go_string(&response.cancel_reason, Code::Unavailable)
}

#[cfg(test)]
mod tests;
