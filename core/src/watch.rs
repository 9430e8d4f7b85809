//! The watch hub, which delivers events to watchers using bounded memory. Each watcher receives every matching event
//! exactly once, in order and in whole revisions. (etcd: Watch)
//!
//! The hub receives the events of each revision right after the store publishes it, so it always knows the exact
//! revision after which a new watcher starts. It requests events that it no longer holds with [`Output::ReadHistory`].
//!
//! # Synced and lagging watchers
//!
//! A watcher is either *synced* or *behind* (etcd calls this "unsynced"). Synced watchers are indexed by key and range,
//! and receive each published revision immediately. Small revisions that are published together share one [`Response`],
//! whose header carries the revision of its last event. The driver sends each of those revisions in its own message.
//!
//! A watcher is behind if it starts in the past, if its client does not read, or if a snapshot skipped revisions. The
//! hub then stores only the next revision that the watcher needs, and queues no events for it. Each step runs one
//! catch-up *pass*, limited in bytes, for up to 512 such watchers. The pass reads from the *ring*, an in-memory buffer
//! of the newest events. If the ring does not reach back far enough, the watchers share one history read instead. A
//! watcher that reaches the newest revision is synced again. `watch::batch` forms the responses of a catch-up.
//!
//! # Memory and backpressure
//!
//! Memory is bounded by [`Config::ring_bytes_max`], plus one pass, plus unfinished batches of the size of eight passes,
//! plus [`Config::stream_bytes_max`] and one response per stream.
//!
//! A stream is *full* when `stream_bytes_max` bytes have been sent but not yet reported as
//! [`Input::Taken`]. Each of its watchers then falls behind at the first event that does not fit, and resumes once the
//! outstanding bytes have dropped to half the limit. Replies to a client's own requests are always sent, so the driver
//! must stop reading requests from a full stream. A stream is also full while the member's [`Room`] has no memory for
//! its next response. Once it has, the stream's watcher that is furthest behind is served before the others. That
//! watcher also goes first if the others have filled the stream again before it could advance.
//!
//! A single revision can exceed all of these limits. `watch::large` bounds the memory for such a revision.
//!
//! # Invariants
//!
//! - A watcher's responses contain exactly the matching events from its start revision up to the last event sent, in
//!   ascending order. No revision is split across two responses.
//! - A progress notification for revision r is sent only after every matching event up to r.
//! - When compaction passes the next revision that a watcher needs, the watcher is canceled with the compacted revision
//!   in the response. Events are never skipped silently. (`testdata/watch/slow.txt`)
//! - A snapshot never moves a watcher back, and does not affect a watcher that waits for a future revision.
//!   (`testdata/watch/restore.txt`)
//!
//! The test `watchers_get_every_event_once_in_order_and_whole` checks the first three invariants.

mod batch;
mod catchup;
mod follow_up;
mod index;
mod large;
mod progress;
mod reads;
mod ring;
mod stream;
mod watcher;

pub use catchup::WatchedKeys;
pub use follow_up::{FOLLOW_UP_INTERVAL, FOLLOW_UP_TIME, FOLLOW_UP_WATCHERS_MAX, POLLED_WATCH};
pub use large::{Changes, RevisionLimits, Unserved};

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::request::{KeyRange, KeyValue};
use crate::rng::Rng;
use crate::store::{Event, RevisionEvents};
use crate::{Instant, JobId, Revision, StreamId, WatchId};

use batch::Unfinished;
use catchup::HistoryRead;
use follow_up::FollowUps;
use index::Index;
use ring::{Ring, SharedEvents};
use stream::Stream;
use watcher::{Watcher, WatcherState};

/// Revisions that are published together share a response of up to this many bytes. A larger response would delay the
/// stream's other watchers.
const JOINED_BYTES_MAX: u64 = 64 << 10;

