//! Watchers: each gets every event it wants once, in order and in whole revisions, with bounded memory. (etcd: Watch)
//!
//! The hub gets the events of every applied revision right after the store publishes it, so it always knows the exact
//! revision after which a new watcher starts. Events that it no longer holds it requests by [`Output::ReadHistory`].
//!
//! A watcher is *synced* or *behind*. (etcd: synced and unsynced watchers) Synced watchers are in an index by key and
//! range, and get each published revision at once. Small revisions that are published together share a response, whose
//! header has the revision of its last event. A watcher is behind because it starts in the past, its client does not
//! read, or a snapshot jumped ahead. The hub then keeps only the next revision it needs, and queues nothing for it.
//! Each step makes one pass, bounded in bytes, for up to 512 such watchers. The pass takes the newest events from
//! memory or, if these do not reach back far enough, from one shared read of history. Watchers that a pass brings to
//! the newest revision are synced again.
//!
//! Memory is bounded by `ring_bytes_max`, one pass, and for each stream `stream_bytes_max` and one response. A stream
//! is full when so many bytes were sent and not yet [`Input::Taken`]. Its watchers then fall behind, each at the first
//! event that has no room, and go on once half is taken. Answers to a client's own requests are always sent, so the
//! driver stops reading a stream's requests while the stream is full.
//!
//! - **Invariant:** the responses of a watcher, joined, are exactly the events it wants from its start up to the last
//!   one sent, ascending, and no revision is split over two responses.
//!   (`watchers_get_every_event_once_in_order_and_whole`)
//! - **Invariant:** progress at revision r is sent only after every event up to r that its watchers want. (the same)
//! - **Invariant:** a watcher is cancelled, with the floor in the response, once compaction has passed the next
//!   revision it needs; no event is ever left out silently. (the same, and `testdata/watch/slow.txt`)
//! - **Invariant:** a snapshot never moves a watcher back, and does not touch one that waits for a future revision.
//!   (`testdata/watch/restore.txt`)

mod catchup;
mod index;
mod progress;
mod ring;
mod stream;
mod watcher;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::request::{KeyRange, KeyValue};
use crate::rng::Rng;
use crate::store::{Event, RevisionEvents};
use crate::{Instant, JobId, Revision, StreamId, WatchId};

use catchup::HistoryRead;
use index::Index;
use ring::{Ring, SharedEvents};
use stream::Stream;
use watcher::{Watcher, WatcherState};

/// Published revisions share a response up to so many bytes. A larger one would keep the stream's other watchers waiting.
const JOINED_BYTES_MAX: u64 = 64 << 10;

/// What does not change while a hub runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// A watcher that wants it gets a progress response after this long without events. (etcd: 10 min, at least 100 ms)
    pub progress_interval: Duration,
    /// A stream is full with this many bytes of responses under way: its watchers fall behind.
    pub stream_bytes_max: u64,
    /// Bytes of recent events kept in memory so that catching up rarely reads the backend.
    pub ring_bytes_max: u64,
    /// About how many bytes of events one pass or history read loads, previous states included where they are wanted.
    pub history_bytes_max: u64,
    /// All of this machine's randomness: the jitter of progress.
    pub seed: u64,
}

/// What a client asks of a new watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The keys; `None` if the wire's range is empty: answered by a refusal.
    pub range: Option<KeyRange>,
    /// The first revision wanted; `None` is "from now on"; negative is refused as compacted.
    pub start: Option<Revision>,
    /// The ID wanted; `None` lets the hub choose.
    pub id: Option<WatchId>,
    /// Send progress when idle.
    pub progress_notify: bool,
    /// Drop puts.
    pub no_put: bool,
    /// Drop deletes.
    pub no_delete: bool,
    /// Give each event's previous state.
    pub prev_kv: bool,
    /// The client accepts responses split over several messages.
    pub fragment: bool,
}

/// Everything that can happen to the hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A client opened a stream.
    Open(StreamId),
    /// The stream ended, with all its watchers.
    Close(StreamId),
    /// (etcd: create_request)
    Create(StreamId, Create),
    /// (etcd: cancel_request)
    Cancel(StreamId, WatchId),
    /// (etcd: progress_request)
    Progress(StreamId),
    /// The client took responses of so many bytes from the stream ([`Response::bytes`]).
    Taken(StreamId, u64),
    /// These revisions are applied and published; ascending, continuing the last ones. `revision` is the store's.
    Published {
        /// The store's revision now.
        revision: Revision,
        /// The compaction floor now.
        compacted: Revision,
        /// What changed.
        events: Vec<RevisionEvents>,
    },
    /// A snapshot replaced the state. The revisions after the last published one, up to this one, must be read from
    /// history.
    Restored {
        /// The store's revision now; never lower than before.
        revision: Revision,
        /// The compaction floor now.
        compacted: Revision,
    },
    /// Answer to [`Output::ReadHistory`]: what changed from its `from` through `through`.
    History {
        /// The question.
        job: JobId,
        /// The last revision that was looked at.
        through: Revision,
        /// What changed.
        events: Vec<RevisionEvents>,
    },
    /// Answer to [`Output::ReadHistory`]: its `from` is below the floor by now.
    HistoryCompacted {
        /// The question.
        job: JobId,
        /// The floor.
        compacted: Revision,
    },
    /// Nothing but time: `now` has reached [`WatchHub::deadline`].
    Wake,
}

