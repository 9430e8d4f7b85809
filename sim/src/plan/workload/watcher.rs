//! A watch client with several watchers on one stream. It reads messages at its own pace. If the stream breaks, the
//! watchers resume where they stopped.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::request::KeyRange;
use quorate_core::{Blob, Revision};

use super::Generator;
use super::watch_ids::{Outcome, WatchIds};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::wire;

/// The options of a watcher, for all its connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchOptions {
    /// The keys to watch.
    pub range: KeyRange,
    /// Filters puts out.
    pub no_put: bool,
    /// Filters deletes out.
    pub no_delete: bool,
    /// Asks for the previous state of each changed key.
    pub prev_kv: bool,
    /// Asks for progress notifications when nothing changes.
    pub progress_notify: bool,
}

impl WatchOptions {
    fn everything() -> Self {
        let range = KeyRange::From(Blob::copy(&[0]));
        Self { range, no_put: false, no_delete: false, prev_kv: true, progress_notify: false }
    }

    fn is_everything(&self) -> bool {
        *self == Self::everything()
    }
}

/// What a watcher receives.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Notification {
    /// The watcher was created on a member.
    Created {
        /// The first revision asked for; `None`: from now on.
        from: Option<Revision>,
        /// The store's revision at that time.
        header: Revision,
        /// The machine of that member.
        member: usize,
    },
    /// Events; the fragments of a response are joined.
    Events {
        /// The store's revision.
        header: Revision,
        /// The events.
        events: Vec<mvccpb::Event>,
    },
    /// Every event up to this revision has been sent.
    Progress(Revision),
    /// The watcher was canceled, since events that it still needed are compacted. This is the compacted revision.
    Compacted(Revision),
}

/// A request for a progress notification to all watchers of a stream.
#[must_use]
pub(crate) fn progress_request() -> pb::WatchRequest {
    request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
}

fn request(request: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(request) }
}

/// The state that the `watch` oracle keeps for a watcher, across all its connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchChecker {
    pub(crate) watcher: Option<quorate_jepsen::watch::Watcher>,
    /// The member that has sent the latest checked notification.
    pub(crate) member: usize,
    /// The revision in the header of the watcher's creation, or of its last events.
    pub(crate) announced: Revision,
    /// Short descriptions of the latest notifications, for error messages.
    pub(crate) recent: VecDeque<String>,
}

/// A watcher over all its connections.
#[derive(Clone, Debug)]
pub(crate) struct Watcher {
    /// What it wants.
    pub options: WatchOptions,
    /// What it has received since the checker last looked.
    pub notifications: Vec<Notification>,
    /// What the checker remembers of this watcher.
    pub checker: WatchChecker,
    /// How many notifications of changes it has received.
    changes: usize,
    /// The first revision that the present stream was asked for; `None`: from now on.
    from: Option<Revision>,
    /// The member at the other end of the present stream.
    member: usize,
    /// The compacted revision, if that canceled the watcher.
    compacted: Option<Revision>,
    /// The first revision to ask for on the next stream; `None`: from now on.
    pub next: Option<Revision>,
    /// The watcher was canceled permanently.
    pub finished: bool,
    /// The client has asked to cancel it.
    is_unwanted: bool,
    /// It has been created on the present stream.
    live: bool,
    /// When it last received a message for itself alone.
    pub(super) last_message_at: Nanos,
    /// It asks for large responses in fragments.
    takes_fragments: bool,
    /// The watch ID that it asks for; 0 leaves the choice to the member.
    wanted_id: i64,
    /// Events of an incomplete response.
    partial: Vec<mvccpb::Event>,
}

/// A message that the client has not read yet.
#[derive(Clone, Debug)]
struct Unread {
    message: Bytes,
    bytes: u64,
}

/// A client of watches.
#[derive(Clone, Debug)]
pub(crate) struct WatchClient {
    generator: Generator,
    /// The member that it talks to.
    pub member: usize,
    /// The number of its stream.
    pub connection: u64,
    /// The stream is open.
    pub connected: bool,
    /// All watchers, except those dropped by `drop_finished`.
    pub watchers: Vec<Watcher>,
    /// The watch IDs of the present stream.
    ids: WatchIds,
    /// The ID of a watcher that was just canceled. The next one asks for it.
    free_id: Option<i64>,
    unread: VecDeque<Unread>,
    /// The events of the message read last.
    events: Vec<mvccpb::Event>,
    /// The client is reading a message. It reads one at a time.
    pub reading: bool,
    /// The client occasionally reads slowly.
    slow: bool,
    /// One of its watchers always watches all keys from the beginning. The events of that one show which operations of
    /// unknown outcome took effect.
    audits: bool,
    /// A watcher of the present stream was not authorized, and all creates have been answered.
    pub refused: bool,
    /// A watcher of the present stream was not authorized.
    is_unauthorized: bool,
    /// Of dropped watchers: the number of notifications of changes, and the highest compacted revision.
    finished_totals: (usize, Option<Revision>),
}

