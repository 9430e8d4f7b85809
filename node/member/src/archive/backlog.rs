//! The latest applied entries of a member. Followers keep them too, because a new leader uploads the entries that its
//! predecessor has not.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_core::entry::Entry;
use quorate_core::format::codec;
use quorate_core::store::Store;
use quorate_core::store::io::Applied;
use quorate_core::{Blob, LogIndex, Revision, Term};

use super::object::{Batch, CLOCK_TOLERANCE, Point, WallTime, follower_mark};
use crate::applier::io::Recorder;

/// For this time after it has loaded its state, a member may be applying entries that are much older.
const REPLAY_TIME: Duration = Duration::from_secs(60);

/// The wall clock and a monotonic clock at one moment.
type Reading = (WallTime, Duration);

/// A bounded queue that the applier fills and the archiver reads. When it is full, it drops the oldest batches, whether or
/// not they were archived. Clones share the queue.
#[derive(Clone)]
pub struct Backlog {
    queue: Arc<Mutex<Queue>>,
    bytes_max: usize,
    clock: Arc<dyn Fn() -> Reading + Send + Sync>,
}

#[derive(Default)]
struct Queue {
    /// The entry before the first batch.
    start: LogIndex,
    /// The state hash at `start`, and after each later entry. Another member's segment can end within a batch.
    hashes: VecDeque<u64>,
    batches: VecDeque<Recorded>,
    /// The memory of all batches so far, and of those that were dropped.
    recorded_bytes: usize,
    dropped_bytes: usize,
    /// The term of the last entry, and the end of the first batch that reached it.
    term: (Term, LogIndex),
    /// The last entry of the earlier terms, and a revision that they have not exceeded.
    inherited: (LogIndex, Revision),
    /// The monotonic time at which the state was loaded.
    loaded: Duration,
    /// The clocks at the last batch, or else at that time.
    reading: Reading,
}

struct Recorded {
    end: Point,
    entries: Blob,
    /// The term of the entries, unless they have several.
    term: Option<Term>,
    /// The monotonic time of `end`.
    moment: Duration,
    /// The entry before the batch, and the clocks when it was applied.
    previous: (LogIndex, Reading),
    /// The wall clock was set since then.
    follows_step: bool,
    /// The range of [`Queue::recorded_bytes`] that this batch has added.
    bytes: std::ops::Range<usize>,
}

impl Queue {
    fn after(&self, index: LogIndex) -> impl Iterator<Item = &Recorded> {
        self.batches.range(self.batches.partition_point(|batch| batch.end.index <= index)..)
    }

    /// Returns the batch with the entry after `index`, unless that entry was dropped or is not recorded yet.
    fn next_batch(&self, index: LogIndex) -> Option<&Recorded> {
        self.position(index).and(self.after(index).next())
    }

    fn position(&self, index: LogIndex) -> Option<usize> {
        usize::try_from(index.0.checked_sub(self.start.0)?).ok()
    }

    /// Returns the time for the start of a segment that continues `point` with the batch `first`. A segment vouches for
    /// all times from its start to its end. If the result is later than the point's time, readers refuse the times between.
    fn date(&self, point: Point, first: &Recorded) -> WallTime {
        let (since, moment) = match first.previous {
            _ if first.follows_step => return first.end.time,
            (index, reading) if index == point.index => reading,
            _ => (first.end.time, first.moment),
        };
        // A restarted member cannot compare its clock with its predecessor's, but it knows whether changes are undated.
        let has_no_undated = point.index >= self.inherited.0 || point.revision >= self.inherited.1;
        let is_clean_restart = moment <= self.loaded + REPLAY_TIME && has_no_undated;
        let is_plausible = is_clean_restart || since.since(point.time) <= CLOCK_TOLERANCE;
        if is_plausible && point.time <= first.end.time { point.time } else { since }
    }
}

impl Backlog {
    /// The usual limit on a backlog's memory.
    pub const BYTES_MAX: usize = 64 << 20;

    /// Creates a backlog for [`Applier::archiving`](crate::applier::Applier::archiving). `clock` dates each batch.
    /// It also returns a monotonic time, which shows whether the wall clock was set.
    pub fn new(bytes_max: usize, clock: impl Fn() -> Reading + Send + Sync + 'static) -> Self {
        Self { queue: Arc::default(), bytes_max, clock: Arc::new(clock) }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder panics")
    }

    pub(super) fn now(&self) -> WallTime {
        (self.clock)().0
    }

    /// Adds up the bytes that the queue holds, for invariant checks.
    #[must_use]
    pub fn measure(&self) -> usize {
        self.lock().batches.iter().map(|batch| batch.entries.len() + size_of::<Recorded>()).sum()
    }

    /// Whether the entries up to `applied` include one of `term`, and so all that earlier leaders have committed.
    pub(super) fn has_reached(&self, term: Term, applied: LogIndex) -> bool {
        matches!(self.lock().term, (last, since) if last == term && since <= applied)
    }

    /// Returns the end of the first batch of the latest term, or 0 if no batch was recorded.
    pub(super) fn term_start(&self) -> LogIndex {
        self.lock().term.1
    }

