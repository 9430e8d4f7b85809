//! Feeds: watches on members, each of which serves any number of watchers of one key range.
//!
//! A watcher may be on any feed that is not ahead of it. If there is none, it gets a feed of its own. Once that feed
//! has caught up, its watchers move to an older feed of the same range.
//!
//! A feed continues on the next member when its member fails, loses its leader or stops answering. It requests progress
//! regularly, so that a feed without events also resumes at a recent revision, which is unlikely to be compacted.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_core::watch::POLLED_WATCH;

use super::timers::Timer;
use super::{
    ClientId, Connect, Namespace, Output, Purpose, Token, UpstreamId, WHOLE_STREAM, WatcherId, Watches, is_permanent,
    is_undecided,
};
use crate::client::backoff;
use crate::status::{Code, Status};

/// The time between two progress requests of a feed. It grows by as much for each [`POLLS_PER_INTERVAL`] feeds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_PER_INTERVAL: usize = 1_000;

/// A feed leaves its member after this many polls without a response. The number doubles each time, because a member
/// is also silent while it searches a long history.
const SILENT_POLLS_MIN: u32 = 4;

/// After this many members without a leader, a feed settles for such a member, which still has its history.
const LEADERLESS_MEMBERS_MAX: u32 = 4;

/// A feed that has settled for a member without a leader looks for a better member after this long.
const LEADERLESS_TIME_MAX: Duration = Duration::from_secs(5);

/// A token is given up after this many refusals. One is not enough, because a member may have lost its sessions.
const REFUSALS_MAX: u32 = 3;

/// The number of a feed. Older feeds have lower numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FeedId(u64);

/// The keys of a feed as members know them, whether its events carry previous values, and the token that
/// authorizes it. Watchers with different tokens share no feed, because a member ends only the feed of a revoked token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Range {
    key: Bytes,
    end: Bytes,
    prev_kv: bool,
    token: Option<Token>,
}

impl Range {
    pub(super) fn new(namespace: &Namespace, create: &pb::WatchCreateRequest, token: Option<Token>) -> Self {
        // Unlike in other requests, an empty key is the first key.
        let mut key = if create.key.is_empty() { Bytes::from_static(&[0]) } else { create.key.clone() };
        let mut end = create.range_end.clone();
        namespace.enter_range(&mut key, &mut end);
        Self { key, end, prev_kv: create.prev_kv, token }
    }

    /// The request that watches this range on a member.
    pub(super) fn request(&self, start_revision: i64) -> pb::WatchCreateRequest {
        let Self { key, end: range_end, prev_kv, .. } = self.clone();
        let (watch_id, progress_notify) = (POLLED_WATCH.0, true);
        pb::WatchCreateRequest {
            key,
            range_end,
            prev_kv,
            start_revision,
            watch_id,
            progress_notify,
            ..Default::default()
        }
    }
}

/// An event, encoded once for all watchers.
pub(super) struct Event {
    pub(super) revision: i64,
    pub(super) is_delete: bool,
    /// A `mvccpb.Event`.
    pub(super) bytes: Bytes,
}

impl Event {
    fn new(namespace: &Namespace, mut event: mvccpb::Event) -> Self {
        let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let is_delete = event.r#type() == mvccpb::event::EventType::Delete;
        namespace.leave_kvs(event.kv.iter_mut().chain(&mut event.prev_kv));
        Self { revision, is_delete, bytes: event.encode_to_vec().into() }
    }
}

#[derive(Debug)]
pub(super) struct Feed {
    range: Range,
    pub(super) watchers: BTreeSet<WatcherId>,
    /// The feed delivers all events from this revision on.
    pub(super) next: i64,
    /// The highest compacted revision that a member has reported.
    compacted: i64,
    /// `None` between two attempts.
    connection: Option<Connection>,
    turn: u64,
    silent_polls_max: u32,
    /// Attempts that failed since the last events or progress.
    failures: u32,
    /// Attempts whose member had no leader, since the last watch that a member created.
    leaderless: u32,
    /// Attempts that were refused since the last events or progress.
    refusals: u32,
}

/// A feed's current upstream.
#[derive(Debug)]
struct Connection {
    upstream: UpstreamId,
    requires_leader: bool,
    opened_at: Instant,
    is_created: bool,
    /// The member has sent all events that it had.
    is_synced: bool,
    silent_polls: u32,
}

impl Feed {
    pub(super) fn is_synced(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.is_synced)
    }
}

impl Watches {
    fn feed(&mut self, id: FeedId) -> &mut Feed {
        self.feeds.get_mut(&id).expect("nothing refers to a feed after it was removed")
    }