impl WatchClient {
    /// How many notifications of changes its watchers have received.
    pub(crate) fn changes(&self) -> usize {
        self.finished_totals.0 + self.watchers.iter().map(|watcher| watcher.changes).sum::<usize>()
    }

    /// Creates a client that starts on `member`.
    #[must_use]
    pub(crate) fn new(generator: Generator, member: usize, audits: bool) -> Self {
        Self {
            generator,
            audits,
            member,
            connection: 0,
            connected: false,
            watchers: Vec::new(),
            ids: WatchIds::default(),
            free_id: None,
            unread: VecDeque::new(),
            events: Vec::new(),
            reading: false,
            slow: !audits,
            refused: false,
            is_unauthorized: false,
            finished_totals: (0, None),
        }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.generator.reseed(sample);
    }

    /// Draws new watchers, until `wanted` are not finished.
    pub(crate) fn draw_watchers(&mut self, newest: Revision, wanted: usize) -> Vec<Watcher> {
        let mut new = Vec::new();
        if self.audits && self.watchers.iter().all(|watcher| watcher.finished || !watcher.options.is_everything()) {
            let from =
                self.watchers.iter().map(|watcher| watcher.compacted).max().flatten().max(self.finished_totals.1);
            new.push(Watcher {
                next: from.or(Some(Revision(1))),
                ..Watcher::of(WatchOptions::everything(), Vec::new())
            });
        }
        let unfinished = self.watchers.iter().filter(|watcher| !watcher.finished && !watcher.is_unwanted).count();
        while unfinished + new.len() < wanted {
            new.push(self.draw(newest));
        }
        if self.generator.chance(1, 4) {
            // The store refuses a negative revision, whatever else is on the stream.
            let start = -1 - self.generator.below(3).cast_signed();
            new.push(Watcher { next: Some(Revision(start)), ..self.draw(newest) });
        }
        new
    }

    /// Opens a stream on `member`. Returns the requests to send: every unfinished watcher from where it broke, and the
    /// new ones.
    pub(crate) fn connect(&mut self, member: usize, new: Vec<Watcher>) -> Vec<pb::WatchRequest> {
        self.member = member;
        self.connection += 1;
        self.connected = true;
        (self.ids, self.free_id) = (WatchIds::default(), None);
        self.unread.clear();
        self.reading = false;
        self.is_unauthorized = false;
        self.watchers.iter_mut().for_each(|watcher| watcher.finished |= watcher.is_unwanted);
        self.drop_finished();
        self.watchers.extend(new);
        self.create_from(0)
    }

    /// Creates more watchers on the open stream. Returns the requests to send.
    pub(crate) fn add(&mut self, new: Vec<Watcher>) -> Vec<pb::WatchRequest> {
        let first = self.watchers.len();
        self.watchers.extend(new);
        self.create_from(first)
    }

    /// The requests that create the unfinished watchers from number `first` on.
    fn create_from(&mut self, first: usize) -> Vec<pb::WatchRequest> {
        let mut requests = Vec::new();
        let watchers = self.watchers.iter_mut().enumerate().skip(first);
        for (number, watcher) in watchers.filter(|(_, watcher)| !watcher.finished) {
            let mut create = watcher.reconnect(self.member);
            if create.start_revision < 0 {
                watcher.finished = true;
            } else if !watcher.options.is_everything()
                && let Some(id) = self.free_id.take()
            {
                create.watch_id = id;
            }
            self.ids.request(number, &create);
            requests.push(request(RequestUnion::CreateRequest(create)));
        }
        requests
    }