    /// Whether this member has passed through the state at `point`. `None` if the point is outside the backlog.
    pub(super) fn agrees_with(&self, point: Point) -> Option<bool> {
        let queue = self.lock();
        Some(*queue.hashes.get(queue.position(point.index)?)? == point.hash)
    }

    /// Returns the age of the first entry after `index`, and the size of all of them, if the backlog has them.
    pub(super) fn pending(&self, index: LogIndex) -> Option<(Duration, usize)> {
        let queue = self.lock();
        let first = queue.next_batch(index)?;
        Some(((self.clock)().1.saturating_sub(first.moment), queue.recorded_bytes - first.bytes.start))
    }

    /// Returns `point` with the date at which this member has applied its entry, if that is known.
    pub(super) fn as_applied(&self, point: Point) -> Point {
        let queue = self.lock();
        let (index, (time, _)) = queue.after(point.index).next().map_or((point.index, queue.reading), |it| it.previous);
        if index == point.index { Point { time, ..point } } else { point }
    }

    /// If the next batch's clock is behind the one that has dated `point`, returns the two ends of a
    /// [`Kind::Step`](super::object::Kind::Step). The dates alone hide such a step, because a pause makes up for it.
    pub(super) fn step_after(&self, point: Point) -> Option<[Point; 2]> {
        let queue = self.lock();
        let first = queue.next_batch(point.index)?;
        let (index, (_, moment)) = first.previous;
        let pause = if index == point.index { first.moment.saturating_sub(moment) } else { Duration::ZERO };
        let dates = [point.time.plus(pause), first.end.time.minus(pause).unwrap_or_default()];
        (dates[0].since(first.end.time) > CLOCK_TOLERANCE).then(|| dates.map(|time| Point { time, ..point }))
    }

    /// Returns the start and the batches of a segment that continues `point`. It has about `bytes`, and ends no later than
    /// `last` or the next step of the clock. Returns `None` if there is no such batch, or the first one was dropped.
    ///
    /// Only the dates in the term `led` are those of a leader. Each other batch gets a [`follower_mark`].
    pub(super) fn read(&self, point: Point, last: LogIndex, bytes: usize, led: Term) -> Option<(Point, Vec<Batch>)> {
        let queue = self.lock();
        let mut rest = queue.after(point.index).take_while(|batch| batch.end.index <= last);
        let first = queue.position(point.index).and(rest.next())?;
        let rest = rest.take_while(|batch| !batch.follows_step && batch.bytes.start - first.bytes.start < bytes);
        let batches = [first].into_iter().chain(rest).flat_map(|batch| {
            [(batch.end, batch.entries.clone())]
                .into_iter()
                .chain((batch.term != Some(led)).then(|| follower_mark(batch.end)))
        });
        Some((Point { time: queue.date(point, first), ..point }, batches.collect()))
    }
}

impl Recorder for Backlog {
    fn restart(&self, store: &Store) {
        let (start, hashes, reading) = (store.applied().0, [store.hash()].into(), (self.clock)());
        *self.lock() = Queue { start, hashes, loaded: reading.1, reading, ..Queue::default() };
    }

    /// The entries are copied, because they may be small slices of large network buffers.
    fn record(&self, entries: &[Entry], applied: &Applied) {
        let encoded = codec::encode(&Vec::from_iter(entries.iter().map(Entry::without_secret)));
        let Applied { index, revision, term, .. } = *applied;
        let (queue, (time, moment)) = (&mut *self.lock(), (self.clock)());
        let previous = (queue.batches.back().map_or(queue.start, |batch| batch.end.index), queue.reading);
        let expected = queue.reading.0.plus(moment.saturating_sub(queue.reading.1));
        let follows_step = time.distance(expected) > CLOCK_TOLERANCE;
        // Between two steps, times never decrease.
        queue.reading = (if follows_step { time } else { time.max(queue.reading.0) }, moment);
        let end = Point { index, revision, time: queue.reading.0, hash: applied.hash.into() };
        if term != queue.term.0 {
            let inherited = entries.iter().rfind(|entry| entry.term < term).map_or(previous.0, |entry| entry.index);
            (queue.term, queue.inherited) = ((term, index), (inherited, revision));
        }
        let before = queue.recorded_bytes;
        queue.recorded_bytes += encoded.len() + size_of_val(&applied.hashes[..]) + size_of::<Recorded>();
        queue.hashes.extend(applied.hashes.iter().map(|(_, hash)| *hash));
        let bytes = before..queue.recorded_bytes;
        let term = entries.first().map(|first| first.term).filter(|first| *first == term);
        queue.batches.push_back(Recorded { end, entries: encoded, term, moment, previous, follows_step, bytes });
        while queue.recorded_bytes - queue.dropped_bytes > self.bytes_max {
            let oldest = queue.batches.pop_front().expect("only batches take memory");
            queue.hashes.drain(..queue.position(oldest.end.index).expect("batches follow the start"));
            (queue.start, queue.dropped_bytes) = (oldest.end.index, oldest.bytes.end);
        }
    }
}