    /// Puts a watcher on a feed that delivers its next event without a long delay. Adds a feed if there is none.
    pub(super) fn attach(&mut self, id: WatcherId) {
        let watcher = self.watcher(id);
        let (range, next) = (watcher.range.clone(), watcher.resume());
        let fits = |feed: &Feed| feed.next == next || feed.next < next && feed.is_synced();
        match self.feeds_by_range.get(&range).into_iter().flatten().find(|feed| fits(&self.feeds[feed])) {
            Some(&feed) => self.join_feed(feed, id),
            None => self.add_feed(id),
        }
    }

    /// Gives a watcher a feed of its own.
    pub(super) fn add_feed(&mut self, watcher: WatcherId) {
        self.last_feed += 1;
        let (id, range) = (FeedId(self.last_feed), self.watcher(watcher).range.clone());
        self.feeds_by_range.entry(range.clone()).or_default().insert(id);
        let feed = Feed {
            range,
            watchers: BTreeSet::new(),
            next: 0,
            compacted: 0,
            connection: None,
            turn: self.last_feed,
            silent_polls_max: SILENT_POLLS_MIN,
            failures: 0,
            leaderless: 0,
            refusals: 0,
        };
        self.feeds.insert(id, feed);
        self.join_feed(id, watcher);
        self.connect_feed(id);
    }

    fn join_feed(&mut self, id: FeedId, watcher: WatcherId) {
        self.watcher(watcher).feed = Some(id);
        self.feed(id).watchers.insert(watcher);
        self.attached += 1;
    }

    /// Takes a watcher off its feed, if it has one. A feed is removed with its last watcher.
    pub(super) fn leave_feed(&mut self, id: Option<FeedId>, watcher: WatcherId) {
        let Some(id) = id else { return };
        self.attached -= 1;
        let watchers = &mut self.feed(id).watchers;
        watchers.remove(&watcher);
        if !watchers.is_empty() {
            return;
        }
        self.disconnect_feed(id);
        self.timers.cancel(Timer::Feed(id));
        let range = self.feeds.remove(&id).expect("it was just used").range;
        let siblings = self.feeds_by_range.get_mut(&range).expect("every feed is listed under its range");
        siblings.remove(&id);
        if siblings.is_empty() {
            self.feeds_by_range.remove(&range);
        }
    }

    fn watchers_of(&self, id: FeedId) -> Vec<WatcherId> {
        self.feeds[&id].watchers.iter().copied().collect()
    }

    fn disconnect_feed(&mut self, id: FeedId) {
        let connection = self.feed(id).connection.take();
        self.disconnect(connection.map(|connection| connection.upstream));
    }

    /// Continues a feed on the next member, from the first revision that one of its watchers needs.
    fn connect_feed(&mut self, id: FeedId) {
        self.disconnect_feed(id);
        let watchers = self.watchers_of(id);
        let next = watchers.iter().map(|&watcher| self.watcher(watcher).resume()).min().expect("a feed has watchers");
        let feed = self.feed(id);
        (feed.next, feed.turn) = (next, feed.turn + 1);
        // A member reports no progress before it has reached the start revision. So start one revision early, or else
        // progress requests would stay unanswered until the next write.
        let create = feed.range.request((next - 1).max(feed.compacted).max(1));
        let requires_leader = feed.leaderless < LEADERLESS_MEMBERS_MAX;
        let connect = Connect { turn: feed.turn, token: feed.range.token.clone(), requires_leader, create };
        let upstream = self.connect(Purpose::Feed(id), connect);
        self.feed(id).connection = Some(Connection {
            upstream,
            requires_leader,
            opened_at: self.now,
            is_created: false,
            is_synced: false,
            silent_polls: 0,
        });
        self.poll_later(id);
    }

    fn connect_feed_later(&mut self, id: FeedId) {
        self.disconnect_feed(id);
        let feed = self.feed(id);
        let pause = backoff(feed.failures);
        feed.failures = feed.failures.saturating_add(1);
        self.timers.set(Timer::Feed(id), self.now + pause);
    }

    /// Sets the feed's timer to a multiple of [`POLL_INTERVAL`], so that the polls of many feeds share one wake-up.
    fn poll_later(&mut self, id: FeedId) {
        let elapsed = self.now.since(Instant(0)).as_secs() / POLL_INTERVAL.as_secs();
        let due = elapsed + 1 + (self.feeds.len() / POLLS_PER_INTERVAL) as u64;
        self.timers.set(Timer::Feed(id), Instant(0) + Duration::from_secs(due * POLL_INTERVAL.as_secs()));
    }

    /// Sends a progress request to the feed's member, if that has created the watch.
    pub(super) fn poll(&mut self, id: FeedId) {
        if let Some(connection) = self.feeds[&id].connection.as_ref().filter(|connection| connection.is_created) {
            self.out.push(Output::RequestProgress(connection.upstream));
        }
    }