    /// Draws the ID of a watcher on the open stream to cancel, if there is one. One that sees everything stays.
    pub(crate) fn draw_unwanted(&mut self) -> Option<i64> {
        let may_go = |number: &usize| {
            let watcher = &self.watchers[*number];
            // An unanswered create could be given the ID before the cancel arrives.
            self.ids.is_settled()
                && watcher.is_live()
                && !watcher.is_unwanted
                && !(self.audits && watcher.options.is_everything())
        };
        let ids: Vec<i64> = self.ids.in_use().filter(|(_, number)| may_go(number)).map(|(id, _)| id).collect();
        let choice = usize::try_from(self.generator.below(ids.len().max(1) as u64)).expect("few watchers");
        ids.get(choice).copied()
    }

    /// Usually draws a watcher of the recent past, to be canceled right after it is created, and a successor that starts
    /// at the `oldest` revision. The member is still reading the history for the first when the second takes its ID.
    /// Returns both watchers and that ID.
    ///
    /// Call this only if every create has been answered, so that the ID is free.
    pub(crate) fn draw_short_lived(&mut self, oldest: Revision, newest: Revision) -> Option<([Watcher; 2], i64)> {
        let mut rng = self.generator.rng().split(0x5407);
        // `cancel` passes this ID on, because it is not a multiple of 3. No other watcher of the stream asks for it.
        let id = self.free_id.unwrap_or(1_000 + 3 * i64::try_from(self.watchers.len()).expect("few watchers"));
        let options = WatchOptions { no_delete: true, prev_kv: rng.chance(1, 2), ..WatchOptions::everything() };
        let watcher = |start| Watcher { next: Some(start), wanted_id: id, ..Watcher::of(options.clone(), Vec::new()) };
        rng.chance(2, 3).then(|| ([Revision(oldest.0.midpoint(newest.0).max(1)), oldest].map(watcher), id))
    }