/// The settings of a [`WatchHub`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// A watcher with `progress_notify` receives a progress notification after this long without events. Values below
    /// 100 ms are raised to 100 ms. etcd's default is 10 minutes.
    pub progress_interval: Duration,
    /// A stream is full when this many bytes of responses are waiting for the client. Its watchers then fall behind.
    pub stream_bytes_max: u64,
    /// The size limit of the in-memory buffer of recent events, which lets most watchers catch up without reading the
    /// backend.
    pub ring_bytes_max: u64,
    /// The approximate number of bytes that one catch-up pass or history read loads, including previous values if they
    /// are requested.
    pub history_bytes_max: u64,
    /// The seed for the hub's randomness: the jitter of progress notifications and the shape of the watcher index.
    pub seed: u64,
}

/// A request to create a watcher. (etcd: WatchCreateRequest)
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The keys to watch. `None` means that the client sent an empty range, which the hub rejects.
    pub range: Option<KeyRange>,
    /// The first revision to deliver. `None` starts after the current revision. A negative revision is rejected as
    /// compacted.
    pub start: Option<Revision>,
    /// The watch ID that the client chose. If it is `None`, the hub assigns an ID.
    pub id: Option<WatchId>,
    /// Send progress notifications while the watcher is idle.
    pub progress_notify: bool,
    /// Filter out put events.
    pub no_put: bool,
    /// Filter out delete events.
    pub no_delete: bool,
    /// Include the previous key-value pair in each event.
    pub prev_kv: bool,
    /// Allow a large response to be split into several messages.
    pub fragment: bool,
}

/// An input to [`WatchHub::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A client opened a stream.
    Open(StreamId),
    /// A stream was closed. Its watchers are removed.
    Close(StreamId),
    /// A client asks to create a watcher. (etcd: create_request)
    Create(StreamId, Create),
    /// A client asks to cancel a watcher. (etcd: cancel_request)
    Cancel(StreamId, WatchId),
    /// A client asks for a progress notification. (etcd: progress_request)
    Progress(StreamId),
    /// The client has consumed responses of this many bytes from the stream, as measured by [`Response::bytes`].
    Taken(StreamId, u64),
    /// The store has applied and published a batch.
    Published {
        /// The store's revision after the batch.
        revision: Revision,
        /// The compacted revision after the batch.
        compacted: Revision,
        /// The batch's events in revision order. They must continue the previously published events.
        events: Vec<RevisionEvents>,
    },
    /// A snapshot has replaced the state. The hub reads the revisions that the snapshot skipped from the history.
    Restored {
        /// The store's new revision. It must not be lower than before.
        revision: Revision,
        /// The new compacted revision.
        compacted: Revision,
    },
    /// The result of an [`Output::ReadHistory`].
    History {
        /// The ID of the read.
        job: JobId,
        /// The last revision that the read covered.
        through: Revision,
        /// The events from the read's `from` revision up to and including `through`.
        events: Vec<RevisionEvents>,
    },
    /// An [`Output::ReadHistory`] failed because its `from` revision has been compacted.
    HistoryCompacted {
        /// The ID of the read.
        job: JobId,
        /// The compacted revision.
        compacted: Revision,
    },
    /// The time has reached [`WatchHub::deadline`].
    Wake,
}

impl Input {
    /// Whether several consecutive inputs like this one need only one catch-up pass, after the last of them. Clients that
    /// reconnect send thousands, and a pass costs about as much for one watcher as for hundreds.
    #[must_use]
    pub fn shares_pass(&self) -> bool {
        matches!(self, Self::Open(_) | Self::Create(..) | Self::Taken(..))
    }
}

/// An action that [`WatchHub::step`] asks the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this response to the client. The responses on a stream must stay in order.
    Send(StreamId, Response),
    /// Call [`View::history`](crate::store::View::history) on another thread, and reply with [`Input::History`] or
    /// [`Input::HistoryCompacted`]. At most one read is in progress. Up to 512 watchers that need old revisions share
    /// it, excluding those whose stream is full.
    ReadHistory {
        /// The ID of the read, to be repeated in the reply.
        job: JobId,
        /// The first revision to read.
        from: Revision,
        /// The last revision to read.
        through: Revision,
        /// Stop after the revision that takes the total size above this many bytes.
        bytes_max: u64,
        /// Whether the sizes of previous values count towards `bytes_max`, because the hub will load them.
        previous: bool,
    },
}