    pub(super) fn feed_timer(&mut self, id: FeedId) {
        let newest = self.newest.revision;
        let feed = self.feed(id);
        let Some(connection) = &mut feed.connection else { return self.connect_feed(id) };
        let awaits_future = connection.is_created && feed.next - 1 > newest;
        connection.silent_polls += u32::from(!awaits_future);
        if connection.silent_polls > feed.silent_polls_max {
            feed.silent_polls_max = (2 * feed.silent_polls_max).min(64 * SILENT_POLLS_MIN);
            return self.connect_feed(id);
        }
        self.poll(id);
        self.poll_later(id);
    }

    pub(super) fn feed_ended(&mut self, id: FeedId, status: Status) {
        if is_permanent(&status) {
            return self.feed_refused(id, &status);
        }
        self.feed(id).leaderless += u32::from(status == Error::NoLeader.into());
        self.connect_feed_later(id);
    }

    /// Retries a feed that a member has refused. If that does not help, ends the streams of its watchers.
    fn feed_refused(&mut self, id: FeedId, status: &Status) {
        let feed = self.feed(id);
        feed.refusals += 1;
        if feed.refusals < REFUSALS_MAX {
            return self.connect_feed_later(id);
        }
        let refused: BTreeSet<ClientId> = feed.watchers.iter().map(|&(client, _)| client).collect();
        for client in refused {
            self.end_client(client, status.clone());
        }
    }

    pub(super) fn feed_response(&mut self, id: FeedId, response: pb::WatchResponse) {
        if response.compact_revision != 0 {
            return self.feed_compacted(id, response.header, response.compact_revision);
        } else if is_undecided(&response) {
            return self.connect_feed_later(id);
        } else if response.canceled {
            // The client was allowed to create its watcher, so its token has expired or its permissions have changed.
            // After this code, etcd's clients log in again and resume their watchers.
            return self.feed_refused(id, &Status::new(Code::Unavailable, response.cancel_reason));
        }
        let (now, header) = (self.now, response.header.unwrap_or_default());
        let events: Vec<Event> = response.events.into_iter().map(|it| Event::new(&self.config.namespace, it)).collect();
        let feed = self.feed(id);
        let connection = feed.connection.as_mut().expect("only a feed's current upstream is known");
        connection.silent_polls = 0;
        if response.created {
            (connection.is_created, connection.is_synced) = (true, header.revision < feed.next);
            feed.leaderless = 0;
            self.poll(id);
            return self.merge(id);
        }
        // The header is ahead of the events while the member sends history.
        let through = events.last().map_or(header.revision, |event| event.revision);
        connection.is_synced |= through == header.revision;
        let is_stopgap = !connection.requires_leader && now.since(connection.opened_at) >= LEADERLESS_TIME_MAX;
        // Events from before `next` do not count as success, because every attempt begins with them.
        if events.is_empty() || through >= feed.next {
            (feed.next, feed.failures, feed.refusals) = (feed.next.max(through + 1), 0, 0);
        }
        let watchers = self.watchers_of(id);
        if events.is_empty() {
            self.feed(id).silent_polls_max = SILENT_POLLS_MIN;
            let is_periodic = response.watch_id != WHOLE_STREAM;
            watchers.into_iter().for_each(|watcher| self.deliver_progress(watcher, header, is_periodic));
            if is_stopgap {
                return self.connect_feed(id);
            }
        } else {
            self.responses_saved += watchers.len() as u64 - 1;
            watchers.into_iter().for_each(|watcher| self.deliver_events(watcher, header, &events, through));
        }
        self.merge(id);
    }

    /// Cancels the watchers that need revisions before `compacted`, and continues for the others.
    fn feed_compacted(&mut self, id: FeedId, header: Option<pb::ResponseHeader>, compacted: i64) {
        self.feed(id).compacted = compacted;
        for watcher in self.watchers_of(id) {
            if self.watcher(watcher).resume() < compacted {
                self.cancel(watcher, header, compacted);
            }
        }
        if self.feeds.contains_key(&id) {
            self.connect_feed(id);
        }
    }

    /// Merges a feed that has just advanced with other synced feeds of its range. The older feed survives, provided
    /// that it is not ahead.
    fn merge(&mut self, id: FeedId) {
        let Some(feed) = self.feeds.get(&id).filter(|feed| feed.is_synced()) else { return };
        let others = self.feeds_by_range[&feed.range].iter().filter(|other| **other != id);
        for other in others.copied().collect::<Vec<_>>() {
            let (older, younger) = (id.min(other), id.max(other));
            if !self.feeds[&other].is_synced() || self.feeds[&older].next > self.feeds[&younger].next {
                continue;
            }
            for watcher in self.watchers_of(younger) {
                self.leave_feed(Some(younger), watcher);
                self.watcher(watcher).resume();
                self.join_feed(older, watcher);
            }
            if younger == id {
                return;
            }
        }
    }
}
