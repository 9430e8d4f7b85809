//! A client's stream: its requests, its watchers, and the limit on its unread replies.
//!
//! A slow client never holds up a feed, because that would stall the other watchers, and eventually the whole connection
//! to the member. Its watchers are *paused* instead: they leave their feeds, and catch up when the client has room again.
//! Members read ahead for each watcher that resumes, and that work is lost if the client is full again. Watchers therefore resume in
//! growing groups, for as long as the client keeps up.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::Instant;
use quorate_core::error::Error;

use super::creation::Creation;
use super::feed::{Event, FeedId, Range};
use super::progress::Round;
use super::timers::Timer;
use super::{ClientId, Output, Token, WatcherId, Watches, cost};
use crate::budget;
use crate::memory::Hold;
use crate::service::watch::{WatchReply, fragments};
use crate::status::Status;

/// A member sends no progress notifications while a feed has events. If a watcher's filter drops all of those events,
/// the proxy sends the watcher a notification after this long.
const FILTERED_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The most create requests of one client that wait for members at the same time.
const CREATIONS_MAX: usize = 128;

/// While memory is short, a client is paused at its usual limit divided by this number.
const SHORT_PART: u64 = 16;

/// The shortest time between two groups of a client's watchers that resume.
const RESUME_INTERVAL: Duration = Duration::from_millis(20);
/// The next group waits for at most this long until the previous one has caught up.
const GROUP_TIME_MAX: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Client {
    pub(super) connection: budget::Client,
    pub(super) token: Option<Token>,
    pub(super) requires_leader: bool,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    /// The next ID to try for a watcher whose request names none.
    pub(super) next_id: i64,
    /// The unanswered create requests, by the numbers of their probes, which follow the order of the requests.
    pub(super) creations: BTreeMap<u64, Creation>,
    /// A cancel or progress request that waits for the creations before it. No request is read until it is handled.
    pub(super) postponed: Option<RequestUnion>,
    /// The progress request that is being answered.
    pub(super) round: Option<Round>,
    /// The driver was asked for the next request.
    is_reading: bool,
    /// The cost of the replies that the client has not read.
    unread: u64,
    /// Set when `unread` reaches the limit, and cleared when it has fallen to half of the limit.
    pub(super) is_full: bool,
    /// The number of watchers that have resumed since the client was last full.
    resumed: usize,
    /// The watchers that have resumed last.
    group: Vec<i64>,
    group_began: Instant,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) range: Range,
    /// `None` while the watcher is paused.
    pub(super) feed: Option<FeedId>,
    /// The start revision in the request; 0 is "from now on".
    start: i64,
    /// The watcher has got all of its events up to this revision.
    pub(super) complete: i64,
    /// Events before this revision are dropped. It follows `complete` only when the watcher changes its upstream,
    /// because old versions of etcd let progress notifications overtake events.
    next: i64,
    /// The revision in the header of the watcher's creation, or of its last events. The watcher is catching up until it has
    /// the events up to this revision. It then gets one revision per reply, even if its feed has to catch up.
    announced: i64,
    no_put: bool,
    no_delete: bool,
    fragment: bool,
    progress_notify: bool,
    last_reply: Instant,
    _memory: Hold,
}

impl Watcher {
    /// A watcher whose first event has revision `next` or a later one. It was created at revision `announced`.
    pub(super) fn new(
        range: Range,
        create: &pb::WatchCreateRequest,
        next: i64,
        announced: i64,
        now: Instant,
        memory: Hold,
    ) -> Self {
        use pb::watch_create_request::FilterType;
        Self {
            range,
            feed: None,
            start: create.start_revision,
            complete: next - 1,
            next,
            announced,
            no_put: create.filters.contains(&(FilterType::Noput as i32)),
            no_delete: create.filters.contains(&(FilterType::Nodelete as i32)),
            fragment: create.fragment,
            progress_notify: create.progress_notify,
            last_reply: now,
            _memory: memory,
        }
    }

    /// Prepares the watcher for another upstream. Returns the first revision that it needs.
    pub(super) fn resume(&mut self) -> i64 {
        self.next = self.complete + 1;
        self.next
    }

    fn wants(&self, event: &Event) -> bool {
        event.revision >= self.next && !(if event.is_delete { self.no_delete } else { self.no_put })
    }
}

impl Watches {
    pub(super) fn client(&mut self, id: ClientId) -> &mut Client {
        self.clients.get_mut(&id).expect("nothing refers to a client after its stream has ended")
    }

    pub(super) fn watcher(&mut self, (client, id): WatcherId) -> &mut Watcher {
        self.client(client).watchers.get_mut(&id).expect("nothing refers to a watcher after it was removed")
    }