/// An event in a response. All watchers that receive the event share its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The put or delete.
    pub event: Arc<Event>,
    /// The previous key-value pair, if the watcher asked for it and it is available.
    pub prev_kv: Option<Arc<KeyValue>>,
}

impl Delivered {
    /// Returns the revision of the event.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.event.kv.mod_revision
    }

    fn has_revision_of(&self, other: &Self) -> bool {
        self.revision() == other.revision()
    }
}

/// One response on a stream. (etcd: WatchResponse)
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The watcher's ID. `None` is sent as -1, and addresses the whole stream.
    pub watch: Option<WatchId>,
    /// The revision in the response header. `None` is sent as 0.
    pub revision: Option<Revision>,
    /// Whether this is the reply to a create request.
    pub created: bool,
    /// Whether the watcher was canceled. Together with `created`, it means that the create request was rejected.
    pub canceled: bool,
    /// The compacted revision, if the watcher was canceled because it needs compacted history.
    pub compact_revision: Option<Revision>,
    /// The reason for a rejection, in etcd's words.
    pub cancel_reason: String,
    /// The events of one or more whole revisions, in ascending order.
    pub events: Vec<Delivered>,
    /// Whether the client allows this response to be split into several messages.
    pub fragment: bool,
}

/// Looks up previous values for watchers with `prev_kv`. The driver implements it with the published view and its rows.
pub trait Previous {
    /// Returns the key-value pair as it was before `event`. See [`crate::store::View::previous`].
    fn previous(&self, event: &Event) -> Option<KeyValue>;
}

/// Limits the memory of all streams together. See [`WatchHub::limit_by`].
pub trait Room: core::fmt::Debug + Send + Sync {
    /// Reserves memory for the next response with events on `stream`, which has this many [`Response::bytes`]. After
    /// returning `false`, the driver must send [`Input::Taken`] for the stream when the hub should ask again. Zero bytes
    /// are enough for that.
    fn reserve(&self, stream: StreamId, bytes: u64) -> bool;

    /// Reports that the hub will not ask again for the response that was last refused on `stream`.
    fn cancel(&self, stream: StreamId);
}

/// Identifies a watcher on this member by its stream and its ID within that stream.
type WatcherId = (StreamId, WatchId);

/// The state machine that manages all watch streams and watchers of one member. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct WatchHub {
    config: Config,
    now: Instant,
    rng: Rng,
    /// The last published revision.
    revision: Revision,
    compacted: Revision,
    streams: BTreeMap<StreamId, Stream>,
    watchers: BTreeMap<WatcherId, Watcher>,
    /// The number of watchers with `prev_kv`.
    prev_kv_watchers: usize,
    /// The synced watchers, including those that wait for a future revision. They have received every event up to
    /// `revision`. Each watcher is in either `index` or `lagging`.
    index: Index,
    /// The watchers that are behind, ordered by the next revision that they need.
    lagging: BTreeSet<(Revision, WatcherId)>,
    /// The watchers in `lagging` that the next pass may serve.
    ready: BTreeSet<(Revision, WatcherId)>,
    unfinished: Unfinished,
    ring: Ring,
    /// The ID of the most recent history read.
    jobs: JobId,
    reading: Option<HistoryRead>,
    /// The revision after the end of the last history read.
    history_next: Revision,
    /// The revision after the end of the last pass over the ring.
    ring_next: Revision,
    /// The progress timers, ordered by deadline.
    timers: BTreeSet<(Instant, WatcherId)>,
    follow_ups: FollowUps,
    room: Option<Arc<dyn Room>>,
    limits: RevisionLimits,
}

crate::at_rest! {
    WatchHub {
        temporary: lagging, ready, reading;
        parts: streams, unfinished;
        lasting: config, now, rng, revision, compacted, watchers, prev_kv_watchers, index, ring, jobs, history_next,
            ring_next, timers, follow_ups, room, limits;
    }
}