/// Everything the hub can ask of the world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Give this to the client, in order per stream.
    Send(StreamId, Response),
    /// Read history off this thread, and answer. At most one read is under way; all watchers that need old revisions
    /// share it, except those whose client does not read.
    ReadHistory {
        /// Names the read; the answer repeats it.
        job: JobId,
        /// First revision wanted.
        from: Revision,
        /// Last revision wanted.
        through: Revision,
        /// Stop after the revision that brings the total above this.
        bytes_max: u64,
        /// The sizes of the previous states count as well, since they will be loaded.
        previous: bool,
    },
}

/// An event as delivered: shared by all watchers that want it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The change.
    pub event: Arc<Event>,
    /// The key's previous state, for watchers that asked for it; shared too.
    pub prev_kv: Option<Arc<KeyValue>>,
}

/// One response on a stream. (etcd: WatchResponse)
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The watcher; `None` is etcd's -1, "the whole stream".
    pub watch: Option<WatchId>,
    /// `header.revision`; `None` is 0.
    pub revision: Option<Revision>,
    /// Answer to a create.
    pub created: bool,
    /// The watcher is gone (or never was, with `created`).
    pub canceled: bool,
    /// The floor that made it impossible to go on.
    pub compact_revision: Option<Revision>,
    /// etcd's text.
    pub cancel_reason: String,
    /// Whole revisions, ascending.
    pub events: Vec<Delivered>,
    /// The client accepts that the wire splits this response.
    pub fragment: bool,
}

/// Where the hub finds an event's previous state when a watcher wants it: the view and rows published with it.
pub trait Previous {
    /// See [`crate::store::View::previous`].
    fn previous(&self, event: &Event) -> Option<KeyValue>;
}

/// A watcher on this member: its stream, and its ID there.
type WatcherId = (StreamId, WatchId);

/// All watchers of one member.
///
/// **Invariant:** a watcher is either in `index` and has every event up to `revision`, or in `lagging` under the next
/// revision it needs.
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
    /// The synced ones, including those that wait for a future revision.
    index: Index,
    /// The ones that are behind.
    lagging: BTreeSet<(Revision, WatcherId)>,
    /// Those of `lagging` that the next pass may serve.
    ready: BTreeSet<(Revision, WatcherId)>,
    ring: Ring,
    /// The last history read.
    jobs: JobId,
    reading: Option<HistoryRead>,
    /// Where the last read of history ended, and the last pass over the ring.
    history_next: Revision,
    ring_next: Revision,
    /// When which watcher's progress is to be considered.
    timers: BTreeSet<(Instant, WatcherId)>,
}

/// How much a hub holds.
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
    /// A hub without watchers over a store at `revision`.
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
            index: Index::new(config.seed),
            lagging: BTreeSet::new(),
            ready: BTreeSet::new(),
            ring,
            jobs: JobId(0),
            reading: None,
            history_next: Revision(0),
            ring_next: Revision(0),
            timers: BTreeSet::new(),
            config,
        }
    }

    /// Takes one input at time `now` and appends what must be done about it to `out`.
    ///
    /// Inputs about a stream that is not open are ignored: they may have crossed its end.
    ///
    /// # Panics
    /// If `now` runs backwards, or the driver breaks what it promised in [`Input`].
    pub fn step(&mut self, now: Instant, input: Input, previous: &dyn Previous, out: &mut Vec<Output>) {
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
        self.catch_up(previous, out);
        self.send_due_progress(out);
        self.check();
    }

    /// When [`Input::Wake`] is due at the latest; the time of the last step if there is more to do at once.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.wants_pass() {
            return self.now;
        }
        self.timers.first().map_or(Instant::FAR, |&(at, _)| at)
    }

    /// How many streams and watchers there are.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts { streams: self.streams.len(), watchers: self.watchers.len(), lagging: self.lagging.len() }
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

    /// Asserts every invariant of the state, in O(n).
    ///
    /// # Panics
    /// If one of them is broken.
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

    /// About how much memory the response takes: what [`Config::stream_bytes_max`] limits.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let events = self.events.iter().map(|delivered| {
            let previous = delivered.prev_kv.as_ref().map_or(0, |_| delivered.event.previous_cost());
            ring::event_bytes(&delivered.event) + previous
        });
        128 + self.cancel_reason.len() as u64 + events.sum::<u64>()
    }
}