    pub(super) fn open_client(
        &mut self,
        id: ClientId,
        connection: budget::Client,
        token: Option<Token>,
        requires_leader: bool,
    ) {
        if requires_leader && self.leader.is_lost {
            return self.out.push(Output::End(id, Error::NoLeader.into()));
        }
        let client = Client {
            connection,
            token,
            requires_leader,
            watchers: BTreeMap::new(),
            next_id: 0,
            creations: BTreeMap::new(),
            postponed: None,
            round: None,
            is_reading: false,
            unread: 0,
            is_full: false,
            resumed: 0,
            group: Vec::new(),
            group_began: Instant::default(),
        };
        self.clients.insert(id, client);
        self.read_request(id);
    }

    pub(super) fn end_client(&mut self, id: ClientId, status: Status) {
        self.remove_client(id);
        self.out.push(Output::End(id, status));
    }

    pub(super) fn remove_client(&mut self, id: ClientId) {
        let Some(client) = self.clients.remove(&id) else { return };
        self.unread -= client.unread;
        for (watch_id, watcher) in client.watchers {
            self.leave_feed(watcher.feed, (id, watch_id));
        }
        for (number, creation) in client.creations {
            self.disconnect(creation.upstream);
            self.timers.cancel(Timer::Probe((id, number)));
        }
        self.timers.cancel(Timer::Progress(id));
        self.timers.cancel(Timer::Resume(id));
    }

    /// Asks for the client's next request, if it could begin and its reply would have room.
    pub(super) fn read_request(&mut self, id: ClientId) {
        let client = self.client(id);
        if !client.is_reading && !client.is_full && client.postponed.is_none() && client.creations.len() < CREATIONS_MAX
        {
            client.is_reading = true;
            self.out.push(Output::ReadRequest(id));
        }
    }