    /// Cancels the watcher with this ID on the open stream. Returns the request to send. What was sent before the member
    /// gets it still arrives.
    pub(crate) fn cancel(&mut self, watch_id: i64) -> pb::WatchRequest {
        for number in self.ids.possible_owners(watch_id) {
            self.watchers[number].is_unwanted = true;
            // A request cannot name 0.
            self.free_id = (watch_id % 3 != 0).then_some(watch_id);
        }
        request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }))
    }

    /// Whether to cancel a watcher and to create others on the open stream.
    pub(crate) fn wants_other_watchers(&mut self) -> bool {
        self.generator.chance(1, 4)
    }

    /// Drops watchers that are finished and checked.
    fn drop_finished(&mut self) {
        let Self { watchers, finished_totals, .. } = self;
        watchers.retain(|watcher| {
            let is_gone = watcher.finished && watcher.notifications.is_empty();
            if is_gone {
                *finished_totals = (finished_totals.0 + watcher.changes, finished_totals.1.max(watcher.compacted));
            }
            !is_gone
        });
    }

    fn draw(&mut self, newest: Revision) -> Watcher {
        let generator = &mut self.generator;
        let mut range = generator.keys();
        while let KeyRange::Bounded { start, end } = &range
            && end <= start
        {
            range = generator.keys(); // Such a range is refused, which other tests check.
        }
        let next = match generator.below(12) {
            // What is left of all history comes in long responses.
            0 => Some(self.finished_totals.1.unwrap_or(Revision(1))),
            1..3 => {
                let back = generator.below(200).cast_signed();
                Some(Revision((newest.0 - back).max(1)))
            }
            3..6 => Some(Revision(newest.0 + generator.below(50).cast_signed() + 1)),
            _ => None,
        };
        let options = WatchOptions {
            range,
            no_put: generator.chance(1, 10),
            no_delete: generator.chance(1, 10),
            prev_kv: generator.chance(1, 2),
            progress_notify: generator.chance(1, 3),
        };
        let takes_fragments = generator.chance(2, 3);
        // Small IDs collide with each other and with those that the member assigns.
        let mut ids = generator.rng().split(0x1D5);
        let wanted_id = match ids.below(8) {
            0..3 => 1 + ids.below(6).cast_signed(),
            3 => [i64::MIN, -2, 1 << 40, i64::MAX][usize::try_from(ids.below(4)).expect("below 4")],
            _ => 0,
        };
        Watcher { next, takes_fragments, wanted_id, ..Watcher::of(options, Vec::new()) }
    }

    /// The stream has ended.
    pub(crate) fn disconnected(&mut self) {
        self.connected = false;
        for watcher in &mut self.watchers {
            watcher.live = false;
        }
        self.unread.clear();
        self.reading = false;
    }

    /// A message arrived.
    pub(crate) fn arrived(&mut self, message: Bytes, bytes: u64) {
        self.unread.push_back(Unread { message, bytes });
    }

    /// Whether there is a message to be read.
    #[must_use]
    pub(crate) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// The events of the message read last.
    pub(crate) fn take_events(&mut self) -> Vec<mvccpb::Event> {
        std::mem::take(&mut self.events)
    }

    /// Draws how long reading a message takes.
    pub(crate) fn read_delay(&mut self) -> Nanos {
        match self.generator.below(if self.slow { 500 } else { 1 }) {
            1..6 => self.generator.below(3 * SECOND),
            6 => self.generator.below(15 * SECOND),
            _ => MILLI / 10,
        }
    }

    /// Whether to ask for progress on the open stream.
    pub(crate) fn wants_progress(&mut self) -> bool {
        self.generator.chance(1, 3)
    }

    /// Whether to talk to another member: at random, or because no watcher sees everything any more.
    pub(crate) fn wants_to_switch(&mut self) -> bool {
        let blind =
            self.audits && self.watchers.iter().all(|watcher| watcher.finished || !watcher.options.is_everything());
        self.generator.chance(1, 20) || blind
    }

    /// Whether to move to a member that lags. The watchers then start in that member's future.
    pub(crate) fn wants_lagging_member(&mut self) -> bool {
        self.generator.chance(1, 3)
    }

    /// Sets whether the client occasionally reads slowly.
    pub(crate) fn set_slow(&mut self, slow: bool) {
        self.slow = slow && !self.audits;
    }

    /// Draws the pause before the next step.
    pub(crate) fn think_time(&mut self) -> Nanos {
        100 * MILLI + self.generator.below(2 * SECOND)
    }

    /// Draws one of these members.
    pub(crate) fn pick(&mut self, members: &[usize]) -> usize {
        members[usize::try_from(self.generator.below(members.len() as u64)).expect("few members")]
    }

    /// Reads one message at `now`. Returns its revision, and the bytes that the member may send again.
    ///
    /// # Errors
    /// The message breaks the protocol.
    pub(crate) fn read(&mut self, now: Nanos) -> Result<(Revision, u64), String> {
        let Unread { message, bytes } = self.unread.pop_front().expect("there is something to read");
        let response: pb::WatchResponse = wire::message(message);
        let header = Revision(response.header.as_ref().map_or(0, |header| header.revision));
        if response.created {
            let (number, outcome) = self.ids.answer(&response)?;
            self.is_unauthorized |= outcome == Outcome::Unauthorized;
            self.refused = self.is_unauthorized && self.ids.is_settled();
            self.watchers[number].finished |= outcome == Outcome::Invalid;
            if outcome != Outcome::Created {
                return Ok((header, bytes));
            }
        }
        if response.watch_id == -1 {
            if response.canceled || !response.events.is_empty() {
                return Err(format!("unexpected message for the whole stream: {response:?}"));
            }
            for (_, number) in self.ids.in_use() {
                let watcher = &mut self.watchers[number];
                if !watcher.live || watcher.finished {
                    continue;
                }
                watcher.progress(header)?;
            }
            return Ok((header, bytes));
        }
        let Some(number) = self.ids.watcher(response.watch_id) else {
            // A cancel request gets its reply even if a compaction has canceled the watcher first.
            if response.canceled && response.compact_revision == 0 && self.ids.compacted.remove(&response.watch_id) {
                return Ok((header, bytes));
            }
            return Err(format!("no such watcher: {response:?}"));
        };
        if response.canceled {
            self.ids.release(response.watch_id);
            self.ids.compacted.extend((response.compact_revision != 0).then_some(response.watch_id));
        }
        self.events.clone_from(&response.events);
        self.watchers[number].last_message_at = now;
        self.watchers[number].receive(response, header)?;
        Ok((header, bytes))
    }
}