/// The numbers of streams and watchers in a hub, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Open streams. (etcd_debugging_mvcc_watch_stream_total)
    pub streams: usize,
    /// Watchers. (etcd_debugging_mvcc_watcher_total)
    pub watchers: usize,
    /// Watchers that are behind. (etcd_debugging_mvcc_slow_watcher_total)
    pub lagging: usize,
}

impl WatchHub {
    /// Creates a hub without watchers for a store with this current revision and compacted revision.
    #[must_use]
    pub fn new(config: Config, revision: Revision, compacted: Revision) -> Self {
        let ring = Ring::new(config.ring_bytes_max, revision);
        Self {
            now: Instant(0),
            rng: Rng::new(config.seed),
            revision,
            compacted,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            prev_kv_watchers: 0,
            index: Index::new(config.seed),
            lagging: BTreeSet::new(),
            ready: BTreeSet::new(),
            unfinished: Unfinished::default(),
            ring,
            jobs: JobId(0),
            reading: None,
            history_next: Revision(0),
            ring_next: Revision(0),
            timers: BTreeSet::new(),
            follow_ups: FollowUps::default(),
            room: None,
            limits: RevisionLimits::NONE,
            config,
        }
    }

    /// Makes the hub reserve memory in `room` before it sends events.
    pub fn limit_by(&mut self, room: Arc<dyn Room>) {
        self.room = Some(room);
    }

    /// Handles one input at time `now`, and appends the resulting actions to `out`.
    ///
    /// Inputs for a stream that is not open are ignored, because they may have raced with its closing.
    ///
    /// # Panics
    /// If `now` is earlier than in the previous step, or if the input violates a requirement documented in [`Input`].
    pub fn step(&mut self, now: Instant, input: Input, previous: &dyn Previous, out: &mut Vec<Output>) {
        self.step_without_pass(now, input, previous, out);
        self.ring.expire(now);
        self.catch_up(previous, out);
        self.send_due_progress(out);
        self.send_follow_ups(out);
        self.check();
    }

    /// Handles one input as [`WatchHub::step`] does, but leaves the catch-up pass and the timers to the next step. See
    /// [`Input::shares_pass`].
    ///
    /// # Panics
    /// See [`WatchHub::step`].
    pub fn step_without_pass(&mut self, now: Instant, input: Input, previous: &dyn Previous, out: &mut Vec<Output>) {
        assert!(now >= self.now, "clock ran backwards: {now:?} < {:?}", self.now);
        self.now = now;
        match input {
            Input::Open(stream) => self.open(stream),
            Input::Close(stream) => self.close(stream),
            Input::Create(stream, create) => self.create(stream, create, out),
            Input::Cancel(stream, watch) => self.cancel((stream, watch), out),
            Input::Progress(stream) => self.request_progress(stream, out),
            Input::Taken(stream, bytes) => self.taken(stream, bytes),
            Input::Published { revision, compacted, events } => {
                self.published(revision, events, previous, out);
                self.raise_floor(compacted, out);
            }
            Input::Restored { revision, compacted } => self.restored(revision, compacted, out),
            Input::History { job, through, events } => self.history(job, through, events, previous, out),
            Input::HistoryCompacted { job, compacted } => self.history_compacted(job, compacted, out),
            Input::Wake => {}
        }
    }