    pub(super) fn request(&mut self, id: ClientId, request: pb::WatchRequest, newest: i64) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        assert!(std::mem::take(&mut client.is_reading), "no request of {id:?} was asked for");
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.begin_creation(id, create, newest),
            other => client.postponed = other,
        }
        self.continue_requests(id);
    }

    /// Handles the postponed request, unless creations precede it, and asks for the next request.
    pub(super) fn continue_requests(&mut self, id: ClientId) {
        let client = self.client(id);
        match client.postponed.take_if(|_| client.creations.is_empty()) {
            Some(RequestUnion::CancelRequest(cancel)) if client.watchers.contains_key(&cancel.watch_id) => {
                self.cancel((id, cancel.watch_id), Some(self.newest), 0);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(id),
            // Members also ignore a request to cancel an unknown watcher.
            _ => {}
        }
        self.read_request(id);
    }

    /// Removes a watcher and tells its client. `compact_revision` is 0 if the client asked for this.
    pub(super) fn cancel(&mut self, id: WatcherId, header: Option<pb::ResponseHeader>, compact_revision: i64) {
        let (client, watch_id) = id;
        self.release_held_replies(client);
        let feed = self.client(client).watchers.remove(&watch_id).and_then(|watcher| watcher.feed);
        self.leave_feed(feed, id);
        self.reply(client, WatchReply { header, watch_id, canceled: true, compact_revision, ..WatchReply::default() });
        self.stop_awaiting(id);
    }

    /// Returns the cost of unread replies at which a client is paused.
    fn unread_limit(&self) -> u64 {
        self.config.unread_bytes_max / if self.unread >= self.unread_max { SHORT_PART } else { 1 }
    }

    pub(super) fn taken(&mut self, id: ClientId, bytes: u64) {
        let limit = self.unread_limit();
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.unread = client.unread.checked_sub(bytes).expect("a client reads only what was sent");
        self.unread -= bytes;
        if client.is_full && client.unread <= limit / 2 {
            client.is_full = false;
            client.resumed = 0;
            if !self.timers.is_set(Timer::Resume(id)) {
                self.resume_watchers(id);
            }
            self.read_request(id);
        }
    }

    /// Resumes the next group of paused watchers, if the client has room and the previous group has had its turn.
    pub(super) fn resume_watchers(&mut self, id: ClientId) {
        let now = self.now;
        let client = &self.clients[&id];
        let mut paused = Vec::from_iter(client.watchers.iter().filter(|(_, it)| it.feed.is_none()).map(|(id, _)| *id));
        if client.is_full || paused.is_empty() {
            return;
        }
        self.timers.set(Timer::Resume(id), now + RESUME_INTERVAL);
        let mut feeds = client.group.iter().filter_map(|watch_id| client.watchers.get(watch_id)?.feed);
        if now < client.group_began + GROUP_TIME_MAX && feeds.any(|feed| !self.feeds[&feed].is_synced()) {
            return;
        }
        // The watchers take turns, so that one with a long history does not keep the others waiting.
        let had_turn = paused.partition_point(|watch_id| Some(watch_id) <= client.group.last());
        paused.rotate_left(had_turn);
        paused.truncate(client.resumed + 1);
        for &watch_id in &paused {
            self.attach((id, watch_id));
        }
        let client = self.client(id);
        client.resumed += paused.len();
        client.group = paused;
        client.group_began = now;
    }

    /// Sends a reply that no progress notification has to precede.
    pub(super) fn reply(&mut self, id: ClientId, reply: WatchReply) {
        self.reply_or_hold(id, reply, false);
    }

    fn reply_or_hold(&mut self, id: ClientId, reply: WatchReply, is_held: bool) {
        let bytes = cost(&reply);
        self.unread += bytes;
        let limit = self.unread_limit();
        let client = self.client(id);
        client.unread += bytes;
        client.is_full |= client.unread >= limit;
        match client.round.as_mut().filter(|_| is_held) {
            Some(round) => round.held.push(reply),
            None => self.out.push(Output::Reply(id, reply)),
        }
    }

    /// Passes a feed's `events` to one of its watchers. They are whole revisions, and `last` is the highest of them.
    pub(super) fn deliver_events(&mut self, id: WatcherId, header: pb::ResponseHeader, events: &[Event], last: i64) {
        let (now, fragment_bytes) = (self.now, self.config.fragment_bytes);
        let client = self.client(id.0);
        let (is_full, limit) = (client.is_full, client.revision_limit());
        let watcher = self.watcher(id);
        let wanted: Vec<&Event> = events.iter().filter(|event| watcher.wants(event)).collect();
        if wanted.is_empty() {
            let is_due = now.since(watcher.last_reply) >= FILTERED_PROGRESS_INTERVAL;
            if is_due && last >= watcher.next {
                self.notify_progress(id, pb::ResponseHeader { revision: last, ..header });
            }
        } else if is_full {
            let feed = watcher.feed.take();
            return self.leave_feed(feed, id);
        } else {
            watcher.last_reply = now;
            let may_split = watcher.fragment;
            let is_live = wanted[0].revision > watcher.announced;
            watcher.announced = if is_live { wanted[wanted.len() - 1].revision } else { header.revision };
            let is_held = |event: &Event| event.revision > limit;
            for part in
                wanted.chunk_by(|a, b| if is_live { a.revision == b.revision } else { is_held(a) == is_held(b) })
            {
                let header = if is_live { pb::ResponseHeader { revision: part[0].revision, ..header } } else { header };
                let events = part.iter().map(|event| event.bytes.clone()).collect();
                let reply = WatchReply { header: Some(header), watch_id: id.1, events, ..WatchReply::default() };
                for reply in if may_split { fragments(reply, fragment_bytes) } else { vec![reply] } {
                    self.reply_or_hold(id.0, reply, is_held(part[0]));
                }
            }
        }
        let watcher = self.watcher(id);
        (watcher.next, watcher.complete) = (watcher.next.max(last + 1), watcher.complete.max(last));
        self.watcher_advanced(id, false);
    }

    /// Tells a watcher that its feed has sent all events up to the revision of `header`. `is_periodic`: the member sent
    /// this by itself, because the feed was idle.
    pub(super) fn deliver_progress(&mut self, id: WatcherId, header: pb::ResponseHeader, is_periodic: bool) {
        if is_periodic {
            self.notify_progress(id, header);
        }
        let watcher = self.watcher(id);
        let is_synced = header.revision >= watcher.complete.max(watcher.start);
        watcher.complete = watcher.complete.max(header.revision);
        self.watcher_advanced(id, is_synced);
    }

    /// Sends a watcher a progress notification, if it wants them and this one does not take it back.
    fn notify_progress(&mut self, id: WatcherId, header: pb::ResponseHeader) {
        let now = self.now;
        let client = self.client(id.0);
        let (is_full, is_held) = (client.is_full, header.revision > client.revision_limit());
        let watcher = self.watcher(id);
        if watcher.progress_notify && !is_full && header.revision >= watcher.complete.max(watcher.start) {
            watcher.last_reply = now;
            let reply = WatchReply { header: Some(header), watch_id: id.1, ..WatchReply::default() };
            self.reply_or_hold(id.0, reply, is_held);
        }
    }
}