impl Watcher {
    /// Returns the request that creates this watcher, resuming after its last event.
    #[must_use]
    pub(crate) fn create(&self) -> pb::WatchCreateRequest {
        let (key, range_end) = wire::key_range(&self.options.range);
        let options = &self.options;
        let filters = [(options.no_put, 0), (options.no_delete, 1)];
        pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: self.next.map_or(0, |next| next.0),
            progress_notify: options.progress_notify,
            filters: filters.iter().filter(|(on, _)| *on).map(|(_, filter)| *filter).collect(),
            prev_kv: options.prev_kv,
            watch_id: self.wanted_id,
            fragment: self.takes_fragments,
        }
    }

    /// Returns the request that recreates this watcher on a new stream to `member`.
    pub(crate) fn reconnect(&mut self, member: usize) -> pb::WatchCreateRequest {
        self.member = member;
        self.live = false;
        self.partial.clear();
        self.create()
    }

    /// The watcher that this encoded request creates.
    ///
    /// # Errors
    /// Returns an error if the bytes are not a valid create request.
    pub(crate) fn from_create(create: Bytes) -> Result<Self, prost::DecodeError> {
        let create = pb::WatchCreateRequest::decode(create)?;
        let options = WatchOptions {
            range: wire::keys_of(create.key, create.range_end),
            no_put: create.filters.contains(&0),
            no_delete: create.filters.contains(&1),
            prev_kv: create.prev_kv,
            progress_notify: create.progress_notify,
        };
        let next = (create.start_revision != 0).then_some(Revision(create.start_revision));
        Ok(Self { next, takes_fragments: create.fragment, wanted_id: create.watch_id, ..Self::of(options, Vec::new()) })
    }

    /// Whether it has been created on the present stream, and was not canceled.
    #[must_use]
    pub(crate) fn is_live(&self) -> bool {
        self.live && !self.finished
    }

    /// Whether a progress notification is overdue. `newest` is the store's revision. Members send one every 5 s, and
    /// one interval later if something was in the way.
    #[must_use]
    pub(crate) fn lacks_progress(&self, now: Nanos, newest: Revision) -> bool {
        let waits = self.from.is_some_and(|from| from > newest);
        self.options.progress_notify && self.is_live() && !waits && now > self.last_message_at + 12 * SECOND
    }

    /// A watcher that has received these notifications.
    #[must_use]
    pub(crate) fn of(options: WatchOptions, told: Vec<Notification>) -> Self {
        Self {
            options,
            notifications: told,
            checker: WatchChecker::default(),
            changes: 0,
            from: None,
            member: 0,
            compacted: None,
            next: None,
            finished: false,
            is_unwanted: false,
            live: false,
            last_message_at: 0,
            takes_fragments: true,
            wanted_id: 0,
            partial: Vec::new(),
        }
    }

    /// Handles a response.
    ///
    /// # Errors
    /// The response breaks the protocol.
    pub(crate) fn receive(&mut self, response: pb::WatchResponse, header: Revision) -> Result<(), String> {
        if self.finished {
            return Err(format!("a message to a canceled watcher: {response:?}"));
        }
        if response.created {
            if self.live || response.canceled || !response.events.is_empty() {
                return Err(format!("unexpected answer to a create: {response:?}"));
            }
            self.live = true;
            self.from = self.next;
            self.notifications.push(Notification::Created { from: self.next, header, member: self.member });
            self.next.get_or_insert(header.next());
            return Ok(());
        }
        if !self.live {
            return Err(format!("a message before the answer to the create: {response:?}"));
        }
        if response.fragment && !self.takes_fragments {
            return Err(format!("a fragment, although fragmentation was not requested: {response:?}"));
        }
        if response.events.is_empty() && !self.partial.is_empty() {
            return Err(format!("a message instead of the next fragment: {response:?}"));
        }
        if response.canceled {
            if response.compact_revision == 0 && self.is_unwanted {
                self.finished = true;
                return Ok(());
            }
            if response.compact_revision == 0 {
                return Err(format!("canceled for no reason: {response:?}"));
            }
            self.finished = true;
            self.compacted = Some(Revision(response.compact_revision));
            self.notifications.push(Notification::Compacted(Revision(response.compact_revision)));
            return Ok(());
        }
        if response.events.is_empty() {
            return self.progress(header);
        }
        self.partial.extend(response.events);
        if !response.fragment {
            let events = std::mem::take(&mut self.partial);
            let last = events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision).max();
            self.next = last.map(|last| Revision(last + 1));
            self.changes += 1;
            self.notifications.push(Notification::Events { header, events });
        }
        Ok(())
    }

    /// Handles a progress notification. Its revision must not go backwards, because etcd's clients resume after that
    /// revision. They would then receive duplicate events, or events that they did not request.
    pub(super) fn progress(&mut self, revision: Revision) -> Result<(), String> {
        if let Some(next) = self.next.filter(|next| revision.next() < *next) {
            return Err(format!("progress to {revision} for a watcher that waits for {next}"));
        }
        self.notifications.push(Notification::Progress(revision));
        self.next = Some(revision.next());
        Ok(())
    }
}