    /// Returns the time by which the driver must send [`Input::Wake`]. If more work is ready now, this is the time of
    /// the last step.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.wants_pass() {
            return self.now;
        }
        let periodic = self.timers.first().map_or(Instant::FAR, |&(at, _)| at);
        periodic.min(self.follow_ups.deadline(self.revision)).min(self.ring.deadline())
    }

    /// Returns the numbers of streams and watchers.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts { streams: self.streams.len(), watchers: self.watchers.len(), lagging: self.lagging.len() }
    }

    /// Returns the hub's copies of the store's revision and of its compacted revision.
    #[must_use]
    pub fn revisions(&self) -> (Revision, Revision) {
        (self.revision, self.compacted)
    }

    fn published(
        &mut self,
        revision: Revision,
        events: Vec<RevisionEvents>,
        previous: &dyn Previous,
        out: &mut Vec<Output>,
    ) {
        let joined_bytes_max = JOINED_BYTES_MAX.min(self.config.stream_bytes_max / 2);
        let (mut joined, mut joined_bytes) = (Vec::new(), 0);
        for events in events {
            assert!(!events.events.is_empty(), "revision {} has no events", events.revision);
            assert!(events.revision > self.revision, "{} published after {}", events.revision, self.revision);
            let shared = Arc::new(SharedEvents::from(events));
            let bytes = shared.bytes() + shared.previous_bytes();
            if joined_bytes + bytes > joined_bytes_max {
                self.deliver_published(&mut joined, previous, out);
                joined_bytes = 0;
            }
            self.revision = shared.revision;
            joined_bytes += bytes;
            joined.push(shared);
        }
        self.deliver_published(&mut joined, previous, out);
        assert!(revision >= self.revision, "store at {revision} published {}", self.revision);
        self.revision = revision;
    }

    fn check(&self) {
        let (synced, lagging, all) = (self.index.len(), self.lagging.len(), self.watchers.len());
        assert!(synced + lagging == all, "{synced} watchers are synced, {lagging} are behind, {all} exist");
        assert!(self.ready.len() <= lagging, "{} ready of {lagging}", self.ready.len());
        assert!(self.ring.from() <= self.revision.next(), "ring from {} at {}", self.ring.from(), self.revision);
    }

    /// Asserts all invariants of the hub in O(n).
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_deep(&self) {
        self.check();
        assert!(!self.wants_pass() || self.deadline() <= self.now, "nothing wakes the watchers that are behind");
        for (&id, watcher) in &self.watchers {
            assert!(watcher.progress.is_none_or(|at| self.timers.contains(&(at, id))), "{id:?} has lost its timer");
            let at = (watcher.next, id);
            let blocked = self.streams[&id.0].blocked.contains(&(watcher.next, id.1));
            assert_eq!(self.lagging.contains(&at), watcher.state != WatcherState::Synced, "{id:?} {watcher:?}");
            assert_eq!(self.ready.contains(&at), watcher.state == WatcherState::Ready, "{id:?} {watcher:?}");
            assert_eq!(blocked, watcher.state == WatcherState::Blocked, "{id:?} {watcher:?}");
            assert!(watcher.state == WatcherState::Synced || watcher.next <= self.revision, "{id:?} {watcher:?}");
            assert!(watcher.state == WatcherState::Synced || watcher.next >= self.compacted, "{id:?} {watcher:?}");
        }
        assert_eq!(self.prev_kv_watchers, self.watchers.values().filter(|watcher| watcher.prev_kv).count());
        let blocked: usize = self.streams.values().map(|stream| stream.blocked.len()).sum();
        assert!(blocked + self.ready.len() <= self.lagging.len(), "{blocked} blocked, {} ready", self.ready.len());
    }
}

impl Response {
    /// An empty response for watcher `watch` at `revision`.
    fn to(watch: WatchId, revision: Revision) -> Self {
        Self {
            watch: Some(watch),
            revision: Some(revision),
            created: false,
            canceled: false,
            compact_revision: None,
            cancel_reason: String::new(),
            events: Vec::new(),
            fragment: false,
        }
    }

    /// Estimates the response's memory use in bytes. [`Config::stream_bytes_max`] limits the sum of these estimates.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.cancel_reason.len() as u64 + response_bytes(&self.events)
    }
}

/// Estimates the memory use of a response with these events.
fn response_bytes(events: &[Delivered]) -> u64 {
    let events = events.iter().map(|delivered| {
        let previous = delivered.prev_kv.as_ref().map_or(0, |_| delivered.event.previous_cost());
        ring::event_bytes(&delivered.event) + previous
    });
    128 + events.sum::<u64>()
}
